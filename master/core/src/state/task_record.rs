//! What is known of a task for people and its scheduler, kept small.
//!
//! Of a task the master needs little to decide: where it is, what it holds, its state. The rest is read when somebody asks, and
//! there are many tasks; so it is kept in its encoded form, a fifth of what the message takes as values. A status is appended
//! to it: of a message's encoded parts the later add to the former.
//!
//! Large statuses are kept [abridged](abridge), and so is a large task once it has ended. Schedulers get every update whole.

use proffer_proto::abridge::{self, STATUS_BYTES_MAX};
use proffer_proto::limits::SMALL_METADATA_BYTES_MAX;
use proffer_proto::v1::{ExecutorId, Task, TaskId, TaskState, TaskStatus};
use prost::Message as _;

/// How many of the latest statuses of a task are kept.
const STATUSES_MAX: u8 = 16;

/// The 16 bytes by which an update is known; others are cut or filled up.
type Uuid = [u8; 16];

/// All that a task's message says.
#[derive(Debug, Clone)]
pub(crate) struct Record {
    state: TaskState,
    /// The state of the update that was sent last.
    told: Option<i32>,
    /// By what that update is known, until it is acknowledged.
    unacknowledged: Option<Vec<u8>>,
    /// The uuid and state of the latest status.
    latest: Option<(Option<Uuid>, i32)>,
    statuses: u8,
    /// The message without what is above, but for the statuses.
    encoded: Vec<u8>,
}

impl Record {
    pub(crate) fn new(mut task: Task) -> Self {
        while task.statuses.len() > usize::from(STATUSES_MAX) {
            task.statuses.remove(0);
        }
        let large = task
            .statuses
            .iter_mut()
            .filter(|status| status.encoded_len() > STATUS_BYTES_MAX);
        large.for_each(abridge::status);
        let state = task.state();
        let told = task.status_update_state.take();
        let unacknowledged = task.status_update_uuid.take();
        let latest = task.statuses.last().map(known_by);
        Self {
            state,
            told,
            unacknowledged,
            latest,
            statuses: task.statuses.len() as u8,
            encoded: task.encode_to_vec(),
        }
    }

    /// The record as it is kept after the task has ended.
    pub(crate) fn archived(self) -> Self {
        if self.encoded.len() <= SMALL_METADATA_BYTES_MAX {
            return self;
        }
        let mut task = self.task();
        abridge::task(&mut task);
        Self::new(task)
    }

    /// The message.
    pub(crate) fn task(&self) -> Task {
        // What was encoded here can be decoded.
        let task = Task::decode(self.encoded.as_slice()).unwrap_or_default();
        Task {
            state: self.state as i32,
            status_update_state: self.told,
            status_update_uuid: self.unacknowledged.clone(),
            ..task
        }
    }

