//! Compact storage of a task's protobuf message and status history.
//!
//! The master's logic needs only a task's agent, resources and state. The other fields are read only by API queries, so
//! they are stored encoded, at a fifth of the decoded size. A new status is appended to the encoding, because protobuf
//! merges concatenated fields.
//!
//! Large statuses are [truncated](abridge), and so is a large task once it has completed. Schedulers still get every
//! update in full.

use proffer_proto::abridge::{self, STATUS_BYTES_MAX};
use proffer_proto::limits::SMALL_METADATA_BYTES_MAX;
use proffer_proto::v1::{ExecutorId, Task, TaskId, TaskState, TaskStatus};
use prost::Message as _;

/// The number of recent statuses kept per task.
const STATUSES_MAX: u8 = 16;

/// A status uuid, truncated or padded to 16 bytes.
type Uuid = [u8; 16];

/// The contents of a `Task` message.
#[derive(Debug, Clone)]
pub(crate) struct TaskRecord {
    state: TaskState,
    /// The state of the last update sent.
    sent_state: Option<i32>,
    /// The uuid of that update, until it is acknowledged.
    unacknowledged: Option<Vec<u8>>,
    /// The uuid and state of the latest status.
    latest: Option<(Option<Uuid>, i32)>,
    /// The number of statuses in `encoded`.
    statuses: u8,
    /// The encoded message with its statuses. `state`, `sent_state` and `unacknowledged` are filled in on each read.
    encoded: Vec<u8>,
}

impl TaskRecord {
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
        let sent_state = task.status_update_state.take();
        let unacknowledged = task.status_update_uuid.take();
        let latest = task.statuses.last().map(identity_of);
        Self {
            state,
            sent_state,
            unacknowledged,
            latest,
            statuses: task.statuses.len() as u8,
            encoded: task.encode_to_vec(),
        }
    }

    /// Returns the record for the history of completed tasks.
    pub(crate) fn archived(self) -> Self {
        if self.encoded.len() <= SMALL_METADATA_BYTES_MAX {
            return self;
        }
        let mut task = self.task();
        abridge::task(&mut task);
        Self::new(task)
    }

    pub(crate) fn task(&self) -> Task {
        // Decoding cannot fail, because the bytes were encoded here.
        let task = Task::decode(self.encoded.as_slice()).unwrap_or_default();
        Task {
            state: self.state as i32,
            status_update_state: self.sent_state,
            status_update_uuid: self.unacknowledged.clone(),
            ..task
        }
    }

    /// Appends the encoded message without decoding it.
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        let parts = self.parts();
        out.extend_from_slice(parts.before_state);
        prost::encoding::int32::encode(STATE_TAG, &(self.state as i32), out);
        out.extend_from_slice(parts.up_to_statuses);
        out.extend_from_slice(parts.later_statuses);
        if let Some(sent_state) = &self.sent_state {
            prost::encoding::int32::encode(SENT_STATE_TAG, sent_state, out);
        }
        if let Some(uuid) = &self.unacknowledged {
            prost::encoding::bytes::encode(UUID_TAG, uuid, out);
        }
        out.extend_from_slice(parts.after_statuses);
    }

    /// Returns the number of bytes that `write` appends.
    pub(crate) fn length(&self) -> usize {
        let sent_state = self.sent_state.as_ref();
        let uuid = self.unacknowledged.as_ref();
        self.parts().length()
            + prost::encoding::int32::encoded_len(STATE_TAG, &(self.state as i32))
            + sent_state.map_or(0, |sent_state| {
                prost::encoding::int32::encoded_len(SENT_STATE_TAG, sent_state)
            })
            + uuid.map_or(0, |uuid| prost::encoding::bytes::encoded_len(UUID_TAG, uuid))
    }

    pub(crate) fn stored(&self) -> &[u8] {
        &self.encoded
    }

    /// Splits the encoding around the state field.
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

    pub(crate) fn id(&self) -> TaskId {
        TaskIds::decode(self.encoded.as_slice()).unwrap_or_default().task_id
    }

    /// Returns the id of the task's executor, or the task id if it has none.
    pub(crate) fn executor(&self) -> String {
        let ids = TaskIds::decode(self.encoded.as_slice()).unwrap_or_default();
        ids.executor_id.map_or(ids.task_id.value, |id| id.value)
    }

    pub(crate) fn state(&self) -> TaskState {
        self.state
    }

    pub(crate) fn set_state(&mut self, state: TaskState) {
        self.state = state;
    }

    /// Returns the state of the last update sent, if any.
    pub(crate) fn sent_state(&self) -> Option<TaskState> {
        self.sent_state
            .map(|state| TaskState::try_from(state).unwrap_or_default())
    }

    /// Returns the uuid of the unacknowledged update.
    pub(crate) fn unacknowledged(&self) -> Option<&Vec<u8>> {
        self.unacknowledged.as_ref()
    }

    /// Records that an update was sent, by this master or an earlier one, and awaits its acknowledgement.
    pub(crate) fn mark_sent(&mut self, state: Option<i32>, uuid: Option<Vec<u8>>) {
        (self.sent_state, self.unacknowledged) = (state, uuid);
    }

    pub(crate) fn acknowledge(&mut self) {
        self.unacknowledged = None;
    }

    /// Fills a master-generated status with details from the task's latest status.
    pub(crate) fn fill_status(&self, status: &mut TaskStatus) {
        let mut task = self.task();
        let latest = task.statuses.pop().unwrap_or_default();
        status.executor_id = status.executor_id.take().or(task.executor_id);
        fill_missing(status, latest);
    }

    /// Adds a status to the history. Returns false for a duplicate.
    pub(crate) fn add(&mut self, status: &TaskStatus) -> bool {
        let latest = Some(identity_of(status));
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
            let mut abridged = status.clone();
            abridge::status(&mut abridged);
            self.append(&abridged, abridged.encoded_len());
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

/// Fills in a status's missing health, check status, container status and labels from another status.
pub(crate) fn fill_missing(status: &mut TaskStatus, source: TaskStatus) {
    status.healthy = status.healthy.or(source.healthy);
    status.check_status = status.check_status.or(source.check_status);
    status.container_status = status.container_status.take().or(source.container_status);
    status.labels = status.labels.take().or(source.labels);
}

/// The field numbers of `state`, `statuses`, `status_update_state` and `status_update_uuid` in `Task`
/// (mesos/v1/mesos.proto).
const STATE_TAG: u32 = 6;
const STATUSES_TAG: u32 = 8;
const SENT_STATE_TAG: u32 = 9;
const UUID_TAG: u32 = 10;

/// The sections of a record's encoding, in storage order.
struct Parts<'a> {
    before_state: &'a [u8],
    up_to_statuses: &'a [u8],
    after_statuses: &'a [u8],
    /// The statuses appended after the record was created.
    later_statuses: &'a [u8],
}

