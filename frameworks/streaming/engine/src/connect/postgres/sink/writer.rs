//! The Tokio task that owns a sink's connection, and runs its transactions one at a time.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use tokio::sync::{mpsc, oneshot};
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use super::super::catalog::Table;
use super::super::connection::{Database, TableName, classify};
use super::super::text;
use super::apply::{Applier, ApplyError, Tolerance};
use super::commit_table::CommitTable;
use super::handle::{Handle, Rejection, Target, Tuples};
use super::statements::Statements;
use super::violation::ViolationKind;
use crate::connect::{ConnectError, Rejected, SinkContext};

/// Starts a transaction. The timeouts make the server abort the transaction if the worker hangs or its host vanishes,
/// because the transaction's locks would block the restarted job. The commit is synchronous: otherwise a server crash
/// could lose rows that the job can no longer restore from a snapshot.
const BEGIN: &str = "
    BEGIN ISOLATION LEVEL READ COMMITTED;
    SET LOCAL timezone = 'UTC';
    SET LOCAL client_min_messages = warning;
    SET LOCAL idle_in_transaction_session_timeout = '60s';
    SET LOCAL tcp_keepalives_idle = 10;
    SET LOCAL tcp_keepalives_interval = 10;
    SET LOCAL tcp_keepalives_count = 3;
    SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') = 'off'";
/// The retry period of a row that violates a foreign key, before it becomes a dead letter. Another sink may be about to
/// write the row that it refers to.
const FOREIGN_KEY_TIMEOUT: Duration = Duration::from_secs(10);
const FOREIGN_KEY_BACKOFF: Duration = Duration::from_millis(500);
/// The first key of the advisory lock that all commits of a job share: "prof" in ASCII.
const JOB_LOCK: i32 = 0x7072_6f66;

#[derive(Debug)]
pub(super) enum Request {
    /// Checks that the table can be written, and fences out the workers of earlier attempts (runs) of the job.
    Start { target: Target, has_dead_letters: bool },
    /// Applies a commit handle (the rows between two snapshots), unless it was applied before.
    Commit {
        handle: Vec<u8>,
        has_dead_letters: bool,
        staged_at: Instant,
    },
}

impl Request {
    pub(super) fn bytes(&self) -> usize {
        match self {
            Request::Start { .. } => 0,
            Request::Commit { handle, .. } => handle.len(),
        }
    }
}

pub(super) type Reply = oneshot::Sender<Result<Vec<Rejected>, ConnectError>>;

#[derive(Debug)]
pub(super) struct Writer {
    pub(super) database: Database,
    pub(super) context: SinkContext,
    pub(super) id: String,
    /// Set whenever a statement that writes tuples has ended.
    pub(super) has_progressed: Arc<AtomicBool>,
}

impl Writer {
    pub(super) async fn run(self, mut requests: mpsc::UnboundedReceiver<(Request, Reply)>) {
        let mut idle: Option<Client> = None;
        while let Some((request, reply)) = requests.recv().await {
            let reusable = idle.take().filter(|client| !client.is_closed());
            // After an error the connection is dropped, which rolls the transaction back.
            let result = self.serve(reusable, &request).await;
            let _ = reply.send(result.map(|(client, rejected)| {
                idle = Some(client);
                rejected
            }));
        }
    }

    async fn serve(&self, client: Option<Client>, request: &Request) -> Result<(Client, Vec<Rejected>), ConnectError> {
        let client = match client {
            Some(client) => client,
            None => self.database.client().await?,
        };
        let rejected = match *request {
            Request::Start {
                ref target,
                has_dead_letters,
            } => self
                .start(&client, target, has_dead_letters)
                .await
                .map(|()| Vec::new())?,
            Request::Commit {
                ref handle,
                has_dead_letters,
                staged_at,
            } => {
                self.commit(&client, &Handle::parse(handle)?, has_dead_letters, staged_at)
                    .await?
            }
        };
        Ok((client, rejected))
    }

    /// Runs the write statements without rows, and rolls back. So the server checks the types, the key and the privileges
    /// before any row is in a snapshot.
    pub(super) async fn check(&self, client: &Client, target: &Target) -> Result<(), ConnectError> {
        let failed = |error| self.write_error(target, error);
        client.batch_execute(BEGIN).await.map_err(failed)?;
        let (statements, _) = self.statements(client, target).await?;
        let rows = statements.rows.all();
        let merge = format!("{}; {}", statements.rows.create, statements.merge(&rows));
        client.batch_execute(&merge).await.map_err(failed)?;
        if !target.key.is_empty() {
            // The DELETE is prepared but not run, so that a job that never deletes needs no DELETE privilege. It is
            // closed at once, within the transaction, as a connection pooler requires.
            client.prepare(&statements.delete(&rows)).await.map_err(failed)?;
        }
        client.batch_execute("ROLLBACK").await.map_err(failed)
    }

    /// Handles [`Request::Start`].
    async fn start(&self, client: &Client, target: &Target, has_dead_letters: bool) -> Result<(), ConnectError> {
        let failed = |error| self.write_error(target, error);
        self.check(client, target).await?;
        client.batch_execute(BEGIN).await.map_err(failed)?;
        let commits = self.commit_table(client, &target.commit_table).await?;
        if has_dead_letters {
            commits.create_rejections().await?;
        }
        commits.raise_fence().await?;
        client.batch_execute("COMMIT").await.map_err(failed)
    }

