//! The background task of the PostgreSQL source. Each *session* connects to the database, and resumes after the last
//! *chunk*, a batch of rows that was sent to the worker.

use std::sync::Arc;
use std::time::Duration;

use proffer_errors::with_causes;
use proffer_units::backoff::Backoff;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_postgres::Client;

use super::config::{OnTruncate, Replication, SourceConfig};
use super::definition::Definition;
use super::halt::Halt;
use super::history::Server;
use super::output::{Output, Status};
use super::position::{Load, Position, SlotClaim};
use super::rows::RowBuffer;
use super::slot::Slot;
use super::table::SourceTable;
use super::walsender::Walsender;
use crate::connect::postgres::connection::classify;
use crate::connect::postgres::decode::Conversion;
use crate::connect::postgres::text;
use crate::connect::{ConnectError, ReadResult};

const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
const CATALOG_TIMEOUT: Duration = Duration::from_secs(60);

/// The worker's state, which the background task receives through a watch channel.
#[derive(Debug)]
pub(super) struct Control {
    /// The source's position in the job's newest committed snapshot. `None` until a snapshot contains one.
    pub(super) committed: Option<Position>,
    pub(super) is_draining: bool,
}

pub(super) struct Session<'a> {
    pub(super) config: &'a SourceConfig,
    pub(super) client: Client,
    pub(super) table: SourceTable,
    pub(super) rows: RowBuffer,
    /// The position after `rows`.
    pub(super) position: Position,
    /// True once the job's rows are known to come from this server's history, up to the position's anchor.
    pub(super) trusts_anchor: bool,
    pub(super) output: &'a mut Output,
    pub(super) control: watch::Receiver<Control>,
}

/// Reads until the source ends or diverges. Every other error is reported and retried, because an administrator may
/// fix the cause of even a permanent error.
pub(super) async fn run(config: Arc<SourceConfig>, mut output: Output, mut control: watch::Receiver<Control>) {
    let mut backoff = Backoff::doubling(BACKOFF_MIN, BACKOFF_MAX);
    let reason = loop {
        let start = output.position.clone();
        if let Some(reason) = start.as_ref().and_then(|position| position.stopped.clone()) {
            break reason;
        }
        let read = async { Session::open(&config, &mut output, control.clone()).await?.read().await };
        let error = match (read.await, &output.position) {
            (Ok(()), _) => return,
            (Err(Halt::Outdated), _) => continue,
            (Err(Halt::Failed(error)), _) => error,
            (Err(Halt::Diverged(reason)), Some(_)) if config.replication.is_none() => ConnectError::permanent(
                config.error_context(),
                format!("{reason}; start the job without its state"),
            ),
            (Err(Halt::Diverged(reason)), Some(position)) if output.reload.is_none() => {
                let mut position = position.clone();
                position.stopped = Some(reason);
                output.send(ReadResult::default(), &position, Status::Behind).await;
                continue;
            }
            // The load starts again.
            (Err(Halt::Diverged(reason)), _) => ConnectError::retriable(config.error_context(), reason),
        };
        output.report(&error).await;
        if output.position != start {
            backoff.reset();
        }
        sleep(backoff.next_delay()).await;
    };
    // A permanent error ends a local run, so it waits until a snapshot has recorded the stop.
    let message = format!("{reason}; the source stays stopped until you {}", config.reload_remedy);
    if control.borrow().committed != output.position {
        let error = ConnectError::retriable(config.error_context(), message.clone());
        output.report(&error).await;
        let _ = control.wait_for(|control| control.committed == output.position).await;
    }
    let error = ConnectError::permanent(config.error_context(), message);
    output.report(&error).await;
    std::future::pending().await
}

/// Checks the login, the table and its types. It touches neither the slot nor the publication.
pub(super) async fn probe(config: &SourceConfig) -> Result<(), ConnectError> {
    let client = config.database.client().await?;
    if config.replication.is_some() {
        Walsender::connect(&config.database).await?.close().await;
    }
    let table = read_table(&client, config, None, false).await?;
    // Without the option, the job's state decides the conversion.
    let check_types = |default| RowBuffer::new(config, &table, config.conversion.unwrap_or(default)).map(drop);
    check_types(Conversion::Exact).or_else(|error| check_types(Conversion::Legacy).map_err(|_| error))
}

