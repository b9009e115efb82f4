//! The requests that schedulers send to the fetches of their tasks, and the waiting for them.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use proffer_units::format_duration;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};

use super::FetchRequest;

/// The time without progress after which the scheduler is asked again. It may have failed over.
const REQUEST_INTERVAL: Duration = Duration::from_secs(10);
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// A request, and the channel for its response.
type Delivery<T, R> = (T, oneshot::Sender<R>);

/// The tasks that wait for their scheduler, by sandbox.
#[derive(Debug)]
pub(crate) struct Deliveries<T, R>(Mutex<HashMap<PathBuf, mpsc::Sender<Delivery<T, R>>>>);

impl<T, R> Default for Deliveries<T, R> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T, R> Deliveries<T, R> {
    /// Passes a request to a task's fetch, and returns the response, or `None` if the task is not waiting.
    pub(crate) async fn put(&self, sandbox: &Path, request: T) -> Option<R> {
        let sender = self.0.lock().get(sandbox).cloned()?;
        let (reply, response) = oneshot::channel();
        sender.send((request, reply)).await.ok()?;
        response.await.ok()
    }

    /// Starts to accept requests for a task. `subject` names what it waits for.
    pub(super) fn open<'a>(&'a self, task: &'a FetchRequest<'a>, subject: &'static str) -> Inbox<'a, T, R> {
        let (sender, requests) = mpsc::channel(1);
        self.0.lock().insert(task.sandbox.to_owned(), sender);
        Inbox {
            deliveries: self,
            task,
            subject,
            requests,
            request_at: Instant::now(),
            deadline: Instant::now() + STALL_TIMEOUT,
        }
    }
}

pub(super) struct Inbox<'a, T, R> {
    deliveries: &'a Deliveries<T, R>,
    task: &'a FetchRequest<'a>,
    subject: &'static str,
    requests: mpsc::Receiver<Delivery<T, R>>,
    request_at: Instant,
    deadline: Instant,
}

impl<T, R> Inbox<'_, T, R> {
    /// Asks the scheduler until it sends a request. Blocks.
    pub(super) fn receive(&mut self, runtime: &Handle) -> Result<Delivery<T, R>, String> {
        let mut cancelled = self.task.cancelled.clone();
        loop {
            if Instant::now() >= self.deadline {
                return Err(format!(
                    "the scheduler sent no data for {}; it must be running, and able to reach this agent's port",
                    format_duration(STALL_TIMEOUT)
                ));
            }
            if Instant::now() >= self.request_at {
                (self.task.report_progress)(&format!("waiting for the {}", self.subject));
                self.request_at = Instant::now() + REQUEST_INTERVAL;
            }
            let (requests, request_at, subject) = (&mut self.requests, self.request_at, self.subject);
            let next = runtime.block_on(async {
                tokio::select! {
                    next = requests.recv() => Ok(next),
                    () = tokio::time::sleep_until(request_at.into()) => Ok(None),
                    _ = cancelled.wait_for(|cancelled| *cancelled) => Err(format!("the fetch of the {subject} was cancelled")),
                }
            });
            if let Some(delivery) = next? {
                return Ok(delivery);
            }
        }
    }

    pub(super) fn record_progress(&mut self) {
        (self.request_at, self.deadline) = (Instant::now() + REQUEST_INTERVAL, Instant::now() + STALL_TIMEOUT);
    }
}

impl<T, R> Drop for Inbox<'_, T, R> {
    fn drop(&mut self) {
        self.deliveries.0.lock().remove(self.task.sandbox);
    }
}
