//! The Tokio task that owns a sink's connection, and runs its transactions one at a time.

use std::io::Cursor;
use std::pin::pin;

use futures_util::SinkExt as _;
use tokio::sync::{mpsc, oneshot};
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use super::super::catalog::Table;
use super::super::connection::{Database, TableName, classify};
use super::commit_table::CommitTable;
use super::handle::{Handle, Target};
use super::statements::{StagingTable, Statements};
use crate::connect::{ConnectError, SinkContext};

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
/// The signature, the flags and the length of the header extension of binary COPY, and its trailer.
const COPY_HEADER: &[u8] = b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0";
const COPY_TRAILER: &[u8] = b"\xff\xff";
const COPY_CHUNK_BYTES: usize = 64 << 10;

#[derive(Debug)]
pub(super) enum Request {
    /// Checks that the table can be written, and fences out the workers of earlier attempts (runs) of the job.
    Start(Target),
    /// Applies a commit handle (the rows between two snapshots), unless it was applied before.
    Commit(Vec<u8>),
}

pub(super) type Reply = oneshot::Sender<Result<(), ConnectError>>;

#[derive(Debug)]
pub(super) struct Writer {
    pub(super) database: Database,
    pub(super) context: SinkContext,
    pub(super) id: String,
}

impl Writer {
    pub(super) async fn run(self, mut requests: mpsc::UnboundedReceiver<(Request, Reply)>) {
        let mut idle: Option<Client> = None;
        while let Some((request, reply)) = requests.recv().await {
            let reusable = idle.take().filter(|client| !client.is_closed());
            // After an error the connection is dropped, which rolls the transaction back.
            let result = self.serve(reusable, &request).await;
            let _ = reply.send(result.map(|client| idle = Some(client)));
        }
    }

    async fn serve(&self, client: Option<Client>, request: &Request) -> Result<Client, ConnectError> {
        let client = match client {
            Some(client) => client,
            None => self.database.client().await?,
        };
        match request {
            Request::Start(target) => self.start(&client, target).await?,
            Request::Commit(handle) => self.commit(&client, Handle::parse(handle)?).await?,
        }
        Ok(client)
    }

    /// Handles [`Request::Start`]. It runs the write statements without rows, so the server checks the types, the key
    /// and the privileges before any row is in a snapshot.
    async fn start(&self, client: &Client, target: &Target) -> Result<(), ConnectError> {
        let failed = |error| self.write_error(target, error);
        client.batch_execute(BEGIN).await.map_err(failed)?;
        let statements = self.statements(client, target).await?;
        client.batch_execute(&statements.rows.create).await.map_err(failed)?;
        client.batch_execute(&statements.merge).await.map_err(failed)?;
        if !target.key.is_empty() {
            client.batch_execute(&statements.deletes.create).await.map_err(failed)?;
            // The DELETE is prepared but not run, so that a job that never deletes needs no DELETE privilege.
            client.prepare(&statements.delete).await.map_err(failed)?;
        }
        client
            .batch_execute(&format!("ROLLBACK; {BEGIN}"))
            .await
            .map_err(failed)?;
        self.commit_table(client, &target.commit_table)
            .await?
            .raise_fence()
            .await?;
        client.batch_execute("COMMIT").await.map_err(failed)
    }

    async fn commit(&self, client: &Client, handle: Handle<'_>) -> Result<(), ConnectError> {
        let (header, target) = (&handle.header, &handle.header.target);
        let failed = |error| self.write_error(target, error);
        client.batch_execute(BEGIN).await.map_err(failed)?;
        let commits = self.commit_table(client, &target.commit_table).await?;
        commits.check_fence().await?;
        if commits.record(header).await? {
            if header.writer == self.id && header.sequence == 1 {
                commits.prune().await?;
            }
            let statements = self.statements(client, target).await?;
            apply(client, &statements, &handle).await.map_err(failed)?;
        }
        client.batch_execute("COMMIT").await.map_err(failed)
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

    /// The definition is read for each transaction, so the table may be altered while the job runs.
    async fn statements(&self, client: &Client, target: &Target) -> Result<Statements, ConnectError> {
        Statements::new(target, &Table::read(client, &self.database, &target.table).await?)
    }

    fn write_error(&self, target: &Target, error: tokio_postgres::Error) -> ConnectError {
        let message = format!("failed to write to table {} in {}", target.table, self.database);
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

/// Deletes come first, so that a row can take over a unique value from a deleted one.
async fn apply(client: &Client, statements: &Statements, handle: &Handle<'_>) -> Result<(), tokio_postgres::Error> {
    if !handle.deletes.is_empty() {
        copy(client, &statements.deletes, handle.deletes).await?;
        // Without statistics, the planner may scan the whole table for a few keys.
        let delete = format!("ANALYZE {}; {}", statements.deletes.name, statements.delete);
        client.batch_execute(&delete).await?;
    }
    if !handle.rows.is_empty() {
        copy(client, &statements.rows, handle.rows).await?;
        client.batch_execute(&statements.merge).await?;
    }
    Ok(())
}

async fn copy(client: &Client, staging: &StagingTable, tuples: &[u8]) -> Result<(), tokio_postgres::Error> {
    client.batch_execute(&staging.create).await?;
    let statement = format!("COPY {} FROM STDIN (FORMAT binary)", staging.name);
    let mut input = pin!(client.copy_in(&statement).await?);
    for chunk in [COPY_HEADER]
        .into_iter()
        .chain(tuples.chunks(COPY_CHUNK_BYTES))
        .chain([COPY_TRAILER])
    {
        input.feed(Cursor::new(chunk.to_vec())).await?;
    }
    input.finish().await.map(drop)
}
