//! The loads of the PostgreSQL source, which copy rows from a database snapshot that is consistent with the replication
//! slot: the initial load, a *reload* at the engine's request, and a *refresh* after DDL that may have changed rows.

use std::pin::pin;
use std::time::Duration;

use futures_util::TryStreamExt as _;
use tokio::time::timeout;
use tokio_postgres::types::Type;

use super::config::{OnTruncate, Replication};
use super::definition::Refresh;
use super::halt::Halt;
use super::output::Status;
use super::position::{Load, Lsn, SlotClaim};
use super::session::Session;
use super::slot::{CREATION_WAITS, Slot};
use super::walsender::{ExportedSnapshot, Walsender};
use crate::connect::postgres::text;
use crate::connect::{ConnectError, ReadResult};

/// If creating a slot takes longer than this, the wait is reported.
const SLOT_REPORT_DELAY: Duration = Duration::from_secs(5);

/// A load can take long. `transaction_timeout` exists from PostgreSQL 17 on.
const DISABLE_TIMEOUTS: &str = "
    SELECT pg_catalog.set_config(name, '0', true) FROM pg_catalog.pg_settings
    WHERE name IN ('statement_timeout', 'idle_in_transaction_session_timeout', 'transaction_timeout')";

/// Checks if one of some tables has another file than in the transaction's snapshot.
const IS_REWRITTEN: &str = "
    SELECT FROM pg_catalog.pg_class
    WHERE oid = ANY ($1) AND relfilenode <> coalesce(pg_catalog.pg_relation_filenode(oid), 0) LIMIT 1";

