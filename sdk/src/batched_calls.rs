//! Batching of calls to one master on a single gRPC stream, the *call stream*. Each call has a number, which its
//! response repeats.
//!
//! Calls that are made while a batch is in flight are sent together in the next batch. Concurrent callers thus share
//! the cost of a message, and a lone call is never delayed.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use futures_util::Stream;
use proffer_proto::state::Refusal;
use tokio::sync::oneshot;
use tonic::{Code, Status, Streaming};

use crate::call_backlog::CallBacklog;
use crate::masters::LEADER_METADATA;

/// The size limits of a batch. A batch with a single call may exceed the byte limit. Masters accept up to 1024 calls
/// and 4 MiB.
const BATCH_CALLS_MAX: usize = 1024;
const BATCH_BYTES_MAX: usize = 512 << 10;
/// The largest call that is batched. A larger one could abort the stream for every caller, so it is sent as a separate
/// request.
pub(crate) const CALL_BYTES_MAX: usize = 2 << 20;
/// The maximum number of batches that await a response. While one is in flight, another is sent only if it has at least
/// `FULL_BATCH_CALLS` calls. A busy caller thus does not wait for a round trip, and a quiet caller sends few messages.
const BATCHES_IN_FLIGHT_MAX: usize = 8;
const FULL_BATCH_CALLS: usize = 256;

/// The message types of one kind of call stream.
pub(crate) trait CallProtocol: fmt::Debug + Send + Sync + 'static {
    type Call: fmt::Debug + Send;
    type Response: fmt::Debug + Send;
    /// A batch of numbered calls.
    type CallBatch: Send + 'static;
    /// A batch of numbered responses.
    type ResponseBatch: Send + 'static;

    /// Returns the approximate encoded size, in bytes.
    fn size(call: &Self::Call) -> usize;
    /// Returns true if masters accept the call only as a separate request.
    fn is_unbatched(call: &Self::Call) -> bool;
    fn pack_calls(calls: Vec<(u64, Self::Call)>) -> Self::CallBatch;
    fn unpack_responses(message: Self::ResponseBatch) -> Vec<(u64, Result<Self::Response, Refusal>)>;
    fn open(
        &self,
        outgoing: Outgoing<Self>,
    ) -> impl Future<Output = Result<Streaming<Self::ResponseBatch>, Status>> + Send
    where
        Self: Sized;
}

#[derive(Debug)]
pub(crate) enum BatchError {
    Rejected(Status),
    /// The stream broke after the call was sent.
    Broken(Status),
    /// The stream broke before the call was sent.
    Unsent(Status),
    /// The call needs a separate request: it is too large, or the master predates call streams.
    Unbatched,
}

type Reply<A> = oneshot::Sender<Result<A, BatchError>>;

#[derive(Debug)]
pub(crate) struct ResponseFuture<A>(oneshot::Receiver<Result<A, BatchError>>);

impl<A> Future for ResponseFuture<A> {
    type Output = Result<A, BatchError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let polled = Pin::new(&mut self.0).poll(context);
        polled.map(|result| result.unwrap_or_else(|_| Err(BatchError::Broken(closed_status()))))
    }
}

/// The call stream to one master. The first call opens the stream, and dropping this value closes it.
#[derive(Debug)]
pub(crate) struct CallStream<P: CallProtocol> {
    protocol: Arc<P>,
    queue: Arc<Queue<P>>,
}

#[derive(Debug)]
struct Queue<P: CallProtocol>(Mutex<State<P>>);

