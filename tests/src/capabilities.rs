//! Host capability checks, so that a skipped test reports its reason.

/// Returns true if containers can be isolated. Otherwise prints `skipped: <reason>`.
pub fn can_isolate() -> bool {
    let missing = proffer::preflight::check();
    if missing.is_empty() {
        return true;
    }
    proffer_skip::skip!("{}", proffer::preflight::describe(&missing));
    false
}

/// Skips the rest of the test, with a reason, if containers cannot be isolated.
#[macro_export]
macro_rules! require_isolation {
    () => {
        if !$crate::capabilities::can_isolate() {
            return Ok(());
        }
    };
}
