//! The commit table of the PostgreSQL sink, which makes commits idempotent and fences old *attempts* (runs of the job's
//! workers). A *writer* is one worker's instance of the sink, and a *handle* holds its rows between two snapshots.
//!
//! Each writer has a row with the sequence number of its last committed handle. The row changes in the same transaction
//! as the data, so a handle is applied once, no matter who commits it. Writers have random ids, so a job that is run
//! again without state never mistakes an earlier run's commits for its own.
//!
//! The row with an empty writer id is the sink's *fence*, and holds the highest attempt number. Commits lock the
//! fence in shared mode. So a new attempt waits for the commits in progress, and later commits of old attempts are
//! refused. Without the fence, a worker that outlives a restart from an older savepoint could overwrite newer rows.
//!
//! The table `proffer_rejections` beside it lists the tuples that a commit has skipped, so that a repeated commit yields
//! the same dead letters.

use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Row};

use super::super::connection::{TableName, classify};
use super::handle::{Header, Rejection};
use crate::connect::{ConnectError, SinkContext};

const COLUMNS: &str = "job text, sink text, writer text, attempt bigint NOT NULL, sequence bigint NOT NULL,
    updated_at timestamptz NOT NULL DEFAULT now(), PRIMARY KEY (job, sink, writer)";
/// The advisory lock that serializes the creation of commit tables: "proffer" in ASCII.
const CREATION_LOCK: i64 = 0x0070_726f_6666_6572;
/// The age after which a writer's row is deleted. Only a restart from a savepoint of that age would still read it.
const RETENTION: &str = "90 days";
const REJECTIONS: &str = "proffer_rejections";
const REJECTION_COLUMNS: &str = "job text, sink text, writer text, sequence bigint, attempt bigint NOT NULL,
    rejections bytea NOT NULL, created_at timestamptz NOT NULL DEFAULT now(), PRIMARY KEY (job, sink, writer, sequence)";
/// The age after which rejections are deleted. They are needed only until a snapshot has their dead letters.
const REJECTION_RETENTION: &str = "7 days";

/// The commit table, within a transaction.
pub(super) struct CommitTable<'a> {
    pub(super) client: &'a Client,
    pub(super) name: &'a TableName,
    pub(super) context: &'a SinkContext,
}

