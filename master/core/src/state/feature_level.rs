//! Feature gating by registry level, for rolling upgrades. The *registry level* is the format version of the replicated
//! state. The level is raised once all masters support the higher one.

use crate::state::step::Step;

/// Fails unless both this master and the registry are at level `required`. `feature` is the start of the error message,
/// such as "setting quotas".
pub(crate) fn require(step: &Step<'_>, required: u32, feature: &str) -> Result<(), String> {
    let (supported, level) = (step.config.level, step.registry.level());
    if supported < required {
        return Err(format!(
            "{feature} requires registry format level {required}, but this master is limited to level {supported}"
        ));
    }
    if level < required {
        return Err(format!(
            "{feature} requires registry format level {required}, but the cluster stays at level {level} until all \
             masters support a higher one"
        ));
    }
    Ok(())
}
