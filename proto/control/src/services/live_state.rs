//! The live state of a service: facts about its data, which belong to no version and which no rollback changes.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The live state of a service. It is a stored format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LiveState {
    /// The index of the member that was last known as the primary.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub primary: Option<u32>,
    /// The service's own name for the last copy of its data that was cut off from the primary.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detached: Option<String>,
    /// The Unix time in milliseconds since which no change of those two can have been missed. It is set when all members
    /// are ready, and cleared by a restore of the masters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verified_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_backup: Option<Backup>,
}

/// A complete backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Backup {
    pub id: String,
    /// The Unix time in milliseconds at which the scheduler learned of it.
    pub at_ms: u64,
}

/// A report of a package's action.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum StateChange {
    /// The member with this index was promoted.
    Primary(u32),
    /// The copy with this name is about to miss writes.
    Detached(String),
    /// The backup with this id is complete.
    BackedUp(String),
    /// The data was restored from the backups of the installation with this name.
    Restored(String),
}

impl LiveState {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
