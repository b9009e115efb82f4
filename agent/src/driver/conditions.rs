//! The agent's report of its own health.

use std::time::Duration;

use proffer_proto::internal::link::problem::Kind;
use proffer_proto::internal::link::{AgentMessage, Conditions, Problem, agent_message};

use crate::launch::launcher::Launcher;

/// The interval between evaluations of the conditions.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);
/// The disk counts as hung once an operation has taken this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Health {
    /// `None` if there has never been anything to report.
    conditions: Option<Conditions>,
    is_stalled: bool,
}

impl Health {
    /// Evaluates the conditions, and returns true if they have changed. `pending_for` is the duration of the journal's
    /// current disk operation.
    pub(super) fn update(&mut self, launcher: &Launcher, is_full: bool, pending_for: Duration) -> bool {
        // The journal also waits while the disk is full.
        let is_stalled = pending_for >= STALL_TIMEOUT && !is_full;
        let disk = launcher.layout.work_dir().display();
        match (std::mem::replace(&mut self.is_stalled, is_stalled), is_stalled) {
            (false, true) => tracing::warn!(%disk, "the disk hangs: no task is started until it responds"),
            (true, false) => tracing::warn!(%disk, "the disk responds again"),
            _ => {}
        }
        let problem = |kind: Kind, detail| Problem {
            kind: Some(kind.into()),
            detail,
            volume: None,
        };
        let listen = launcher.config.listen.ip();
        let mut problems = launcher.persistent.problems();
        problems.extend(is_stalled.then(|| problem(Kind::DiskStalled, None)));
        problems.extend(
            listen
                .is_loopback()
                .then(|| problem(Kind::Loopback, Some(listen.to_string()))),
        );
        let next = Conditions {
            disk_full: is_full.then_some(true),
            problems,
        };
        let has_changed = *self.conditions.as_ref().unwrap_or(&Conditions::default()) != next;
        if has_changed {
            self.conditions = Some(next);
        }
        has_changed
    }

    pub(super) fn report(&self) -> Option<AgentMessage> {
        let body = Some(agent_message::Body::Conditions(self.conditions.clone()?));
        Some(AgentMessage { body })
    }
}