#[derive(Debug)]
struct State<P: CallProtocol> {
    /// The calls that have not been sent yet, each with its size in bytes and the channel for its response.
    unsent: VecDeque<(usize, P::Call, Reply<P::Response>)>,
    /// Calls awaiting a response, by number.
    awaiting_response: HashMap<u64, Reply<P::Response>>,
    /// The first call number of each batch that has no response yet.
    batches_in_flight: VecDeque<u64>,
    next_number: u64,
    is_open: bool,
    /// True after the first response, which proves that the master supports call streams.
    has_responded: bool,
    end: Option<StreamEnd>,
    waker: Option<Waker>,
    /// Counts the calls in `unsent` and `awaiting_response`.
    backlog: CallBacklog,
    /// The length of `unsent` at which cancelled calls are removed from it.
    purge_at: usize,
}

#[derive(Debug, Clone)]
enum StreamEnd {
    Dropped,
    Unsupported,
    Broken(Status),
}

impl<P: CallProtocol> CallStream<P> {
    pub(crate) fn new(protocol: P) -> Self {
        CallStream {
            protocol: Arc::new(protocol),
            queue: Arc::new(Queue::new()),
        }
    }

    /// Queues a call. The response can be awaited later.
    pub(crate) fn submit(&self, call: P::Call) -> Result<ResponseFuture<P::Response>, BatchError> {
        let size = P::size(&call);
        if size > CALL_BYTES_MAX || P::is_unbatched(&call) {
            return Err(BatchError::Unbatched);
        }
        let (reply, receiver) = oneshot::channel();
        if self.queue.push(size, call, reply)? {
            tokio::spawn(run(self.protocol.clone(), self.queue.clone()));
        }
        Ok(ResponseFuture(receiver))
    }

    pub(crate) fn backlog(&self) -> CallBacklog {
        self.queue.lock().backlog.clone()
    }

    /// Returns true once the master has responded. From then on queued calls cannot fail with
    /// [`BatchError::Unbatched`].
    pub(crate) fn has_responded(&self) -> bool {
        self.queue.lock().has_responded
    }

    pub(crate) fn is_unbatched(call: &P::Call) -> bool {
        P::is_unbatched(call) || P::size(call) > CALL_BYTES_MAX
    }
}

impl<P: CallProtocol> Drop for CallStream<P> {
    fn drop(&mut self) {
        self.queue.end(StreamEnd::Dropped);
    }
}

async fn run<P: CallProtocol>(protocol: Arc<P>, queue: Arc<Queue<P>>) {
    // Wakes the callers even if the runtime shuts down.
    let _end = EndOnDrop(queue.clone());
    let status = match protocol.open(Outgoing(queue.clone())).await {
        Err(status) => status,
        Ok(mut responses) => loop {
            match responses.message().await {
                Ok(Some(responses)) => queue.deliver(P::unpack_responses(responses)).await,
                Ok(None) => break closed_status(),
                Err(status) => break status,
            }
        },
    };
    queue.end(match status.code() {
        // No call was executed.
        Code::Unimplemented => StreamEnd::Unsupported,
        _ => StreamEnd::Broken(status),
    });
}

struct EndOnDrop<P: CallProtocol>(Arc<Queue<P>>);

impl<P: CallProtocol> Drop for EndOnDrop<P> {
    fn drop(&mut self) {
        self.0.end(StreamEnd::Broken(closed_status()));
    }
}

impl<P: CallProtocol> Queue<P> {
    fn new() -> Self {
        Queue(Mutex::new(State {
            unsent: VecDeque::new(),
            awaiting_response: HashMap::new(),
            batches_in_flight: VecDeque::new(),
            next_number: 0,
            is_open: false,
            has_responded: false,
            end: None,
            waker: None,
            backlog: CallBacklog::default(),
            purge_at: BATCH_CALLS_MAX,
        }))
    }

    /// Returns true if the caller must open the stream.
    fn push(&self, size: usize, call: P::Call, reply: Reply<P::Response>) -> Result<bool, BatchError> {
        let mut state = self.lock();
        if let Some(end) = &state.end {
            return Err(end.error_for_unsent());
        }
        state.purge_cancelled();
        state.unsent.push_back((size, call, reply));
        state.backlog.add();
        if state.may_send() {
            state.wake();
        }
        Ok(!std::mem::replace(&mut state.is_open, true))
    }

