//! Feature gating by registry level, for rolling upgrades.

use crate::state::step::Step;

/// Like `check_at`, for level 2.
pub(crate) fn check(step: &Step<'_>, what: &str) -> Result<(), String> {
    check_at(step, 2, what)
}

/// Fails unless both this master and the registry are at level `wanted`. `what` is the start of the error message, such
/// as "setting quotas".
pub(crate) fn check_at(step: &Step<'_>, wanted: u32, what: &str) -> Result<(), String> {
    let (own, level) = (step.config.level, step.registry.level());
    if own < wanted {
        return Err(format!(
            "{what} requires registry level {wanted}, but this master is limited to level {own}"
        ));
    }
    if level < wanted {
        return Err(format!(
            "{what} requires registry level {wanted}, but the cluster stays at level {level} until all masters \
             support a higher one"
        ));
    }
    Ok(())
}
