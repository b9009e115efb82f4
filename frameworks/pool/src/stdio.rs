//! The pipes to the client, the program that requests workers. Each pipe has a thread, so that a slow client never
//! blocks the scheduler.

use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use tokio::sync::{Notify, mpsc, oneshot};

use crate::event::Event;
use crate::request::{LINE_BYTES_MAX, Request};

/// A client with more bytes of unread events than this counts as gone.
pub(crate) const BACKLOG_BYTES_MAX: usize = 64 << 20;
/// A batch of requests is one line, and the complete lines that follow it in a buffer of this size.
const BUFFER_BYTES: usize = 32 << 10;

/// The result of [`forward_requests`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum InputEnd {
    /// All requests were delivered.
    Delivered,
    /// The client hung up, and its last requests were not delivered in time.
    TimedOut,
}

/// Delivers the requests of `input`, one batch at a time, and reads at most two batches ahead. A full queue hides the
/// end of input, so `wait_for_hangup` detects it without reading. The remaining requests then have `timeout`.
pub(crate) async fn forward_requests(
    input: impl Read + Send + 'static,
    wait_for_hangup: impl FnOnce() -> bool + Send + 'static,
    timeout: Duration,
    mut deliver: impl AsyncFnMut(Vec<Request>),
) -> InputEnd {
    let (sender, mut batches) = mpsc::channel(1);
    let hangup = Arc::new(Notify::new());
    let (end_of_input, peer_closed) = (hangup.clone(), hangup.clone());
    thread::spawn(move || {
        let mut input = BufReader::with_capacity(BUFFER_BYTES, input);
        while let Ok(Some(batch)) = next_batch(&mut input)
            && sender.blocking_send(batch).is_ok()
        {}
        end_of_input.notify_one();
    });
    thread::spawn(move || wait_for_hangup().then(|| peer_closed.notify_one()));
    let deliver_all = async {
        while let Some(batch) = batches.recv().await {
            deliver(batch).await;
        }
    };
    let give_up = async {
        hangup.notified().await;
        tokio::time::sleep(timeout).await;
    };
    tokio::select! {
        () = deliver_all => InputEnd::Delivered,
        () = give_up => InputEnd::TimedOut,
    }
}

/// Waits for a request, and adds those that are already buffered. Returns `None` at the end of input.
fn next_batch(input: &mut BufReader<impl Read>) -> io::Result<Option<Vec<Request>>> {
    let mut batch = Vec::new();
    while batch.is_empty() || input.buffer().contains(&b'\n') {
        let mut line = Vec::new();
        let mut limited = (&mut *input).take(LINE_BYTES_MAX as u64 + 1);
        if limited.read_until(b'\n', &mut line)? == 0 {
            return Ok(None);
        }
        if line.len() > LINE_BYTES_MAX && !line.ends_with(b"\n") {
            input.skip_until(b'\n')?;
            let message = format!("ignored a line of more than {LINE_BYTES_MAX} bytes");
            batch.push(Request::Invalid(message));
        } else if !line.trim_ascii().is_empty() {
            batch.push(Request::parse(&line));
        }
    }
    Ok(Some(batch))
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
        let mut input = BufReader::new(text.as_bytes());
        let requests = std::iter::from_fn(|| next_batch(&mut input).unwrap()).flatten();
        let valid: Vec<bool> = requests.map(|request| request == Request::Close).collect();
        assert_eq!(valid, [true, false, false, true]);
    }

    /// Counts the bytes that were read.
    struct Counted(io::Cursor<String>, Arc<AtomicUsize>);

    impl Read for Counted {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let length = self.0.read(buffer)?;
            self.1.fetch_add(length, Ordering::SeqCst);
            Ok(length)
        }
    }

    #[tokio::test]
    async fn the_requests_that_are_read_ahead_are_bounded_by_bytes() {
        for (line_bytes, lines) in [(100, 10_000), (LINE_BYTES_MAX / 8, 40)] {
            let close = r#"{"type":"close"}"#;
            let line = format!("{close}{}\n", " ".repeat(line_bytes - close.len() - 1));
            let (read, mut delivered) = (Arc::new(AtomicUsize::new(0)), 0);
            let input = Counted(io::Cursor::new(line.repeat(lines)), read.clone());
            let deliver = async |batch: Vec<Request>| {
                let ahead = read.load(Ordering::SeqCst) - delivered * line_bytes;
                assert!(ahead <= 3 * (line_bytes + BUFFER_BYTES), "{ahead} bytes");
                delivered += batch.len();
            };
            let end = forward_requests(input, || false, Duration::from_secs(3600), deliver).await;
            assert_eq!((end, delivered), (InputEnd::Delivered, lines));
        }
    }

    #[cfg(unix)]
    #[tokio::test]
    async fn a_hangup_is_detected_while_the_queue_is_full() {
        let (reader, mut writer) = io::pipe().unwrap();
        let watched = reader.try_clone().unwrap();
        // Four batches: the reader stops at the third, and the pipe holds the last.
        let text = format!("x{}\n", " ".repeat(BUFFER_BYTES)).repeat(4);
        thread::spawn(move || writer.write_all(text.as_bytes()));
        let mut batches = 0;
        let deliver = async |_| {
            batches += 1;
            std::future::pending().await
        };
        let wait_for_hangup = move || crate::platform::wait_for_hangup(watched);
        let end = forward_requests(reader, wait_for_hangup, Duration::from_millis(50), deliver).await;
        assert_eq!(end, InputEnd::TimedOut);
        assert!(batches <= 1, "{batches} batches are in flight");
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
