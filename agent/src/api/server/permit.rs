//! What a caller may do at the agent's port.
//!
//! In an open cluster everybody may look at everything, and whoever has the agent's token may act inside containers. In a closed one a
//! caller shows a pass, which allows one thing for one executor, one framework or the whole agent; or the agent's token, on its machine.

use std::sync::Arc;

use axum::extract::{Query, Request};
use axum::http::{HeaderMap, HeaderValue, Uri, header};
use proffer_identity::{ScopedToken, is_scoped_token};
use proffer_proto::access::Right;
use proffer_proto::agent_rights::right_for;
use proffer_proto::api::agent_operator_server::SERVICE_NAME;
use proffer_proto::v1::ContainerId as WireId;
use proffer_proto::v1::agent::Call;
use proffer_proto::v1::agent::call::Type;
use proffer_proto::v1::agent::response::GetContainers;
use tonic::Status;

use super::{Api, files};
use crate::api::sessions::names;
use crate::auth::caller::Caller;
use crate::storage::sandbox::files::owner_of;

/// How the credentials of a cluster begin. The agent's own token is another text.
const CREDENTIALS_BEGIN: &str = "pfr_";
const PLAIN: &str = "this port wants TLS and a pass: use the `proffer` command, which gets one from the masters";
const WITHOUT_PASS: &str = "this agent lets in only callers with a pass of the masters: use the `proffer` command with a credential, \
                            or on this machine the token in the file that the agent's flag `token-file` names";
const FOR_MASTERS: &str =
    "this credential is for masters, and agents do not accept it: use the `proffer` command, which gets a pass for it";
const ELSEWHERE: &str =
    "the agent's token is accepted on the agent's machine only: use the `proffer` command with a credential";
const CONTAINED: &str = "authorization: callers in containers of this agent, and those of this host of whom the kernel does not say whether \
                         they are (it takes Linux 5.8 and the module inet_diag), need `Bearer` and the agent's token, which is in the file \
                         that its flag `token-file` names";
const OF_FIGURES: &str = "this credential is for `/metrics` only";

/// What a caller may do.
#[derive(Debug, Clone)]
pub(super) enum Permit {
    /// As everybody in an open cluster, with what is shown for what goes on inside containers.
    Anybody(Option<HeaderValue>),
    /// Everything: the caller has the agent's token.
    Owner,
    /// To read figures.
    Figures,
    /// What the pass says.
    ScopedToken(Arc<ScopedToken>),
}

/// What a call is about.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Subject {
    /// The whole agent.
    Agent,
    /// One executor, which a command is too.
    Executor { framework: String, executor: String },
}

impl Permit {
    /// Looks at what a caller shows, and where it calls from.
    pub(super) fn find(api: &Api, caller: &Caller, headers: &HeaderMap) -> Result<Self, Status> {
        let (tree, networks) = (api.launcher.containerizer.tree(), &api.launcher.networks);
        let is_closed = api.access.is_closed();
        if is_closed && !caller.is_encrypted() && !caller.is_near(tree, networks) {
            return Err(Status::permission_denied(PLAIN));
        }
        let shown = headers.get(header::AUTHORIZATION);
        let credential = shown.and_then(|shown| shown.to_str().ok()?.split_once(' '));
        let credential = credential.map(|(_, credential)| credential.trim());
        match credential.filter(|credential| credential.starts_with(CREDENTIALS_BEGIN)) {
            Some(pass) if is_scoped_token(pass) => {
                let pass = api.access.pass(pass);
                let pass = pass.map_err(|refusal| Status::unauthenticated(refusal.to_string()))?;
                return Ok(Permit::ScopedToken(Arc::new(pass)));
            }
            Some(token) if api.access.reads_figures(token) => return Ok(Permit::Figures),
            Some(_) if is_closed => return Err(Status::unauthenticated(FOR_MASTERS)),
            _ => {}
        }
        let has_token = api.secret.check(shown.map(HeaderValue::as_bytes)).is_ok();
        match has_token {
            true if is_closed && !caller.is_near(tree, networks) => Err(Status::unauthenticated(ELSEWHERE)),
            true => Ok(Permit::Owner),
            false if is_closed => Err(Status::unauthenticated(WITHOUT_PASS)),
            false if caller.is_contained(tree, networks) => Err(Status::unauthenticated(CONTAINED)),
            false => Ok(Permit::Anybody(shown.cloned())),
        }
    }

    /// What the guard of the port found out about a request.
    pub(super) fn of(extensions: &axum::http::Extensions) -> Result<Self, Status> {
        let found = extensions.get::<Permit>().cloned();
        found.ok_or_else(|| Status::unauthenticated(WITHOUT_PASS))
    }

    /// The name of a caller that may be removed while it is served.
    pub(super) fn caller(&self) -> Option<&str> {
        match self {
            Permit::ScopedToken(pass) => Some(&pass.caller),
            Permit::Anybody(_) | Permit::Owner | Permit::Figures => None,
        }
    }

