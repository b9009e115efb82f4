//! The background task of the PostgreSQL source. Each *session* connects to the database, and resumes after the last
//! *chunk*, a batch of rows that was sent to the worker.

use std::sync::Arc;
use std::time::Duration;

use proffer_units::backoff::Backoff;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_postgres::Client;

use super::config::{Replication, SourceConfig};
use super::output::{Output, Status};
use super::position::{Load, Lsn, Position};
use super::rows::RowBuffer;
use super::slot::{Slot, reload_hint};
use super::table::SourceTable;
use crate::connect::ConnectError;
use crate::connect::postgres::connection::classify;

const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
const CATALOG_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeouts are disabled, because the initial load of a table can take long. With `row_security` off, a row-level
/// security policy causes an error instead of silently hiding rows.
const SETTINGS: &str = "SET statement_timeout = 0; SET idle_in_transaction_session_timeout = 0; SET row_security = off";

/// The worker's state, which the background task receives through a watch channel.
#[derive(Debug, Clone, Copy)]
pub(super) struct Control {
    /// The source's LSN in the job's newest committed snapshot. `None` until a snapshot contains one.
    pub(super) committed: Option<Lsn>,
    pub(super) is_draining: bool,
}

pub(super) struct Session<'a> {
    pub(super) config: &'a SourceConfig,
    pub(super) client: Client,
    pub(super) table: SourceTable,
    pub(super) rows: RowBuffer,
    /// The position after `rows`.
    pub(super) position: Position,
    pub(super) output: &'a mut Output,
    pub(super) control: watch::Receiver<Control>,
}

/// Reads until the source ends. Every error is reported and retried, because an administrator may fix the cause of
/// even a permanent error.
pub(super) async fn run(config: Arc<SourceConfig>, mut output: Output, control: watch::Receiver<Control>) {
    let mut backoff = Backoff::doubling(BACKOFF_MIN, BACKOFF_MAX);
    loop {
        let start = output.position.clone();
        let read = async { Session::open(&config, &mut output, control.clone()).await?.read().await };
        let Err(error) = read.await else { return };
        output.report(&error).await;
        if output.position != start {
            backoff.reset();
        }
        sleep(backoff.next_delay()).await;
    }
}

impl<'a> Session<'a> {
    async fn open(
        config: &'a SourceConfig,
        output: &'a mut Output,
        control: watch::Receiver<Control>,
    ) -> Result<Session<'a>, ConnectError> {
        let failed = |error| classify(config.error_context(), error);
        let client = config.database.client().await?;
        client.batch_execute(SETTINGS).await.map_err(failed)?;
        let mut table = read_table(&client, config).await?;
        if let Some(position) = &output.position {
            check_compatible(config, position, &table)?;
        }
        let select = client
            .prepare(&table.select(0..table.columns.len()))
            .await
            .map_err(failed)?;
        let types = select.columns().iter().map(|column| column.type_().clone());
        let rows = RowBuffer::new(config, types.collect())?;
        if let (None, Some(replication)) = (&output.position, &config.replication) {
            prepare_first_run(&client, replication, &mut table).await?;
        }
        let position = output.position.clone();
        let mut position = position.unwrap_or_else(|| Position::new(table.definition.clone()));
        position.definition.clone_from(&table.definition);
        Ok(Session {
            config,
            client,
            table,
            rows,
            position,
            output,
            control,
        })
    }

    async fn read(mut self) -> Result<(), ConnectError> {
        let is_loaded = self.position.load == Load::Complete;
        match &self.config.replication {
            None if is_loaded => {}
            None => self.copy_rows().await?,
            Some(replication) => {
                if !is_loaded {
                    self.load(replication).await?;
                }
                self.replicate(replication, None).await?;
            }
        }
        self.flush(Status::Ended).await;
        Ok(())
    }

    /// Sends the buffered rows and the position.
    pub(super) async fn flush(&mut self, status: Status) {
        self.output.send(self.rows.take(), &self.position, status).await;
    }

    /// Fails if DDL has invalidated the rows that were read.
    pub(super) async fn check_definition(&mut self) -> Result<(), ConnectError> {
        let table = read_table(&self.client, self.config).await?;
        check_compatible(self.config, &self.position, &table)?;
        self.position.definition = table.definition;
        Ok(())
    }

    pub(super) fn query_error(&self, error: tokio_postgres::Error) -> ConnectError {
        classify(self.config.error_context(), error)
    }
}

async fn read_table(client: &Client, config: &SourceConfig) -> Result<SourceTable, ConnectError> {
    let read = async {
        let mut table = SourceTable::read(client, config).await?;
        if let Some(replication) = &config.replication {
            table.read_publication(client, &replication.publication).await?;
        }
        Ok(table)
    };
    let read = timeout(CATALOG_TIMEOUT, read).await;
    read.map_err(|error| ConnectError::retriable(config.error_context(), error))?
}

fn check_compatible(config: &SourceConfig, position: &Position, table: &SourceTable) -> Result<(), ConnectError> {
    let conflict = position.definition.conflict(&table.definition);
    conflict.map_or(Ok(()), |reason| Err(divergence_error(config, &reason)))
}

/// The error for a change of the table that the job cannot follow.
pub(super) fn divergence_error(config: &SourceConfig, reason: &str) -> ConnectError {
    let advice = match &config.replication {
        Some(replication) => reload_hint(&replication.slot),
        None => "start the job without its state".to_owned(),
    };
    ConnectError::permanent(config.error_context(), format!("{reason}; {advice}"))
}

/// Checks that the slot's name is free, and creates the publication, which must be older than the slot.
async fn prepare_first_run(
    client: &Client,
    replication: &Replication,
    table: &mut SourceTable,
) -> Result<(), ConnectError> {
    let slot = &replication.slot;
    if Slot::read(client, slot).await?.is_some() {
        return Err(ConnectError::permanent_msg(format!(
            "replication slot {slot} exists already, but this job has no state for it; choose another `slot`, or, if \
             no job needs it, run SELECT pg_drop_replication_slot('{slot}')"
        )));
    }
    match table.definition.publication {
        Some(_) => Ok(()),
        None => table.create_publication(client, &replication.publication).await,
    }
}
