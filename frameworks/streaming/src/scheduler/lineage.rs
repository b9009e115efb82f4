//! The lineage of a job's state: the script that wrote each of its snapshots, and the change that the state has yet to
//! undergo. It is stored beside the job's record.
//!
//! The scheduler never opens the snapshot store. It finds a snapshot's script by the *attempt* (execution of the job)
//! in the path of its manifest.

use std::collections::{BTreeMap, BTreeSet};

use proffer_stream_engine::state::manifest::attempt_of;
use proffer_stream_engine::update::{Resume, Script, SourceReset};
use serde::{Deserialize, Serialize};

use super::record::{Millis, Record};
use super::script;
use super::spec::SQL_BYTES_MAX;
use crate::assignment::{CommitEntry, Program};
use crate::resume::FORMER_SCRIPT_VARIABLES;

/// Scripts that only savepoints need are forgotten beyond this total size, because a stored job is limited to 1 MiB.
const SCRIPTS_BYTES_MAX: usize = 3 * SQL_BYTES_MAX;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Lineage {
    /// The least recently launched script comes first.
    scripts: Vec<ScriptRuns>,
    /// The latest change, which may be complete: see [`Lineage::pending`].
    migration: Option<Migration>,
    /// The highest number of a reload request.
    last_reload: u64,
    /// The last attempt before the job changed its queries, read input again, or left the line of its savepoints.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) diverged_after: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lost: Option<LostAttempt>,
}

/// The latest attempt before a restore of the masters, which the backup lacks. Its script is unknown until a user
/// submits it again.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
struct LostAttempt {
    number: u64,
    /// The checksum of its definition.
    checksum: u32,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct ScriptRuns {
    program: Program,
    /// The attempts that ran it, as inclusive ranges.
    attempts: Vec<(u64, u64)>,
    /// True if its sinks stage output in another system.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    needs_cleanup: bool,
}

/// An accepted change of the job's state. Each attempt repeats it until one commits a snapshot.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Migration {
    /// The last attempt before the change.
    pub(super) after_attempt: u64,
    pub(super) allow_state_loss: bool,
    /// True if the script changes or tables are reloaded. Such a change is done when its first epoch is published.
    pub(super) rebuilds: bool,
    /// The request number of each table to reload.
    pub(super) reloads: BTreeMap<String, u64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) resets: Vec<SourceReset>,
}

