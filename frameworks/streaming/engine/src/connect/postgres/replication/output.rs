//! The channel from the background task of the PostgreSQL source to its worker. It carries errors, and *chunks*: batches
//! of rows with the read position after them.

use proffer_errors::with_causes;
use tokio::sync::mpsc;

use super::position::Position;
use crate::connect::{ConnectError, ReadResult, Waker};

/// A full channel pauses the task.
const CHANNEL_CAPACITY: usize = 4;

#[derive(Debug)]
pub(super) enum Event {
    /// Rows, if any, and the position after them. A chunk also clears a reported failure.
    Chunk {
        rows: ReadResult,
        position: Vec<u8>,
        status: Status,
    },
    Failed(Failure),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Status {
    Behind,
    /// Everything that was committed when the connection was opened has been read.
    CaughtUp,
    /// Caught up, and the server has sent nothing more.
    Idle,
    Ended,
}

/// An error that can be reported repeatedly.
#[derive(Debug)]
pub(super) struct Failure {
    message: String,
    is_retriable: bool,
}

#[derive(Debug)]
pub(super) struct Output {
    events: mpsc::Sender<Event>,
    waker: Waker,
    /// The position of the last chunk, or else the restored one. A new connection resumes here.
    pub(super) position: Option<Position>,
    /// Set until a reload has read all rows. Until then, a new connection starts from the beginning.
    pub(super) reload: Option<Reload>,
    status: Status,
}

#[derive(Debug)]
pub(super) struct Reload {
    /// The restored position, which shows whether the job owns its slot.
    replaced: Option<Position>,
}

impl Output {
    pub(super) fn new(
        mut position: Option<Position>,
        is_reload: bool,
        waker: Waker,
    ) -> (Output, mpsc::Receiver<Event>) {
        let (events, receiver) = mpsc::channel(CHANNEL_CAPACITY);
        let output = Output {
            events,
            waker,
            reload: is_reload.then(|| Reload {
                replaced: position.take(),
            }),
            position,
            status: Status::Behind,
        };
        (output, receiver)
    }

    /// The position that a running reload replaces.
    pub(super) fn replaced(&self) -> Option<&Position> {
        self.reload.as_ref()?.replaced.as_ref()
    }

    /// Sends a chunk, unless nothing has changed. If the future is dropped, neither the rows nor the position are sent.
    pub(super) async fn send(&mut self, rows: ReadResult, position: &Position, status: Status) {
        if !rows.has_records() && self.position.as_ref() == Some(position) && self.status == status {
            return;
        }
        let chunk = Event::Chunk {
            rows,
            position: position.to_bytes(),
            status,
        };
        self.push(chunk).await;
        (self.position, self.status) = (Some(position.clone()), status);
    }

    /// Sends an error to the worker, which keeps reporting it until the next chunk arrives.
    pub(super) async fn report(&mut self, error: &ConnectError) {
        let failure = Failure {
            message: with_causes(error),
            is_retriable: matches!(error, ConnectError::Again { .. }),
        };
        self.push(Event::Failed(failure)).await;
        self.status = Status::Behind;
    }

    async fn push(&self, event: Event) {
        // The Tokio task stops together with the receiver.
        let _ = self.events.send(event).await;
        self.waker.wake();
    }
}

impl Failure {
    pub(super) fn to_error(&self) -> ConnectError {
        match self.is_retriable {
            true => ConnectError::retriable_msg(&self.message),
            false => ConnectError::permanent_msg(&self.message),
        }
    }
}
