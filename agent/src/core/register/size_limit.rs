//! The size limit of the `Register` message, in which the agent sends its full state to a master.
//!
//! The master rejects a single oversized task at launch. The message can still exceed its limit because of large
//! statuses, many small tasks, or tasks from an older version. The largest entries are then *abridged*: stripped of
//! their bulky metadata. Every task and executor is still listed with its state and resources, and pending updates are
//! sent in full afterwards.

use proffer_proto::internal::link::Register;
use proffer_proto::limits::{INTERNAL_DECODED_BYTES_MAX, LINK_MESSAGE_BYTES_MAX};
use proffer_proto::{abridge, expansion};
use prost::Message as _;

/// The space left for the message that encloses `Register`.
const MARGIN_BYTES: usize = 1 << 10;
/// Size thresholds, largest first. All entries above one threshold are abridged, then those above the next, until the
/// message fits.
const THRESHOLDS: [usize; 4] = [1 << 20, 64 << 10, 4 << 10, 0];

/// Abridges a registration as far as is necessary.
pub(super) fn fit(register: &mut Register) {
    if fits(register) {
        return;
    }
    let (bytes, tasks) = (register.encoded_len(), register.tasks.len());
    // The frameworks can be omitted, because masters also have them in their replicated registry.
    register.frameworks.clear();
    for threshold in THRESHOLDS {
        let large_tasks = register.tasks.iter_mut().filter(|task| task.encoded_len() > threshold);
        large_tasks.for_each(abridge::task);
        let executors = register.executors.iter_mut();
        let large_executors = executors.filter(|executor| executor.encoded_len() > threshold);
        large_executors.for_each(abridge::executor);
        if fits(register) {
            tracing::warn!(
                bytes,
                threshold,
                "the registration is too large: omitting the metadata of the largest tasks and executors"
            );
            return;
        }
    }
    tracing::error!(
        bytes = register.encoded_len(),
        limit = LINK_MESSAGE_BYTES_MAX,
        tasks,
        "the registration is too large even without metadata: the agent cannot register until tasks finish"
    );
}

fn fits(register: &Register) -> bool {
    let decoded = || expansion::decoded_bytes::<Register>(&register.encode_to_vec());
    register.encoded_len() + MARGIN_BYTES <= LINK_MESSAGE_BYTES_MAX
        && decoded().is_some_and(|bytes| bytes + MARGIN_BYTES <= INTERNAL_DECODED_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use proffer_proto::v1;

    use super::*;

    fn task(id: usize, label_bytes: usize) -> v1::Task {
        let label = v1::Label {
            key: "note".into(),
            value: Some("x".repeat(label_bytes)),
        };
        v1::Task {
            task_id: format!("t{id}").into(),
            state: v1::TaskState::TaskRunning.into(),
            resources: vec![v1::Resource::default()],
            labels: Some(v1::Labels { labels: vec![label] }),
            status_update_uuid: Some(vec![7; 16]),
            ..v1::Task::default()
        }
    }

    #[test]
    fn a_registration_that_fits_is_unchanged() {
        let whole = Register {
            tasks: vec![task(0, 12_000_000)],
            frameworks: vec![v1::FrameworkInfo::default()],
            ..Register::default()
        };
        let mut register = whole.clone();
        fit(&mut register);
        assert!(register == whole);
    }

    #[test]
    fn only_the_largest_descriptions_are_abridged() {
        let mut register = Register {
            tasks: (0..6).map(|id| task(id, 12_000_000)).collect(),
            executors: vec![v1::ExecutorInfo {
                executor_id: "e1".into(),
                data: Some(vec![0; 2 << 20]),
                ..v1::ExecutorInfo::default()
            }],
            ..Register::default()
        };
        register.tasks.push(task(6, 100_000));
        fit(&mut register);
        assert!(register.encoded_len() < 200_000);
        let abridged = |id| v1::Task {
            labels: None,
            ..task(id, 0)
        };
        let expected: Vec<v1::Task> = (0..6).map(abridged).chain([task(6, 100_000)]).collect();
        assert!(register.tasks == expected);
        assert_eq!(register.executors[0].executor_id.value, "e1");
    }
}
