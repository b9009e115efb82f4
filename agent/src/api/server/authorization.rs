//! Authentication and authorization of operator API calls.
//!
//! If the cluster allows anonymous access, any caller may read everything, and the agent's token allows exec and
//! attach. If it requires authentication, a caller needs a scoped token, which grants one permission for one executor,
//! one framework or the whole agent. The agent's token also works, but only from its machine.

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

/// The prefix of cluster credentials. The agent's own token lacks it.
const CREDENTIAL_PREFIX: &str = "pfr_";
const TLS_REQUIRED: &str =
    "this port requires TLS and a scoped token: use the `proffer` command, which gets one from the masters";
const TOKEN_REQUIRED: &str = "this agent requires a scoped token from the masters: use the `proffer` command with a credential, or on this \
 machine the token in the file that the agent's flag `token-file` names";
const FOR_MASTERS: &str = "this credential is for masters, and agents do not accept it: use the `proffer` command, which exchanges \
     it for a scoped token";
const REMOTE_AGENT_TOKEN: &str =
    "the agent's token is accepted on the agent's machine only: use the `proffer` command with a credential";
const CONTAINED: &str = "authorization: callers in containers of this agent need `Bearer` and the agent's token, which is in the file \
 that its flag `token-file` names. So do other local callers if the kernel cannot report their cgroup (that \
 needs Linux 5.8 and the module inet_diag)";
const METRICS_ONLY: &str = "this credential is for `/metrics` only";

