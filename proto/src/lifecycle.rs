//! The task life cycle extensions between a scheduler and an agent: task labels, and requests sent as framework
//! messages.
//!
//! A scheduler sends a [`Request`] as a `MESSAGE` call to the task's agent, with [`EXECUTOR_ID`] as the executor. The
//! [`Reply`] arrives as a `MESSAGE` event from the same executor ID. Either may be lost, so the scheduler repeats a
//! request until it has the reply. A framework reaches only its own tasks.

use serde::{Deserialize, Serialize};

/// The task label with the signal that stops the task, as [`parse_signal`] accepts it. It overrides the `STOPSIGNAL`
/// of the image.
pub const STOP_SIGNAL_LABEL: &str = "proffer/stop-signal";

/// The task label, with the value `true`, that makes a drain leave the task to its scheduler. The task is killed only
/// if it still runs when the drain's `max_grace_period` has passed. The scheduler finds the drain in the `drain_info`
/// of `GET_AGENTS`.
pub const ORDERED_DRAIN_LABEL: &str = "proffer/ordered-drain";

/// The task label, with the value `true`, that marks a task with [`ORDERED_DRAIN_LABEL`] as free of state. Its sudden
/// loss costs availability but no quorum, so `proffer maintenance start` does not refuse to kill it. A drain gives it
/// up to 30 seconds to move before it kills the agent's other tasks.
pub const STATELESS_LABEL: &str = "proffer/stateless";

/// The prefix of the task labels that set the permissions of secret volumes. The rest of the key is the volume's
/// `container_path`, and the value is a mode as [`parse_file_mode`] accepts it.
pub const FILE_MODE_LABEL_PREFIX: &str = "proffer/file-mode:";

/// The label of a reservation that belongs to one instance of a service. Its value is the instance, such as `db.0`.
pub const INSTANCE_LABEL: &str = "proffer/instance";

/// The label of a disk reservation that grows a persistent volume, even one in use. Its value is the ID of a volume of
/// the same role on the same agent. The volume's size includes the disk for as long as it is reserved.
pub const GROWS_VOLUME_LABEL: &str = "proffer/grows-volume";

/// The environment variable that holds a task's before-stop command: a shell line that runs in the container before the
/// stop signal, within the grace period. A label would expose the command to everyone who may list the task, whereas a
/// variable can be a secret.
pub const BEFORE_STOP_VARIABLE: &str = "PROFFER_BEFORE_STOP";

/// The variable in which the before-stop command gets the [`StopReason`].
pub const STOP_REASON_VARIABLE: &str = "STOP_REASON";

/// The variable of a task's environment with the command line that the web UI shows in place of the real one. A
/// scheduler sets it if the real one has a secret or a wrapper.
pub const COMMAND_LINE_VARIABLE: &str = "PROFFER_COMMAND_LINE";

/// The label of status updates that describes the `bind(2)` calls of the task or its task group that the agent has
/// denied, as in `tried to bind port 6066, which is not among its ports`. The agent sends a `TASK_RUNNING` update when
/// another port is denied or the number of attempts has doubled.
pub const REFUSED_BINDS_LABEL: &str = "proffer/refused-binds";

/// The executor ID of requests and replies.
pub const EXECUTOR_ID: &str = "proffer.lifecycle";

/// The size limit of a request ID.
pub const REQUEST_ID_BYTES_MAX: usize = 256;

/// The size limit of a requested command.
pub const COMMAND_BYTES_MAX: usize = 64 << 10;

/// Signals 1 to 31, as x86, arm64 and RISC-V number them (signal(7)).
pub const SIGNAL_NAMES: [&str; 31] = [
    "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2", "PIPE", "ALRM", "TERM",
    "STKFLT", "CHLD", "CONT", "STOP", "TSTP", "TTIN", "TTOU", "URG", "XCPU", "XFSZ", "VTALRM", "PROF", "WINCH", "IO",
    "PWR", "SYS",
];

/// The real-time signals of glibc. Docker and podman use these numbers whatever C library the image has.
const RTMIN: u8 = 34;
const RTMAX: u8 = 64;

/// Why a task stops.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StopReason {
    /// The instance will run again.
    #[default]
    Restart,
    /// The instance is removed permanently.
    Remove,
}

/// A scheduler's request to the agent of one of its tasks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Request {
    /// Runs a shell line in the container of a running task, as its user and with its environment.
    Run {
        /// The task.
        task_id: String,
        /// The idempotency key, unique within the task. A repeated request does not run the command again: it gets no
        /// reply while the command runs, and the same reply afterwards. A retry after a failure needs a new ID.
        id: String,
        /// The shell line.
        command: String,
        /// The time after which the command is killed.
        timeout_ms: u64,
    },
    /// Sets the reason for a `KILL` call that follows. Every other stop has the reason [`StopReason::Restart`].
    SetStopReason {
        /// The task.
        task_id: String,
        /// The reason.
        reason: StopReason,
    },
    /// Asks for the size of a persistent volume that a task mounts. There is no reply if the task does not mount it.
    GetVolumeSize {
        /// The task.
        task_id: String,
        /// The volume.
        volume_id: String,
    },
}

