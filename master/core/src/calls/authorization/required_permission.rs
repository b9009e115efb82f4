//! What a call may need, and what a caller is told who has not got it.

use proffer_proto::access::Right;
pub(crate) use proffer_proto::permissions::refusal;

/// What a caller is told who needs a credential and shows none.
pub const WITHOUT_CREDENTIAL: &str = "this call needs a credential: set PROFFER_CREDENTIAL or run \"proffer login\"; an administrator \
                                      issues credentials";

/// What a call needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequiredPermission {
    /// Nothing: strangers may make it.
    Nothing,
    /// Any credential.
    Known,
    /// The right for some role, or a framework of the caller's own. The answer has only what the caller may see.
    Some(Right),
    /// The right to read figures, or to see anything at all.
    ClusterMetrics,
    /// The right for each role that the call is about.
    Each(Right),
    /// The same, but nothing where the call is about a framework of the caller's own.
    EachOrOwn(Right),
    /// A right for the whole cluster.
    Cluster(Right),
    /// The right to run frameworks, in each of their roles and as each of their users.
    Run,
    /// The stream of the framework's present subscription.
    Stream,
    /// A namespace of the masters' state, to read or to write.
    State(Right),
    /// It depends on the call that is sent.
    Content,
    /// The certificate of another master.
    Master,
    /// The certificate of an agent.
    Agent,
}

/// The right as operators write it.
pub fn name(right: Right) -> String {
    right.name()
}
