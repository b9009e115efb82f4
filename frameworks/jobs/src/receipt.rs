//! The stored record of an accepted request, by which the scheduler recognizes its repetition.

use proffer_control_api::changes::Verdict;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::Millis;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Receipt {
    pub(crate) id: String,
    pub(crate) checksum: u32,
    /// Each principal has its own ids.
    pub(crate) principal: Option<String>,
    /// The role that a repetition is authorized for.
    pub(crate) role: String,
    pub(crate) at_ms: Millis,
    /// `None` for the request that has started a run, whose verdict is that of the run.
    pub(crate) verdict: Option<Verdict>,
    pub(crate) result: Value,
    pub(crate) warnings: Vec<String>,
    /// The length of `result` and `warnings`.
    pub(crate) bytes: u64,
}

impl Receipt {
    /// The approximate stored size.
    pub(crate) fn size(&self) -> u64 {
        256 + self.bytes
    }
}
