//! Validation and construction of the API messages of exec sessions.

use std::fmt;
use std::time::Duration;

use proffer_proto::v1;
use proffer_proto::v1::agent::{ProcessIo, process_io};
use tonic::Status;

use crate::container::containerizer::Streams;
use crate::launch::task_spec::{DEFAULT_WINDOW, window};
use crate::spec::ContainerId;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct SessionId {
    /// The container of the task.
    pub(crate) parent: ContainerId,
    value: String,
}

impl fmt::Display for SessionId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} in {}", self.value, self.parent)
    }
}

/// Splits an API container ID into the task's container and, if the ID has a parent, the ID of an exec session in that
/// container.
pub(crate) fn split_container_id(id: &v1::ContainerId) -> Result<(ContainerId, Option<SessionId>), Status> {
    let name = |field: &str, value: &str| {
        let name = ContainerId(value.to_owned());
        match name.is_valid() {
            true => Ok(name),
            false => Err(Status::invalid_argument(format!(
                "{field}: {value:?} must be 1 to 128 characters of [A-Za-z0-9._-] and not start with a dot"
            ))),
        }
    };
    match &id.parent {
        None => Ok((name("container_id.value", &id.value)?, None)),
        Some(parent) => {
            let value = name("container_id.value", &id.value)?;
            let parent = name("container_id.parent.value", &parent.to_string())?;
            let nested = SessionId {
                parent: parent.clone(),
                value: value.0,
            };
            Ok((parent, Some(nested)))
        }
    }
}

pub(super) fn check_command(command: &v1::CommandInfo, task: &v1::TaskInfo) -> Result<(), Status> {
    let reject = |field: &str, problem: &str| Err(Status::invalid_argument(format!("command.{field}: {problem}")));
    let value = command.value.as_deref().unwrap_or_default();
    if command.shell() && value.is_empty() {
        return reject("value", "must be the shell command when `shell` is true");
    }
    if !command.shell() && value.is_empty() && command.arguments.is_empty() {
        return reject("value", "must be the program when `shell` is false");
    }
    let task_user = task.command.as_ref().and_then(|command| command.user.as_ref());
    if command.user.as_ref().is_some_and(|user| Some(user) != task_user) {
        return reject(
            "user",
            "a program in a container runs as the container's user; leave it unset",
        );
    }
    if !command.uris.is_empty() {
        return reject("uris", "not supported for a program in a container; leave it empty");
    }
    Ok(())
}

/// Selects the session's standard streams: a terminal if `container` requests one, otherwise pipes.
pub(super) fn streams(container: Option<&v1::ContainerInfo>) -> Result<Streams, Status> {
    let Some(container) = container else {
        return Ok(Streams::Pipes);
    };
    let supported = v1::ContainerInfo {
        r#type: container.r#type,
        tty_info: container.tty_info,
        ..v1::ContainerInfo::default()
    };
    if *container != supported {
        return Err(Status::invalid_argument(
            "container: only `type` and `tty_info` are accepted here",
        ));
    }
    Ok(match &container.tty_info {
        Some(info) => Streams::Terminal(info.window_size.as_ref().map_or(DEFAULT_WINDOW, window)),
        None => Streams::Pipes,
    })
}

pub(super) fn data(kind: process_io::data::Type, bytes: &[u8]) -> ProcessIo {
    let mut message = ProcessIo::default();
    message.set_type(process_io::Type::Data);
    let data = message.data.insert(process_io::Data::default());
    data.set_type(kind);
    data.data = Some(bytes.to_vec());
    message
}

pub(super) fn heartbeat(interval: Duration) -> ProcessIo {
    let mut message = ProcessIo::default();
    message.set_type(process_io::Type::Control);
    let interval = Some(v1::DurationInfo {
        nanoseconds: i64::try_from(interval.as_nanos()).unwrap_or(i64::MAX),
    });
    let control = message.control.insert(process_io::Control::default());
    control.set_type(process_io::control::Type::Heartbeat);
    control.heartbeat = Some(process_io::control::Heartbeat { interval });
    message
}
