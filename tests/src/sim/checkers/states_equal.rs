//! State machine safety checker: after the same log entry, every master's registry equals the replay of the log.

use std::collections::BTreeMap;

use super::Violation;

#[derive(Debug, Default)]
pub(crate) struct StatesEqual {
    /// Registry hashes by log index.
    after: BTreeMap<u64, u64>,
}

impl StatesEqual {
    /// Records the registry hash of a master, or of the replay, after an entry.
    pub(crate) fn seen(&mut self, who: &str, index: u64, hash: u64) -> Result<(), Violation> {
        if *self.after.entry(index).or_insert(hash) == hash {
            return Ok(());
        }
        let what = format!("after entry {index} {who} has another registry than others");
        Err(Violation::new("states_equal", what))
    }
}