impl Lineage {
    /// Derives what is certain from a record that an older scheduler has written.
    pub(super) fn derive(record: &Record) -> Self {
        let versions = &record.versions;
        let attempt = record.attempt.as_ref();
        let attempt = attempt.filter(|attempt| attempt.program_version == versions.program_version);
        let Some(attempt) = attempt.filter(|_| versions.spec.sql.is_some()) else {
            return Self::default();
        };
        let history = &versions.history;
        let is_complete = history.first().map_or(versions.version, |first| first.version) == 1;
        let has_never_changed = is_complete
            && record.former_planners.is_empty()
            && history.iter().all(|past| past.spec.same_program(&versions.spec));
        let first = if has_never_changed { 1 } else { attempt.number };
        let scripts = vec![ScriptRuns {
            program: script::program(versions),
            attempts: vec![(first, attempt.number)],
            needs_cleanup: false,
        }];
        Self {
            scripts,
            ..Self::default()
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The script that an attempt ran, if it is known.
    pub(super) fn script_of(&self, attempt: u64) -> Option<&Program> {
        let runs = self.scripts.iter().find(|runs| runs.includes(attempt))?;
        Some(&runs.program)
    }

    /// The script that wrote a snapshot, if it is known.
    pub(super) fn author_of(&self, manifest: &str) -> Option<&Program> {
        self.script_of(attempt_of(manifest)?)
    }

    /// Records an attempt that only the agents know, with the checksum of its definition.
    pub(super) fn record_lost(&mut self, number: u64, checksum: u32) {
        self.lost = Some(LostAttempt { number, checksum });
        if let Some(migration) = &mut self.migration {
            // That consent was about earlier state.
            migration.allow_state_loss = false;
        }
    }

    /// Records that the job starts again without the state in `entry`, and without that of a lost attempt.
    pub(super) fn discard_state(&mut self, entry: &CommitEntry) {
        self.migration = None;
        self.lost = None;
        self.diverged_after = Some(entry.attempt);
    }

    /// Learns the script of the lost attempt, if `checksum` is that of its definition.
    pub(super) fn recognize(&mut self, checksum: u32, program: Program) {
        let lost = self.lost.filter(|lost| lost.checksum == checksum);
        if let Some(lost) = lost.filter(|lost| self.script_of(lost.number).is_none()) {
            self.add_run(&program, lost.number, false);
        }
    }

    /// The lost attempt, if the snapshot store may have a commit of it that is at least as new as `entry`.
    pub(super) fn lost_since(&self, entry: &CommitEntry) -> Option<u64> {
        let written_by = entry.manifest.as_deref().and_then(attempt_of).unwrap_or(0);
        self.lost.map(|lost| lost.number).filter(|lost| written_by <= *lost)
    }

    /// The script that wrote the latest snapshot, if it is known. After a restore, that can be later than `entry`.
    pub(super) fn latest_author(&self, entry: &CommitEntry) -> Option<&Program> {
        let author = entry.manifest.as_deref().map(|path| self.author_of(path));
        match (author, self.lost_since(entry)) {
            // The workers have corrected the entry, to a commit of an attempt before the lost one.
            (Some(None), _) => None,
            (_, Some(lost)) => self.script_of(lost),
            (author, None) => author.flatten(),
        }
    }

    /// The change that the snapshot in `entry` has not undergone yet.
    pub(super) fn pending(&self, entry: &CommitEntry) -> Option<&Migration> {
        let written_by = entry.manifest.as_deref().and_then(attempt_of).unwrap_or(0);
        let migration = self.migration.as_ref();
        migration.filter(|migration| written_by <= migration.after_attempt)
    }

    /// The number of the next reload request. It follows the clock, so it is unused even if the lineage was restored
    /// from a backup, or dropped by an older scheduler.
    pub(super) fn next_reload(&self, now: Millis) -> u64 {
        now.max(self.last_reload + 1)
    }

    pub(super) fn set_migration(&mut self, migration: Option<Migration>) {
        let numbers = migration.iter().flat_map(|migration| migration.reloads.values());
        self.last_reload = numbers.copied().fold(self.last_reload, u64::max);
        self.migration = migration;
    }

    /// The instructions for an attempt that starts from `entry`.
    pub(super) fn resume(&self, entry: &CommitEntry) -> Resume {
        let mut resume = Resume::default();
        if let Some(migration) = self.pending(entry) {
            resume.allow_state_loss = migration.allow_state_loss;
            resume.reloads.clone_from(&migration.reloads);
            resume.resets.clone_from(&migration.resets);
        }
        resume.previous = match entry.manifest.as_deref().and_then(|path| self.author_of(path)) {
            Some(Program::Sql(text)) => Some(Script::new(text.clone(), true)),
            Some(Program::UpdatingSql(text)) => Some(Script::new(text.clone(), false)),
            Some(Program::Own) | None => None,
        };
        resume
    }

    /// Returns true if an attempt that starts from `entry` needs workers that can migrate state.
    pub(super) fn needs_migration(&self, entry: &CommitEntry, program: &Program) -> bool {
        entry.manifest.as_deref().is_some_and(|path| {
            self.pending(entry).is_some() || self.author_of(path).is_some_and(|author| author != program)
        })
    }

    /// The latest scripts besides `program` that ran after the snapshot in `entry`, and may have left staged output.
    pub(super) fn abandoned_scripts(&self, entry: &CommitEntry, program: &Program) -> Vec<Program> {
        self.abandoned_runs(entry, program)
            .map(|runs| runs.program.clone())
            .collect()
    }

    /// Like [`Self::abandoned_scripts`], after the script that wrote the snapshot. Only a restart recovers its sinks.
    pub(super) fn scripts_to_clean_up(&self, entry: &CommitEntry, program: &Program) -> Vec<Program> {
        let written_by = entry.manifest.as_deref().and_then(attempt_of).unwrap_or(0);
        let author = self.scripts.iter().filter(|runs| runs.includes(written_by));
        let author = author.filter(|runs| runs.needs_cleanup && runs.program != *program);
        author
            .chain(self.abandoned_runs(entry, program))
            .map(|runs| runs.program.clone())
            .collect()
    }

    /// Each attempt cleans up after its predecessors, so older scripts matter only if several never started.
    fn abandoned_runs(&self, entry: &CommitEntry, program: &Program) -> impl Iterator<Item = &ScriptRuns> {
        let written_by = entry.manifest.as_deref().and_then(attempt_of).unwrap_or(0);
        let later = self
            .scripts
            .iter()
            .rev()
            .filter(move |runs| runs.last_attempt() > written_by);
        let abandoned = later.filter(move |runs| runs.needs_cleanup && runs.program != *program);
        abandoned.take(FORMER_SCRIPT_VARIABLES.len() - 1)
    }

    /// Records that the attempt of `entry` runs `program`, and forgets the attempts that no longer matter.
    ///
    /// The `previous` attempt is kept, because masters that were restored from a backup may have lost its commits.
    pub(super) fn record_launch(
        &mut self,
        entry: &CommitEntry,
        previous: Option<u64>,
        program: &Program,
        needs_cleanup: bool,
    ) {
        let latest = entry.manifest.as_deref().and_then(attempt_of);
        let essential: BTreeSet<u64> = [latest, previous, self.lost_since(entry)]
            .into_iter()
            .flatten()
            .collect();
        let savepoints = entry.savepoints.iter();
        let savepoints = savepoints.filter_map(|savepoint| attempt_of(&savepoint.manifest));
        let abandoned = self.abandoned_runs(entry, program).map(ScriptRuns::last_attempt);
        let needed: BTreeSet<u64> = savepoints.chain(abandoned).chain(essential.iter().copied()).collect();
        for runs in &mut self.scripts {
            let kept = needed.iter().filter(|attempt| runs.includes(**attempt));
            runs.attempts = kept.map(|attempt| (*attempt, *attempt)).collect();
        }
        self.add_run(program, entry.attempt, needs_cleanup);
        let mut bytes: usize = self.scripts.iter().map(ScriptRuns::bytes).sum();
        self.scripts.retain(|runs| {
            let is_essential = runs.includes(entry.attempt) || essential.iter().any(|attempt| runs.includes(*attempt));
            let is_kept = is_essential || !runs.attempts.is_empty() && bytes <= SCRIPTS_BYTES_MAX;
            bytes -= if is_kept { 0 } else { runs.bytes() };
            is_kept
        });
    }

    fn add_run(&mut self, program: &Program, attempt: u64, needs_cleanup: bool) {
        if *program != Program::Own {
            let known = self.scripts.extract_if(.., |runs| runs.program == *program).next();
            let mut attempts = known.map(|runs| runs.attempts).unwrap_or_default();
            attempts.push((attempt, attempt));
            let program = program.clone();
            self.scripts.push(ScriptRuns {
                program,
                attempts,
                needs_cleanup,
            });
        }
    }
}

impl ScriptRuns {
    fn last_attempt(&self) -> u64 {
        self.attempts.last().map_or(0, |(_, last)| *last)
    }

    fn includes(&self, attempt: u64) -> bool {
        self.attempts
            .iter()
            .any(|&(first, last)| (first..=last).contains(&attempt))
    }

    /// The size of the script, if any attempt needs it.
    fn bytes(&self) -> usize {
        match &self.program {
            Program::Sql(text) | Program::UpdatingSql(text) if !self.attempts.is_empty() => text.len(),
            _ => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::assignment::Savepoint;
    use crate::scheduler::JobSpec;
    use crate::scheduler::record::Attempt;

    fn entry(attempt: u64, written_by: u64, savepoints: impl IntoIterator<Item = u64>) -> CommitEntry {
        let manifest = |attempt| format!("job/attempt-{attempt}/1.json");
        let savepoint = |attempt| Savepoint {
            epoch: 1,
            manifest: manifest(attempt),
            at_ms: 0,
        };
        CommitEntry {
            attempt,
            manifest: Some(manifest(written_by)),
            savepoints: savepoints.into_iter().map(savepoint).collect(),
            ..CommitEntry::default()
        }
    }

    fn known(lineage: &Lineage) -> Vec<u64> {
        (0..100)
            .filter(|attempt| lineage.script_of(*attempt).is_some())
            .collect()
    }

    #[test]
    fn only_the_scripts_of_snapshots_and_of_the_last_attempts_are_kept() {
        let mut lineage = Lineage::default();
        let script = |attempt: u64| Program::UpdatingSql(attempt.to_string());
        for attempt in 1..50 {
            // Attempt 3 has a savepoint, and attempt 7 is the last that commits.
            let entry = entry(attempt, (attempt - 1).min(7), (attempt > 3).then_some(3));
            lineage.record_launch(&entry, Some(attempt - 1), &script(attempt), false);
        }
        assert_eq!((known(&lineage), lineage.scripts.len()), (vec![3, 7, 48, 49], 4));
        assert_eq!(lineage.author_of("job/attempt-7/9.json"), Some(&script(7)));
    }

    #[test]
    fn the_scripts_of_the_oldest_savepoints_are_forgotten_first() {
        let mut lineage = Lineage::default();
        for attempt in 1..20 {
            let script = Program::UpdatingSql(format!("{attempt:32768}"));
            lineage.record_launch(&entry(attempt, 1, 1..attempt), Some(attempt - 1), &script, false);
        }
        assert_eq!(known(&lineage), [1, 15, 16, 17, 18, 19]);
    }

    #[test]
    fn the_scripts_of_failed_versions_are_cleaned_up_until_a_later_snapshot() {
        let script = |text: &str| Program::UpdatingSql(text.to_owned());
        let mut lineage = Lineage {
            diverged_after: Some(1),
            ..Lineage::default()
        };
        for (attempt, text) in (1..).zip(["a", "b", "c", "c"]) {
            lineage.record_launch(&entry(attempt, 1, None), Some(attempt - 1), &script(text), true);
        }
        let recorded = include_str!("../../tests/fixtures/lineage-2.json");
        assert_eq!(lineage, serde_json::from_str::<Lineage>(recorded).unwrap());

        assert_eq!(
            lineage.abandoned_scripts(&entry(5, 1, None), &script("a")),
            ["c", "b"].map(script)
        );
        assert_eq!(
            lineage.scripts_to_clean_up(&entry(5, 1, None), &script("c")),
            ["a", "b"].map(script)
        );
        assert_eq!(lineage.scripts_to_clean_up(&entry(5, 4, None), &script("c")), []);
    }

    #[test]
    fn a_released_record_is_trusted_only_for_attempts_that_ran_its_script() {
        let mut record = Record::new(JobSpec::sql("job", "a"), 1, 0);
        let launch = |record: &mut Record, number| {
            record.attempt = Some(Attempt {
                number,
                program_version: record.versions.program_version,
                token: String::new(),
                at_ms: 0,
                workers: Vec::new(),
                over: false,
            });
        };
        launch(&mut record, 3);
        assert_eq!(known(&Lineage::derive(&record)), [1, 2, 3]);
        record.versions.changed(JobSpec::sql("job", "b"), 2, 0);
        assert!(Lineage::derive(&record).is_empty());
        launch(&mut record, 4);
        assert_eq!(known(&Lineage::derive(&record)), [4]);
    }

    #[test]
    fn the_script_of_a_lost_attempt_is_learned_by_its_checksum_and_kept_until_a_later_commit() {
        let script = |text: &str| Program::UpdatingSql(text.to_owned());
        let text = include_str!("../../tests/fixtures/lineage-3.json");
        let mut lineage: Lineage = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&lineage).unwrap(), text.trim_end());

        lineage.recognize(8, script("other"));
        assert_eq!(known(&lineage), [1]);
        lineage.recognize(7, script("b"));
        for attempt in 4..7 {
            lineage.record_launch(&entry(attempt, 1, None), Some(attempt - 1), &script("c"), false);
        }
        let authors = [1, 2, 3, 6].map(|written_by| lineage.latest_author(&entry(7, written_by, None)).cloned());
        assert_eq!(
            authors,
            [Some("b"), None, Some("b"), Some("c")].map(|text| text.map(script))
        );

        lineage.record_launch(&entry(7, 6, None), Some(6), &script("c"), false);
        assert_eq!(known(&lineage), [6, 7]);
        lineage.discard_state(&entry(7, 6, None));
        assert_eq!(lineage.lost_since(&CommitEntry::default()), None);
    }

    #[test]
    fn a_recorded_lineage_opens_whole_and_its_consent_covers_no_later_snapshot() {
        let text = include_str!("../../tests/fixtures/lineage-1.json");
        let lineage: Lineage = serde_json::from_str(text).unwrap();
        assert_eq!(
            serde_json::json!(lineage),
            serde_json::from_str::<serde_json::Value>(text).unwrap()
        );
        let resume = lineage.resume(&entry(7, 2, None));
        assert!(resume.allow_state_loss && resume.previous.unwrap().at_end && resume.reloads.len() == 1);
        // The masters were restored from a backup, and the store has a snapshot of an attempt that they never knew.
        let resume = lineage.resume(&entry(10, 8, None));
        assert!(!resume.allow_state_loss && resume.previous.is_none());
    }

    #[test]
    fn a_stored_reset_applies_until_a_later_attempt_commits() {
        let text = include_str!("../../tests/fixtures/lineage-resets.json");
        let lineage: Lineage = serde_json::from_str(text).unwrap();
        let resets = lineage.resume(&entry(4, 2, None)).resets;
        let expected = serde_json::json!([{"source": "s", "to": "7", "partition": "t/0", "watermark": true}]);
        assert_eq!(serde_json::json!(resets), expected);
        assert!(lineage.resume(&entry(4, 3, None)).resets.is_empty());
    }

    #[test]
    fn a_reload_number_is_never_reused_even_if_the_clock_steps_back() {
        let mut lineage = Lineage::default();
        lineage.set_migration(Some(Migration {
            reloads: [("t".to_owned(), lineage.next_reload(500))].into(),
            ..Migration::default()
        }));
        lineage.set_migration(None);
        assert_eq!([100, 500, 900].map(|now| lineage.next_reload(now)), [501, 501, 900]);
    }
}
