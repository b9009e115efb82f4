//! The records of the journal, the agent's write-ahead log.
//!
//! They are encoded as protobuf. The tags are the on-disk format and never change their meaning.

use proffer_proto::internal::link::Starts;
use proffer_proto::internal::tasks;
use proffer_proto::v1;

#[derive(Clone, PartialEq, prost::Message)]
pub struct Record {
    /// Unset if the record is of an unknown kind, written by a newer version of the agent.
    #[prost(
        oneof = "RecordBody",
        tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 20, 21, 22, 60, 61"
    )]
    pub body: Option<RecordBody>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
#[allow(clippy::large_enum_variant, reason = "records are only encoded and dropped")]
pub enum RecordBody {
    /// The agent ID from the master; empty after the agent was marked gone.
    #[prost(message, tag = "1")]
    Agent(Agent),
    /// The host's boot ID, which applies to all following records.
    #[prost(message, tag = "2")]
    Boot(Boot),
    /// A framework that has tasks here, or its updated info.
    #[prost(message, tag = "3")]
    Framework(v1::FrameworkInfo),
    /// A task was accepted; its container may be started from now on.
    #[prost(message, tag = "4")]
    Launch(Launch),
    /// A status update was appended to the task's queue.
    #[prost(message, tag = "5")]
    Update(Update),
    /// The task's oldest queued status update was acknowledged.
    #[prost(message, tag = "6")]
    Acknowledged(TaskName),
    /// The task is being terminated.
    #[prost(message, tag = "7")]
    Terminating(Termination),
    /// The task's status updates are dropped from now on, because its framework was removed or the master has marked
    /// this agent as gone.
    #[prost(message, tag = "8")]
    Muted(TaskName),
    /// The task was removed.
    #[prost(message, tag = "9")]
    TaskRemoved(TaskName),
    /// The check results of a running task.
    #[prost(message, tag = "20")]
    Checked(Checked),
    /// The life cycle state of a task. Replaces the previous record.
    #[prost(message, tag = "21")]
    Lifecycle(TaskLifecycle),
    /// A task has finished. The record stays in the journal until it is durable in the history.
    #[prost(message, tag = "22")]
    Finished(tasks::Record),
    /// An executor was accepted; its container may be started from now on.
    #[prost(message, tag = "10")]
    Executor(ExecutorLaunch),
    /// The executor is being terminated.
    #[prost(message, tag = "11")]
    ExecutorTerminating(ExecutorTermination),
    /// The executor was removed.
    #[prost(message, tag = "12")]
    ExecutorRemoved(ExecutorName),
    /// All persistent volumes. Replaces the previous record.
    #[prost(message, tag = "60")]
    Volumes(Volumes),
    /// The latest starts of the agent process. Replaces the previous record.
    #[prost(message, tag = "61")]
    Starts(Starts),
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Agent {
    /// Unset if the agent has no ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<v1::AgentId>,
    /// The cluster ID; unset until a master has sent it.
    #[prost(string, optional, tag = "2")]
    pub cluster: Option<String>,
}

/// The persistent volumes of the agent, as of one version of the *layout*: the master's list of the volumes that should
/// exist.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Volumes {
    /// The ID of the *admission*: the period since the master last admitted this agent to the cluster. Versions are
    /// comparable only within one admission.
    #[prost(int64, required, tag = "1")]
    pub admission: i64,
    #[prost(uint64, required, tag = "2")]
    pub version: u64,
    #[prost(message, repeated, tag = "3")]
    pub volumes: Vec<Volume>,
    /// Destroyed volumes whose data may still exist.
    #[prost(message, repeated, tag = "4")]
    pub destroyed: Vec<Volume>,
    /// The latest failures.
    #[prost(message, repeated, tag = "5")]
    pub failures: Vec<VolumeFailure>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Volume {
    /// The role that it is reserved for.
    #[prost(string, required, tag = "1")]
    pub role: String,
    /// Its id, unique within the role.
    #[prost(string, required, tag = "2")]
    pub id: String,
    #[prost(uint64, required, tag = "3")]
    pub bytes: u64,
    /// The admission during which it was created.
    #[prost(int64, required, tag = "4")]
    pub admission: i64,
    /// The version of the layout that created it.
    #[prost(uint64, required, tag = "5")]
    pub created_version: u64,
    /// The version of the layout that last changed it.
    #[prost(uint64, required, tag = "6")]
    pub changed_version: u64,
    /// The volume as the layout has it, and the reservations that grow it. Empty in the records of older agents.
    #[prost(message, repeated, tag = "7")]
    pub resources: Vec<v1::Resource>,
    /// True if it has existed, so it must not be created again.
    #[prost(bool, tag = "8")]
    pub was_created: bool,
    /// The version that adopted it, if the layout has not listed it since its creation.
    #[prost(uint64, optional, tag = "9")]
    pub adopted_version: Option<u64>,
    /// The id in its path, if it was renamed because another volume has that id.
    #[prost(string, optional, tag = "10")]
    pub original_id: Option<String>,
}

impl Volume {
    pub(crate) fn id_on_disk(&self) -> &str {
        self.original_id.as_deref().unwrap_or(&self.id)
    }

