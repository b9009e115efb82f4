//! The kinds of permission that a call can require.

use proffer_proto::access::Right;
pub(crate) use proffer_proto::permissions::refusal;

/// The error message for a caller that must authenticate.
pub const WITHOUT_CREDENTIAL: &str = "this call needs a credential: set PROFFER_CREDENTIAL or run \"proffer login\"; an administrator \
                                      issues credentials";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequiredPermission {
    /// No permission: unauthenticated callers are allowed.
    Public,
    /// Any valid credential.
    Authenticated,
    /// The permission for at least one role, or ownership of a framework. The response is filtered to what the caller
    /// may see.
    AnyRole(Right),
    /// The `metrics` permission, or any permission that can list something.
    Metrics,
    /// The permission for every role that the call names.
    EachRole(Right),
    /// Like `EachRole`, but the owner of the framework that the call names needs no permission.
    EachRoleOrOwner(Right),
    /// A cluster-wide permission.
    Cluster(Right),
    /// The `run` permission for each of the framework's roles and users.
    Run,
    /// The stream id of the framework's current subscription.
    Stream,
    /// Read or write access to a namespace of the framework state.
    State(Right),
    /// The permission depends on the call in the request body, so the handler checks it.
    PerCall,
    /// The certificate of another master.
    Master,
    /// The certificate of an agent.
    Agent,
}

/// Returns the permission's name as operators write it.
pub fn name(right: Right) -> String {
    right.name()
}
