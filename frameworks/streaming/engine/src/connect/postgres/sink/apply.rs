//! The application of a commit handle to its table, within a transaction.
//!
//! Normally one DELETE and one INSERT write everything. If the table rejects them, ever smaller parts are tried under
//! savepoints, which isolates the failing tuples. These are repeated in other orders, because one row may release a
//! unique value that another takes. The tuples that still fail become dead letters, or fail the transaction.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio_postgres::{Client, Error};

use super::constraints::Constraints;
use super::handle::{Handle, Rejection, Tuples};
use super::staging::StagingTable;
use super::statements::Statements;
use super::tuples;
use super::violation::{Violation, ViolationKind};

/// The number of parts into which failing tuples are divided.
const FAN_OUT: usize = 16;
/// Reordering can take one pass for each row. So after this many passes, values are exchanged by other means.
const PASSES_PER_EXCHANGE: usize = 2;
const UNDO_STEP: &str = "ROLLBACK TO step; RELEASE step";

/// The violations that make a tuple a dead letter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Tolerance {
    Nothing,
    AllButForeignKeys,
    All,
}

#[derive(Debug)]
pub(super) enum ApplyError {
    /// A tuple violates the table's rules, and cannot become a dead letter.
    Violation(Arc<Violation>),
    Other(Error),
}

impl From<Error> for ApplyError {
    fn from(error: Error) -> ApplyError {
        ApplyError::Other(error)
    }
}

/// The indices of the tuples that failed, each with its violation.
type Failures = BTreeMap<u32, Arc<Violation>>;