    /// Delivers responses, then yields so that the callers' next calls join the next batch.
    async fn deliver(&self, responses: Vec<(u64, Result<P::Response, Refusal>)>) {
        let Some(last) = responses.iter().map(|(number, _)| *number).max() else {
            return;
        };
        {
            let mut state = self.lock();
            state.has_responded = true;
            let awaiting = state.awaiting_response.len();
            for (number, response) in responses {
                if let Some(reply) = state.awaiting_response.remove(&number) {
                    // The caller may have been cancelled.
                    let _ = reply.send(response.map_err(|refusal| BatchError::Rejected(status(refusal))));
                }
            }
            state.backlog.remove(awaiting - state.awaiting_response.len());
        }
        tokio::task::yield_now().await;
        let mut state = self.lock();
        while state.batches_in_flight.front().is_some_and(|first| *first <= last) {
            state.batches_in_flight.pop_front();
        }
        state.wake();
    }

    fn end(&self, end: StreamEnd) {
        let mut state = self.lock();
        let end = state.end.get_or_insert(end).clone();
        let (unsent, awaiting_response) = (
            std::mem::take(&mut state.unsent),
            std::mem::take(&mut state.awaiting_response),
        );
        state.backlog.remove(unsent.len() + awaiting_response.len());
        state.wake();
        drop(state);
        for (_, _, reply) in unsent {
            let _ = reply.send(Err(end.error_for_unsent()));
        }
        for reply in awaiting_response.into_values() {
            let _ = reply.send(Err(end.error_for_sent()));
        }
    }

    /// Ignores poisoning, because nothing panics under this lock.
    fn lock(&self) -> MutexGuard<'_, State<P>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<P: CallProtocol> State<P> {
    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    /// Frees the calls of callers that have timed out, which would otherwise pile up while the master does not respond.
    fn purge_cancelled(&mut self) {
        let length = self.unsent.len();
        if length >= self.purge_at {
            self.unsent.retain(|(_, _, reply)| !reply.is_closed());
            self.backlog.remove(length - self.unsent.len());
            self.purge_at = BATCH_CALLS_MAX.max(2 * self.unsent.len());
        }
    }

    fn may_send(&self) -> bool {
        let is_full = self.unsent.len() >= FULL_BATCH_CALLS;
        self.batches_in_flight.is_empty() || (is_full && self.batches_in_flight.len() < BATCHES_IN_FLIGHT_MAX)
    }

    /// Takes the next batch, if one may be sent now.
    fn next(&mut self) -> Option<P::CallBatch> {
        if !self.may_send() {
            return None;
        }
        let first = self.next_number;
        let (mut calls, mut bytes) = (Vec::new(), 0);
        while let Some((size, _, _)) = self.unsent.front()
            && calls.len() < BATCH_CALLS_MAX
        {
            bytes += size;
            if bytes > BATCH_BYTES_MAX && !calls.is_empty() {
                break;
            }
            let Some((_, call, reply)) = self.unsent.pop_front() else {
                break;
            };
            // Skip cancelled calls.
            if reply.is_closed() {
                self.backlog.remove(1);
                continue;
            }
            let number = self.next_number;
            self.next_number += 1;
            self.awaiting_response.insert(number, reply);
            calls.push((number, call));
        }
        if calls.is_empty() {
            return None;
        }
        self.batches_in_flight.push_back(first);
        Some(P::pack_calls(calls))
    }
}

impl StreamEnd {
    fn error_for_unsent(&self) -> BatchError {
        match self {
            StreamEnd::Unsupported => BatchError::Unbatched,
            StreamEnd::Dropped => BatchError::Unsent(closed_status()),
            StreamEnd::Broken(status) => BatchError::Unsent(status.clone()),
        }
    }

