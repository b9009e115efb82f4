//! Tracking of the start times of conditions for which the API has no timestamp.
//!
//! A condition is a state such as "this master is unreachable". The tracker compares consecutive snapshots of the
//! cluster (models), and takes the time of the first snapshot that shows a condition as its start.

use std::collections::BTreeMap;

use crate::model::{FrameworkState, Millis, Model};

/// After a longer gap between observations, start times are unknown.
const OBSERVATION_GAP_MAX: Millis = 10_000;

/// The conditions observed so far. Models must be passed to the tracker in time order.
#[derive(Debug, Default)]
pub struct ConditionTracker {
    last_observation: Option<Millis>,
    /// The start time of each condition; `None` if it already held at the first observation.
    start_times: BTreeMap<String, Option<Millis>>,
}

impl ConditionTracker {
    /// Observes a model, and fills in the start times of its conditions.
    pub fn observe(&mut self, model: &mut Model) {
        let new_start = self
            .last_observation
            .filter(|last_observation| model.at - last_observation < OBSERVATION_GAP_MAX)
            .map(|_| model.at);
        let previous = std::mem::take(&mut self.start_times);
        let mut since = |condition: String| {
            let since = previous.get(&condition).copied().unwrap_or(new_start);
            self.start_times.insert(condition, since);
            since
        };
        for master in model.masters.iter_mut().filter(|master| master.is_unreachable()) {
            master.unreachable_since = since(format!("master {}", master.address));
        }
        for framework in &mut model.frameworks {
            if framework.state == FrameworkState::Throttled {
                framework.since = since(format!("framework {}", framework.id));
            }
        }
        for (name, role) in model.roles.iter_mut().filter(|(_, role)| role.waiting > 0) {
            role.waiting_since = since(format!("role {name}"));
        }
        self.last_observation = Some(model.at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Master;

    fn observe(watch: &mut ConditionTracker, at: Millis, is_reachable: bool) -> Option<Millis> {
        let master = Master {
            is_reachable: Some(is_reachable),
            ..Master::default()
        };
        let mut model = Model {
            at,
            masters: vec![master],
            ..Model::default()
        };
        watch.observe(&mut model);
        model.masters[0].unreachable_since
    }

    #[test]
    fn a_start_time_is_known_only_after_a_recent_observation() {
        let mut watch = ConditionTracker::default();
        assert_eq!(observe(&mut watch, 0, false), None, "first observation");
        assert_eq!(observe(&mut watch, 1000, false), None);
        assert_eq!(observe(&mut watch, 2000, true), None);
        assert_eq!(observe(&mut watch, 3000, false), Some(3000));
        assert_eq!(observe(&mut watch, 4000, false), Some(3000));
        assert_eq!(observe(&mut watch, 5000, true), None);
        assert_eq!(observe(&mut watch, 60_000, false), None, "after a long gap");
    }
}