impl<'a> Session<'a> {
    async fn open(
        config: &'a SourceConfig,
        output: &'a mut Output,
        control: watch::Receiver<Control>,
    ) -> Result<Session<'a>, Halt> {
        let client = config.database.client().await?;
        let resumed = output.position.clone().filter(|_| output.reload.is_none());
        let server = match &config.replication {
            Some(replication) => Some(check_server(&client, config, replication, resumed.as_ref()).await?),
            None => None,
        };
        let known = resumed.as_ref().map(|position| &position.definition);
        let mut table = read_table(&client, config, known, resumed.is_some()).await?;
        let stored = resumed.as_ref().map(|position| position.conversion);
        let conversion = config.conversion.or(stored).unwrap_or(Conversion::Exact);
        if stored.is_some_and(|stored| stored != conversion) {
            return Err(Halt::Diverged(
                "its rows were read with another `conversion`".to_owned(),
            ));
        }
        let rows = RowBuffer::new(config, &table, conversion);
        let rows = rows.map_err(|error| with_remedy(error, config, resumed.is_some()))?;
        let is_new = resumed.is_none();
        let mut position = resumed.unwrap_or_else(|| Position::new(table.definition.clone(), conversion));
        position.server = server;
        if let (true, Some(replication)) = (is_new, &config.replication) {
            Slot::claim(&client, replication, output.replaced(), &position).await?;
            // The publication must be older than the slot.
            table.publish(&client, replication, output.reload.is_some()).await?;
            position.definition.clone_from(&table.definition);
            position.slot = SlotClaim::Owned(replication.slot.clone());
        }
        adopt_definition(config, &mut position, &table)?;
        if let (Load::After(key), None) = (&position.load, &position.refresh) {
            let columns = table.key.iter().map(|column| &table.types[*column]);
            let key = text::from_binary(&client, key, columns).await;
            position.load = Load::AfterText(key.map_err(|error| classify(config.error_context(), error))?);
        }
        Ok(Session {
            config,
            client,
            table,
            rows,
            position,
            trusts_anchor: false,
            output,
            control,
        })
    }

    async fn read(mut self) -> Result<(), Halt> {
        match &self.config.replication {
            None if self.position.load == Load::Complete => {}
            None => self.copy_rows().await?,
            Some(replication) => {
                if self.output.reload.is_some() {
                    self.reload(replication).await?;
                }
                loop {
                    if self.position.needs_load() {
                        self.load(replication).await?;
                    }
                    self.replicate(replication, None).await?;
                    if !self.position.needs_load() {
                        break;
                    }
                }
            }
        }
        self.flush(Status::Ended).await;
        Ok(())
    }

    /// Sends the buffered rows and the position.
    pub(super) async fn flush(&mut self, status: Status) {
        self.output.send(self.rows.take(), &self.position, status).await;
    }

    /// Flushes, and waits until a snapshot of the job has committed the position.
    pub(super) async fn persist(&mut self, status: Status) -> Result<(), ConnectError> {
        self.flush(status).await;
        let is_committed = |control: &Control| control.committed.as_ref() == Some(&self.position);
        let committed = self.control.wait_for(is_committed).await.map(drop);
        committed.map_err(|error| ConnectError::retriable("the job is stopping", error))
    }

    /// Reads the catalog again. Fails if DDL has stopped the source, and notes a refresh if DDL may have changed rows.
    pub(super) async fn check_definition(&mut self) -> Result<(), Halt> {
        let known = Some(&self.position.definition);
        let table = read_table(&self.client, self.config, known, self.output.reload.is_none()).await?;
        adopt_definition(self.config, &mut self.position, &table)?;
        if table.types != self.table.types {
            return Err(Halt::Outdated);
        }
        self.table = table;
        Ok(())
    }

    pub(super) fn query_error(&self, error: tokio_postgres::Error) -> ConnectError {
        classify(self.config.error_context(), error)
    }
}