impl CommitTable<'_> {
    /// Creates the table if it is missing. If it exists, the role needs no CREATE privilege.
    pub(super) async fn create(&self) -> Result<(), ConnectError> {
        self.create_table("the commit table", self.name, COLUMNS).await
    }

    pub(super) async fn create_rejections(&self) -> Result<(), ConnectError> {
        self.create_table("the table", &self.rejections_name(), REJECTION_COLUMNS)
            .await
    }

    fn rejections_name(&self) -> TableName {
        TableName {
            schema: self.name.schema.clone(),
            name: REJECTIONS.to_owned(),
        }
    }

    async fn create_table(&self, what: &str, name: &TableName, columns: &str) -> Result<(), ConnectError> {
        let name = name.to_string();
        let failed = |error| classify(format!("failed to create {what} {name}"), error);
        let is_missing = "SELECT pg_catalog.to_regclass($1) IS NULL";
        let found = self.client.query_typed_one(is_missing, &[(&name, Type::TEXT)]).await;
        if !found.map_err(failed)?.get::<_, bool>(0) {
            return Ok(());
        }
        let create = format!(
            "SELECT pg_catalog.pg_advisory_xact_lock({CREATION_LOCK}); CREATE TABLE IF NOT EXISTS {name} ({columns})"
        );
        self.client.batch_execute(&create).await.map_err(failed)
    }

    /// Fences earlier attempts. A job without state replaces the fence, because its attempts may be numbered from 1
    /// again.
    pub(super) async fn raise_fence(&self) -> Result<(), ConnectError> {
        let statement = format!(
            "INSERT INTO {} AS fence (job, sink, writer, attempt, sequence) VALUES ($1, $2, '', $3, 0)
             ON CONFLICT (job, sink, writer) DO UPDATE SET attempt = $3, updated_at = now()
             WHERE fence.attempt < $3 OR $4",
            self.name
        );
        self.query(&statement, &[(&(self.context.restored == 0), Type::BOOL)])
            .await?;
        self.check_fence().await
    }

    /// Fails if a later attempt has started, and otherwise keeps it from starting until the transaction ends.
    pub(super) async fn check_fence(&self) -> Result<(), ConnectError> {
        let statement = format!(
            "SELECT attempt > $3 FROM {} WHERE (job, sink, writer) = ($1, $2, '') FOR SHARE",
            self.name
        );
        match self.query(&statement, &[]).await?.iter().any(|row| row.get(0)) {
            true => Err(ConnectError::permanent_msg(format!(
                "attempt {} is fenced: a later attempt of the job has taken over the sink",
                self.context.attempt
            ))),
            false => Ok(()),
        }
    }

    /// Records a handle as committed. Returns false if it was committed before.
    pub(super) async fn record(&self, header: &Header) -> Result<bool, ConnectError> {
        let statement = format!(
            "INSERT INTO {} AS progress (job, sink, attempt, writer, sequence) VALUES ($1, $2, $3, $4, $5)
             ON CONFLICT (job, sink, writer) DO UPDATE SET attempt = $3, sequence = $5, updated_at = now()
             WHERE progress.sequence < $5 RETURNING 1",
            self.name
        );
        let handle: [Parameter<'_>; 2] = [(&header.writer, Type::TEXT), (&header.sequence, Type::INT8)];
        Ok(!self.query(&statement, &handle).await?.is_empty())
    }

    /// Deletes the rows of old writers. A snapshot of this attempt must have been committed, so that the latest
    /// snapshot has no handles of theirs.
    pub(super) async fn prune(&self) -> Result<(), ConnectError> {
        let statement = format!(
            "DELETE FROM {} WHERE (job, sink) = ($1, $2) AND attempt <= $3 AND writer <> ''
             AND updated_at < now() - interval '{RETENTION}'",
            self.name
        );
        self.query(&statement, &[]).await.map(drop)
    }

    /// Stores the rejections of a handle. With `prunes`, a snapshot of this attempt must have been committed.
    pub(super) async fn store_rejections(
        &self,
        header: &Header,
        rejections: &[Rejection],
        prunes: bool,
    ) -> Result<(), ConnectError> {
        let statement = format!(
            "WITH pruned AS (
                DELETE FROM {0} WHERE (job, sink) = ($1, $2) AND $7 AND created_at < now() - interval '{REJECTION_RETENTION}'
             )
             INSERT INTO {0} (job, sink, attempt, writer, sequence, rejections) VALUES ($1, $2, $3, $4, $5, $6)
             ON CONFLICT (job, sink, writer, sequence) DO UPDATE SET rejections = $6",
            self.rejections_name()
        );
        let json = serde_json::to_vec(rejections).expect("a rejection has only strings and numbers");
        let parameters: [Parameter<'_>; 4] = [
            (&header.writer, Type::TEXT),
            (&header.sequence, Type::INT8),
            (&json, Type::BYTEA),
            (&prunes, Type::BOOL),
        ];
        self.query(&statement, &parameters).await.map(drop)
    }

    /// Returns the rejections of a handle that was committed before.
    pub(super) async fn stored_rejections(&self, header: &Header) -> Result<Vec<Rejection>, ConnectError> {
        let name = self.rejections_name();
        let statement = format!("SELECT rejections FROM {name} WHERE (job, sink, writer, sequence) = ($1, $2, $4, $5)");
        let handle: [Parameter<'_>; 2] = [(&header.writer, Type::TEXT), (&header.sequence, Type::INT8)];
        match self.query(&statement, &handle).await?.first() {
            None => Ok(Vec::new()),
            Some(row) => serde_json::from_slice(row.get(0))
                .map_err(|error| ConnectError::permanent(format!("{name} has an invalid row"), error)),
        }
    }

    /// Runs a statement whose first three parameters are the job, the sink and the attempt.
    async fn query(&self, statement: &str, more: &[Parameter<'_>]) -> Result<Vec<Row>, ConnectError> {
        let SinkContext { job, sink, attempt, .. } = self.context;
        let attempt = attempt.cast_signed();
        let first: [Parameter<'_>; 3] = [(job, Type::TEXT), (sink, Type::TEXT), (&attempt, Type::INT8)];
        let rows = self.client.query_typed(statement, &[&first, more].concat()).await;
        rows.map_err(|error| classify(format!("failed to update the commit table {}", self.name), error))
    }
}

type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);
