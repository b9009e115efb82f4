//! The kinds of permission that a call can require.

use proffer_proto::access::Right;
pub(crate) use proffer_proto::permissions::refusal;

/// The error message for a caller that must authenticate.
pub const WITHOUT_CREDENTIAL: &str = "this call needs a credential: set PROFFER_CREDENTIAL or run \"proffer login\"; an administrator \
                                      issues credentials";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequiredPermission {
    /// None: unauthenticated callers are allowed.
    Nothing,
    /// Any credential.
    Known,
    /// The permission for at least one role, or an own framework. The response is filtered.
    Some(Right),
    /// The `metrics` permission, or any permission that can list something.
    Metrics,
    /// The permission for every role that the call names.
    Each(Right),
    /// Like `Each`, but not needed for the caller's own framework.
    EachOrOwn(Right),
    /// A cluster-wide permission.
    Cluster(Right),
    /// The `run` permission for each of the framework's roles and users.
    Run,
    /// The stream id of the framework's current subscription.
    Stream,
    /// Read or write access to a namespace of the framework state.
    State(Right),
    /// Depends on the call in the request.
    Content,
    /// The certificate of another master.
    Master,
    Agent,
}

/// Returns the permission's name as operators write it.
pub fn name(right: Right) -> String {
    right.name()
}