#[derive(Debug, Clone, Copy)]
enum Step<'a> {
    Copy(&'a StagingTable, &'a [&'a [u8]]),
    Delete(&'a StagingTable),
    Merge,
}

pub(super) struct Applier<'a> {
    pub(super) client: &'a Client,
    pub(super) statements: &'a Statements,
    pub(super) table_oid: u32,
    pub(super) handle: &'a Handle<'a>,
    pub(super) tolerance: Tolerance,
    pub(super) has_progressed: &'a AtomicBool,
}

impl Applier<'_> {
    /// Writes the handle's tuples, and returns those that were rejected.
    pub(super) async fn apply(&self, tuples: &Tuples<'_>) -> Result<Vec<Rejection>, ApplyError> {
        let (statements, key) = (self.statements, &self.handle.header.target.key);
        let mut rejections = Vec::new();
        let (rows, uncopied) = self.stage(&statements.rows, &tuples.rows).await?;
        self.record(&uncopied, false, &mut rejections)?;
        let uncopied = uncopied.keys().filter(|_| !key.is_empty());
        let uncopied: Vec<Vec<u8>> = uncopied
            .map(|index| tuples::project(tuples.rows[*index as usize], key))
            .collect();
        let keys = tuples.deletes.iter().copied().chain(uncopied.iter().map(Vec::as_slice));
        let (mut deletes, uncopied) = self.stage(&statements.deletes, &keys.collect::<Vec<_>>()).await?;
        // A key that does not parse is not in the table.
        if let Some(violation) = uncopied
            .values()
            .find(|violation| violation.kind != ViolationKind::Unparsable)
        {
            return Err(ApplyError::Violation(Arc::clone(violation)));
        }
        let first_replaced = tuples.deletes.len().saturating_sub(self.handle.header.replaced);
        let replaced = deletes.split_off(deletes.partition_point(|index| (*index as usize) < first_replaced));

        let mut all = Vec::new();
        if !deletes.is_empty() {
            // Deletes come first, so that a row can take over a unique value from a deleted one. Without statistics,
            // the planner may scan the whole table for a few keys.
            all.push(format!("ANALYZE {}", statements.deletes.name));
            all.push(statements.delete(&statements.deletes.all()));
        }
        all.extend((!rows.is_empty()).then(|| statements.merge(&statements.rows.all())));
        all.push("SET CONSTRAINTS ALL IMMEDIATE".to_owned());
        if replaced.is_empty() && self.attempt(&all.join("; ")).await?.is_none() {
            return Ok(rejections);
        }

        let mut setup = "SET CONSTRAINTS ALL IMMEDIATE".to_owned();
        for (staging, count) in [
            (&statements.rows, rows.len()),
            (&statements.deletes, deletes.len() + replaced.len()),
        ] {
            if count > 0 {
                setup += &format!("; CREATE INDEX ON {0} (n); ANALYZE {0}", staging.name);
            }
        }
        self.client.batch_execute(&setup).await?;
        let constraints = Constraints::read(self.client, self.table_oid).await?;
        self.delete_replaced(&constraints, &statements.deletes, &replaced)
            .await?;
        self.resolve(&constraints, deletes, rows, &mut rejections).await?;
        Ok(rejections)
    }

    /// Creates and fills a staging table, unless there are no tuples. Returns the indices of the copied ones.
    async fn stage(&self, staging: &StagingTable, tuples: &[&[u8]]) -> Result<(Vec<u32>, Failures), Error> {
        if !tuples.is_empty() {
            self.client.batch_execute(&staging.create).await?;
        }
        let mut indices: Vec<u32> = (0..tuples.len() as u32).collect();
        let failures = self.isolate(Step::Copy(staging, tuples), &indices, false).await?;
        indices.retain(|index| !failures.contains_key(index));
        Ok((indices, failures))
    }

    /// Writes tuples in passes, until each is written or rejected.
    async fn resolve(
        &self,
        constraints: &Constraints,
        mut deletes: Vec<u32>,
        mut rows: Vec<u32>,
        rejections: &mut Vec<Rejection>,
    ) -> Result<(), ApplyError> {
        use ViolationKind::{Conflict, ForeignKey, Other, Unparsable};
        let mut pass = 0;
        while !deletes.is_empty() || !rows.is_empty() {
            pass += 1;
            let (count, backwards) = (deletes.len() + rows.len(), pass % 2 == 0);
            let mut undeleted = self
                .isolate(Step::Delete(&self.statements.deletes), &deletes, backwards)
                .await?;
            // A key that does not parse is not in the table.
            undeleted.retain(|_, violation| violation.kind != Unparsable);
            let mut unwritten = self.isolate(Step::Merge, &rows, backwards).await?;
            let is_final = |_: &u32, violation: &mut Arc<Violation>| matches!(violation.kind, Unparsable | Other);
            let mut rejected: Failures = unwritten.extract_if(.., is_final).collect();
            let mut is_stalled = undeleted.len() + unwritten.len() == count;

            let conflicts = unwritten.iter().filter(|(_, violation)| violation.kind == Conflict);
            let conflicts: Vec<u32> = conflicts.map(|(index, _)| *index).collect();
            let mut duplicates = None;
            if conflicts.len() > 1 && self.has_key() && (is_stalled || pass % PASSES_PER_EXCHANGE == 0) {
                duplicates = self.exchange(constraints, &conflicts).await?;
                if duplicates.take_if(|duplicates| duplicates.is_empty()).is_some() {
                    unwritten.retain(|_, violation| violation.kind != Conflict);
                    is_stalled = false;
                }
            }
            if is_stalled {
                // A conflict may be the consequence of a foreign key that holds later.
                let mut violations = undeleted.values().chain(unwritten.values());
                if let Some(violation) = violations.find(|violation| violation.kind == ForeignKey) {
                    self.check_tolerated(violation)?;
                }
                if duplicates.is_none() {
                    self.record(&std::mem::take(&mut undeleted), true, rejections)?;
                }
                rejected = duplicates.unwrap_or_else(|| unwritten.clone());
            }
            self.record(&rejected, false, rejections)?;
            let replaced: Vec<u32> = rejected.keys().copied().collect();
            self.delete_replaced(constraints, &self.statements.rows, &replaced)
                .await?;
            deletes = undeleted.into_keys().collect();
            rows = unwritten
                .into_keys()
                .filter(|index| !rejected.contains_key(index))
                .collect();
        }
        Ok(())
    }

    /// Writes rows that may wait for each other's unique values, all or none. Returns the rows that fail even if all
    /// release their values, or `None` if they cannot release them.
    async fn exchange(&self, constraints: &Constraints, rows: &[u32]) -> Result<Option<Failures>, Error> {
        let (statements, staged) = (self.statements, self.statements.rows.select(rows));
        let mut failures = None;
        if let Some(release) = constraints.release_values(statements, &staged) {
            self.client.batch_execute("SAVEPOINT exchange").await?;
            if self.attempt_optional(&release).await? {
                failures = Some(self.isolate(Step::Merge, rows, false).await?);
            }
            if failures.as_ref().is_some_and(Failures::is_empty) {
                self.client.batch_execute("RELEASE exchange").await?;
                return Ok(failures);
            }
            self.client
                .batch_execute("ROLLBACK TO exchange; RELEASE exchange")
                .await?;
        }
        // The merge adds the rows whose keys are new.
        if let Some(reinsert) = constraints.reinsert(statements, &staged)
            && self
                .attempt_optional(&format!("{reinsert}; {}", statements.merge(&staged)))
                .await?
        {
            return Ok(Some(Failures::new()));
        }
        Ok(failures)
    }

    /// Deletes the outdated rows that rejected rows should have replaced, unless that fails or would change other rows.
    async fn delete_replaced(
        &self,
        constraints: &Constraints,
        staging: &StagingTable,
        indices: &[u32],
    ) -> Result<(), Error> {
        if indices.is_empty() || !self.has_key() || constraints.has_delete_actions {
            return Ok(());
        }
        let is_permitted = format!("DELETE FROM {} WHERE false", self.statements.table);
        if self.attempt_optional(&is_permitted).await? {
            let tolerance = Tolerance::All;
            let applier = Applier { tolerance, ..*self };
            applier.isolate(Step::Delete(staging), indices, false).await?;
        }
        Ok(())
    }

    /// Runs a step for as many of the tuples as possible, and returns the others. Tuples that fail together are divided
    /// only if that can help.
    async fn isolate(&self, step: Step<'_>, indices: &[u32], backwards: bool) -> Result<Failures, Error> {
        let mut failures = Failures::new();
        let mut parts = Vec::from_iter(Some(indices).filter(|indices| !indices.is_empty()));
        while let Some(part) = parts.pop() {
            let violation = self.attempt_step(step, part).await?;
            self.has_progressed.store(true, Ordering::Relaxed);
            let Some(violation) = violation else { continue };
            let is_avoidable = match violation.kind {
                ViolationKind::Conflict => self.has_key(),
                ViolationKind::Unparsable => self.is_about_keys(step),
                ViolationKind::ForeignKey | ViolationKind::Other => false,
            };
            if part.len() > 1 && (is_avoidable || self.tolerates(&violation)) {
                let smaller = part.chunks(part.len().div_ceil(FAN_OUT));
                match backwards {
                    true => parts.extend(smaller),
                    false => parts.extend(smaller.rev()),
                }
            } else {
                let violation = Arc::new(violation);
                failures.extend(part.iter().map(|index| (*index, Arc::clone(&violation))));
            }
        }
        Ok(failures)
    }

    fn is_about_keys(&self, step: Step<'_>) -> bool {
        match step {
            Step::Copy(staging, _) => std::ptr::eq(staging, &self.statements.deletes),
            Step::Delete(_) => true,
            Step::Merge => false,
        }
    }

    async fn attempt_step(&self, step: Step<'_>, indices: &[u32]) -> Result<Option<Violation>, Error> {
        let statements = self.statements;
        match step {
            Step::Delete(staging) => self.attempt(&statements.delete(&staging.select(indices))).await,
            Step::Merge => self.attempt(&statements.merge(&statements.rows.select(indices))).await,
            Step::Copy(staging, tuples) => {
                self.client.batch_execute("SAVEPOINT step").await?;
                match staging.copy(self.client, tuples, indices).await {
                    Ok(()) => self.client.batch_execute("RELEASE step").await.map(|()| None),
                    Err(error) => self.roll_back(error).await.map(Some),
                }
            }
        }
    }

    /// Runs statements under a savepoint. After a violation, they have no effect.
    async fn attempt(&self, statements: &str) -> Result<Option<Violation>, Error> {
        let statements = format!("SAVEPOINT step; {statements}; RELEASE step");
        match self.client.batch_execute(&statements).await {
            Ok(()) => Ok(None),
            Err(error) => self.roll_back(error).await.map(Some),
        }
    }

    /// Like `attempt`, for statements that the table's types or the role's privileges may not allow. Returns true if
    /// they succeed.
    async fn attempt_optional(&self, statements: &str) -> Result<bool, Error> {
        match self.attempt(statements).await {
            Err(error)
                if error
                    .code()
                    .is_some_and(|code| matches!(&code.code()[..2], "42" | "0A")) =>
            {
                self.client.batch_execute(UNDO_STEP).await.map(|()| false)
            }
            result => Ok(result?.is_none()),
        }
    }

    async fn roll_back(&self, error: Error) -> Result<Violation, Error> {
        let violation = Violation::of(error)?;
        self.client.batch_execute(UNDO_STEP).await?;
        Ok(violation)
    }

    fn has_key(&self) -> bool {
        !self.handle.header.target.key.is_empty()
    }

    fn tolerates(&self, violation: &Violation) -> bool {
        match self.tolerance {
            Tolerance::Nothing => false,
            Tolerance::AllButForeignKeys => violation.kind != ViolationKind::ForeignKey,
            Tolerance::All => true,
        }
    }

    fn check_tolerated(&self, violation: &Arc<Violation>) -> Result<(), ApplyError> {
        match self.tolerates(violation) {
            true => Ok(()),
            false => Err(ApplyError::Violation(Arc::clone(violation))),
        }
    }

    /// Adds failed tuples to the rejections, or fails if one cannot be a dead letter.
    fn record(&self, failures: &Failures, is_delete: bool, rejections: &mut Vec<Rejection>) -> Result<(), ApplyError> {
        for (&index, violation) in failures {
            self.check_tolerated(violation)?;
            rejections.push(Rejection {
                is_delete,
                index,
                reason: violation.reason.clone(),
            });
        }
        Ok(())
    }
}
