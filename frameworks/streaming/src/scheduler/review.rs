//! The review of an update, a restart or a reload: its effect on the job's state, and whether that needs consent.
//!
//! The new script is compared with the script that wrote the snapshot from which the job will continue. That is not
//! always the job's current script: an earlier update may not have been committed yet.

use std::collections::BTreeMap;

use proffer_sdk::proto::Rejection;
use proffer_stream_engine::connect::has_end;
use proffer_stream_engine::internal::sinks::sinks_with_stale_rows;
use proffer_stream_engine::internal::{review_reset, stores_table};
use proffer_stream_engine::plan::{Kind, Plan};
use proffer_stream_engine::state::manifest::attempt_of;
use proffer_stream_engine::update::{self, Action, SourceReset, StepChange, Update};
use serde::Serialize;

use super::admission::Findings;
use super::lineage::{Lineage, Migration};
use super::record::{Millis, Outcome, Record, StartPoint};
use super::script::{self, Plans};
use crate::assignment::{CommitEntry, Program};

/// A change that restarts a job's workers with their state.
#[derive(Debug)]
pub(super) struct Proposal<'a> {
    /// The job's record before and after the change.
    pub(super) before: &'a Record,
    pub(super) after: &'a Record,
    pub(super) lineage: &'a Lineage,
    /// The job's current commit entry, which names its latest snapshot.
    pub(super) entry: &'a CommitEntry,
    /// The epoch of the savepoint to restore.
    pub(super) savepoint: Option<u64>,
    pub(super) reloads: &'a [String],
    pub(super) reset: Option<&'a SourceReset>,
    pub(super) allow_state_loss: bool,
    pub(super) now: Millis,
}

/// The schema of an [`Update`], which is a type of the engine.
#[cfg(test)]
#[derive(schemars::JsonSchema)]
#[expect(dead_code, reason = "only its schema is used")]
struct Steps {
    /// Each has `name`, `action`, `reason` and `loses_state`.
    steps: Vec<serde_json::Map<String, serde_json::Value>>,
}

/// The result of a review. It serializes to a part of the response.
#[derive(Debug, Default, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(super) struct Review {
    /// The effect on each step. Empty if the job has no state, or if there are no two scripts to compare.
    #[serde(flatten)]
    #[cfg_attr(test, schemars(with = "Option<Steps>"))]
    update: Option<Update>,
    /// Consequences that the steps do not show.
    pub(super) warnings: Vec<String>,
    /// The reason why the change is refused.
    refusal: Option<String>,
    /// In a plan: the reasons for a refusal that no consent overrides.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(test, schemars(default))]
    problems: Vec<String>,
    /// In a plan: true if the change would have to wait for resources.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[cfg_attr(test, schemars(default))]
    lacks_room: bool,
    #[serde(skip)]
    pub(super) migration: Option<Migration>,
    /// True if a further commit of the last attempt would invalidate this review.
    #[serde(skip)]
    pub(super) needs_fence: bool,
    /// True if a replay from the job's savepoints so far would not repeat its output after this change.
    #[serde(skip)]
    pub(super) diverges: bool,
}

impl Review {
    /// Adds the results of admission to a plan.
    pub(super) fn add(&mut self, findings: Findings) {
        self.problems.extend(findings.problems.iter().map(Rejection::to_string));
        self.refusal = self.problems.first().cloned().or(self.refusal.take());
        self.warnings.extend(findings.warnings);
        self.lacks_room = findings.lacks_room;
    }

    fn steps(&self) -> &[StepChange] {
        self.update.as_ref().map_or(&[], |update| &update.steps)
    }

    /// Returns true if it is known that every step continues with its state.
    pub(super) fn keeps_all_steps(&self) -> bool {
        let steps = self.steps();
        !steps.is_empty()
            && steps
                .iter()
                .all(|step| step.action == Action::Keep && !step.loses_state)
    }