    pub(crate) fn has_name(&self, role: &str, id: &str) -> bool {
        self.role == role && self.id == id
    }

    /// Returns true if both records describe the same directory.
    pub(crate) fn is_same_data(&self, other: &Self) -> bool {
        (self.admission, self.created_version) == (other.admission, other.created_version)
            && (&self.role, self.id_on_disk()) == (&other.role, other.id_on_disk())
    }

    /// Returns its resources. If they were not recorded, returns a reservation without labels.
    pub(crate) fn to_resources(&self) -> Vec<v1::Resource> {
        if !self.resources.is_empty() {
            return self.resources.clone();
        }
        let reservation = v1::resource::ReservationInfo {
            r#type: Some(v1::resource::reservation_info::Type::Dynamic.into()),
            role: Some(self.role.clone()),
            ..Default::default()
        };
        let persistence = Some(v1::resource::disk_info::Persistence {
            id: self.id.clone(),
            principal: None,
        });
        let volume = Some(v1::Volume {
            mode: v1::volume::Mode::Rw.into(),
            container_path: "data".to_owned(),
            ..Default::default()
        });
        vec![v1::Resource {
            reservations: vec![reservation],
            disk: Some(Box::new(v1::resource::DiskInfo {
                persistence,
                volume,
                ..Default::default()
            })),
            ..crate::spec::scalar_resource("disk", self.bytes as f64 / f64::from(1 << 20))
        }]
    }
}

/// A failed operation on a volume.
#[derive(Clone, PartialEq, prost::Message)]
pub struct VolumeFailure {
    #[prost(string, required, tag = "1")]
    pub role: String,
    #[prost(string, required, tag = "2")]
    pub id: String,
    /// The version of the layout that requested the operation.
    #[prost(uint64, required, tag = "3")]
    pub version: u64,
    #[prost(string, required, tag = "4")]
    pub message: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Boot {
    /// From `/proc/sys/kernel/random/boot_id`.
    #[prost(string, required, tag = "1")]
    pub id: String,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Message)]
pub struct TaskName {
    #[prost(string, required, tag = "1")]
    pub framework: String,
    #[prost(string, required, tag = "2")]
    pub task: String,
}

/// A task and its container.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Launch {
    #[prost(string, required, tag = "1")]
    pub framework: String,
    /// The task as the framework described it.
    #[prost(message, required, tag = "2")]
    pub task: v1::TaskInfo,
    #[prost(string, required, tag = "3")]
    pub container: String,
    /// When the task was accepted, nanoseconds since the Unix epoch.
    #[prost(uint64, required, tag = "4")]
    pub accepted_at: u64,
    /// The last acknowledged state, if any. Compaction sets it when it drops acknowledged updates.
    #[prost(enumeration = "v1::TaskState", optional, tag = "5")]
    pub acknowledged: Option<i32>,
    /// Its executor; unset for a command task. The container is then the executor's, or one in its pod.
    #[prost(string, optional, tag = "6")]
    pub executor: Option<String>,
    /// The ID of the first task of its group.
    #[prost(string, optional, tag = "7")]
    pub group: Option<String>,
    /// The UUIDs of its executor's recently acknowledged updates, which the executor may resend.
    #[prost(bytes = "vec", repeated, tag = "8")]
    pub acknowledged_uuids: Vec<Vec<u8>>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Message)]
pub struct ExecutorName {
    #[prost(string, required, tag = "1")]
    pub framework: String,
    #[prost(string, required, tag = "2")]
    pub executor: String,
}

