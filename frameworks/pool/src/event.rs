//! The events that the pool writes to its client, the program that requests workers: one JSON object per line.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(crate) enum Event {
    Ready {
        framework_id: String,
        workers: Vec<Location>,
    },
    Waiting {
        id: String,
        message: String,
    },
    Running(Location),
    Leave {
        id: String,
        cause: Cause,
        deadline_ms: u64,
        seconds: f64,
    },
    Ended {
        id: String,
        reason: Reason,
        #[serde(skip_serializing_if = "Option::is_none")]
        exit_code: Option<i32>,
        message: String,
    },
    Error {
        message: String,
        fatal: bool,
    },
}

/// A launched worker and its address. It is stored as a label of the worker's task, so later releases must be able to
/// read this format.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Location {
    pub(crate) id: String,
    pub(crate) host: String,
    pub(crate) ports: BTreeMap<String, u16>,
    pub(crate) task_id: String,
}

/// Why a worker must leave its agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Cause {
    Preemption,
    Drain,
    Maintenance,
}

/// Why a worker has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Reason {
    Finished,
    Failed,
    OutOfMemory,
    Requested,
    Preempted,
    Drained,
    Killed,
    Lost,
    Rejected,
}

impl Event {
    /// Returns the line, with its newline.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut line = serde_json::to_vec(self).expect("an event has only strings and numbers");
        line.push(b'\n');
        line
    }
}