    /// Returns true if the state may be much smaller after the change.
    pub(super) fn frees_state(&self) -> bool {
        self.steps()
            .iter()
            .any(|step| step.loses_state && step.action != Action::Keep || step.action == Action::Drop)
    }

    /// The error message of a refused change.
    pub(super) fn refusal_text(&self) -> Option<String> {
        let refusal = self.refusal.as_ref()?;
        Some(match self.update.as_ref().filter(|update| update.loses_state()) {
            None => refusal.clone(),
            Some(update) => format!("{refusal}\n{}", update.to_string().trim_end()),
        })
    }

    /// Warns of, or refuses, a change of a job whose latest script was lost in a restore of the masters.
    pub(super) fn require_consent_for_lost_script(&mut self, name: &str, has_consent: bool) {
        let risk = "with another script, all steps lose their state, and sinks with a key can keep wrong rows";
        match has_consent {
            true => self.warnings.push(format!(
                "the restored scheduler does not know the script that wrote the job's state; {risk}"
            )),
            false => self.refuse(format!(
                "`{name}` was not changed, because the restored scheduler does not know the script that wrote its \
                 state. First submit the file and the flags with which the job last ran. Or add --allow-state-loss: {risk}"
            )),
        }
    }

    /// Records a reason to refuse the change. The first one is reported.
    pub(super) fn refuse(&mut self, reason: String) {
        self.refusal.get_or_insert(reason);
    }
}

