//! The initial load of the PostgreSQL source: copies the existing rows of a table, in key order, from a database snapshot
//! that is consistent with the replication slot.

use std::pin::pin;
use std::time::Duration;

use futures_util::TryStreamExt as _;
use tokio::time::timeout;
use tokio_postgres::types::Type;

use super::config::Replication;
use super::output::Status;
use super::position::{Load, Lsn};
use super::session::Session;
use super::slot::Slot;
use super::walsender::{ExportedSnapshot, Walsender};
use crate::connect::ConnectError;
use crate::connect::postgres::raw::{self, RawValue};

/// If creating a slot takes longer than this, the wait is reported.
const SLOT_REPORT_DELAY: Duration = Duration::from_secs(5);

impl Session<'_> {
    /// Starts or resumes the load, and creates the slot if the job has none yet.
    pub(super) async fn load(&mut self, replication: &Replication) -> Result<(), ConnectError> {
        let is_started = self.position.lsn != Lsn::NONE;
        if is_started {
            Slot::check(&self.client, &replication.slot, self.position.lsn).await?;
        } else {
            // Wait for a committed job snapshot before creating the slot. Otherwise a restarted job would assume that
            // the slot belongs to another job.
            self.flush(Status::Behind).await;
            let committed = self.control.wait_for(|control| control.committed.is_some()).await;
            committed.map_err(|error| ConnectError::retriable("the job is stopping", error))?;
        }
        let lsn = self.begin_snapshot(replication).await?;
        match is_started {
            true => self.replicate(replication, Some(lsn)).await?,
            false => self.position.advance(lsn),
        }
        self.copy_rows().await?;
        let committed = self.client.batch_execute("COMMIT").await;
        committed.map_err(|error| self.query_error(error))
    }

    /// Begins a transaction that sees the table as of the returned LSN.
    async fn begin_snapshot(&mut self, replication: &Replication) -> Result<Lsn, ConnectError> {
        let mut walsender = Walsender::connect(&self.config.database).await?;
        let ExportedSnapshot { lsn, name } = self.export_snapshot(&mut walsender, replication).await?;
        // The query locks the table against DDL.
        let begin = format!(
            "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SET TRANSACTION SNAPSHOT '{name}'; {} LIMIT 0",
            self.table.select([])
        );
        let begun = self.client.batch_execute(&begin).await;
        begun.map_err(|error| self.query_error(error))?;
        walsender.close().await;
        self.check_definition().await?;
        // A table that was rewritten between the snapshot and the lock would look empty.
        let table = self.position.definition.table;
        let query = "SELECT pg_catalog.pg_relation_filenode($1)";
        let file = self.client.query_typed_one(query, &[(&table, Type::OID)]).await;
        match file.map_err(|error| self.query_error(error))?.get::<_, Option<u32>>(0)
            == Some(self.position.definition.file)
        {
            true => Ok(lsn),
            false => Err(ConnectError::retriable(
                self.config.error_context(),
                "the table was rewritten while its initial load was starting",
            )),
        }
    }

    /// Only a new slot exports a snapshot, so a job that has its slot already creates a temporary one.
    async fn export_snapshot(
        &mut self,
        walsender: &mut Walsender,
        replication: &Replication,
    ) -> Result<ExportedSnapshot, ConnectError> {
        let has_slot = self.position.lsn != Lsn::NONE || Slot::read(&self.client, &replication.slot).await?.is_some();
        let name = match has_slot {
            true => format!("proffer_load_{}", uuid::Uuid::new_v4().simple()),
            false => replication.slot.clone(),
        };
        let mut created = pin!(walsender.create_slot(&name, has_slot));
        if let Ok(result) = timeout(SLOT_REPORT_DELAY, &mut created).await {
            return result;
        }
        let message = format!("creating a replication slot in {}", self.config.database);
        let waiting = ConnectError::retriable(message, "waiting for the server's open transactions to finish");
        self.output.report(&waiting).await;
        created.await
    }

    /// Reads the rows after the last loaded key.
    pub(super) async fn copy_rows(&mut self) -> Result<(), ConnectError> {
        let table = &self.table;
        let (condition, after) = match &self.position.load {
            Load::After(key) => (format!("WHERE {}", table.compare_key(">")), &key[..]),
            Load::Pending | Load::Complete => (String::new(), &[][..]),
        };
        let select = table.select(0..table.columns.len());
        let query = format!("{select} {condition} ORDER BY {}", table.key_list());
        let types = table.key.iter().map(|column| self.rows.types[*column].clone());
        let parameters: Vec<_> = after.iter().map(|value| RawValue(value)).zip(types).collect();
        let rows = self.client.query_typed_raw(&query, parameters).await;
        let mut rows = pin!(rows.map_err(|error| self.query_error(error))?);
        while let Some(row) = rows.try_next().await.map_err(|error| self.query_error(error))? {
            let values = raw::values(&row);
            self.rows.upsert(&self.table, &values, self.position.lsn);
            if self.rows.is_full() {
                let key = self
                    .table
                    .key
                    .iter()
                    .map(|column| values[*column].unwrap_or_default().to_vec());
                self.position.load = Load::After(key.collect());
                self.flush(Status::Behind).await;
            }
        }
        self.position.load = Load::Complete;
        self.flush(Status::Behind).await;
        Ok(())
    }
}
