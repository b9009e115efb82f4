//! Authentication and authorization of operator API calls.
//!
//! There are two kinds of token. The *agent token* is the secret in the agent's `--token-file`. A *scoped token* is a
//! short-lived token from the masters, which grants one permission for one executor, one framework or the whole agent.
//!
//! If the cluster allows anonymous access, any caller may read everything but persistent volumes. The agent token
//! allows exec, attach and the transfer of volumes.
//! If the cluster requires authentication, a caller needs a scoped token. The agent token then still works, but only
//! from the agent's machine.
//!
//! With `--exchange-credentials`, a caller may also present its credential for the masters. For each call, the agent
//! then exchanges that credential for a scoped token, and checks the token as usual.

use std::sync::Arc;

use axum::extract::Query;
use axum::http::{HeaderValue, Uri};
use proffer_identity::{ScopedToken, is_scoped_token};
use proffer_proto::access::{PassRequest, Right};
use proffer_proto::agent_rights::right_for;
use proffer_proto::api::agent_operator_server::SERVICE_NAME;
use proffer_proto::internal::revocation::principal_of;
use proffer_proto::internal::shares::Tenant;
use proffer_proto::permissions::ADMINISTRATOR;
use proffer_proto::v1::ContainerId as WireId;
use proffer_proto::v1::agent::Call;
use proffer_proto::v1::agent::call::Type;
use proffer_proto::v1::agent::response::GetContainers;
use tonic::Status;

use super::{Api, files, volumes};
use crate::api::sessions::split_container_id;
use crate::auth::caller::Caller;
use crate::auth::exchange::Principal;
use crate::core::{Core, ExecutorName};
use crate::spec::ContainerId;
use crate::storage::sandbox::files::owner_of;

/// The prefix of all credentials that the masters issue. The agent token does not have it.
const CREDENTIAL_PREFIX: &str = "pfr_";
const VOLUME_ENDPOINTS: &str = "/volumes/";
const TLS_REQUIRED: &str =
    "this port requires TLS and a scoped token: use the `proffer` command, which gets one from the masters";
const TOKEN_REQUIRED: &str = "this agent requires a scoped token from the masters: use the `proffer` command with a credential, or on this \
 machine the token in the file that the agent's flag `token-file` names";
const MASTER_CREDENTIAL: &str = "this credential is for masters, and this agent does not accept it: use the `proffer` command, which \
     exchanges it for a scoped token. For other tools, start the agent with --exchange-credentials";
const REMOTE_AGENT_TOKEN: &str =
    "the agent's token is accepted on the agent's machine only: use the `proffer` command with a credential";
const CALLER_IN_CONTAINER: &str = "authorization: callers in containers of this agent need `Bearer` and the agent's token, which is in the file \
 that its flag `token-file` names. So do other local callers if the kernel cannot report their cgroup (that \
 needs Linux 5.8 and the module inet_diag)";
const METRICS_ONLY: &str = "this credential is for `/metrics` only";

