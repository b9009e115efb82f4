//! Scoped tokens: short-lived tokens that authorize a caller on one agent.

use std::time::Duration;

use proffer_identity::{Authority, ScopedToken};
use proffer_proto::access::{PassAnswer, PassRequest};
use proffer_units::unix_time;

const VALID: Duration = Duration::from_secs(60);

/// Signs the token that the core has authorized. Returns `None` if its ids are too long, and `answer` unchanged if no
/// token is needed.
pub fn issue(
    authority: Option<&Authority>,
    caller: &str,
    asked: &PassRequest,
    answer: PassAnswer,
) -> Option<PassAnswer> {
    let (Some(authority), Some(agent), Some(right)) = (authority, &answer.credential, asked.right) else {
        return Some(answer);
    };
    let ends = unix_time::now() + VALID;
    let pass = ScopedToken {
        caller: caller.to_owned(),
        agent: agent.clone(),
        right: u8::try_from(right).ok()?,
        framework: asked.framework_id.clone().unwrap_or_default(),
        executor: asked.executor_id.clone().unwrap_or_default(),
        ends_ms: i64::try_from(ends.as_millis()).unwrap_or(i64::MAX),
    };
    let token = Some(pass.sign(authority)?);
    Some(PassAnswer { token, ..answer })
}
