//! The return to a job's previous version, after a change has failed its trial.

use proffer_sdk::Context;

use super::event_loop::{Message, Streaming};
use super::job::Effect;
use super::store::StoreError;
use crate::assignment::CommitEntry;

impl Streaming {
    /// Rolls a job back, if it asks for that. After an error it asks again.
    pub(super) async fn roll_back_if_due(
        &mut self,
        context: &mut Context<Message>,
        name: &str,
    ) -> Result<Vec<Effect>, StoreError> {
        let now = self.now();
        let mut effects = Vec::new();
        let Some(job) = self.jobs.get_mut(name).filter(|_| context.is_connected()) else {
            return Ok(effects);
        };
        let Some((reason, trial, fallback)) = job.due_rollback() else {
            return Ok(effects);
        };
        let mut stored = job.stored();

        // The change could still commit a snapshot that the fallback cannot read. The fence decides that race.
        let was_launched = stored.record.last_attempt() > trial.after_attempt;
        if was_launched {
            let next = |entry: &CommitEntry| trial.usable_fallback(entry).map(|_| entry.fenced());
            match self
                .store
                .fence_older_attempts(name, self.commit_entries.get(name).cloned(), next)
                .await?
            {
                Ok(fenced) => drop(self.commit_entries.insert(name.to_owned(), fenced)),
                Err(committed) => {
                    job.on_commit(now, committed, &mut effects);
                    return Ok(effects);
                }
            }
        }

        let failed = stored.record.versions.version;
        let restored = fallback.version;
        let facts = fallback.facts.clone();
        // A worker's error may have remedies that would harm the restored job.
        let reason = format!(
            "the job returns to version {restored} by itself, and needs no repair. The change failed with: {reason}"
        );
        stored.restore(fallback, &reason, now);
        self.store.save(&stored).await?;
        job.on_rolled_back(now, stored, facts, was_launched, &mut effects);

        tracing::warn!(job = name, failed, restored, "rolled back a change of a job");
        context.report(
            "job-rolled-back",
            name,
            &format!("a change did not work, so version {restored} is restored"),
        );
        Ok(effects)
    }
}