/// The permissions of an authenticated request.
#[derive(Debug, Clone)]
pub(super) enum CallerPermissions {
    /// A caller without a valid token, in a cluster that allows anonymous access. Holds the request's `authorization`
    /// header.
    Anonymous(Option<HeaderValue>),
    /// The caller has the agent token and may do everything.
    Full,
    /// A token that may read only metrics.
    MetricsOnly,
    ScopedToken(Arc<ScopedToken>),
    /// A credential for the masters. It has no permission until it is exchanged for a scoped token.
    Principal(Arc<Principal>),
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

impl CallTarget {
    fn executor(framework: &str, executor: &str) -> Self {
        let (framework, executor) = (framework.to_owned(), executor.to_owned());
        CallTarget::Executor { framework, executor }
    }
}

impl CallerPermissions {
    /// Authenticates a request by its credential and its origin.
    pub(super) async fn authenticate(
        api: &Api,
        caller: &Caller,
        authorization: Option<HeaderValue>,
    ) -> Result<Self, Status> {
        let (cgroups, networks) = (api.launcher.containerizer.hierarchy(), &api.launcher.networks);
        let auth_required = api.access.requires_authentication();
        if auth_required && !caller.is_encrypted() && !caller.is_on_this_host(cgroups, networks) {
            return Err(Status::permission_denied(TLS_REQUIRED));
        }
        let authorization = authorization.as_ref();
        let credential = authorization.and_then(|authorization| authorization.to_str().ok()?.split_once(' '));
        let credential = credential.map(|(_, credential)| credential.trim());
        match credential.filter(|credential| credential.starts_with(CREDENTIAL_PREFIX)) {
            Some(token) if is_scoped_token(token) => {
                let token = Self::verify(api, token)?;
                api.access.revalidate(&token).await?;
                return Ok(CallerPermissions::ScopedToken(token));
            }
            Some(token) if api.access.is_metrics_token(token) => return Ok(CallerPermissions::MetricsOnly),
            Some(token) => match &api.exchange {
                Some(exchange) => {
                    let principal = exchange.authenticate(token).await?;
                    return Ok(CallerPermissions::Principal(Arc::new(principal)));
                }
                None if auth_required => return Err(Status::unauthenticated(MASTER_CREDENTIAL)),
                None => {}
            },
            None => {}
        }
        let has_token = api.agent_token.check(authorization.map(HeaderValue::as_bytes)).is_ok();
        match has_token {
            true if auth_required && !caller.is_on_this_host(cgroups, networks) => {
                Err(Status::unauthenticated(REMOTE_AGENT_TOKEN))
            }
            true => Ok(CallerPermissions::Full),
            false if auth_required => Err(Status::unauthenticated(TOKEN_REQUIRED)),
            false if caller.may_be_in_container(cgroups, networks) => Err(Status::unauthenticated(CALLER_IN_CONTAINER)),
            false => Ok(CallerPermissions::Anonymous(authorization.cloned())),
        }
    }

    fn verify(api: &Api, scoped_token: &str) -> Result<Arc<ScopedToken>, Status> {
        let token = api.access.verify_token(scoped_token);
        let token = token.map_err(|error| Status::unauthenticated(error.to_string()))?;
        Ok(Arc::new(token))
    }

    /// Returns the permissions that the middleware attached to the request.
    pub(super) fn from_extensions(extensions: &axum::http::Extensions) -> Result<Self, Status> {
        let found = extensions.get::<CallerPermissions>().cloned();
        found.ok_or_else(|| Status::unauthenticated(TOKEN_REQUIRED))
    }

    /// Returns the name of the caller's principal.
    pub(super) fn caller(&self) -> Option<&str> {
        match self {
            CallerPermissions::ScopedToken(token) => Some(principal_of(&token.caller).unwrap_or(&token.caller)),
            CallerPermissions::Principal(principal) => Some(&principal.name),
            CallerPermissions::Anonymous(_) | CallerPermissions::Full | CallerPermissions::MetricsOnly => None,
        }
    }

    /// Returns the scoped token that the request was authorized with.
    pub(super) fn scoped_token(&self) -> Option<&Arc<ScopedToken>> {
        match self {
            CallerPermissions::ScopedToken(token) => Some(token),
            CallerPermissions::Principal(principal) => principal.exchanged.get(),
            CallerPermissions::Anonymous(_) | CallerPermissions::Full | CallerPermissions::MetricsOnly => None,
        }
    }

    /// Returns the tenant whose share a request uses. `owner` is the team of the object, if that is known.
    pub(super) fn tenant(&self, owner: Option<Tenant>) -> Tenant {
        let is_for_all = matches!(self, CallerPermissions::ScopedToken(token) if token.framework.is_empty());
        match self.caller() {
            None | Some(ADMINISTRATOR) => Tenant::System,
            Some(name) => owner
                .filter(|_| !is_for_all)
                .unwrap_or_else(|| Tenant::Principal(name.to_owned())),
        }
    }

    /// Returns true if the request is limited by a scoped token, which was either presented or will be obtained by an
    /// exchange.
    pub(super) fn is_scoped(&self) -> bool {
        self.caller().is_some()
    }

    fn check_path(&self, uri: &Uri) -> Result<(), Status> {
        if matches!(self, CallerPermissions::MetricsOnly) && matches!(uri.path(), "/metrics" | "/metrics/snapshot") {
            return Ok(());
        }
        let (right, target) = required_for_path(uri);
        self.check(right, &target)
    }