/// An executor and its container.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ExecutorLaunch {
    #[prost(string, required, tag = "1")]
    pub framework: String,
    /// The executor as the framework described it.
    #[prost(message, required, tag = "2")]
    pub info: v1::ExecutorInfo,
    #[prost(string, required, tag = "3")]
    pub container: String,
    #[prost(string, required, tag = "4")]
    pub token: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ExecutorTermination {
    #[prost(message, required, tag = "1")]
    pub executor: ExecutorName,
    /// The deadline for `SIGKILL`, in nanoseconds since the Unix epoch.
    #[prost(uint64, required, tag = "2")]
    pub kill_at: u64,
    #[prost(enumeration = "Cause", required, tag = "3")]
    pub cause: i32,
}

/// An update in the queue of its task.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Update {
    #[prost(string, required, tag = "1")]
    pub framework: String,
    /// The update; its task id names the task.
    #[prost(message, required, tag = "2")]
    pub status: v1::TaskStatus,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Termination {
    #[prost(message, required, tag = "1")]
    pub task: TaskName,
    /// The deadline for `SIGKILL`, in nanoseconds since the Unix epoch.
    #[prost(uint64, required, tag = "2")]
    pub kill_at: u64,
    #[prost(enumeration = "Cause", required, tag = "3")]
    pub cause: i32,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Checked {
    #[prost(message, required, tag = "1")]
    pub task: TaskName,
    /// When its program started, in nanoseconds since the Unix epoch.
    #[prost(uint64, required, tag = "2")]
    pub started_at: u64,
    /// The result of its health check; unset before the first.
    #[prost(bool, optional, tag = "3")]
    pub healthy: Option<bool>,
    /// The result of its general check.
    #[prost(message, optional, tag = "4")]
    pub status: Option<v1::CheckStatusInfo>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct TaskLifecycle {
    #[prost(message, required, tag = "1")]
    pub task: TaskName,
    #[prost(message, required, tag = "2")]
    pub lifecycle: Lifecycle,
}

/// The stop reason of a task, and the commands that ran in its container.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Lifecycle {
    /// True if its scheduler has set the stop reason `remove`.
    #[prost(bool, optional, tag = "1")]
    pub is_removed: Option<bool>,
    /// Unset until its before-stop command has finished.
    #[prost(message, optional, tag = "2")]
    pub before_stop: Option<CommandOutcome>,
    /// The latest commands that its scheduler requested, oldest first.
    #[prost(message, repeated, tag = "3")]
    pub commands: Vec<RequestedCommand>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct RequestedCommand {
    #[prost(string, required, tag = "1")]
    pub id: String,
    /// Unset while it runs.
    #[prost(message, optional, tag = "2")]
    pub outcome: Option<CommandOutcome>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct CommandOutcome {
    /// Unset if the command succeeded.
    #[prost(string, optional, tag = "1")]
    pub error: Option<String>,
    /// The end of its output.
    #[prost(string, required, tag = "2")]
    pub output: String,
}

/// The reason for terminating a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum Cause {
    /// The framework asked for it.
    Killed = 0,
    /// Its `max_completion_time` has passed.
    CompletionTime = 1,
    /// Its framework was removed.
    FrameworkRemoved = 2,
    /// The agent was marked gone, or is leaving the cluster.
    AgentLeaving = 3,
    /// The agent is being drained.
    Drained = 4,
    /// Its health check failed too many times in a row.
    Unhealthy = 20,
    /// Another task of its group failed or was killed.
    GroupFailed = 8,
    /// The framework shut its executor down.
    ExecutorShutDown = 5,
    /// Its executor did not subscribe after it was started.
    NotSubscribed = 6,
    /// Its executor did not subscribe again.
    NotResubscribed = 7,
    /// It exceeded its disk limit.
    Disk = 40,
    /// It was evicted from a nearly full disk. Older agents read this as `Killed`.
    DiskPressure = 41,
    /// Other work needs its resources. Older agents read this as `Killed`.
    Preempted = 42,
}

impl From<RecordBody> for Record {
    fn from(body: RecordBody) -> Self {
        Self { body: Some(body) }
    }
}

impl TaskName {
    pub fn new(framework: impl Into<String>, task: impl Into<String>) -> Self {
        let (framework, task) = (framework.into(), task.into());
        Self { framework, task }
    }
}

impl ExecutorName {
    pub fn new(framework: impl Into<String>, executor: impl Into<String>) -> Self {
        let (framework, executor) = (framework.into(), executor.into());
        Self { framework, executor }
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn a_recorded_preemption_opens_whole() {
        let stored = b"\x0a\x06\x0a\x01f\x12\x01t\x10\x07\x18\x2a";
        let termination = Termination::decode(&stored[..]).unwrap();
        assert_eq!(termination.cause(), Cause::Preempted);
        assert_eq!(termination.encode_to_vec(), stored);
    }
}
