//! The reply queue of a batched call stream: a gRPC stream on which a client sends many numbered calls in each message.
//! The master's event loop (the driver) queues the replies, and the connection sends them.
//!
//! Each call has a [`Ticket`], the handle for its single reply; dropping the ticket means that the master is stopping.
//! Replies are batched into one message when the driver flushes. A call holds a permit from when it is read until the
//! connection takes its reply. This backpressure stops reading from a client that does not read its replies.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use proffer_master_core::Answer;
use proffer_proto::state::answer::Body;
use tokio::sync::Semaphore;
use tokio_stream::Stream;
use tonic::Status;

/// The maximum number of calls of one stream that are unanswered or have an unsent reply.
pub const IN_FLIGHT_MAX: u32 = 8 * CALLS_MAX;

/// The maximum number of calls in a message.
pub const CALLS_MAX: u32 = 1024;
/// The approximate size limit of a batch of replies.
const BATCH_BYTES: usize = 1 << 20;
/// The approximate size of a reply without its value.
const REPLY_OVERHEAD_BYTES: usize = 64;

/// A call's number and its reply, which is `None` if the master stopped first.
pub type NumberedReply = (u64, Option<Answer>);

/// The handle for replying to one call.
#[derive(Debug)]
pub struct Ticket {
    stream: Arc<Shared>,
    number: u64,
    is_answered: bool,
}

/// The handle for flushing a batch of replies.
#[derive(Debug)]
pub struct Flusher(Arc<Shared>);

/// The inbound side of the queue, which admits calls.
#[derive(Debug)]
pub struct CallAdmission(Arc<Shared>);

/// The outbound side of the queue: a stream of reply batches.
#[derive(Debug)]
pub struct ReplyStream(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    permits: Semaphore,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    answers: VecDeque<NumberedReply>,
    /// True while a [`Flusher`] exists for the queued replies.
    is_flush_pending: bool,
    /// The number of outstanding tickets.
    outstanding: usize,
    /// Set when no more calls will arrive. `Ok` ends the stream after the last reply, `Err` ends it immediately.
    end: Option<Result<(), Status>>,
    waker: Option<Waker>,
}

/// Creates the two sides of a queue.
pub fn reply_queue() -> (CallAdmission, ReplyStream) {
    let shared = Arc::new(Shared {
        permits: Semaphore::new(IN_FLIGHT_MAX as usize),
        state: Mutex::default(),
    });
    (CallAdmission(shared.clone()), ReplyStream(shared))
}

impl CallAdmission {
    /// Waits for a permit for each of `calls`. Returns false if the outbound side is closed.
    pub async fn wait(&self, calls: u32) -> bool {
        let permits = self.0.permits.acquire_many(calls).await;
        permits.map(tokio::sync::SemaphorePermit::forget).is_ok()
    }

    /// Creates tickets for calls that have permits.
    pub fn tickets(&self, numbers: impl ExactSizeIterator<Item = u64>) -> Vec<Ticket> {
        self.0.state.lock().outstanding += numbers.len();
        let ticket = |number| Ticket {
            stream: self.0.clone(),
            number,
            is_answered: false,
        };
        numbers.map(ticket).collect()
    }

    #[cfg(test)]
    pub(crate) fn ticket(&self, number: u64) -> Ticket {
        self.tickets([number].into_iter()).remove(0)
    }

    /// Ends the stream at once.
    pub fn fail(self, status: Status) {
        self.end(Err(status));
    }

    fn end(&self, end: Result<(), Status>) {
        let mut state = self.0.state.lock();
        state.end.get_or_insert(end);
        state.wake();
    }
}

impl Drop for CallAdmission {
    /// Ends the stream after the last reply.
    fn drop(&mut self) {
        self.end(Ok(()));
    }
}

impl Ticket {
    /// Queues the reply. The first reply of a batch returns the flusher that sends the batch.
    pub fn answer(mut self, answer: Answer) -> Option<Flusher> {
        self.is_answered = true;
        let is_first = self.stream.push((self.number, Some(answer)));
        is_first.then(|| Flusher(self.stream.clone()))
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if !self.is_answered && self.stream.push((self.number, None)) {
            self.stream.flush();
        }
    }
}

impl Flusher {
    /// Wakes the connection to send the queued replies.
    pub fn flush(self) {
        self.0.flush();
    }
}

impl Shared {
    /// Queues a reply, and returns true if it starts a new batch.
    fn push(&self, reply: NumberedReply) -> bool {
        let mut state = self.state.lock();
        state.outstanding -= 1;
        state.answers.push_back(reply);
        !std::mem::replace(&mut state.is_flush_pending, true)
    }

    fn flush(&self) {
        let mut state = self.state.lock();
        state.is_flush_pending = false;
        state.wake();
    }
}

impl State {
    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

impl Stream for ReplyStream {
    type Item = Result<Vec<NumberedReply>, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut state = self.0.state.lock();
        if let Some(Err(status)) = &state.end {
            let status = status.clone();
            state.end = Some(Ok(()));
            state.answers.clear();
            return Poll::Ready(Some(Err(status)));
        }
        if state.answers.is_empty() {
            if state.end.is_some() && state.outstanding == 0 {
                return Poll::Ready(None);
            }
            state.waker = Some(context.waker().clone());
            return Poll::Pending;
        }
        let (mut count, mut bytes) = (0, 0);
        for reply in &state.answers {
            bytes += size(reply);
            if count > 0 && bytes > BATCH_BYTES {
                break;
            }
            count += 1;
        }
        let batch = state.answers.drain(..count).collect();
        drop(state);
        self.0.permits.add_permits(count);
        Poll::Ready(Some(Ok(batch)))
    }
}