    /// Appends the message, as it is encoded, without making it.
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        let parts = self.parts();
        out.extend_from_slice(parts.before_state);
        prost::encoding::int32::encode(STATE_TAG, &(self.state as i32), out);
        out.extend_from_slice(parts.up_to_statuses);
        out.extend_from_slice(parts.later_statuses);
        if let Some(told) = &self.told {
            prost::encoding::int32::encode(TOLD_TAG, told, out);
        }
        if let Some(uuid) = &self.unacknowledged {
            prost::encoding::bytes::encode(UUID_TAG, uuid, out);
        }
        out.extend_from_slice(parts.after_statuses);
    }

    /// How many bytes that are.
    pub(crate) fn length(&self) -> usize {
        let told = self.told.as_ref();
        let uuid = self.unacknowledged.as_ref();
        self.parts().length()
            + prost::encoding::int32::encoded_len(STATE_TAG, &(self.state as i32))
            + told.map_or(0, |told| prost::encoding::int32::encoded_len(TOLD_TAG, told))
            + uuid.map_or(0, |uuid| prost::encoding::bytes::encoded_len(UUID_TAG, uuid))
    }

    /// The memory that is read when it is written.
    pub(crate) fn stored(&self) -> &[u8] {
        &self.encoded
    }

    /// Its encoded parts without the state.
    fn parts(&self) -> Parts<'_> {
        let mut rest = Fields(&self.encoded);
        let before_state = rest.while_tag(|tag| tag < STATE_TAG);
        rest.while_tag(|tag| tag == STATE_TAG);
        let up_to_statuses = rest.while_tag(|tag| tag <= STATUSES_TAG);
        let after_statuses = rest.while_tag(|tag| tag > STATUSES_TAG);
        Parts {
            before_state,
            up_to_statuses,
            after_statuses,
            later_statuses: rest.0,
        }
    }

    /// The id of the task.
    pub(crate) fn id(&self) -> TaskId {
        Named::decode(self.encoded.as_slice()).unwrap_or_default().task_id
    }

    /// The id of the task's executor. A task without one has its own id as that of its executor.
    pub(crate) fn executor(&self) -> String {
        let named = Named::decode(self.encoded.as_slice()).unwrap_or_default();
        named.executor_id.map_or(named.task_id.value, |id| id.value)
    }

    pub(crate) fn state(&self) -> TaskState {
        self.state
    }

    pub(crate) fn set_state(&mut self, state: TaskState) {
        self.state = state;
    }

    /// The state of the update that was sent last, where one was.
    pub(crate) fn told(&self) -> Option<TaskState> {
        self.told.map(|state| TaskState::try_from(state).unwrap_or_default())
    }

    /// By what the update is known that waits for its acknowledgement.
    pub(crate) fn unacknowledged(&self) -> Option<&Vec<u8>> {
        self.unacknowledged.as_ref()
    }

    /// An update of such a state is sent, or was by an earlier master, and waits for its acknowledgement under this uuid.
    pub(crate) fn tell(&mut self, state: Option<i32>, uuid: Option<Vec<u8>>) {
        (self.told, self.unacknowledged) = (state, uuid);
    }

    /// The update that was sent last is acknowledged.
    pub(crate) fn acknowledge(&mut self) {
        self.unacknowledged = None;
    }

    /// Adds what was last said of the task to a status that the master makes.
    pub(crate) fn describe(&self, status: &mut TaskStatus) {
        let mut task = self.task();
        let latest = task.statuses.pop().unwrap_or_default();
        status.executor_id = status.executor_id.take().or(task.executor_id);
        complete(status, latest);
    }

    /// Remembers a status for people, once. Says whether it is new.
    pub(crate) fn add(&mut self, status: &TaskStatus) -> bool {
        let latest = Some(known_by(status));
        if self.latest == latest {
            return false;
        }
        self.latest = latest;
        if self.statuses == STATUSES_MAX {
            let mut task = self.task();
            task.statuses.remove(0);
            *self = Self {
                latest,
                ..Self::new(task)
            };
        }
        self.statuses += 1;
        let length = status.encoded_len();
        if length <= STATUS_BYTES_MAX {
            self.append(status, length);
        } else {
            let mut short = status.clone();
            abridge::status(&mut short);
            self.append(&short, short.encoded_len());
        }
        true
    }

    fn append(&mut self, status: &TaskStatus, length: usize) {
        let tag = prost::encoding::key_len(STATUSES_TAG);
        // Most tasks have two statuses in all.
        self.encoded
            .reserve_exact(tag + prost::length_delimiter_len(length) + length);
        prost::encoding::message::encode(STATUSES_TAG, status, &mut self.encoded);
    }
}

/// Adds what another status says of the same task and this one does not: how its checks went, its container and its labels.
pub(crate) fn complete(status: &mut TaskStatus, known: TaskStatus) {
    status.healthy = status.healthy.or(known.healthy);
    status.check_status = status.check_status.or(known.check_status);
    status.container_status = status.container_status.take().or(known.container_status);
    status.labels = status.labels.take().or(known.labels);
}

/// The numbers of `state`, `statuses`, `status_update_state` and `status_update_uuid` in `Task` (mesos/v1/mesos.proto).
const STATE_TAG: u32 = 6;
const STATUSES_TAG: u32 = 8;
const TOLD_TAG: u32 = 9;
const UUID_TAG: u32 = 10;

/// What a record holds in encoded form, in this order.
struct Parts<'a> {
    before_state: &'a [u8],
    up_to_statuses: &'a [u8],
    after_statuses: &'a [u8],
    /// Those that were added.
    later_statuses: &'a [u8],
}

impl Parts<'_> {
    fn length(&self) -> usize {
        self.before_state.len() + self.up_to_statuses.len() + self.after_statuses.len() + self.later_statuses.len()
    }
}