    fn check(&self, right: Option<Right>, target: &CallTarget) -> Result<(), Status> {
        let token = match self {
            CallerPermissions::Anonymous(_) | CallerPermissions::Full => return Ok(()),
            CallerPermissions::MetricsOnly => return Err(Status::permission_denied(METRICS_ONLY)),
            CallerPermissions::Principal(_) if right.is_none() => return Ok(()),
            CallerPermissions::Principal(_) => return Err(Status::permission_denied(TOKEN_REQUIRED)),
            CallerPermissions::ScopedToken(token) => token,
        };
        let granted = Right::try_from(i32::from(token.right)).unwrap_or(Right::Unknown);
        if let Some(right) = right.filter(|right| *right != granted) {
            let name = |right: Right| right.as_str_name().to_ascii_lowercase();
            let text = format!(
                "this token is for {:?}, and the call needs {:?}",
                name(granted),
                name(right)
            );
            return Err(Status::permission_denied(text));
        }
        match covers(token, target) || right.is_none() {
            true => Ok(()),
            false => Err(Status::permission_denied(format!(
                "this token is only for {}",
                match &*token.executor {
                    "" => format!("framework {}", token.framework),
                    executor => format!("{executor} of framework {}", token.framework),
                }
            ))),
        }
    }
}

/// Returns the permission that a path requires. Calls to `/api/v1` or over gRPC are authorized later, once their body is
/// parsed.
fn required_for_path(uri: &Uri) -> (Option<Right>, CallTarget) {
    let path = uri.path();
    let service = path.strip_prefix('/').and_then(|path| path.strip_prefix(SERVICE_NAME));
    match path {
        _ if path.starts_with("/api/v1") || service.is_some() => (None, CallTarget::Agent),
        "/version" => (None, CallTarget::Agent),
        "/flags" => (Some(Right::Operate), CallTarget::Agent),
        "/files/upload" | "/files/inputs" | "/files/results" => (Some(Right::Exec), target_of_uri(uri)),
        _ if path.starts_with(VOLUME_ENDPOINTS) => (Some(Right::Exec), volume_of_uri(uri)),
        _ if path.starts_with("/files/") => (Some(Right::Read), target_of_uri(uri)),
        _ => (Some(Right::List), CallTarget::Agent),
    }
}

fn covers(token: &ScopedToken, target: &CallTarget) -> bool {
    match target {
        CallTarget::Agent => token.framework.is_empty(),
        CallTarget::Executor { framework, executor } => {
            token.framework.is_empty()
                || token.framework == *framework && (token.executor.is_empty() || token.executor == *executor)
        }
    }
}

/// Returns the owner of the sandbox in a file request. The handler reports invalid paths.
fn target_of_uri(uri: &Uri) -> CallTarget {
    let parameters = Query::<files::QueryParameters>::try_from_uri(uri).ok();
    parameters.map_or(CallTarget::Agent, |Query(parameters)| sandbox(parameters.path()))
}

/// Returns the scope of a request for a persistent volume. Its token names the endpoint in place of the framework, and
/// `ROLE/ID` in place of the executor.
fn volume_of_uri(uri: &Uri) -> CallTarget {
    let parameters = Query::<volumes::QueryParameters>::try_from_uri(uri).ok();
    let volume = parameters.and_then(|Query(parameters)| parameters.scope());
    volume.map_or(CallTarget::Agent, |volume| CallTarget::executor(uri.path(), &volume))
}

fn sandbox(path: &str) -> CallTarget {
    let owner = owner_of(path).map(|(framework, executor)| CallTarget::executor(framework, executor));
    owner.unwrap_or(CallTarget::Agent)
}

impl Api {
    /// Authorizes a request by its path, and returns the permissions for its handler.
    pub(super) async fn authorize_path(
        &self,
        permissions: CallerPermissions,
        uri: &Uri,
    ) -> Result<CallerPermissions, Status> {
        if let CallerPermissions::Anonymous(authorization) = &permissions
            && uri.path().starts_with(VOLUME_ENDPOINTS)
        {
            self.agent_token
                .check(authorization.as_ref().map(HeaderValue::as_bytes))?;
        }
        let (right, target) = required_for_path(uri);
        let permissions = self.exchange_credential(&permissions, right, &target).await?;
        permissions.check_path(uri).map(|()| permissions)
    }