impl Parts<'_> {
    fn length(&self) -> usize {
        self.before_state.len() + self.up_to_statuses.len() + self.after_statuses.len() + self.later_statuses.len()
    }
}

/// A cursor over encoded protobuf fields.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    /// Consumes and returns the leading fields whose numbers match.
    fn while_tag(&mut self, predicate: impl Fn(u32) -> bool) -> &'a [u8] {
        let start = self.0;
        while let Some((_, length)) = self.first().filter(|(tag, _)| predicate(*tag)) {
            self.0 = &self.0[length..];
        }
        &start[..start.len() - self.0.len()]
    }

    /// Returns the number and the encoded length of the first field.
    fn first(&self) -> Option<(u32, usize)> {
        let mut rest = self.0;
        let (number, kind) = prost::encoding::decode_key(&mut rest).ok()?;
        prost::encoding::skip_field(kind, number, &mut rest, Default::default()).ok()?;
        Some((number, self.0.len() - rest.len()))
    }
}

/// A `Task` of which only the ids are decoded.
#[derive(Clone, PartialEq, prost::Message)]
struct TaskIds {
    #[prost(message, required, tag = "2")]
    task_id: TaskId,
    #[prost(message, optional, tag = "4")]
    executor_id: Option<ExecutorId>,
}

fn identity_of(status: &TaskStatus) -> (Option<Uuid>, i32) {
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
    fn records_round_trip() {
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
        let mut record = TaskRecord::new(task.clone());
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
        let mut record = TaskRecord::new(Task {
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
        let mut record = TaskRecord::new(Task::default());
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
