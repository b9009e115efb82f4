//! The rules by which a service counts as done. The scheduler publishes their result. A client applies them only to the
//! status of a scheduler before 0.1.4.

use super::{Instance, ServiceStatus, State, UpdateState};
use crate::changes::{ChangeState, Verdict};

impl<S> ServiceStatus<S> {
    /// Decides whether the service `id` is as desired.
    pub fn judge(&self, id: &str) -> Verdict {
        if self.removed {
            return Verdict::new(ChangeState::Failed, "it was removed");
        }
        if self.update.state == UpdateState::Paused {
            let reason = self.update.reason.as_deref().unwrap_or_default();
            return Verdict::new(ChangeState::Failed, format!("the update is paused: {reason}"));
        }

        // Scaling changes the number of instances without starting an update.
        let has_wanted_count = self.ready == self.wanted && self.instances.len() == self.wanted as usize;
        if self.update.state != UpdateState::Done || !has_wanted_count || self.has_pending_changes() {
            return Verdict::new(ChangeState::Pending, self.describe_progress());
        }

        let unreachable = || self.ready().find_map(|instance| instance.loopback_problem(id));
        match self.secrets_problem(id).or_else(unreachable) {
            Some(problem) => Verdict::new(ChangeState::Failed, problem),
            None => Verdict::new(ChangeState::Done, format!("{0} of {0} ready", self.ready)),
        }
    }

    /// Decides whether one instance is ready. `must_stop` returns true while it has yet to be restarted or replaced.
    pub fn judge_instance(&self, id: &str, index: u32, must_stop: impl Fn(&Instance) -> bool) -> Verdict {
        let position = self.instances.binary_search_by_key(&index, |instance| instance.index);
        let Ok(instance) = position.map(|position| &self.instances[position]) else {
            return Verdict::new(
                ChangeState::Superseded,
                format!("{id}.{index} was removed by a scale-down"),
            );
        };
        if !instance.ready || instance.silent || must_stop(instance) {
            return Verdict::new(
                ChangeState::Pending,
                "the new task is not ready; the request stays in effect",
            );
        }
        match instance.loopback_problem(id) {
            Some(problem) => Verdict::new(ChangeState::Failed, problem),
            None => Verdict::new(ChangeState::Done, format!("{id}.{index} is ready")),
        }
    }

    /// Describes [`Self::outdated_secrets`].
    pub fn secrets_problem(&self, id: &str) -> Option<String> {
        self.outdated_secrets.then(|| {
            format!(
                "instances run with an earlier value of a secret, because the restart for its change was reverted; \
                 correct the secret, or repeat the restart with `proffer service restart {id}`"
            )
        })
    }

    fn describe_progress(&self) -> String {
        let mut text = format!(
            "{} instances are ready, {} still have an older version",
            self.ready, self.update.outdated
        );
        let stopping = self
            .instances
            .iter()
            .filter(|instance| instance.state == State::Ending)
            .count();
        if stopping > 0 {
            text.push_str(&format!(", {stopping} have not stopped"));
        }
        text
    }
}

impl Instance {
    fn loopback_problem(&self, id: &str) -> Option<String> {
        let warning = self.warning.as_ref().filter(|_| self.loopback_only)?;
        Some(format!("{id}.{} is unreachable: {warning}", self.index))
    }
}