/// Encoded fields, as they were written here.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    /// Takes the fields at the beginning whose numbers are wanted.
    fn while_tag(&mut self, is_wanted: impl Fn(u32) -> bool) -> &'a [u8] {
        let all = self.0;
        while let Some((_, length)) = self.first().filter(|(tag, _)| is_wanted(*tag)) {
            self.0 = &self.0[length..];
        }
        &all[..all.len() - self.0.len()]
    }

    /// The number and the length of the first field.
    fn first(&self) -> Option<(u32, usize)> {
        let mut rest = self.0;
        let key = prost::encoding::decode_varint(&mut rest).ok()?;
        match key & 7 {
            0 => drop(prost::encoding::decode_varint(&mut rest).ok()?),
            1 => rest = rest.get(8..)?,
            2 => {
                let length = prost::encoding::decode_varint(&mut rest).ok()?;
                rest = rest.get(length as usize..)?;
            }
            _ => return None,
        }
        Some(((key >> 3) as u32, self.0.len() - rest.len()))
    }
}

/// A `Task` of which only the ids are read.
#[derive(Clone, PartialEq, prost::Message)]
struct Named {
    #[prost(message, required, tag = "2")]
    task_id: TaskId,
    #[prost(message, optional, tag = "4")]
    executor_id: Option<ExecutorId>,
}

fn known_by(status: &TaskStatus) -> (Option<Uuid>, i32) {
    let uuid = status.uuid.as_ref().map(|uuid| {
        let mut key = Uuid::default();
        let length = uuid.len().min(key.len());
        key[..length].copy_from_slice(&uuid[..length]);
        key
    });
    (uuid, status.state)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(number: u8, state: TaskState) -> TaskStatus {
        TaskStatus {
            task_id: "t".into(),
            state: state as i32,
            uuid: Some(vec![number; 16]),
            message: Some(format!("status {number}")),
            ..TaskStatus::default()
        }
    }

    #[test]
    fn what_goes_in_comes_out() {
        let task = Task {
            name: "web".to_owned(),
            task_id: "t".into(),
            framework_id: "f".into(),
            agent_id: "a".into(),
            state: TaskState::TaskRunning as i32,
            statuses: vec![status(1, TaskState::TaskStarting), status(2, TaskState::TaskRunning)],
            status_update_state: Some(TaskState::TaskStarting as i32),
            status_update_uuid: Some(vec![1; 16]),
            user: Some("nobody".to_owned()),
            ..Task::default()
        };
        let mut record = Record::new(task.clone());
        assert_eq!(record.task(), task);
        assert_eq!(record.id(), task.task_id);
        record.add(&status(3, TaskState::TaskRunning));
        record.set_state(TaskState::TaskKilling);
        record.acknowledge();
        let mut expected = task;
        expected.statuses.push(status(3, TaskState::TaskRunning));
        expected.state = TaskState::TaskKilling as i32;
        expected.status_update_uuid = None;
        assert_eq!(record.task(), expected);
        let mut written = Vec::new();
        record.write(&mut written);
        assert_eq!(written, expected.encode_to_vec());
        assert_eq!(record.length(), written.len());
    }

    #[test]
    fn large_statuses_and_large_ended_tasks_are_abridged() {
        let mut record = Record::new(Task {
            name: "n".repeat(100_000),
            task_id: "t".into(),
            ..Task::default()
        });
        let small = TaskStatus {
            data: Some(vec![1; 1000]),
            ..status(1, TaskState::TaskRunning)
        };
        record.add(&small);
        record.add(&TaskStatus {
            data: Some(vec![1; 1 << 20]),
            message: Some("m".repeat(1 << 20)),
            ..status(2, TaskState::TaskFailed)
        });
        record.set_state(TaskState::TaskFailed);
        assert!(record.length() < 103_000, "{}", record.length());
        assert_eq!(record.task().statuses[0], small);
        let ended = record.archived().task();
        assert!(ended.encoded_len() < 2_000, "{}", ended.encoded_len());
        assert_eq!((ended.state(), &*ended.task_id.value), (TaskState::TaskFailed, "t"));
        assert!(ended.statuses[0].message().starts_with("mmm"));
    }

    #[test]
    fn the_latest_statuses_are_kept_each_once() {
        let mut record = Record::new(Task::default());
        for number in 0..20 {
            record.add(&status(number, TaskState::TaskRunning));
            record.add(&status(number, TaskState::TaskRunning));
        }
        let kept: Vec<String> = record
            .task()
            .statuses
            .into_iter()
            .filter_map(|status| status.message)
            .collect();
        let expected: Vec<String> = (4..20).map(|number| format!("status {number}")).collect();
        assert_eq!(kept, expected);
        assert_eq!(record.state(), TaskState::default());
    }
}
