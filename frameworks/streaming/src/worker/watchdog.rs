//! A watchdog for snapshot store operations, because a blocked thread cannot report its own hang.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

/// Watches the store operations of one thread. The watchdog has its own thread, which exits when this value is dropped.
#[derive(Debug)]
pub(super) struct Watchdog(mpsc::Sender<Progress>);

/// An operation in progress, until it is dropped.
#[derive(Debug)]
pub(super) struct Operation<'a>(&'a Watchdog);

#[derive(Debug)]
enum Progress {
    Started,
    Reported(String),
    Ended,
}

impl Watchdog {
    /// Starts the watchdog's thread. The thread calls `report` with the text of each [`Operation::report`], and with a
    /// warning after every `timeout` without progress. When a reported operation completes, it calls `report` with
    /// `None`.
    pub(super) fn start(store: &str, timeout: Duration, report: impl Fn(Option<String>) + Send + 'static) -> Self {
        let (sender, progress) = mpsc::channel();
        let store = store.to_owned();
        let watch = move || {
            while let Ok(Progress::Started) = progress.recv() {
                let (mut since, mut is_reported) = (Instant::now(), false);
                loop {
                    report(Some(match progress.recv_timeout(timeout) {
                        Ok(Progress::Reported(text)) => {
                            since = Instant::now();
                            text
                        }
                        Err(RecvTimeoutError::Timeout) => {
                            let seconds = since.elapsed().as_secs();
                            format!("an operation on the snapshot store {store} has not finished after {seconds} s")
                        }
                        _ => break,
                    }));
                    is_reported = true;
                }
                if is_reported {
                    report(None);
                }
            }
        };
        let builder = thread::Builder::new().name("store-watchdog".to_owned());
        builder.spawn(watch).expect("a thread can be started");
        Self(sender)
    }

    /// Starts to watch an operation. Operations do not overlap.
    pub(super) fn begin(&self) -> Operation<'_> {
        self.set_busy(true);
        Operation(self)
    }

    /// Starts or ends an operation that has no scope.
    pub(super) fn set_busy(&self, is_busy: bool) {
        let _ = self.0.send(if is_busy { Progress::Started } else { Progress::Ended });
    }
}

impl Operation<'_> {
    /// Reports a failure that is retried, or slow progress.
    pub(super) fn report(&self, text: String) {
        let _ = self.0.0.send(Progress::Reported(text));
    }
}

impl Drop for Operation<'_> {
    fn drop(&mut self) {
        self.0.set_busy(false);
    }
}
