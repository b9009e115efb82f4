//! Checker: every status update of an agent reaches its framework, in order for each task.

use std::collections::BTreeMap;

use proffer_proto::v1::TaskStatus;

use super::Violation;
use crate::sim::wire::TaskKey;

const NAME: &str = "updates_not_lost";

#[derive(Debug, Default)]
struct History {
    generated: Vec<Update>,
    seen: usize,
    forgotten: bool,
}

#[derive(Debug)]
struct Update {
    uuid: Vec<u8>,
    /// True if a power failure came before the update was durable. It may or may not be delivered.
    is_lost: bool,
}

#[derive(Debug, Default)]
pub(crate) struct UpdatesNotLost {
    tasks: BTreeMap<TaskKey, History>,
}

impl History {
    /// Returns true if an earlier update was not delivered.
    fn misses(&self, place: usize) -> bool {
        let before = self.generated.get(self.seen..place).unwrap_or_default();
        before.iter().any(|update| !update.is_lost)
    }
}

impl UpdatesNotLost {
    /// Records an update that an agent journals.
    pub(crate) fn generated(&mut self, key: &TaskKey, status: &TaskStatus) {
        let update = Update {
            uuid: status.uuid().to_vec(),
            is_lost: false,
        };
        self.tasks.entry(key.clone()).or_default().generated.push(update);
    }

    /// Records that an update was missing from the journal after a crash.
    pub(crate) fn lost(&mut self, key: &TaskKey, status: &TaskStatus) -> Result<(), Violation> {
        let history = self.tasks.entry(key.clone()).or_default();
        let place = history.generated.iter().position(|update| update.uuid == status.uuid());
        let Some(place) = place else { return Ok(()) };
        history.generated[place].is_lost = true;
        if place < history.seen && status.state().is_terminal() {
            let what = format!(
                "task {} of {}: its end was told before it was in the journal",
                key.1, key.0
            );
            return Err(Violation::new(NAME, what));
        }
        Ok(())
    }

    /// Discards the updates of a removed framework.
    pub(crate) fn forgot(&mut self, key: &TaskKey) {
        self.tasks.entry(key.clone()).or_default().forgotten = true;
    }

    pub(crate) fn saw(&mut self, key: &TaskKey, status: &TaskStatus) -> Result<(), Violation> {
        let Some(uuid) = &status.uuid else { return Ok(()) };
        let history = self.tasks.entry(key.clone()).or_default();
        let place = history.generated.iter().position(|known| known.uuid == *uuid);
        match place {
            None => Err(Violation::new(
                NAME,
                format!("task {} of {}: an update that no agent sent", key.1, key.0),
            )),
            Some(place) if history.misses(place) => Err(Violation::new(
                NAME,
                format!(
                    "task {} of {}: update {place} was seen before update {}",
                    key.1, key.0, history.seen
                ),
            )),
            Some(place) => {
                history.seen = history.seen.max(place + 1);
                Ok(())
            }
        }
    }

    /// The number of delivered updates.
    pub(crate) fn count(&self) -> u64 {
        self.tasks.values().map(|history| history.seen as u64).sum()
    }

    /// Final check, after all faults have healed. `alive` returns true if the task's framework still exists.
    pub(crate) fn finish(&self, alive: impl Fn(&TaskKey) -> bool) -> Result<(), Violation> {
        for (key, history) in &self.tasks {
            if alive(key) && !history.forgotten && history.misses(history.generated.len()) {
                let what = format!(
                    "task {} of {}: {} of {} updates arrived",
                    key.1,
                    key.0,
                    history.seen,
                    history.generated.len()
                );
                return Err(Violation::new(NAME, what));
            }
        }
        Ok(())
    }
}