    /// Checks what can be said of a request by its address. Calls are looked at when they are read.
    pub(super) fn check_page(&self, request: &Request) -> Result<(), Status> {
        let path = request.uri().path();
        let service = path.strip_prefix('/').and_then(|path| path.strip_prefix(SERVICE_NAME));
        if path.starts_with("/api/v1") || service.is_some() {
            return match self {
                Permit::Figures => Err(Status::permission_denied(OF_FIGURES)),
                _ => Ok(()),
            };
        }
        match path {
            "/version" => self.check(None, &Subject::Agent),
            "/metrics" | "/metrics/snapshot" if matches!(self, Permit::Figures) => Ok(()),
            "/flags" => self.check(Some(Right::Operate), &Subject::Agent),
            _ if path.starts_with("/files/") => self.check(Some(Right::Read), &sandbox_of(request.uri())),
            _ => self.check(Some(Right::List), &Subject::Agent),
        }
    }

    fn check(&self, right: Option<Right>, subject: &Subject) -> Result<(), Status> {
        let pass = match self {
            Permit::Anybody(_) | Permit::Owner => return Ok(()),
            Permit::Figures => return Err(Status::permission_denied(OF_FIGURES)),
            Permit::ScopedToken(pass) => pass,
        };
        let allowed = Right::try_from(i32::from(pass.right)).unwrap_or(Right::Unknown);
        if let Some(right) = right.filter(|right| *right != allowed) {
            let name = |right: Right| right.as_str_name().to_ascii_lowercase();
            let text = format!(
                "this pass is for {:?}, and the call needs {:?}",
                name(allowed),
                name(right)
            );
            return Err(Status::permission_denied(text));
        }
        match covers(pass, subject) || right.is_none() {
            true => Ok(()),
            false => Err(Status::permission_denied(format!(
                "this pass is for {} alone",
                match &*pass.executor {
                    "" => format!("framework {}", pass.framework),
                    executor => format!("{executor} of framework {}", pass.framework),
                }
            ))),
        }
    }
}

fn covers(pass: &ScopedToken, subject: &Subject) -> bool {
    match subject {
        Subject::Agent => pass.framework.is_empty(),
        Subject::Executor { framework, executor } => {
            pass.framework.is_empty()
                || pass.framework == *framework && (pass.executor.is_empty() || pass.executor == *executor)
        }
    }
}

/// Whose sandbox a page of files is about. Of a path that leads into none, the handler says what is wrong with it.
fn sandbox_of(uri: &Uri) -> Subject {
    let question = Query::<files::Question>::try_from_uri(uri).ok();
    question.map_or(Subject::Agent, |Query(question)| sandbox(question.path()))
}

fn sandbox(path: &str) -> Subject {
    owner_of(path).map_or(Subject::Agent, |(framework, executor)| Subject::Executor {
        framework: framework.to_owned(),
        executor: executor.to_owned(),
    })
}

impl Api {
    /// Checks a call of the operator API.
    pub(super) async fn authorize(&self, permit: &Permit, call: &Call) -> Result<(), Status> {
        let kind = call.r#type();
        let right = right_for(kind);
        if let Permit::Anybody(shown) = permit {
            // ATTACH_CONTAINER_OUTPUT needs the agent's token as long as there are no passes.
            let is_inside = right == Some(Right::Exec) || kind == Type::AttachContainerOutput;
            return match is_inside {
                true => self.secret.check(shown.as_ref().map(HeaderValue::as_bytes)),
                false => Ok(()),
            };
        }
        let Permit::ScopedToken(_) = permit else {
            return permit.check(right, &Subject::Agent);
        };
        let subject = match kind {
            // What others have is left out of the answer; and each stream of input says later what it is for.
            Type::GetContainers | Type::AttachContainerInput => return permit.check_right(right),
            Type::ListFiles => sandbox(call.list_files.as_ref().map_or("", |asked| &asked.path)),
            Type::ReadFile => sandbox(call.read_file.as_ref().map_or("", |asked| &asked.path)),
            _ => match container_of(call) {
                Some(id) => self.subject(id).await?,
                None => Subject::Agent,
            },
        };
        permit.check(right, &subject)
    }

    /// Checks what a stream of input is for.
    pub(super) async fn authorize_input(&self, permit: &Permit, container: &WireId) -> Result<(), Status> {
        match permit {
            Permit::ScopedToken(_) => permit.check(Some(Right::Exec), &self.subject(container).await?),
            _ => Ok(()),
        }
    }

    /// Whose a container is, or the one in which a program runs.
    async fn subject(&self, id: &WireId) -> Result<Subject, Status> {
        let (container, _) = names(id)?;
        let container = self.in_pod(id).unwrap_or(container);
        let found = self.inspect(move |core| {
            if let Some((name, ..)) = core.executor_of(&container) {
                return Some((name.framework.clone(), name.executor.clone()));
            }
            let (name, task) = core.tasks().find(|(_, task)| task.container == container)?;
            let executor = task.executor.clone().unwrap_or_else(|| name.task.clone());
            Some((name.framework.clone(), executor))
        });
        // Of one that is not there, nothing can be done but for the whole agent.
        Ok(found
            .await?
            .map_or(Subject::Agent, |(framework, executor)| Subject::Executor {
                framework,
                executor,
            }))
    }
}

