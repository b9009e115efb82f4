//! The PostgreSQL sink: appends, upserts and deletes, exactly once.
//!
//! An *epoch* is the interval between two snapshots. Its rows are staged in a *commit handle*, which the snapshot
//! stores. When the snapshot is committed, one transaction applies the rows. The same transaction records the handle in
//! the *commit table*, so that no handle is applied twice. This needs no prepared transactions, which PostgreSQL
//! disables by default, and holds no locks between commits.

mod apply;
mod buffer;
mod commit_table;
mod constraints;
mod handle;
mod staging;
mod statements;
mod tuples;
mod violation;
mod writer;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::{mpsc, oneshot};
use tokio_postgres::types::Type;

use self::buffer::{EpochBuffer, Staged};
use self::handle::{Handle, Header, Target};
use self::writer::{Reply, Request, Writer};
use super::connection::{Database, TableName};
use super::encode::wire_type;
use crate::batch::{RecordBatch, SchemaRef, type_name};
use crate::capabilities::OPERATION_OPTION;
use crate::connect::network::Background;
use crate::connect::{ConnectError, OptionError, Options, Rejected, Sink, SinkContext, SinkFactory, probe};
use crate::options::table;

const COMMIT_TABLE: &str = "proffer_commits";
/// Above this size of uncommitted rows, the sink accepts no more until its earlier epochs are committed.
const UNCOMMITTED_BYTES_MAX: usize = 64 << 20;
/// The size limit of one epoch's rows. They are all buffered, because none can be committed before the epoch ends.
const EPOCH_BYTES_MAX: usize = 2 << 30;
const RETRY_BACKOFF: Duration = Duration::from_millis(500);
/// A statement that takes this long is reported as slow, but is not aborted.
const SLOW_STATEMENT: Duration = Duration::from_secs(15);
/// For each this many bytes of its epoch, a statement may take a further second.
const SLOW_BYTES_PER_SECOND: usize = 256 << 10;

#[derive(Debug)]
pub(in crate::connect) struct SinkConfig {
    database: Database,
    schema: SchemaRef,
    types: Vec<Type>,
    target: Target,
}

impl SinkConfig {
    /// `has_operation` is true if `schema` ends with the column for the change operation, which the option `operation`
    /// names.
    pub(in crate::connect) fn parse(
        schema: &SchemaRef,
        has_operation: bool,
        options: &mut Options,
    ) -> Result<SinkConfig, OptionError> {
        let database = Database::parse(options)?;
        let table = TableName::parse(options)?;
        let key = parse_key(schema, options)?;
        if has_operation && !key.is_empty() {
            return Err(OptionError::new(OPERATION_OPTION, "no value, because key is set"));
        }
        // Only validated here. The option decides whether rows are routed to one worker or to all.
        options.value::<bool>(table::postgres_sink::PARALLEL)?;
        let types = wire_types(schema)?;
        let columns = schema.fields().iter().zip(&types);
        let target = Target {
            commit_table: parse_commit_table(&table, options)?,
            table,
            columns: columns
                .map(|(field, wire)| (field.name().clone(), wire.oid()))
                .collect(),
            key,
        };
        Ok(SinkConfig {
            database,
            schema: schema.clone(),
            types,
            target,
        })
    }
}

impl SinkFactory for SinkConfig {
    /// Does no I/O. The first transaction connects.
    fn open(self: Box<Self>, context: &SinkContext) -> Result<Box<dyn Sink>, ConnectError> {
        let id = uuid::Uuid::new_v4().to_string();
        let writer = Writer {
            database: self.database.clone(),
            context: context.clone(),
            id: id.clone(),
            has_progressed: Arc::default(),
        };
        let (requests, receiver) = mpsc::unbounded_channel();
        Ok(Box::new(PostgresSink {
            buffer: EpochBuffer::new(&self.schema, self.types, self.target.key.clone(), self.target.place()),
            database: self.database,
            target: self.target,
            id,
            sequence: 0,
            uncommitted: VecDeque::new(),
            requests,
            running: None,
            has_progressed: Arc::clone(&writer.has_progressed),
            retry_at: None,
            has_dead_letters: false,
            rejected: Vec::new(),
            opened_at: Instant::now(),
            _thread: Background::start("postgres-sink", writer.run(receiver))?,
        }))
    }

