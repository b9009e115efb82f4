//! Gang scheduling: all-or-nothing launches of many tasks.

use std::time::Duration;

use proffer_proto::v1::scheduler::call::accept;
use proffer_proto::v1::{Offer, TaskInfo};

use crate::task::Task;

/// A set of tasks, on one or more agents, that the master launches atomically.
///
/// Pass it to [`Context::launch_gang`](crate::Context::launch_gang) or
/// [`Calls::launch_gang`](crate::Calls::launch_gang). The master places the members on the given offers and on any
/// other resources that are free for the role. The members' status updates report the outcome: either the usual
/// updates, or `TASK_DROPPED` with a reason such as `REASON_GANG_DEADLINE`.
///
/// ```
/// use std::time::Duration;
/// use proffer_sdk::{Gang, Task};
///
/// let worker = |index: u32| Task::command(format!("worker-{index}"), "exec ./worker").cpus(4.0).mem(1024.0).port("data");
/// let gang = Gang::new("solve-17")
///     .members((0..64).map(worker))
///     .minimum(48)
///     .max_wait(Duration::from_secs(600))
///     .together();
/// assert_eq!(gang.build().members.len(), 64);
/// ```
#[derive(Debug, Clone, PartialEq)]
pub struct Gang {
    wire: accept::Gang,
}

impl Gang {
    /// Creates an empty gang. The id must be unique among the framework's waiting gangs.
    pub fn new(id: impl Into<String>) -> Self {
        Gang {
            wire: accept::Gang {
                id: id.into(),
                ..Default::default()
            },
        }
    }

    /// Adds a task. Its constraints and placement strategy are ignored, because the master places it wherever there is
    /// room. Its ports are passed in `PORT0`, `PORT1` and so on, in ascending order.
    pub fn member(mut self, task: impl Into<Task>) -> Self {
        self.wire.members.push(task.into().unplaced());
        self
    }

    /// Adds several tasks.
    pub fn members(self, tasks: impl IntoIterator<Item = impl Into<Task>>) -> Self {
        tasks.into_iter().fold(self, Gang::member)
    }

    /// Adds a complete `TaskInfo`. It runs on the agent that it names, or on any agent if `agent_id` is empty.
    pub fn info(mut self, info: TaskInfo) -> Self {
        self.wire.members.push(info);
        self
    }

    /// Sets the minimum number of members to launch. The default is all of them.
    pub fn minimum(mut self, minimum: u32) -> Self {
        self.wire.minimum = Some(minimum);
        self
    }

    /// Sets how long to wait for enough resources. By default the gang does not wait.
    pub fn max_wait(mut self, wait: Duration) -> Self {
        self.wire.max_wait = Some(crate::task::duration(wait));
        self
    }

    /// Sets the role to allocate to. This is only needed if the framework has several roles and the launch includes no
    /// offer.
    pub fn role(mut self, role: impl Into<String>) -> Self {
        self.wire.role = Some(role.into());
        self
    }

    /// Kills all members if one terminates before all are running.
    pub fn together(mut self) -> Self {
        self.wire.together = Some(true);
        self
    }

    /// Returns the wire message.
    pub fn build(self) -> accept::Gang {
        self.wire
    }
}

impl From<Gang> for accept::Gang {
    fn from(gang: Gang) -> Self {
        gang.build()
    }
}

/// Returns true if the offer contains resources that the master is holding for a waiting gang, and lends out until the
/// gang can start. Only tasks whose [`max_completion_time`](Task::max_completion_time) ends before the offer's
/// `lent_until` can use them. Such offers go only to frameworks with [`backfill`](crate::Framework::backfill), and must
/// be accepted separately from other offers.
///
/// ```
/// let offer = proffer_sdk::testing::offer("o1", "agent1", 1.0, 64.0, 31000..=31000);
/// assert!(!proffer_sdk::gang::is_lent(&offer));
/// ```
pub fn is_lent(offer: &Offer) -> bool {
    offer.lent_until.is_some()
}