impl Session<'_> {
    /// Starts or resumes the initial load, or runs a refresh. Creates the slot if the job has none yet.
    pub(super) async fn load(&mut self, replication: &Replication) -> Result<(), Halt> {
        let has_backlog = self.position.lsn != Lsn::NONE;
        if has_backlog {
            self.check_slot(&replication.slot).await?;
            self.flush(Status::Behind).await;
        } else {
            // Commit the claim before creating the slot. Otherwise a restarted job would assume that the slot belongs
            // to another job.
            self.position.slot = SlotClaim::Owned(replication.slot.clone());
            self.persist(Status::Behind).await?;
        }
        // Only a new slot exports a snapshot, so a job that has its slot already creates a temporary one.
        let has_slot = has_backlog || Slot::read(&self.client, &replication.slot).await?.is_some();
        let temporary = has_slot.then(temporary_name);
        let slot = temporary.as_ref().unwrap_or(&replication.slot);
        let (walsender, lsn) = self.begin_snapshot(slot, has_slot).await?;
        walsender.close().await;
        match has_backlog {
            true => self.replicate(replication, Some(lsn)).await?,
            false => self.start_at(lsn),
        }
        let refresh = self.position.refresh.take();
        let keeps_rows = has_backlog && replication.on_truncate == OnTruncate::Ignore;
        let is_loaded = self.position.load == Load::Complete;
        if !keeps_rows && (refresh == Some(Refresh::Table) || refresh.is_some() && !is_loaded) {
            self.truncate();
        }
        match refresh {
            Some(refresh) if is_loaded => self.refresh_rows(&refresh).await?,
            Some(_) => {
                self.position.load = Load::Pending;
                self.copy_rows().await?;
            }
            None => self.copy_rows().await?,
        }
        self.flush(Status::Behind).await;
        Ok(self.end_snapshot().await?)
    }

    /// Loads the whole table, whatever the previous position was. The job commits nothing until the load is complete,
    /// and may return to that position instead. So a healthy slot stays as it is, and a new one is temporary until the
    /// commit.
    pub(super) async fn reload(&mut self, replication: &Replication) -> Result<(), Halt> {
        let has_slot = Slot::claim(&self.client, replication, self.output.replaced(), &self.position).await?;
        let temporary = temporary_name();
        let (walsender, lsn) = self.begin_snapshot(&temporary, true).await?;
        if self.output.position.is_some() {
            // An earlier attempt has emitted rows.
            self.truncate();
        }
        self.start_at(lsn);
        self.position.refresh = None;
        self.copy_rows().await?;
        self.end_snapshot().await?;
        self.output.reload = None;
        if has_slot {
            self.flush(Status::CaughtUp).await;
        } else {
            // A job that restarts from this position has lost the temporary slot. It creates another, and refreshes.
            (self.position.lsn, self.position.refresh) = (Lsn::NONE, Some(Refresh::Table));
            self.persist(Status::CaughtUp).await?;
            Slot::copy(&self.client, &temporary, &replication.slot).await?;
            (self.position.lsn, self.position.refresh) = (lsn, None);
            self.flush(Status::Behind).await;
        }
        walsender.close().await;
        Ok(())
    }

    /// Deletes all rows of the job.
    pub(super) fn truncate(&mut self) {
        self.rows.truncate();
        self.position.rejected.clear();
    }

    fn start_at(&mut self, lsn: Lsn) {
        self.position.start_at(lsn);
        self.trusts_anchor = true;
    }

    /// Creates a slot, and begins a transaction that sees the table as of the returned LSN. A temporary slot lasts as
    /// long as the returned connection.
    async fn begin_snapshot(&mut self, slot: &str, is_temporary: bool) -> Result<(Walsender, Lsn), Halt> {
        let mut walsender = Walsender::connect(&self.config.database).await?;
        let ExportedSnapshot { lsn, name } = self.create_slot(&mut walsender, slot, is_temporary).await?;
        // The query locks the table and its partitions against DDL.
        let begin = format!(
            "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SET TRANSACTION SNAPSHOT '{name}'; {DISABLE_TIMEOUTS}; \
             {} LIMIT 0",
            self.table.select([])
        );
        let begun = self.client.batch_execute(&begin).await;
        begun.map_err(|error| self.query_error(error))?;
        self.check_definition().await?;
        // A table that was rewritten between the snapshot and the lock would look empty.
        let definition = &self.position.definition;
        let tables: Vec<u32> = definition
            .partitions
            .keys()
            .copied()
            .chain([definition.table])
            .collect();
        let found = self
            .client
            .query_typed_opt(IS_REWRITTEN, &[(&tables, Type::OID_ARRAY)])
            .await;
        match found.map_err(|error| self.query_error(error))? {
            None => Ok((walsender, lsn)),
            Some(_) => Err(Halt::Failed(ConnectError::retriable(
                self.config.error_context(),
                "the table was rewritten while its load was starting",
            ))),
        }
    }

    async fn end_snapshot(&mut self) -> Result<(), ConnectError> {
        let committed = self.client.batch_execute("COMMIT").await;
        committed.map_err(|error| self.query_error(error))
    }

    async fn create_slot(
        &mut self,
        walsender: &mut Walsender,
        name: &str,
        is_temporary: bool,
    ) -> Result<ExportedSnapshot, ConnectError> {
        let mut created = pin!(walsender.create_slot(name, is_temporary));
        if let Ok(result) = timeout(SLOT_REPORT_DELAY, &mut created).await {
            return result;
        }
        let message = format!("creating a replication slot in {}", self.config.database);
        let waiting = ConnectError::retriable(message, CREATION_WAITS);
        self.output.report(&waiting).await;
        created.await
    }

    /// Reads the rows after the last loaded key. The last of them stay in the buffer.
    pub(super) async fn copy_rows(&mut self) -> Result<(), ConnectError> {
        let table = &self.table;
        let condition = match &self.position.load {
            Load::AfterText(key) => format!("WHERE {}", table.compare_key(">", key.iter().map(String::as_bytes))),
            _ => String::new(),
        };
        let select = table.select(0..table.columns.len());
        let query = format!("{select} {condition} ORDER BY {}", table.key_list());
        let rows = text::scan(&self.client, &query).await;
        let mut rows = pin!(rows.map_err(|error| self.query_error(error))?);
        while let Some(row) = rows.try_next().await.map_err(|error| self.query_error(error))? {
            self.upsert(&text::values(&row))?;
            if self.rows.is_full() {
                let key = self.table.key.iter().map(|column| row.get(*column).unwrap_or_default());
                self.position.load = Load::AfterText(key.map(str::to_owned).collect());
                self.flush(Status::Behind).await;
            }
        }
        self.position.load = Load::Complete;
        Ok(())
    }

    /// Reads rows that the job may have already, and sends them as one chunk. So they fall into one epoch, and only
    /// the net changes reach the sinks.
    async fn refresh_rows(&mut self, refresh: &Refresh) -> Result<(), ConnectError> {
        let mut query = self.table.select(0..self.table.columns.len());
        if let Refresh::Partitions(partitions) = refresh {
            let bounds = self.partition_bounds(partitions.iter().copied()).await?;
            query = format!("{query} WHERE {bounds}");
        }
        let rows = text::scan(&self.client, &query).await;
        let mut rows = pin!(rows.map_err(|error| self.query_error(error))?);
        let mut chunk = ReadResult::default();
        while let Some(row) = rows.try_next().await.map_err(|error| self.query_error(error))? {
            self.upsert(&text::values(&row))?;
            if self.rows.is_full() {
                extend(&mut chunk, self.rows.take());
            }
        }
        extend(&mut chunk, self.rows.take());
        self.output.send(chunk, &self.position, Status::Behind).await;
        Ok(())
    }

    /// A condition for the rows of some partitions. Unlike their names, it needs no privileges on the partitions.
    async fn partition_bounds(&self, partitions: impl Iterator<Item = u32>) -> Result<String, ConnectError> {
        let bound = |oid| format!("coalesce(pg_catalog.pg_get_partition_constraintdef({oid}), 'true')");
        let bounds: Vec<String> = partitions.map(bound).collect();
        let query = format!(
            "SELECT pg_catalog.array_to_string(ARRAY[{}], ' OR ')",
            bounds.join(", ")
        );
        let rows = text::scan(&self.client, &query).await;
        let rows: Result<Vec<_>, _> = rows.map_err(|error| self.query_error(error))?.try_collect().await;
        let rows = rows.map_err(|error| self.query_error(error))?;
        Ok(rows.first().and_then(|row| row.get(0)).unwrap_or("true").to_owned())
    }
}

fn temporary_name() -> String {
    format!("proffer_load_{}", uuid::Uuid::new_v4().simple())
}

fn extend(chunk: &mut ReadResult, rows: ReadResult) {
    chunk.batches.extend(rows.batches);
    chunk.rejected.extend(rows.rejected);
    chunk.bytes += rows.bytes;
}
