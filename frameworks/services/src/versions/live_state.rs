//! The live state across changes of the specification.

use proffer_control_api::services::LiveState;

use super::{Version, Versions};
use crate::spec::ServiceSpec;

impl Versions {
    /// The index of the instance that takes writes, if it is known.
    pub(crate) fn primary(&self) -> Option<u32> {
        let spec = &self.current.spec;
        if spec.reports_primary() {
            return self.live_state.primary;
        }
        (spec.is_stateful() && spec.instances == 1).then_some(self.base)
    }

    /// Returns true until the `after_ready` steps of one version have all succeeded.
    pub(crate) fn is_initializing(&self) -> bool {
        let is_complete = |version: &Version| {
            version
                .spec
                .after_ready
                .iter()
                .all(|step| self.after_ready_done.contains(&step.name))
        };
        !is_complete(&self.current)
            && !self
                .history
                .iter()
                .any(|past| past.done != Some(false) && is_complete(past))
    }

    /// Returns true if an automatic rollback would start members that ignore the recorded roles.
    pub(crate) fn revert_ignores_roles(&self) -> bool {
        let has_roles = self.live_state.primary.is_some() || self.live_state.detached.is_some();
        has_roles
            && self.current.spec.reports_primary()
            && self
                .revert_target()
                .is_some_and(|target| !target.spec.reports_primary())
    }

    /// The live state after a change to `next`. It differs only if the members start or cease to report a primary.
    pub(super) fn live_state_for(&self, next: &ServiceSpec) -> LiveState {
        let current = &self.current.spec;
        let mut state = self.live_state.clone();
        if current.reports_primary() != next.reports_primary() {
            state.primary = (current.instances == 1 || next.instances == 1).then_some(self.base);
            state.detached = None;
            state.verified_ms = None;
        }
        state
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::versions::Change;

    const STORED: &str = include_str!("../../tests/fixtures/service-with-live-state.json");

    #[test]
    fn no_rollback_changes_the_stored_state() {
        let stored: Versions = serde_json::from_str(STORED).unwrap();
        let document: Value = serde_json::from_str(STORED).unwrap();
        assert!(!stored.revert_ignores_roles());
        for change in [Change::Rollback(None), Change::Revert(String::new())] {
            let restored = stored.with_change(change, 3, 0).unwrap();
            assert_eq!(restored.current.instance_version, 1);
            assert_eq!(json!(restored)["live_state"], document["live_state"]);
        }
    }

    #[test]
    fn a_single_server_stays_the_primary_and_initialized_when_it_gets_a_standby() {
        let pair = serde_json::from_str::<Versions>(STORED).unwrap().current.spec;
        let single = "{id: db, command: x, volumes: [{path: data, persistent: {size: 8}}], after_ready: [{name: a, command: x}]}";
        let single = Versions::first(ServiceSpec::from_yaml(single).unwrap(), 1, 1, 0).marked_stable();
        assert!(single.is_initializing());

        let grown = single
            .with_step_done("a")
            .with_change(Change::Spec(pair.into()), 2, 0)
            .unwrap();
        assert_eq!([single.primary(), grown.primary()], [Some(0); 2]);
        assert!(grown.revert_ignores_roles() && !grown.is_initializing());
    }
}