    /// Handles [`Request::Commit`], and returns the dead letters.
    async fn commit(
        &self,
        client: &Client,
        handle: &Handle<'_>,
        has_dead_letters: bool,
        staged_at: Instant,
    ) -> Result<Vec<Rejected>, ConnectError> {
        let (target, tuples) = (&handle.header.target, handle.tuples()?);
        let failed = |error| self.write_error(target, error);
        let mut deadline = staged_at + FOREIGN_KEY_TIMEOUT;
        let mut tolerance = match has_dead_letters {
            true => Tolerance::AllButForeignKeys,
            false => Tolerance::Nothing,
        };
        let rejections = loop {
            let violation = match self.transaction(client, handle, &tuples, tolerance).await? {
                Ok(rejections) => break rejections,
                Err(ApplyError::Other(error)) => return Err(failed(error)),
                Err(ApplyError::Violation(violation)) => violation,
            };
            if !has_dead_letters || violation.kind != ViolationKind::ForeignKey {
                let message = self.write_context(target);
                return Err(ConnectError::rejected_row(message, target.place(), &violation.message));
            }
            client.batch_execute("ROLLBACK").await.map_err(failed)?;
            if Instant::now() < deadline {
                tokio::time::sleep(FOREIGN_KEY_BACKOFF).await;
                continue;
            }
            // Wait for the transactions of the job's other sinks. After a long one, further sinks may have to catch up.
            let waiting_since = Instant::now();
            let wait = format!("SELECT pg_catalog.pg_advisory_xact_lock({})", self.job_lock());
            client.batch_execute(&wait).await.map_err(failed)?;
            match waiting_since.elapsed() > 2 * FOREIGN_KEY_BACKOFF {
                true => deadline = Instant::now() + FOREIGN_KEY_TIMEOUT,
                false => tolerance = Tolerance::All,
            }
        };
        let dead_letter = |rejection| handle.dead_letter(&tuples, rejection);
        rejections.into_iter().map(dead_letter).collect()
    }

    /// Applies a handle unless it was applied before, and returns its rejections. The inner error is one of its tuples'.
    async fn transaction(
        &self,
        client: &Client,
        handle: &Handle<'_>,
        tuples: &Tuples<'_>,
        tolerance: Tolerance,
    ) -> Result<Result<Vec<Rejection>, ApplyError>, ConnectError> {
        let (header, target) = (&handle.header, &handle.header.target);
        let failed = |error| self.write_error(target, error);
        let begin = format!(
            "{BEGIN}; SELECT pg_catalog.pg_advisory_xact_lock_shared({})",
            self.job_lock()
        );
        client.batch_execute(&begin).await.map_err(failed)?;
        let commits = self.commit_table(client, &target.commit_table).await?;
        commits.check_fence().await?;
        let (is_own, mut rejections) = (header.writer == self.id, Vec::new());
        if commits.record(header).await? {
            if is_own && header.sequence == 1 {
                commits.prune().await?;
            }
            let (statements, table_oid) = self.statements(client, target).await?;
            let applier = Applier {
                client,
                statements: &statements,
                table_oid,
                handle,
                tolerance,
                has_progressed: &self.has_progressed,
            };
            rejections = match applier.apply(tuples).await {
                Ok(rejections) => rejections,
                Err(error) => return Ok(Err(error)),
            };
            if !rejections.is_empty() {
                commits.create_rejections().await?;
                commits.store_rejections(header, &rejections, is_own).await?;
            }
        } else if tolerance != Tolerance::Nothing {
            commits.create_rejections().await?;
            rejections = commits.stored_rejections(header).await?;
        }
        client.batch_execute("COMMIT").await.map_err(failed)?;
        Ok(Ok(rejections))
    }

    fn job_lock(&self) -> String {
        format!("{JOB_LOCK}, {}", crc32c::crc32c(self.context.job.as_bytes()) >> 1)
    }

    async fn commit_table<'a>(
        &'a self,
        client: &'a Client,
        name: &'a TableName,
    ) -> Result<CommitTable<'a>, ConnectError> {
        let context = &self.context;
        let table = CommitTable { client, name, context };
        table.create().await?;
        Ok(table)
    }

    /// Also returns the table's OID, and applies the settings that its values need. The definition is read for each
    /// transaction, so the table may be altered while the job runs.
    async fn statements(&self, client: &Client, target: &Target) -> Result<(Statements, u32), ConnectError> {
        let table = Table::read(client, &self.database, &target.table).await?;
        let settings = text::write_settings(&table, &target.columns)?;
        let set = client.batch_execute(&settings).await;
        set.map_err(|error| self.write_error(target, error))?;
        Ok((Statements::new(target, &table)?, table.oid))
    }

    fn write_context(&self, target: &Target) -> String {
        format!("failed to write to table {} in {}", target.table, self.database)
    }

    fn write_error(&self, target: &Target, error: tokio_postgres::Error) -> ConnectError {
        let message = self.write_context(target);
        if error.code() != Some(&SqlState::INVALID_COLUMN_REFERENCE) {
            return classify(message, error);
        }
        let key: Vec<&str> = target.key.iter().map(|index| &*target.columns[*index].0).collect();
        let cause = format!(
            "it has no primary key or unique constraint on exactly ({})",
            key.join(", ")
        );
        ConnectError::permanent(message, cause)
    }
}