/// Identifies the server. Fails if the `resumed` position belongs to another server, timeline or slot.
async fn check_server(
    client: &Client,
    config: &SourceConfig,
    replication: &Replication,
    resumed: Option<&Position>,
) -> Result<Server, Halt> {
    let is_standby = client
        .query_typed_one("SELECT pg_catalog.pg_is_in_recovery()", &[])
        .await;
    if is_standby
        .map_err(|error| classify(config.error_context(), error))?
        .get(0)
    {
        let reason = "the server is a standby; promote it, or connect to the primary";
        return Err(ConnectError::retriable(config.error_context(), reason).into());
    }
    let mut walsender = Walsender::connect(&config.database).await?;
    let server = walsender.identify_system().await?;
    let mut conflict = None;
    if let Some((old, lsn)) = resumed.and_then(|position| Some((position.server?, position.lsn))) {
        let history = match old.system == server.system && old.timeline < server.timeline {
            true => walsender.timeline_history(server.timeline).await?,
            false => String::new(),
        };
        conflict = old.conflict(server, &history, lsn);
    }
    walsender.close().await;
    if let Some(SlotClaim::Owned(slot)) = resumed.map(|position| &position.slot)
        && *slot != replication.slot
    {
        conflict.get_or_insert(format!("the job has read slot {slot}, not {}", replication.slot));
    }
    conflict.map_or(Ok(server), |reason| Err(Halt::Diverged(reason)))
}

/// Reads the table and its publication, until the result agrees with the `known` definition or with the previous result.
///
/// Each read takes several statements, so concurrent DDL can yield a definition that never existed, and that would stop
/// the source. A transaction would not prevent this, because the server's catalog functions ignore its snapshot.
async fn read_table(
    client: &Client,
    config: &SourceConfig,
    known: Option<&Definition>,
    has_rows: bool,
) -> Result<SourceTable, ConnectError> {
    let read = async {
        let mut previous = known.cloned();
        loop {
            let mut table = SourceTable::read(client, config).await?;
            if let Some(replication) = &config.replication {
                table.read_publication(client, &replication.publication).await?;
            }
            if previous.is_some_and(|previous| previous.agrees_with(&table.definition)) {
                return Ok(table);
            }
            previous = Some(table.definition);
        }
    };
    let read = timeout(CATALOG_TIMEOUT, read).await;
    let read = read.map_err(|error| ConnectError::retriable(config.error_context(), error))?;
    read.map_err(|error| with_remedy(error, config, has_rows))
}

/// Adds the remedy to the error for a table that the job has followed, but can no longer read.
fn with_remedy(error: ConnectError, config: &SourceConfig, has_rows: bool) -> ConnectError {
    match error {
        ConnectError::Lost { .. } if has_rows && config.replication.is_some() => ConnectError::permanent_msg(format!(
            "{}; correct the table or the script, and if the source stays stopped, {}",
            with_causes(&error),
            config.reload_remedy
        )),
        error => error,
    }
}

/// Moves a position to the table's current definition.
fn adopt_definition(config: &SourceConfig, position: &mut Position, table: &SourceTable) -> Result<(), Halt> {
    let (old, new) = (&position.definition, &table.definition);
    // A bounded source has no refresh, and one that keeps truncated rows cannot delete the old keys.
    let cannot_refresh = |name: &&String| match &config.replication {
        Some(replication) => replication.on_truncate == OnTruncate::Ignore && new.key.contains(name),
        None => true,
    };
    let altered = old.altered_columns(new).find(cannot_refresh);
    let altered = altered.map(|name| format!("column {name} was altered, and its values may have changed"));
    if let Some(reason) = old.conflict(new).or(altered) {
        return Err(Halt::Diverged(reason));
    }
    if config.replication.is_some() {
        position.refresh = old.refresh(new, position.refresh.take());
    }
    position.definition.clone_from(new);
    Ok(())
}