    /// Exchanges a principal's credential for a scoped token. Returns other permissions unchanged.
    async fn exchange_credential(
        &self,
        permissions: &CallerPermissions,
        right: Option<Right>,
        target: &CallTarget,
    ) -> Result<CallerPermissions, Status> {
        let (CallerPermissions::Principal(principal), Some(right), Some(exchange)) =
            (permissions, right, &self.exchange)
        else {
            return Ok(permissions.clone());
        };
        let agent = self.inspect(Core::agent_info).await?.id;
        let agent = agent.ok_or_else(|| Status::unavailable("the agent has not registered yet; try again"))?;
        let (framework_id, executor_id) = match target.clone() {
            CallTarget::Agent => (None, None),
            CallTarget::Executor { framework, executor } => (Some(framework), Some(executor)),
        };
        let request = PassRequest {
            agent_id: agent.value,
            right: Some(right.into()),
            framework_id,
            executor_id,
        };
        let token = CallerPermissions::verify(self, &exchange.scoped_token(principal, request).await?)?;
        principal.exchanged.get_or_init(|| Arc::clone(&token));
        Ok(CallerPermissions::ScopedToken(token))
    }

    pub(super) async fn authorize(&self, permissions: &CallerPermissions, call: &Call) -> Result<(), Status> {
        let kind = call.r#type();
        let right = right_for(kind);
        if let CallerPermissions::Anonymous(authorization) = permissions {
            // Without scoped tokens, ATTACH_CONTAINER_OUTPUT needs the agent's token.
            let needs_agent_token = right == Some(Right::Exec) || kind == Type::AttachContainerOutput;
            return match needs_agent_token {
                true => self
                    .agent_token
                    .check(authorization.as_ref().map(HeaderValue::as_bytes)),
                false => Ok(()),
            };
        }
        if !permissions.is_scoped() {
            return permissions.check(right, &CallTarget::Agent);
        }
        let is_principal = matches!(permissions, CallerPermissions::Principal(_));
        let target = match kind {
            Type::GetContainers if is_principal => CallTarget::Agent,
            // `authorize_input` checks the stream's first message.
            Type::AttachContainerInput if is_principal => return Ok(()),
            // The listing is filtered later, and an input stream names its container in its first message.
            Type::GetContainers | Type::AttachContainerInput => return permissions.check_right(right),
            Type::ListFiles => sandbox(call.list_files.as_ref().map_or("", |body| &body.path)),
            Type::ReadFile => sandbox(call.read_file.as_ref().map_or("", |body| &body.path)),
            _ => match container_of(call) {
                Some(id) => self.owner_of_container(id).await?,
                None => CallTarget::Agent,
            },
        };
        self.exchange_credential(permissions, right, &target)
            .await?
            .check(right, &target)
    }

    pub(super) async fn authorize_input(
        &self,
        permissions: &CallerPermissions,
        container: &WireId,
    ) -> Result<(), Status> {
        if !permissions.is_scoped() {
            return Ok(());
        }
        let (right, target) = (Some(Right::Exec), self.owner_of_container(container).await?);
        self.exchange_credential(permissions, right, &target)
            .await?
            .check(right, &target)
    }

    /// Returns the owner of a container, or of an exec session's parent.
    async fn owner_of_container(&self, id: &WireId) -> Result<CallTarget, Status> {
        let (container, session) = split_container_id(id)?;
        let container = self.pod_task_container(id).unwrap_or(container);
        let owner = self.inspect(move |core| container_owner(core, &container)).await?;
        let owner = owner.or_else(|| Some(self.sessions.find(&session?).ok()?.owner.clone()));
        // Only a token for the whole agent covers an unknown container.
        Ok(owner.map_or(CallTarget::Agent, |owner| {
            CallTarget::executor(&owner.framework, &owner.executor)
        }))
    }
}

/// Returns the executor or command task that a container belongs to.
pub(super) fn container_owner(core: &Core, container: &ContainerId) -> Option<ExecutorName> {
    if let Some((name, ..)) = core.executor_of(container) {
        return Some(name.clone());
    }
    let (name, task) = core.tasks().find(|(_, task)| task.container == *container)?;
    Some(ExecutorName {
        framework: name.framework.clone(),
        executor: task.executor.as_ref().unwrap_or(&name.task).clone(),
    })
}

impl CallerPermissions {
    fn check_right(&self, right: Option<Right>) -> Result<(), Status> {
        match self {
            CallerPermissions::ScopedToken(token) => {
                self.check(right, &CallTarget::executor(&token.framework, &token.executor))
            }
            _ => self.check(right, &CallTarget::Agent),
        }
    }

