//! The worker's side of the PostgreSQL source. Its only split (unit of input) receives *chunks*, batches of rows with
//! their read position, from the background task.

use std::sync::Arc;

use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::{mpsc, watch};

use super::config::SourceConfig;
use super::halt::reload_remedy;
use super::output::{Event, Failure, Output, Status};
use super::position::Position;
use super::session::{self, Control};
use crate::connect::network::Background;
use crate::connect::{
    ConnectError, Discovered, EndReason, Progress, ReadResult, Source, SourceContext, SourceFactory, Split, Waker,
    probe,
};

#[derive(Debug)]
struct TableSource {
    config: Arc<SourceConfig>,
    waker: Waker,
    is_reload: bool,
}

#[derive(Debug)]
struct TableSplit {
    events: mpsc::Receiver<Event>,
    control: watch::Sender<Control>,
    position: Vec<u8>,
    status: Status,
    end_reason: EndReason,
    has_caught_up: bool,
    failure: Option<Failure>,
    _task: Background,
}

impl SourceFactory for SourceConfig {
    fn open(self: Box<Self>, context: &SourceContext) -> Result<Box<dyn Source>, ConnectError> {
        if self.replication.is_some() && !self.can_delete() {
            return Err(ConnectError::permanent_msg(
                "the changes of a PostgreSQL table require CREATE TABLE with a PRIMARY KEY, and no other NOT NULL column",
            ));
        }
        Ok(Box::new(TableSource {
            config: Arc::from(self),
            waker: context.waker.clone(),
            is_reload: false,
        }))
    }

    fn probe(self: Box<Self>) -> Result<Option<String>, ConnectError> {
        probe::block_on(session::probe(&self)).map(|()| None)
    }
}

impl Source for TableSource {
    fn set_names(&mut self, job: &str, source: &str) {
        if let Some(config) = Arc::get_mut(&mut self.config) {
            config.reload_remedy = reload_remedy(job, source);
        }
    }

    /// A bounded source has no slot, so it needs nothing from its position.
    fn reload(&mut self) -> bool {
        self.is_reload = self.config.replication.is_some();
        self.is_reload
    }

    fn discover(&mut self) -> Result<Discovered, ConnectError> {
        Ok(Discovered::single("table"))
    }

    fn describe(&self, _: &str) -> String {
        format!("table {}", self.config.table)
    }

    fn open(&mut self, _: &str, position: Option<&[u8]>) -> Result<Box<dyn Split>, ConnectError> {
        let restored = match position.map(Position::from_bytes).transpose() {
            Err(_) if self.is_reload => None,
            restored => restored?,
        };
        let (control, watched) = watch::channel(Control {
            committed: restored.clone().filter(|_| !self.is_reload),
            is_draining: false,
        });
        let (output, events) = Output::new(restored, self.is_reload, self.waker.clone());
        let task = session::run(Arc::clone(&self.config), output, watched);
        Ok(Box::new(TableSplit {
            events,
            control,
            position: position.unwrap_or_default().to_vec(),
            status: Status::Behind,
            end_reason: EndReason::drained_if(self.config.replication.is_some()),
            has_caught_up: false,
            failure: None,
            _task: Background::start("postgres-source", task)?,
        }))
    }
}

impl Split for TableSplit {
    fn read(&mut self, rows_max: usize, result: &mut ReadResult) -> Result<Progress, ConnectError> {
        while self.status != Status::Ended {
            match self.events.try_recv() {
                Ok(Event::Chunk { rows, position, status }) => {
                    (self.position, self.status, self.failure) = (position, status, None);
                    self.has_caught_up |= status != Status::Behind;
                    if append(rows, rows_max.max(1), result) {
                        return Ok(Progress::More);
                    }
                }
                Ok(Event::Failed(failure)) => self.failure = Some(failure),
                Err(TryRecvError::Empty) => {
                    return match &self.failure {
                        Some(failure) => Err(failure.to_error()),
                        // `Waiting` would end a draining split.
                        None if self.control.borrow().is_draining => Ok(Progress::More),
                        None => Ok(Progress::Waiting),
                    };
                }
                Err(error @ TryRecvError::Disconnected) => {
                    return Err(ConnectError::fatal("the PostgreSQL reader panicked", error));
                }
            }
        }
        Ok(Progress::End)
    }

    fn position(&self) -> Vec<u8> {
        self.position.clone()
    }

    fn has_caught_up(&self) -> bool {
        self.has_caught_up
    }

    fn is_at_end(&self) -> bool {
        self.status == Status::Idle
    }

    fn end_reason(&self) -> EndReason {
        self.end_reason
    }

    fn drain(&mut self) {
        self.control.send_modify(|control| control.is_draining = true);
    }

    fn committed(&mut self, position: &[u8]) {
        let position = Position::from_bytes(position).ok();
        self.control.send_modify(|control| control.committed = position);
    }
}

/// Moves the rows of a chunk to `result`. Returns true if there were any.
fn append(rows: ReadResult, rows_max: usize, result: &mut ReadResult) -> bool {
    let has_records = !rows.batches.is_empty() || !rows.rejected.is_empty();
    for batch in rows.batches {
        let slice = |start| batch.slice(start, rows_max.min(batch.num_rows() - start));
        result
            .batches
            .extend((0..batch.num_rows()).step_by(rows_max).map(slice));
    }
    result.rejected.extend(rows.rejected);
    result.bytes += rows.bytes;
    has_records
}