impl Proposal<'_> {
    /// # Errors
    /// The script cannot be planned for the state, or has no table to reload by one of the requested names.
    pub(super) fn review(&self, plans: &mut Plans) -> Result<Review, Rejection> {
        let name = self.after.name();
        let new = script::program(&self.after.versions);
        let start = match &self.after.begin {
            None => self.entry.manifest.as_deref(),
            Some(StartPoint::WITHOUT_STATE) => None,
            Some(StartPoint::Savepoint(savepoint)) => Some(&*savepoint.manifest),
        };
        let (old, is_restored) = match self.after.begin {
            None => (
                self.lineage.latest_author(self.entry),
                self.lineage.lost_since(self.entry).is_some(),
            ),
            Some(_) => (start.and_then(|manifest| self.lineage.author_of(manifest)), false),
        };
        let current = script::program(&self.before.versions);
        // Only the workers can check the state of a Rust job.
        let stays_program = current == Program::Own && new == Program::Own;
        let keeps_script = self.savepoint.is_none()
            && new == current
            && (!stays_program || self.before.spec().same_program(self.after.spec()));
        // Consent lasts until its change is committed, and no other script or savepoint inherits it.
        let pending = self.lineage.pending(self.entry);
        let continued = pending.filter(|_| keeps_script);
        let has_consent = self.allow_state_loss || continued.is_some_and(|migration| migration.allow_state_loss);
        let has_state = start.is_some() || is_restored;
        let changes_script = has_state && old.map_or(!keeps_script && !stays_program, |old| *old != new);

        let plan = match plans.plan(&new) {
            // An unchanged restart is left to the workers, which may have connectors that the scheduler lacks.
            Err(_) if keeps_script && !changes_script && self.reloads.is_empty() => None,
            plan => plan?,
        };
        let old_plan = old.and_then(|old| plans.plan(old).ok().flatten());
        let mut review = Review {
            update: Some(Update::default()),
            ..Review::default()
        };
        let mut reloads = pending.map(|migration| migration.reloads.clone()).unwrap_or_default();
        if let (Some(epoch), Some(plan)) = (self.savepoint, &plan) {
            let tables = update::captured_tables(plan);
            if start == self.entry.manifest.as_deref() {
                review.needs_fence = !tables.is_empty();
            } else if !tables.is_empty() {
                self.review_outdated_savepoint(epoch, &tables, old_plan.as_deref(), &mut review);
                reloads.extend(self.numbered(&tables));
            }
        }
        if let Some((old_plan, plan)) = old_plan.as_ref().zip(plan.as_ref()) {
            let update = review.update.insert(update::compare(old_plan, plan));
            if update.loses_state() && !has_consent {
                review.refuse(format!(
                    "`{name}` was not changed, because it would lose state; to accept that, add --allow-state-loss"
                ));
            }
            if is_bounded(plan) && !is_bounded(old_plan) && !has_consent {
                review.refuse(format!(
                    "`{name}` was not changed, because all its sources would be bounded, so it would finish for good; \
                     to accept that, add --allow-state-loss"
                ));
            }
        } else if is_restored && old.is_none() && !stays_program && (changes_script || has_consent) {
            review.require_consent_for_lost_script(name, has_consent);
        } else if changes_script {
            let reason = "the snapshot was not written by a script that can be compared with the new one";
            match has_consent {
                true => review.warnings.push(format!("{reason}, so state may be lost")),
                false => review.refuse(self.unknown_script_refusal(reason)),
            }
        }
        self.review_reloads(plan.as_deref(), has_consent, &mut reloads, &mut review)?;

        let mut resets = continued.map(|migration| migration.resets.clone()).unwrap_or_default();
        if matches!(self.before.outcome, Some(Outcome::Failed(_) | Outcome::Cancelled)) {
            // They have failed with the job, and may be the cause.
            resets.clear();
        }
        // If the running attempt committed an earlier reset now, the next one would repeat it.
        review.needs_fence |= !resets.is_empty();
        if let Some(reset) = self.reset {
            self.review_reset(reset, plan.as_deref().filter(|_| start.is_some()), &mut review)?;
            resets.push(reset.clone());
        }

        review.diverges = changes_script && !review.keeps_all_steps() || !reloads.is_empty() || !resets.is_empty();
        if let (Some(manifest), Some(plan)) = (start.filter(|_| self.savepoint.is_some()), &plan) {
            self.review_keyed_sinks(manifest, plan, &mut review);
        }

        let last_attempt = self.before.last_attempt();
        let running = self.lineage.script_of(last_attempt);
        let can_commit = self.entry.attempt == last_attempt && self.entry.ended.is_none();
        review.needs_fence |=
            self.after.begin.is_none() && can_commit && running.is_some_and(|ran| Some(ran) != old && *ran != new);
        review.migration =
            (changes_script || has_consent || !reloads.is_empty() || !resets.is_empty()).then(|| Migration {
                after_attempt: last_attempt.max(self.entry.attempt),
                allow_state_loss: has_consent,
                rebuilds: changes_script || !reloads.is_empty(),
                reloads,
                resets,
            });
        Ok(review)
    }

    /// The state in the savepoint `manifest` does not know the rows that the sinks got afterwards.
    fn review_keyed_sinks(&self, manifest: &str, plan: &Plan, review: &mut Review) {
        let has_diverged = review.diverges || attempt_of(manifest) <= self.lineage.diverged_after;
        let sinks = sinks_with_stale_rows(plan, has_diverged);
        if self.entry.manifest.as_deref() == Some(manifest) {
            review.needs_fence |= !sinks.is_empty();
            return;
        }
        // The sinks will fall behind the later savepoints.
        review.diverges |= self
            .entry
            .savepoints
            .last()
            .is_some_and(|last| last.manifest != manifest);
        if sinks.is_empty() {
            return;
        }

        let risk = format!(
            "the replay may not correct or delete every row that `{}` got after the savepoint",
            sinks.join("`, `")
        );
        if self.allow_state_loss {
            review.warnings.push(risk);
        } else {
            let name = self.after.name();
            review.refuse(format!(
                "`{name}` was not changed, because {risk}; to accept outdated rows, add --allow-state-loss"
            ));
        }
    }

    /// A replication slot has released the changes between an older savepoint and the latest snapshot.
    fn review_outdated_savepoint(&self, epoch: u64, tables: &[String], old: Option<&Plan>, review: &mut Review) {
        let stored = old.map_or_else(|| tables.to_vec(), update::captured_tables);
        for table in tables.iter().filter(|table| !stored.contains(table)) {
            review.warnings.push(format!(
                "the savepoint has no position of `{table}`, so the job waits until you drop that table's replication \
                 slot; `proffer stream show {}` has the statement",
                self.after.name()
            ));
        }
        let tables = format!("`{}`", tables.join("`, `"));
        let leftovers = "rows that were written since the savepoint may stay in the sinks";
        match self.allow_state_loss {
            true => review.warnings.push(format!("reloading {tables}; {leftovers}")),
            false => review.refuse(format!(
                "`{}` was not changed, because savepoint {epoch} is behind the replication slot of {tables}. To go \
                 back to an earlier script, run `proffer stream update` with it, which corrects the sinks. With \
                 --allow-state-loss the savepoint is restored and the captured tables are reloaded, but {leftovers}",
                self.after.name()
            )),
        }
    }

    fn review_reset(&self, reset: &SourceReset, plan: Option<&Plan>, review: &mut Review) -> Result<(), Rejection> {
        let reviewed = match plan {
            Some(plan) => review_reset(plan, reset),
            None => Err("the job is a program, or has no snapshot yet".to_owned()),
        };
        let accepted = "see `proffer stream reset --help`";
        let update = reviewed.map_err(|why| Rejection::new("reset", format!("is invalid: {why}"), accepted))?;
        if review.update.insert(update).loses_state() && !self.allow_state_loss {
            review.refuse(format!(
                "`{}` was not changed, because the steps that wait for the watermark would start empty; to accept \
                 that, add --allow-state-loss",
                self.after.name()
            ));
        }
        if reset.to.is_some() {
            let warning = "skipped rows are lost, and rows that are read again reach totals and sinks a second time";
            review.warnings.push(warning.to_owned());
        }
        Ok(())
    }

    fn unknown_script_refusal(&self, reason: &str) -> String {
        let name = self.after.name();
        let remedy =
            match self.savepoint.is_none() && self.before.spec().sql.is_some() && self.after.spec().sql.is_some() {
                true => format!(
                    "Let the current script commit a snapshot, with `proffer stream restart {name}`, and try again. Or"
                ),
                false => "To go on,".to_owned(),
            };
        format!("`{name}` was not changed, because {reason}. {remedy} add --allow-state-loss")
    }

    /// Adds the requested reloads to the pending ones, and checks all of them against the new script.
    fn review_reloads(
        &self,
        plan: Option<&Plan>,
        has_consent: bool,
        reloads: &mut BTreeMap<String, u64>,
        review: &mut Review,
    ) -> Result<(), Rejection> {
        let rejected = |problem: String| Rejection::new("tables", problem, "tables of the job's SQL script");
        let Some(plan) = plan else {
            return match self.reloads.is_empty() {
                true => Ok(()),
                false => Err(rejected("cannot be reloaded, because the job is a program".to_owned())),
            };
        };
        reloads.extend(self.numbered(self.reloads));
        for (table, number) in std::mem::take(reloads) {
            let is_requested = self.reloads.contains(&table);
            let has_consent = if is_requested {
                self.allow_state_loss
            } else {
                has_consent
            };
            match update::check_reload(plan, &table, has_consent) {
                Ok(()) => {}
                Err(why) if stores_table(plan, &table) => {
                    review.refuse(format!("`{}` was not changed: {why}", self.after.name()))
                }
                Err(why) if is_requested => return Err(rejected(format!("cannot be reloaded: {why}"))),
                // The new script has dropped the table.
                Err(_) => continue,
            }
            reloads.insert(table, number);
        }
        Ok(())
    }

    fn numbered(&self, tables: &[String]) -> impl Iterator<Item = (String, u64)> {
        let number = self.lineage.next_reload(self.now);
        tables.iter().map(move |table| (table.clone(), number))
    }
}

fn is_bounded(plan: &Plan) -> bool {
    !plan
        .nodes
        .iter()
        .any(|node| matches!(&node.kind, Kind::Source(source) if !has_end(&source.options)))
}