impl Drop for ReplyStream {
    fn drop(&mut self) {
        self.0.permits.close();
        self.0.state.lock().answers = VecDeque::new();
    }
}

fn size((_, answer): &NumberedReply) -> usize {
    let Some(Answer::State(answer)) = answer else {
        return REPLY_OVERHEAD_BYTES;
    };
    let entry = match &answer.body {
        Some(Body::Got(got)) => got.entry.as_ref(),
        Some(Body::Conflict(conflict)) => conflict.entry.as_ref(),
        _ => None,
    };
    let entry = entry.map_or(0, |entry| {
        entry.key.len() + entry.value.as_ref().map_or(0, bytes::Bytes::len)
    });
    REPLY_OVERHEAD_BYTES + entry
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    use futures_util::FutureExt as _;
    use tokio_stream::StreamExt as _;

    use super::*;

    #[derive(Default)]
    struct Woken(AtomicUsize);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns the call numbers of the next batch, with `?` after those without a reply.
    fn next(output: &mut ReplyStream) -> Option<String> {
        let batch = output.next().now_or_never()??.ok()?;
        let numbers = batch.iter().map(|(number, answer)| match answer {
            Some(_) => number.to_string(),
            None => format!("{number}?"),
        });
        Some(numbers.collect::<Vec<_>>().join(" "))
    }

    fn got(bytes: usize) -> Answer {
        let entry = proffer_proto::state::Entry {
            key: "k".to_owned(),
            value: Some(vec![0; bytes].into()),
            version: 1,
        };
        let body = Body::Got(proffer_proto::state::Got { entry: Some(entry) });
        Answer::State(Box::new(proffer_proto::state::Answer { body: Some(body) }))
    }

    #[test]
    fn answers_of_one_step_leave_together_when_the_bell_is_rung() {
        let (intake, mut output) = reply_queue();
        let tickets = [7, 8, 9].map(|number| intake.ticket(number));
        let woken = Arc::new(Woken::default());
        let waker = Waker::from(woken.clone());
        let mut context = Context::from_waker(&waker);
        assert!(Pin::new(&mut output).poll_next(&mut context).is_pending());
        let bells: Vec<_> = tickets.map(|ticket| ticket.answer(Answer::Accepted)).into();
        assert_eq!(bells.iter().flatten().count(), 1, "the first answer brings the bell");
        assert_eq!(woken.0.load(Ordering::Relaxed), 0);
        bells.into_iter().flatten().for_each(Flusher::flush);
        assert_eq!(woken.0.load(Ordering::Relaxed), 1);
        assert_eq!(next(&mut output).unwrap(), "7 8 9");
        let bell = intake.ticket(10).answer(Answer::Accepted);
        assert!(bell.is_some(), "and the next after it was rung brings it again");
    }

    #[test]
    fn a_message_of_answers_is_not_much_larger_than_it_may_be() {
        let (intake, mut output) = reply_queue();
        for (number, bytes) in [(1, 100), (2, 600 << 10), (3, 600 << 10), (4, 3 << 20), (5, 100)] {
            let _ = intake.ticket(number).answer(got(bytes));
        }
        let batch: Vec<_> = std::iter::from_fn(|| next(&mut output)).collect();
        assert_eq!(batch, ["1 2", "3", "4", "5"]);
    }

    #[test]
    fn a_dropped_ticket_is_told_and_the_stream_ends_after_the_last_answer() {
        let (intake, mut output) = reply_queue();
        let (first, second) = (intake.ticket(1), intake.ticket(2));
        drop(intake);
        assert_eq!(next(&mut output), None);
        drop(first);
        assert_eq!(next(&mut output).unwrap(), "1?");
        assert!(output.next().now_or_never().is_none(), "one is still to come");
        let _ = second.answer(Answer::Accepted);
        assert_eq!(next(&mut output).unwrap(), "2");
        assert!(output.next().now_or_never().unwrap().is_none());
    }

    #[test]
    fn a_failed_stream_ends_at_once() {
        let (intake, mut output) = reply_queue();
        let _waiting = intake.ticket(1);
        intake.fail(Status::invalid_argument("calls"));
        let failure = output.next().now_or_never().unwrap().unwrap().unwrap_err();
        assert_eq!(failure.message(), "calls");
    }

    #[test]
    fn who_does_not_read_is_not_listened_to_and_who_left_is_not_waited_for() {
        let (intake, mut output) = reply_queue();
        assert_eq!(intake.wait(IN_FLIGHT_MAX).now_or_never(), Some(true));
        assert_eq!(intake.wait(1).now_or_never(), None);
        let _ = intake.ticket(1).answer(Answer::Accepted);
        assert_eq!(next(&mut output).unwrap(), "1");
        assert_eq!(intake.wait(1).now_or_never(), Some(true));
        let mut more = Box::pin(intake.wait(1));
        assert_eq!((&mut more).now_or_never(), None);
        drop(output);
        assert_eq!(more.now_or_never(), Some(false));
        let _ = intake.ticket(2).answer(Answer::Accepted);
    }
}