    fn probe(self: Box<Self>) -> Result<(), ConnectError> {
        // Only commits use the context and the id.
        let context = SinkContext {
            job: String::new(),
            attempt: 0,
            sink: String::new(),
            index: 0,
            peers: 1,
            restored: 0,
        };
        let writer = Writer {
            database: self.database,
            context,
            id: String::new(),
            has_progressed: Arc::default(),
        };
        probe::block_on(async { writer.check(&writer.database.client().await?, &self.target).await })
    }
}

fn parse_key(schema: &SchemaRef, options: &mut Options) -> Result<Vec<usize>, OptionError> {
    let Some(names) = options.optional::<String>(table::postgres_sink::KEY)? else {
        return Ok(Vec::new());
    };
    let mut key = Vec::new();
    for name in names.split(',') {
        match schema.column_with_name(name.trim()) {
            Some((index, field)) if !field.data_type().is_nested() && !key.contains(&index) => key.push(index),
            _ => {
                let scalars = schema.fields().iter().filter(|field| !field.data_type().is_nested());
                let names: Vec<&str> = scalars.map(|field| field.name().as_str()).collect();
                let expected = format!("distinct, comma-separated column names out of {}", names.join(", "));
                return Err(OptionError::new("key", expected));
            }
        }
    }
    Ok(key)
}

fn parse_commit_table(table: &TableName, options: &mut Options) -> Result<TableName, OptionError> {
    let Some(text) = options.optional::<String>(table::postgres_sink::COMMIT_TABLE)? else {
        return Ok(TableName {
            schema: table.schema.clone(),
            name: COMMIT_TABLE.to_owned(),
        });
    };
    TableName::parse_text(&text).ok_or_else(|| table::postgres_sink::COMMIT_TABLE.invalid())
}

fn wire_types(schema: &SchemaRef) -> Result<Vec<Type>, OptionError> {
    let types = schema.fields().iter().map(|field| {
        wire_type(field.data_type()).ok_or_else(|| {
            let (name, data_type) = (field.name(), type_name(field.data_type()));
            OptionError::new(
                "table",
                format!("columns that PostgreSQL can store; cast {name}, which is {data_type}"),
            )
        })
    });
    types.collect()
}

#[derive(Debug)]
struct PostgresSink {
    database: Database,
    target: Target,
    buffer: EpochBuffer,
    /// The writer id in this instance's handles, and the sequence number of the last one.
    id: String,
    sequence: i64,
    /// The sequence number, the size and the staging time of each uncommitted handle of this instance.
    uncommitted: VecDeque<(i64, usize, Instant)>,
    requests: mpsc::UnboundedSender<(Request, Reply)>,
    running: Option<Running>,
    has_progressed: Arc<AtomicBool>,
    retry_at: Option<Instant>,
    has_dead_letters: bool,
    rejected: Vec<Rejected>,
    opened_at: Instant,
    _thread: Background,
}

/// The writer and the sequence number of a handle, or `None` for [`Request::Start`].
type RequestId = Option<(String, i64)>;

#[derive(Debug)]
struct Running {
    id: RequestId,
    reply: oneshot::Receiver<Result<Vec<Rejected>, ConnectError>>,
    slow_after: Duration,
    report_at: Instant,
}