/// The permissions of an authenticated request.
#[derive(Debug, Clone)]
pub(super) enum CallerPermissions {
    /// An anonymous caller, where the cluster allows that, with its `authorization` header.
    Anonymous(Option<HeaderValue>),
    /// Everything: the caller has the agent's token.
    Owner,
    /// A token that may read only metrics.
    MetricsOnly,
    ScopedToken(Arc<ScopedToken>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum CallTarget {
    Agent,
    /// One executor or command task.
    Executor {
        framework: String,
        executor: String,
    },
}

impl CallerPermissions {
    /// Authenticates a request by its credential and its origin.
    pub(super) fn find(api: &Api, caller: &Caller, headers: &HeaderMap) -> Result<Self, Status> {
        let (tree, networks) = (api.launcher.containerizer.tree(), &api.launcher.networks);
        let requires_authentication = api.access.requires_authentication();
        if requires_authentication && !caller.is_encrypted() && !caller.is_on_this_host(tree, networks) {
            return Err(Status::permission_denied(TLS_REQUIRED));
        }
        let shown = headers.get(header::AUTHORIZATION);
        let credential = shown.and_then(|shown| shown.to_str().ok()?.split_once(' '));
        let credential = credential.map(|(_, credential)| credential.trim());
        match credential.filter(|credential| credential.starts_with(CREDENTIAL_PREFIX)) {
            Some(pass) if is_scoped_token(pass) => {
                let pass = api.access.pass(pass);
                let pass = pass.map_err(|refusal| Status::unauthenticated(refusal.to_string()))?;
                return Ok(CallerPermissions::ScopedToken(Arc::new(pass)));
            }
            Some(token) if api.access.is_metrics_token(token) => return Ok(CallerPermissions::MetricsOnly),
            Some(_) if requires_authentication => return Err(Status::unauthenticated(FOR_MASTERS)),
            _ => {}
        }
        let has_token = api.secret.check(shown.map(HeaderValue::as_bytes)).is_ok();
        match has_token {
            true if requires_authentication && !caller.is_on_this_host(tree, networks) => {
                Err(Status::unauthenticated(REMOTE_AGENT_TOKEN))
            }
            true => Ok(CallerPermissions::Owner),
            false if requires_authentication => Err(Status::unauthenticated(TOKEN_REQUIRED)),
            false if caller.is_contained(tree, networks) => Err(Status::unauthenticated(CONTAINED)),
            false => Ok(CallerPermissions::Anonymous(shown.cloned())),
        }
    }

    /// Returns the permissions that the middleware attached to the request.
    pub(super) fn of(extensions: &axum::http::Extensions) -> Result<Self, Status> {
        let found = extensions.get::<CallerPermissions>().cloned();
        found.ok_or_else(|| Status::unauthenticated(TOKEN_REQUIRED))
    }

    /// Returns the principal, whose revocation aborts the request.
    pub(super) fn caller(&self) -> Option<&str> {
        match self {
            CallerPermissions::ScopedToken(pass) => Some(&pass.caller),
            CallerPermissions::Anonymous(_) | CallerPermissions::Owner | CallerPermissions::MetricsOnly => None,
        }
    }

    /// Authorizes a request by its path. API calls are authorized after their body is parsed.
    pub(super) fn check_page(&self, request: &Request) -> Result<(), Status> {
        let path = request.uri().path();
        let service = path.strip_prefix('/').and_then(|path| path.strip_prefix(SERVICE_NAME));
        if path.starts_with("/api/v1") || service.is_some() {
            return match self {
                CallerPermissions::MetricsOnly => Err(Status::permission_denied(METRICS_ONLY)),
                _ => Ok(()),
            };
        }
        match path {
            "/version" => self.check(None, &CallTarget::Agent),
            "/metrics" | "/metrics/snapshot" if matches!(self, CallerPermissions::MetricsOnly) => Ok(()),
            "/flags" => self.check(Some(Right::Operate), &CallTarget::Agent),
            _ if path.starts_with("/files/") => self.check(Some(Right::Read), &sandbox_of(request.uri())),
            _ => self.check(Some(Right::List), &CallTarget::Agent),
        }
    }

    fn check(&self, right: Option<Right>, subject: &CallTarget) -> Result<(), Status> {
        let pass = match self {
            CallerPermissions::Anonymous(_) | CallerPermissions::Owner => return Ok(()),
            CallerPermissions::MetricsOnly => return Err(Status::permission_denied(METRICS_ONLY)),
            CallerPermissions::ScopedToken(pass) => pass,
        };
        let allowed = Right::try_from(i32::from(pass.right)).unwrap_or(Right::Unknown);
        if let Some(right) = right.filter(|right| *right != allowed) {
            let name = |right: Right| right.as_str_name().to_ascii_lowercase();
            let text = format!(
                "this token is for {:?}, and the call needs {:?}",
                name(allowed),
                name(right)
            );
            return Err(Status::permission_denied(text));
        }
        match covers(pass, subject) || right.is_none() {
            true => Ok(()),
            false => Err(Status::permission_denied(format!(
                "this token is only for {}",
                match &*pass.executor {
                    "" => format!("framework {}", pass.framework),
                    executor => format!("{executor} of framework {}", pass.framework),
                }
            ))),
        }
    }
}

fn covers(pass: &ScopedToken, subject: &CallTarget) -> bool {
    match subject {
        CallTarget::Agent => pass.framework.is_empty(),
        CallTarget::Executor { framework, executor } => {
            pass.framework.is_empty()
                || pass.framework == *framework && (pass.executor.is_empty() || pass.executor == *executor)
        }
    }
}

/// Returns the owner of the sandbox in a file request. The handler reports invalid paths.
fn sandbox_of(uri: &Uri) -> CallTarget {
    let parameters = Query::<files::QueryParameters>::try_from_uri(uri).ok();
    parameters.map_or(CallTarget::Agent, |Query(parameters)| sandbox(parameters.path()))
}

fn sandbox(path: &str) -> CallTarget {
    owner_of(path).map_or(CallTarget::Agent, |(framework, executor)| CallTarget::Executor {
        framework: framework.to_owned(),
        executor: executor.to_owned(),
    })
}

impl Api {
    pub(super) async fn authorize(&self, permit: &CallerPermissions, call: &Call) -> Result<(), Status> {
        let kind = call.r#type();
        let right = right_for(kind);
        if let CallerPermissions::Anonymous(shown) = permit {
            // Without scoped tokens, ATTACH_CONTAINER_OUTPUT needs the agent's token.
            let is_inside = right == Some(Right::Exec) || kind == Type::AttachContainerOutput;
            return match is_inside {
                true => self.secret.check(shown.as_ref().map(HeaderValue::as_bytes)),
                false => Ok(()),
            };
        }
        let CallerPermissions::ScopedToken(_) = permit else {
            return permit.check(right, &CallTarget::Agent);
        };
        let subject = match kind {
            // The listing is filtered later, and an input stream names its container in its first message.
            Type::GetContainers | Type::AttachContainerInput => return permit.check_right(right),
            Type::ListFiles => sandbox(call.list_files.as_ref().map_or("", |asked| &asked.path)),
            Type::ReadFile => sandbox(call.read_file.as_ref().map_or("", |asked| &asked.path)),
            _ => match container_of(call) {
                Some(id) => self.subject(id).await?,
                None => CallTarget::Agent,
            },
        };
        permit.check(right, &subject)
    }

    pub(super) async fn authorize_input(&self, permit: &CallerPermissions, container: &WireId) -> Result<(), Status> {
        match permit {
            CallerPermissions::ScopedToken(_) => permit.check(Some(Right::Exec), &self.subject(container).await?),
            _ => Ok(()),
        }
    }

    /// Returns the owner of a container, or of an exec session's parent.
    async fn subject(&self, id: &WireId) -> Result<CallTarget, Status> {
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
        // Only a token for the whole agent covers an unknown container.
        Ok(found
            .await?
            .map_or(CallTarget::Agent, |(framework, executor)| CallTarget::Executor {
                framework,
                executor,
            }))
    }
}

impl CallerPermissions {
    fn check_right(&self, right: Option<Right>) -> Result<(), Status> {
        match self {
            CallerPermissions::ScopedToken(pass) => {
                let own = CallTarget::Executor {
                    framework: pass.framework.clone(),
                    executor: pass.executor.clone(),
                };
                self.check(right, &own)
            }
            _ => self.check(right, &CallTarget::Agent),
        }
    }

    /// Removes the containers that the token does not cover.
    pub(super) fn filter(&self, mut list: GetContainers) -> GetContainers {
        if let CallerPermissions::ScopedToken(pass) = self {
            list.containers.retain(|container| {
                let subject = CallTarget::Executor {
                    framework: container.framework_id.clone().unwrap_or_default().value,
                    executor: container.executor_id.clone().unwrap_or_default().value,
                };
                covers(pass, &subject)
            });
        }
        list
    }
}

/// Returns the container that the call's handler will use, whatever other fields are set.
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

    fn pass(right: Right, framework: &str, executor: &str) -> CallerPermissions {
        CallerPermissions::ScopedToken(Arc::new(ScopedToken {
            caller: "anna".to_owned(),
            agent: String::new(),
            right: right as u8,
            framework: framework.to_owned(),
            executor: executor.to_owned(),
            ends_ms: 0,
        }))
    }

    fn may(permit: &CallerPermissions, address: &str) -> bool {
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
        assert!(
            may(&CallerPermissions::MetricsOnly, "/metrics")
                && may(&CallerPermissions::MetricsOnly, "/metrics/snapshot")
        );
        for other in ["/state", "/version", "/api/v1", "/proffer.api.v1.AgentOperator/Submit"] {
            assert!(!may(&CallerPermissions::MetricsOnly, other), "{other}");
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