    fn error_for_sent(&self) -> BatchError {
        match self.error_for_unsent() {
            BatchError::Unsent(status) => BatchError::Broken(status),
            error => error,
        }
    }
}

/// The request body: a stream of batches.
#[derive(Debug)]
pub(crate) struct Outgoing<P: CallProtocol>(Arc<Queue<P>>);

impl<P: CallProtocol> Stream for Outgoing<P> {
    type Item = P::CallBatch;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<P::CallBatch>> {
        let mut state = self.0.lock();
        if state.end.is_some() {
            return Poll::Ready(None);
        }
        if let Some(calls) = state.next() {
            return Poll::Ready(Some(calls));
        }
        state.waker = Some(context.waker().clone());
        Poll::Pending
    }
}

fn status(refusal: Refusal) -> Status {
    let mut status = Status::new(Code::from(refusal.code), refusal.message);
    if let Some(leader) = refusal.leader.and_then(|leader| leader.parse().ok()) {
        status.metadata_mut().insert(LEADER_METADATA, leader);
    }
    status
}

fn closed_status() -> Status {
    Status::unavailable("the call stream was closed")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call_backlog::CALLS_MAX;

    type Response = oneshot::Receiver<Result<u64, BatchError>>;

    /// A call is a name and a size, and a response is a number.
    #[derive(Debug)]
    struct FakeProtocol;

    impl CallProtocol for FakeProtocol {
        type Call = (&'static str, usize);
        type Response = u64;
        type CallBatch = Vec<String>;
        type ResponseBatch = ();

        fn size(call: &Self::Call) -> usize {
            call.1
        }

        fn is_unbatched(_: &Self::Call) -> bool {
            false
        }

        fn pack_calls(calls: Vec<(u64, Self::Call)>) -> Vec<String> {
            let text = |(number, (name, _))| format!("{number}:{name}");
            calls.into_iter().map(text).collect()
        }

        fn unpack_responses((): ()) -> Vec<(u64, Result<u64, Refusal>)> {
            Vec::new()
        }

        async fn open(&self, _: Outgoing<Self>) -> Result<Streaming<()>, Status> {
            Err(Status::unimplemented("a toy"))
        }
    }

    fn push(queue: &Queue<FakeProtocol>, name: &'static str, bytes: usize) -> Response {
        let (reply, receiver) = oneshot::channel();
        queue.push(bytes, (name, bytes), reply).unwrap();
        receiver
    }

    /// Returns the numbers and names in the next batch.
    fn next(queue: &Queue<FakeProtocol>) -> Vec<String> {
        queue.lock().next().unwrap_or_default()
    }

    async fn response(queue: &Queue<FakeProtocol>, numbers: &[u64]) {
        let responses = numbers.iter().map(|number| (*number, Ok(100 + number)));
        queue.deliver(responses.collect()).await;
    }

    fn version(receiver: &mut Response) -> u64 {
        match receiver.try_recv() {
            Ok(Ok(version)) => version,
            other => panic!("not done: {other:?}"),
        }
    }

    #[tokio::test]
    async fn what_comes_while_a_message_is_under_way_leaves_together() {
        let queue = Queue::<FakeProtocol>::new();
        let mut first = push(&queue, "a", 1);
        assert_eq!(next(&queue), ["0:a"], "one alone does not wait");
        let mut others = ["b", "c", "d"].map(|key| push(&queue, key, 1));
        assert_eq!(next(&queue), [""; 0]);
        response(&queue, &[0]).await;
        assert_eq!(version(&mut first), 100);
        assert_eq!(next(&queue), ["1:b", "2:c", "3:d"]);
        let _more = push(&queue, "e", 1);
        // One response confirms the whole batch.
        response(&queue, &[2]).await;
        assert_eq!(version(&mut others[1]), 102);
        assert_eq!(next(&queue), ["4:e"]);
        response(&queue, &[3, 1]).await;
        assert_eq!((version(&mut others[0]), version(&mut others[2])), (101, 103));
    }

    #[tokio::test]
    async fn who_has_much_to_say_does_not_wait_for_answers() {
        let queue = Queue::<FakeProtocol>::new();
        let _first = push(&queue, "first", 1);
        assert_eq!(next(&queue).len(), 1);
        let mut calls: Vec<_> = (1..FULL_BATCH_CALLS).map(|_| push(&queue, "k", 1)).collect();
        assert_eq!(next(&queue), [""; 0]);
        calls.push(push(&queue, "last", 1));
        assert_eq!(next(&queue).len(), FULL_BATCH_CALLS);
        for _ in 2..BATCHES_IN_FLIGHT_MAX {
            calls.extend((0..FULL_BATCH_CALLS).map(|_| push(&queue, "k", 1)));
            assert_eq!(next(&queue).len(), FULL_BATCH_CALLS);
        }
        calls.extend((0..FULL_BATCH_CALLS).map(|_| push(&queue, "k", 1)));
        assert_eq!(next(&queue), [""; 0], "so many messages are under way");
        response(&queue, &[0]).await;
        assert_eq!(next(&queue).len(), FULL_BATCH_CALLS);
    }

    #[tokio::test]
    async fn a_message_has_bounds_and_who_gave_up_is_not_in_it() {
        let queue = Queue::<FakeProtocol>::new();
        let _small = push(&queue, "small", 1);
        drop(push(&queue, "given up", 1));
        let _large = push(&queue, "large", 400 << 10);
        let _next = push(&queue, "next", 400 << 10);
        let _huge = push(&queue, "huge", 1 << 20);
        assert_eq!(next(&queue), ["0:small", "1:large"]);
        response(&queue, &[0]).await;
        assert_eq!(next(&queue), ["2:next"]);
        response(&queue, &[2]).await;
        assert_eq!(next(&queue), ["3:huge"]);
        response(&queue, &[3]).await;
        let _many: Vec<_> = (0..BATCH_CALLS_MAX + 1).map(|_| push(&queue, "k", 1)).collect();
        assert_eq!(next(&queue).len(), BATCH_CALLS_MAX);
    }

    #[tokio::test]
    async fn the_backlog_counts_unanswered_calls_but_not_cancelled_ones() {
        let queue = Queue::<FakeProtocol>::new();
        let backlog = queue.lock().backlog.clone();
        (0..2 * CALLS_MAX).for_each(|_| drop(push(&queue, "cancelled", 1)));
        assert!(queue.lock().unsent.len() <= BATCH_CALLS_MAX);
        let mut calls: Vec<_> = (1..CALLS_MAX).map(|_| push(&queue, "k", 1)).collect();
        while !next(&queue).is_empty() {}
        assert!(!backlog.is_full());
        calls.push(push(&queue, "last", 1));
        assert!(backlog.is_full());
        response(&queue, &[0]).await;
        assert!(!backlog.is_full());
        calls.push(push(&queue, "more", 1));
        queue.end(StreamEnd::Dropped);
        assert!(!backlog.is_full());
    }

    #[test]
    fn the_end_tells_what_was_sent_from_what_was_not() {
        let queue = Queue::<FakeProtocol>::new();
        let mut awaiting_response = push(&queue, "a", 1);
        assert_eq!(next(&queue).len(), 1);
        let mut unsent = push(&queue, "b", 1);
        queue.end(StreamEnd::Broken(Status::unavailable("gone")));
        assert!(
            matches!(awaiting_response.try_recv(), Ok(Err(BatchError::Broken(status))) if status.message() == "gone")
        );
        assert!(matches!(unsent.try_recv(), Ok(Err(BatchError::Unsent(status))) if status.message() == "gone"));
        let (reply, _answered) = oneshot::channel();
        assert!(matches!(queue.push(1, ("late", 1), reply), Err(BatchError::Unsent(_))));
    }
}