/// An agent's reply to a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Reply {
    /// The result of [`Request::Run`].
    Ran {
        /// The task.
        task_id: String,
        /// The ID of the request.
        id: String,
        /// Why the command failed, such as `exited with code 1`. `None` if it exited with code 0.
        error: Option<String>,
        /// The end of its stdout and stderr. It may contain secrets.
        output: String,
    },
    /// The agent has stored the reason of [`Request::SetStopReason`], or the task no longer runs.
    StopReasonSet {
        /// The task.
        task_id: String,
        /// The reason.
        reason: StopReason,
    },
    /// The result of [`Request::GetVolumeSize`].
    VolumeSize {
        /// The task.
        task_id: String,
        /// The volume.
        volume_id: String,
        /// The size that the agent last tried to set, including reservations with [`GROWS_VOLUME_LABEL`].
        bytes: u64,
        /// Why the volume still has its previous size. `None` if it has `bytes`.
        pending: Option<String>,
    },
}

impl StopReason {
    /// Returns the value of [`STOP_REASON_VARIABLE`].
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Restart => "restart",
            Self::Remove => "remove",
        }
    }
}

impl Request {
    /// Returns the data of the message.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a request has only strings and numbers")
    }

    /// Parses the data of a message. Returns `None` for an invalid or unknown request.
    pub fn decode(data: &[u8]) -> Option<Self> {
        serde_json::from_slice(data).ok()
    }
}

impl Reply {
    /// Returns the data of the message.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a reply has only strings and numbers")
    }

    /// Parses the data of a message. Returns `None` for an invalid or unknown reply.
    pub fn decode(data: &[u8]) -> Option<Self> {
        serde_json::from_slice(data).ok()
    }
}

/// Returns the number of a signal, given as a name with or without `SIG`, or as a number.
pub fn parse_signal(text: &str) -> Option<i32> {
    let text = text.to_ascii_uppercase();
    let name = match text.strip_prefix("SIG").unwrap_or(&text) {
        "IOT" => "ABRT",
        "CLD" => "CHLD",
        "POLL" => "IO",
        "RTMIN" => "RTMIN+0",
        "RTMAX" => "RTMAX-0",
        name => name,
    };
    let number = if let Some(offset) = name.strip_prefix("RTMIN+") {
        RTMIN.checked_add(offset.parse().ok()?)?
    } else if let Some(offset) = name.strip_prefix("RTMAX-") {
        RTMAX
            .checked_sub(offset.parse().ok()?)
            .filter(|number| *number >= RTMIN)?
    } else {
        let by_name = (1..).zip(SIGNAL_NAMES).find(|(_, known)| *known == name);
        by_name.map(|(number, _)| number).or_else(|| name.parse().ok())?
    };
    (1..=RTMAX).contains(&number).then_some(number.into())
}

/// Parses file permissions: three or four octal digits, up to `0777`.
pub fn parse_file_mode(text: &str) -> Option<u32> {
    let is_octal = matches!(text.len(), 3 | 4) && text.bytes().all(|digit| matches!(digit, b'0'..=b'7'));
    let mode = u32::from_str_radix(text, 8).ok()?;
    (is_octal && mode <= 0o777).then_some(mode)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn signal_names_and_numbers_are_parsed() {
        for (text, number) in [
            ("SIGQUIT", 3),
            ("term", 15),
            ("SIGWINCH", 28),
            ("SIGPWR", 30),
            ("SIGSYS", 31),
            ("SIGIOT", 6),
            ("SIGRTMIN", 34),
            ("SIGRTMIN+3", 37),
            ("RTMAX-1", 63),
            ("37", 37),
        ] {
            assert_eq!(parse_signal(text), Some(number), "{text}");
        }
        let invalid = " SIG 0 65 -1 STOPP RTMIN+31 RTMIN+255 RTMIN-1 RTMAX-31 RTMAX-99";
        for text in invalid.split(' ') {
            assert_eq!(parse_signal(text), None, "{text}");
        }
    }

    #[test]
    fn file_modes_are_octal_permissions() {
        assert_eq!(parse_file_mode("0640"), Some(0o640));
        assert_eq!(parse_file_mode("755"), Some(0o755));
        for text in ["", "64", "4755", "0648", "+640", "00640", "rw-"] {
            assert_eq!(parse_file_mode(text), None, "{text}");
        }
    }

    #[test]
    fn messages_have_the_documented_form() {
        let request = Request::SetStopReason {
            task_id: "t".into(),
            reason: StopReason::Remove,
        };
        let text = br#"{"type":"set_stop_reason","task_id":"t","reason":"remove"}"#;
        assert_eq!(request.encode(), text);
        assert_eq!(Request::decode(text), Some(request));
        assert_eq!(Reply::decode(text), None);
    }

    proptest! {
        #[test]
        fn parsed_values_are_in_range(text in "(SIG)?(RTMIN\\+|RTMAX-)?[0-9+-]{0,5}|\\PC{0,8}") {
            prop_assert!((1..=64).contains(&parse_signal(&text).unwrap_or(1)));
            prop_assert!(parse_file_mode(&text).unwrap_or(0) <= 0o777);
        }
    }
}