impl Permit {
    fn check_right(&self, right: Option<Right>) -> Result<(), Status> {
        match self {
            Permit::ScopedToken(pass) => {
                let own = Subject::Executor {
                    framework: pass.framework.clone(),
                    executor: pass.executor.clone(),
                };
                self.check(right, &own)
            }
            _ => self.check(right, &Subject::Agent),
        }
    }

    /// Takes out of a list what the pass is not for.
    pub(super) fn filter(&self, mut list: GetContainers) -> GetContainers {
        if let Permit::ScopedToken(pass) = self {
            list.containers.retain(|container| {
                let subject = Subject::Executor {
                    framework: container.framework_id.clone().unwrap_or_default().value,
                    executor: container.executor_id.clone().unwrap_or_default().value,
                };
                covers(pass, &subject)
            });
        }
        list
    }
}

/// The container that a call is about: the very one that its handler takes, whatever else is in the call.
#[allow(deprecated, reason = "some calls have two names")]
fn container_of(call: &Call) -> Option<&WireId> {
    match call.r#type() {
        Type::LaunchNestedContainerSession => {
            let asked = call.launch_nested_container_session.as_ref();
            asked.map(|asked| &asked.container_id)
        }
        Type::AttachContainerOutput => call.attach_container_output.as_ref().map(|asked| &asked.container_id),
        Type::WaitNestedContainer | Type::WaitContainer => {
            let older = call.wait_nested_container.as_ref().map(|asked| &asked.container_id);
            older.or(call.wait_container.as_ref().map(|asked| &asked.container_id))
        }
        Type::KillNestedContainer | Type::KillContainer => {
            let older = call.kill_nested_container.as_ref().map(|asked| &asked.container_id);
            older.or(call.kill_container.as_ref().map(|asked| &asked.container_id))
        }
        Type::RemoveNestedContainer | Type::RemoveContainer => {
            let older = call.remove_nested_container.as_ref().map(|asked| &asked.container_id);
            older.or(call.remove_container.as_ref().map(|asked| &asked.container_id))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pass(right: Right, framework: &str, executor: &str) -> Permit {
        Permit::ScopedToken(Arc::new(ScopedToken {
            caller: "anna".to_owned(),
            agent: String::new(),
            right: right as u8,
            framework: framework.to_owned(),
            executor: executor.to_owned(),
            ends_ms: 0,
        }))
    }

    fn may(permit: &Permit, address: &str) -> bool {
        let request = Request::builder().uri(address).body(axum::body::Body::empty());
        permit.check_page(&request.unwrap()).is_ok()
    }

    #[test]
    fn a_pass_opens_what_it_is_for_and_nothing_else() {
        let file = |executor: &str| format!("/files/read?path=/frameworks/f/executors/{executor}/runs/latest/stdout");
        let encoded = "/files/read?path=%2Fframeworks%2Ff%2Fexecutors%2Fb%2Fruns%2Flatest%2Fstdout";
        let of_a = pass(Right::Read, "f", "a");
        assert!(may(&of_a, &file("a")) && may(&of_a, "/version"));
        for other in [
            &file("b"),
            encoded,
            "/files/browse?path=/frameworks/g/executors/a/runs/latest",
            "/files/browse?path=/",
            "/files/debug",
            "/state",
            "/flags",
            "/metrics",
        ] {
            assert!(!may(&of_a, other), "{other}");
        }
        let of_framework = pass(Right::Read, "f", "");
        assert!(may(&of_framework, &file("a")) && may(&of_framework, encoded));
        assert!(!may(&pass(Right::List, "f", "a"), &file("a")), "it is another right");
        let of_all = pass(Right::List, "", "");
        assert!(may(&of_all, "/state") && may(&of_all, "/metrics") && !may(&of_all, "/flags"));
        assert!(may(&pass(Right::Operate, "", ""), "/flags"));
    }

    #[test]
    fn programs_that_read_figures_read_nothing_else() {
        assert!(may(&Permit::Figures, "/metrics") && may(&Permit::Figures, "/metrics/snapshot"));
        for other in ["/state", "/version", "/api/v1", "/proffer.api.v1.AgentOperator/Submit"] {
            assert!(!may(&Permit::Figures, other), "{other}");
        }
    }

    #[test]
    fn the_container_is_that_of_the_call_s_type() {
        let id = |value: &str| WireId {
            value: value.to_owned(),
            ..WireId::default()
        };
        let call = Call {
            r#type: Some(Type::KillContainer.into()),
            wait_container: Some(proffer_proto::v1::agent::call::WaitContainer {
                container_id: id("own"),
            }),
            kill_container: Some(proffer_proto::v1::agent::call::KillContainer {
                container_id: id("other"),
                ..Default::default()
            }),
            ..Call::default()
        };
        assert_eq!(container_of(&call), Some(&id("other")));
    }
}