impl PostgresSink {
    /// Sends a request unless it is running, and returns its result or [`ConnectError::Busy`].
    fn poll(&mut self, id: RequestId, request: impl FnOnce(&Target) -> Request) -> Result<(), ConnectError> {
        let now = Instant::now();
        if self.retry_at.is_some_and(|retry_at| now < retry_at) {
            return Err(ConnectError::Busy);
        }
        let running = self.running.take().filter(|running| running.id == id);
        let running = self.running.insert(running.unwrap_or_else(|| {
            let (sender, reply) = oneshot::channel();
            let request = request(&self.target);
            let slow_after = SLOW_STATEMENT + Duration::from_secs((request.bytes() / SLOW_BYTES_PER_SECOND) as u64);
            // If the task has ended, the reply is closed.
            let _ = self.requests.send((request, sender));
            let report_at = now + slow_after;
            Running {
                id,
                reply,
                slow_after,
                report_at,
            }
        }));
        if self.has_progressed.swap(false, Ordering::Relaxed) {
            running.report_at = now + running.slow_after;
        }
        let result = match running.reply.try_recv() {
            Ok(result) => result,
            Err(TryRecvError::Closed) => Err(ConnectError::permanent_msg("the PostgreSQL writer has panicked")),
            Err(TryRecvError::Empty) if now < running.report_at => return Err(ConnectError::Busy),
            Err(TryRecvError::Empty) => {
                running.report_at = now + SLOW_STATEMENT;
                let message = format!("waiting for {}", self.database);
                return Err(ConnectError::retriable(
                    message,
                    "the transaction is slow, or blocked by a lock",
                ));
            }
        };
        self.running = None;
        self.retry_at = result.is_err().then(|| now + RETRY_BACKOFF);
        self.rejected.extend(result?);
        Ok(())
    }
}

impl Sink for PostgresSink {
    fn write(&mut self, batch: &RecordBatch) -> Result<(), ConnectError> {
        // Only earlier epochs can be committed while this one waits. Every snapshot repeats their rows, so no more are
        // accepted while commits fail.
        let staged: usize = self.uncommitted.iter().map(|(_, bytes, _)| bytes).sum();
        if staged > 0 && (self.retry_at.is_some() || staged + self.buffer.bytes() > UNCOMMITTED_BYTES_MAX) {
            return Err(ConnectError::Busy);
        }
        if self.buffer.bytes() > EPOCH_BYTES_MAX {
            return Err(ConnectError::permanent_msg(
                "one epoch has more than 2 GiB of rows for PostgreSQL; shorten the epochs, or write from more workers",
            ));
        }
        self.buffer.push(batch)
    }

    fn prepare(&mut self, _epoch: u64) -> Result<Option<Vec<u8>>, ConnectError> {
        let Staged {
            deletes,
            replaced,
            rows,
        } = self.buffer.take();
        if deletes.is_empty() && rows.is_empty() {
            return Ok(None);
        }
        self.sequence += 1;
        self.uncommitted
            .push_back((self.sequence, deletes.len() + rows.len(), Instant::now()));
        let header = Header {
            writer: self.id.clone(),
            sequence: self.sequence,
            target: self.target.clone(),
            replaced,
        };
        let (deletes, rows) = (&deletes[..], &rows[..]);
        Ok(Some(Handle { header, deletes, rows }.to_bytes()))
    }

    fn commit(&mut self, handle: &[u8]) -> Result<(), ConnectError> {
        let Header { writer, sequence, .. } = Handle::parse(handle)?.header;
        let is_own = writer == self.id;
        let staged_at = self
            .uncommitted
            .front()
            .filter(|_| is_own)
            .map_or(self.opened_at, |(.., at)| *at);
        let has_dead_letters = self.has_dead_letters;
        self.poll(Some((writer, sequence)), |_| Request::Commit {
            handle: handle.to_vec(),
            has_dead_letters,
            staged_at,
        })?;
        self.uncommitted.retain(|(staged, ..)| !is_own || *staged > sequence);
        Ok(())
    }

    fn sweep(&mut self) -> Result<(), ConnectError> {
        let has_dead_letters = self.has_dead_letters;
        self.poll(None, |target| Request::Start {
            target: target.clone(),
            has_dead_letters,
        })
    }

    fn enable_dead_letters(&mut self) {
        self.has_dead_letters = true;
    }

    fn take_rejected(&mut self) -> Vec<Rejected> {
        std::mem::take(&mut self.rejected)
    }

    fn rejects_at_commit(&self) -> bool {
        true
    }

    fn delete_replaced(&mut self, row: &RecordBatch) -> Result<(), ConnectError> {
        self.buffer.push_replaced(row)
    }
}
