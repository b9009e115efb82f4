//! Access to single fields of a protobuf-encoded task, without decoding the whole task. This matters because one
//! response can hold 100,000 tasks.

use proffer_proto::v1::Resource;
use prost::Message as _;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

use super::filter::allocated_to;

/// Field numbers of `Task` in mesos.proto.
const RESOURCES: u32 = 7;
const STATUSES: u32 = 8;

/// Returns the role that the task's resources are allocated to.
pub(super) fn role(task: &[u8]) -> Option<String> {
    let mut resources = fields(task).filter(|(number, _)| *number == RESOURCES);
    resources.find_map(|(_, resource)| Some(allocated_to(&Resource::decode(resource).ok()?)?.to_owned()))
}

/// Returns true if the task has a field that must be redacted for callers without the `read` permission. Every field
/// that is not listed as safe counts, so a new field is redacted by default.
pub(super) fn needs_redaction(task: &[u8]) -> bool {
    fields(task).any(|(number, value)| match number {
        // In a `TaskStatus`, every known field except `data` and `message` is safe to show.
        STATUSES => fields(value).any(|(number, _)| !matches!(number, 1 | 2 | 5..=16 | 1000)),
        // In a `Task`, every known field except `container` and `health_check` is safe to show.
        number => !matches!(number, 1..=12 | 14 | 16 | 17),
    })
}

/// Iterates over the field numbers, with the value of each length-delimited field.
fn fields(mut rest: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let (number, kind) = decode_key(&mut rest).ok()?;
        if kind != WireType::LengthDelimited {
            skip_field(kind, number, &mut rest, DecodeContext::default()).ok()?;
            return Some((number, &[][..]));
        }
        let length = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
        let (value, after) = rest.split_at_checked(length)?;
        rest = after;
        Some((number, value))
    })
}

#[cfg(test)]
mod tests {
    use proffer_proto::redact;
    use proffer_proto::resources::Resources;
    use proffer_proto::v1::{CommandInfo, HealthCheck, Task, TaskStatus};

    use super::*;

    #[test]
    fn needs_redaction_detects_sensitive_fields() {
        let status = |data: Option<&str>, message: Option<&str>| TaskStatus {
            data: data.map(Into::into),
            message: message.map(Into::into),
            timestamp: Some(1.0),
            healthy: Some(true),
            exit_status: Some(1),
            ..TaskStatus::default()
        };
        let plain = Task {
            resources: Resources::parse("cpus:1").unwrap().allocate("web").to_wire(),
            statuses: vec![status(None, None)],
            user: Some("nobody".to_owned()),
            ..Task::default()
        };
        assert!(!needs_redaction(&plain.encode_to_vec()));
        assert_eq!(role(&plain.encode_to_vec()).as_deref(), Some("web"));
        let mut tasks = [plain.clone(), plain.clone(), plain];
        tasks[0].statuses.push(status(Some("output"), None));
        tasks[1].statuses.push(status(None, Some("http://host/?sig=1")));
        tasks[2].health_check = Some(Box::new(HealthCheck {
            command: Some(CommandInfo {
                value: Some("check --password x".to_owned()),
                ..CommandInfo::default()
            }),
            ..HealthCheck::default()
        }));
        for task in tasks {
            let mut redacted = task.clone();
            redact::task(&mut redacted);
            assert!(redacted != task && needs_redaction(&task.encode_to_vec()), "{task:?}");
        }
    }
}