    /// Removes the containers that the token does not cover.
    pub(super) fn filter(&self, mut list: GetContainers) -> GetContainers {
        if let CallerPermissions::ScopedToken(token) = self {
            list.containers.retain(|container| {
                let target = CallTarget::Executor {
                    framework: container.framework_id.clone().unwrap_or_default().value,
                    executor: container.executor_id.clone().unwrap_or_default().value,
                };
                covers(token, &target)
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
            let body = call.launch_nested_container_session.as_ref();
            body.map(|body| &body.container_id)
        }
        Type::AttachContainerOutput => call.attach_container_output.as_ref().map(|body| &body.container_id),
        Type::WaitNestedContainer | Type::WaitContainer => {
            let nested_id = call.wait_nested_container.as_ref().map(|body| &body.container_id);
            nested_id.or(call.wait_container.as_ref().map(|body| &body.container_id))
        }
        Type::KillNestedContainer | Type::KillContainer => {
            let nested_id = call.kill_nested_container.as_ref().map(|body| &body.container_id);
            nested_id.or(call.kill_container.as_ref().map(|body| &body.container_id))
        }
        Type::RemoveNestedContainer | Type::RemoveContainer => {
            let nested_id = call.remove_nested_container.as_ref().map(|body| &body.container_id);
            nested_id.or(call.remove_container.as_ref().map(|body| &body.container_id))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scoped_token(right: Right, framework: &str, executor: &str) -> CallerPermissions {
        CallerPermissions::ScopedToken(Arc::new(ScopedToken {
            caller: "anna".to_owned(),
            agent: String::new(),
            right: right as u8,
            framework: framework.to_owned(),
            executor: executor.to_owned(),
            ends_ms: 0,
        }))
    }

    fn may(permissions: &CallerPermissions, address: &str) -> bool {
        permissions.check_path(&address.parse().unwrap()).is_ok()
    }

    #[test]
    fn a_pass_opens_what_it_is_for_and_nothing_else() {
        let file = |executor: &str| format!("/files/read?path=/frameworks/f/executors/{executor}/runs/latest/stdout");
        let encoded = "/files/read?path=%2Fframeworks%2Ff%2Fexecutors%2Fb%2Fruns%2Flatest%2Fstdout";
        let of_a = scoped_token(Right::Read, "f", "a");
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
        let of_framework = scoped_token(Right::Read, "f", "");
        assert!(may(&of_framework, &file("a")) && may(&of_framework, encoded));
        assert!(
            !may(&scoped_token(Right::List, "f", "a"), &file("a")),
            "it is another right"
        );
        let of_all = scoped_token(Right::List, "", "");
        assert!(may(&of_all, "/state") && may(&of_all, "/metrics") && !may(&of_all, "/flags"));
        assert!(may(&scoped_token(Right::Operate, "", ""), "/flags"));
    }

    #[test]
    fn a_volume_token_covers_one_endpoint_of_one_volume() {
        let (export, token) = (
            "/volumes/export?role=a/b&id=c",
            scoped_token(Right::Exec, "/volumes/export", "a/b/c"),
        );
        assert!(may(&token, export) && may(&scoped_token(Right::Exec, "", ""), export));
        for other in [
            "/volumes/import?role=a/b&id=c",
            "/volumes/export?role=a/b&id=d",
            "/volumes/export?role=a&id=b/c",
            "/volumes/export?role=a/b&id=c&role=d",
            "/files/upload?path=/frameworks/f/executors/c/runs/latest",
        ] {
            assert!(!may(&token, other), "{other}");
        }
        assert!(!may(&scoped_token(Right::Read, "", ""), export) && !may(&scoped_token(Right::Exec, "f", ""), export));
    }

    #[test]
    fn metrics_readers_can_read_nothing_else() {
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
