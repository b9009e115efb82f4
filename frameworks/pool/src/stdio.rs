//! The pipes to the client, the program that requests workers. Each pipe has a thread, so that a slow client never
//! blocks the scheduler.

use std::io::{self, BufRead, Read as _, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use tokio::sync::{Notify, mpsc, oneshot};

use crate::event::Event;
use crate::request::{LINE_BYTES_MAX, Request};

/// A client with more bytes of unread events than this counts as gone.
pub(crate) const BACKLOG_BYTES_MAX: usize = 64 << 20;
pub(crate) const REQUEST_BATCH_MAX: usize = 256;

/// Reads requests from standard input. The channel closes at the end of input.
pub(crate) fn read_stdin() -> mpsc::Receiver<Request> {
    let (sender, requests) = mpsc::channel(REQUEST_BATCH_MAX);
    thread::spawn(move || {
        let mut input = io::stdin().lock();
        while let Ok(Some(request)) = next_request(&mut input)
            && sender.blocking_send(request).is_ok()
        {}
    });
    requests
}

fn next_request(input: &mut impl BufRead) -> io::Result<Option<Request>> {
    loop {
        let mut line = Vec::new();
        if (&mut *input)
            .take(LINE_BYTES_MAX as u64 + 1)
            .read_until(b'\n', &mut line)?
            == 0
        {
            return Ok(None);
        }
        if line.len() > LINE_BYTES_MAX && !line.ends_with(b"\n") {
            input.skip_until(b'\n')?;
            let message = format!("ignored a line of more than {LINE_BYTES_MAX} bytes");
            return Ok(Some(Request::Invalid(message)));
        }
        if !line.trim_ascii().is_empty() {
            return Ok(Some(Request::parse(&line)));
        }
    }
}

/// The queue of events for the client.
#[derive(Debug, Clone)]
pub(crate) struct Output {
    items: mpsc::UnboundedSender<Item>,
    state: Arc<State>,
}

#[derive(Debug)]
enum Item {
    Line(Vec<u8>),
    Flush(oneshot::Sender<()>),
}

#[derive(Debug, Default)]
struct State {
    backlog_bytes: AtomicUsize,
    has_overflowed: AtomicBool,
    broken: Notify,
}

impl Output {
    pub(crate) fn start(mut writer: impl Write + Send + 'static) -> Self {
        let (items, mut queue) = mpsc::unbounded_channel();
        let state = Arc::new(State::default());
        let shared = state.clone();
        thread::spawn(move || {
            while let Some(item) = queue.blocking_recv() {
                match item {
                    Item::Line(line) => {
                        if writer.write_all(&line).and_then(|()| writer.flush()).is_err() {
                            shared.broken.notify_one();
                        }
                        shared.backlog_bytes.fetch_sub(line.len(), Ordering::Relaxed);
                    }
                    Item::Flush(done) => drop(done),
                }
            }
        });
        Output { items, state }
    }

    /// Queues an event. Once the backlog has overflowed, all later events are dropped too, so that the events that the
    /// client reads have no gap.
    pub(crate) fn send(&self, event: &Event) {
        if self.has_overflowed() {
            return;
        }
        let line = event.encode();
        if self.state.backlog_bytes.fetch_add(line.len(), Ordering::Relaxed) > BACKLOG_BYTES_MAX {
            self.state.has_overflowed.store(true, Ordering::Relaxed);
            return self.state.broken.notify_one();
        }
        // The thread runs as long as a sender exists.
        let _ = self.items.send(Item::Line(line));
    }

    pub(crate) fn has_overflowed(&self) -> bool {
        self.state.has_overflowed.load(Ordering::Relaxed)
    }

    /// Waits until a write has failed, or the backlog has overflowed.
    pub(crate) async fn broken(&self) {
        self.state.broken.notified().await;
    }

    /// Waits until all queued events are written.
    pub(crate) async fn flush(&self) {
        let (done, flushed) = oneshot::channel();
        let _ = self.items.send(Item::Flush(done));
        let _ = flushed.await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_oversized_line_is_skipped() {
        let close = r#"{"type":"close"}"#;
        let longest = close.to_owned() + &" ".repeat(LINE_BYTES_MAX - close.len());
        let text = format!("{longest}\n{longest} \n\r\n{longest}{longest}\n{close}");
        let mut input = text.as_bytes();
        let requests = std::iter::from_fn(|| next_request(&mut input).unwrap());
        let valid: Vec<bool> = requests.map(|request| request == Request::Close).collect();
        assert_eq!(valid, [true, false, false, true]);
    }

    fn event(bytes: usize) -> Event {
        Event::Error {
            message: "x".repeat(bytes),
            fatal: false,
        }
    }

    #[tokio::test]
    async fn a_closed_reader_breaks_the_output() {
        let (_, writer) = io::pipe().unwrap();
        let output = Output::start(writer);
        output.send(&event(1));
        output.broken().await;
        assert!(!output.has_overflowed());
    }

    #[tokio::test]
    async fn a_stalled_reader_costs_bounded_memory() {
        let (_reader, writer) = io::pipe().unwrap();
        let output = Output::start(writer);
        let event = event(BACKLOG_BYTES_MAX / 2);
        (0..2).for_each(|_| output.send(&event));
        assert!(!output.has_overflowed());
        output.send(&event);
        output.broken().await;
        assert!(output.has_overflowed());
    }
}
