//! Events for tasks that were killed at their memory limit.
//!
//! Every event is a registry change and displaces an older event. So they are rate-limited: for each workload, so that
//! an array of failing tasks hides no other workload's event, and for each team.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_proto::internal::registry::Event;
use proffer_proto::task_labels;
use proffer_proto::v1::task_status::{Reason, Source};
use proffer_proto::v1::{FrameworkId, TaskStatus};

use crate::state::event_history::EventHistory;
use crate::state::rate_limit::{RateLimit, TeamBuckets};
use crate::state::task_record::TaskRecord;
use crate::state::time::Timestamp;

const KIND: &str = "task-out-of-memory";
const PER_WORKLOAD: RateLimit = RateLimit {
    burst: 10,
    interval: Duration::from_secs(60),
};
const PER_TEAM: RateLimit = RateLimit {
    burst: 100,
    interval: Duration::from_secs(1),
};
/// The tolerated difference between the clocks of an agent and a leader.
const CLOCK_SKEW_MS: i64 = 60_000;
const MESSAGE_CHARS_MAX: usize = 200;

/// A framework, a role and the name of a workload.
type WorkloadKey = (Option<FrameworkId>, Option<String>, Option<String>);

/// The state of the rate limits.
#[derive(Debug, Default)]
pub(crate) struct OomEvents {
    teams: TeamBuckets,
    /// The buckets that are not full.
    workloads: BTreeMap<WorkloadKey, Timestamp>,
}

/// Returns true if a status is an agent's report of a kill at the memory limit.
pub(super) fn is_oom_kill(status: &TaskStatus) -> bool {
    status.reason == Some(Reason::ContainerLimitationMemory as i32)
        && status.source() == Source::Agent
        && status.state().is_terminal()
}

impl OomEvents {
    /// Completes `event`, which names the task, unless it exceeds a rate limit or is in the history already. An agent
    /// repeats its update to every leader until the scheduler acknowledges it.
    pub(super) fn admit(
        &mut self,
        history: &EventHistory,
        event: Event,
        (task, status, host): (&TaskRecord, &TaskStatus, &str),
    ) -> Option<Event> {
        let now = Timestamp::from_millis_i64(event.at_ms);
        let task = task.task();
        let workload = task_labels::workload(&event.subject, task.labels.as_ref()).map(|(_, name)| name.to_owned());
        let key = (event.framework_id.clone(), event.role.clone(), workload);
        let mut bucket = self.workloads.get(&key).copied().unwrap_or_default();
        let mut team = *self.teams.of(event.role.as_deref(), now);
        if !PER_WORKLOAD.try_take(&mut bucket, now) || !PER_TEAM.try_take(&mut team, now) {
            return None;
        }
        // A task id may be reused.
        let since_ms = ((status.timestamp() * 1000.0) as i64).saturating_sub(CLOCK_SKEW_MS);
        let is_same = |other: &Event| {
            (other.kind.as_str(), &other.subject, &other.framework_id) == (KIND, &event.subject, &event.framework_id)
        };
        if history.events().any(|other| other.at_ms >= since_ms && is_same(other)) {
            return None;
        }
        *self.teams.of(event.role.as_deref(), now) = team;
        self.workloads.retain(|_, full_at| *full_at > now);
        self.workloads.insert(key, bucket);
        let cause: String = status.message().chars().take(MESSAGE_CHARS_MAX).collect();
        Some(Event {
            kind: KIND.to_owned(),
            message: Some(format!("on {host}: {cause}")),
            ..event
        })
    }
}
