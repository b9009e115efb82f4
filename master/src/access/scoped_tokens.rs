//! Scoped tokens: short-lived tokens that authorize a caller on one agent.
//!
//! The protocol calls such a token a pass. The master's state machine (the core) decides whether the caller gets one
//! and names the agent's certificate in `credential`; this module only signs the token with the cluster key
//! (`authority`).

use std::time::Duration;

use proffer_identity::{Authority, ScopedToken};
use proffer_proto::access::{PassAnswer, PassRequest};
use proffer_proto::internal::revocation::SCOPED_TOKEN_TTL;

/// Signs the token that the core has authorized. Returns `response` unchanged if no token is needed. Returns `None` if
/// a name or id, such as the framework id, is too long to fit in a token.
///
/// The token expires by the leader's clock, also if a follower issues it, because agents know only that clock.
pub fn issue(
    authority: Option<&Authority>,
    caller: &str,
    request: &PassRequest,
    response: PassAnswer,
    leader_time: Duration,
) -> Option<PassAnswer> {
    let (Some(authority), Some(agent), Some(right)) = (authority, &response.credential, request.right) else {
        return Some(response);
    };
    let expiry = leader_time + SCOPED_TOKEN_TTL;
    let scoped = ScopedToken {
        caller: caller.to_owned(),
        agent: agent.clone(),
        right: u8::try_from(right).ok()?,
        framework: request.framework_id.clone().unwrap_or_default(),
        executor: request.executor_id.clone().unwrap_or_default(),
        ends_ms: i64::try_from(expiry.as_millis()).unwrap_or(i64::MAX),
    };
    let token = Some(scoped.sign(authority)?);
    Some(PassAnswer { token, ..response })
}
