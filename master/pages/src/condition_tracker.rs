//! Tracking of the start times of conditions for which the API has no timestamp.

use std::collections::BTreeMap;

use crate::model::{FrameworkState, Millis, Model};

/// After a longer gap between observations, start times are unknown.
const GAP: Millis = 10_000;

/// The conditions observed so far. It must see the models in time order.
#[derive(Debug, Default)]
pub struct ConditionTracker {
    last: Option<Millis>,
    /// The start time of each condition; `None` if it already held at the first observation.
    seen: BTreeMap<String, Option<Millis>>,
}

impl ConditionTracker {
    /// Observes a model, and fills in the start times of its conditions.
    pub fn look(&mut self, model: &mut Model) {
        let begins = self.last.filter(|last| model.at - last < GAP).map(|_| model.at);
        let before = std::mem::take(&mut self.seen);
        let mut since = |condition: String| {
            let since = before.get(&condition).copied().unwrap_or(begins);
            self.seen.insert(condition, since);
            since
        };
        for master in model.masters.iter_mut().filter(|master| master.answers == Some(false)) {
            master.away_since = since(format!("master {}", master.address));
        }
        for framework in &mut model.frameworks {
            if framework.state == FrameworkState::Throttled {
                framework.since = since(format!("framework {}", framework.id));
            }
        }
        for (name, role) in model.roles.iter_mut().filter(|(_, role)| role.waiting > 0) {
            role.waiting_since = since(format!("role {name}"));
        }
        self.last = Some(model.at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Master;

    fn look(watch: &mut ConditionTracker, at: Millis, answers: bool) -> Option<Millis> {
        let master = Master {
            answers: Some(answers),
            ..Master::default()
        };
        let mut model = Model {
            at,
            masters: vec![master],
            ..Model::default()
        };
        watch.look(&mut model);
        model.masters[0].away_since
    }

    #[test]
    fn a_beginning_is_known_if_somebody_looked_before() {
        let mut watch = ConditionTracker::default();
        assert_eq!(look(&mut watch, 0, false), None, "at the first look");
        assert_eq!(look(&mut watch, 1000, false), None);
        assert_eq!(look(&mut watch, 2000, true), None);
        assert_eq!(look(&mut watch, 3000, false), Some(3000));
        assert_eq!(look(&mut watch, 4000, false), Some(3000));
        assert_eq!(look(&mut watch, 5000, true), None);
        assert_eq!(look(&mut watch, 60_000, false), None, "nobody looked for long");
    }
}
