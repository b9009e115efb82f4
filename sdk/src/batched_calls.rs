//! Batching of calls to one master on a single stream. Calls made while a batch is in flight are sent together in the
//! next one, so concurrent callers share the cost, and a lone call is never delayed.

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

use crate::masters::LEADER_METADATA;

/// Batch size limits. A single call may exceed the byte limit. Masters accept 1024 calls and 4 MiB.
const CALLS_MAX: usize = 1024;
const CALLS_BYTES_MAX: usize = 512 << 10;
/// A larger call could abort the stream for every caller, so it is sent as a separate request.
pub(crate) const CALL_BYTES_MAX: usize = 2 << 20;
/// Further batches are pipelined only when they are full. A busy caller thus avoids waiting for a round trip, and a
/// quiet one sends few messages.
const BATCHES_IN_FLIGHT_MAX: usize = 8;
const FULL_BATCH_CALLS: usize = 256;

/// The message types of one kind of call stream.
pub(crate) trait CallProtocol: fmt::Debug + Send + Sync + 'static {
    type Call: fmt::Debug + Send;
    type Answer: fmt::Debug + Send;
    /// A batch of numbered calls.
    type Calls: Send + 'static;
    /// A batch of numbered responses.
    type Answers: Send + 'static;

    /// Returns the approximate encoded size, in bytes.
    fn size(call: &Self::Call) -> usize;
    /// Returns true if masters accept the call only as a separate request.
    fn is_unbatched(call: &Self::Call) -> bool;
    fn message(calls: Vec<(u64, Self::Call)>) -> Self::Calls;
    fn answers(message: Self::Answers) -> Vec<(u64, Result<Self::Answer, Refusal>)>;
    fn open(&self, outgoing: Outgoing<Self>) -> impl Future<Output = Result<Streaming<Self::Answers>, Status>> + Send
    where
        Self: Sized;
}

#[derive(Debug)]
pub(crate) enum BatchError {
    Refused(Status),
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
        let answered = Pin::new(&mut self.0).poll(context);
        answered.map(|answered| answered.unwrap_or_else(|_| Err(BatchError::Broken(broken()))))
    }
}

/// The call stream to one master. The first call opens it, and dropping this closes it.
#[derive(Debug)]
pub(crate) struct CallStream<K: CallProtocol> {
    kind: Arc<K>,
    queue: Arc<Queue<K>>,
}

#[derive(Debug)]
struct Queue<K: CallProtocol>(Mutex<State<K>>);

#[derive(Debug)]
struct State<K: CallProtocol> {
    /// Unsent calls with their sizes.
    waiting: VecDeque<(usize, K::Call, Reply<K::Answer>)>,
    /// Calls awaiting a response, by number.
    sent: HashMap<u64, Reply<K::Answer>>,
    /// The first call number of each batch that has no response yet.
    batches_in_flight: VecDeque<u64>,
    next_number: u64,
    is_open: bool,
    /// True after the first response, which proves that the master supports call streams.
    is_answered: bool,
    end: Option<StreamEnd>,
    waker: Option<Waker>,
}

#[derive(Debug, Clone)]
enum StreamEnd {
    Dropped,
    Unsupported,
    Broken(Status),
}

impl<K: CallProtocol> CallStream<K> {
    pub(crate) fn new(kind: K) -> Self {
        CallStream {
            kind: Arc::new(kind),
            queue: Arc::new(Queue::new()),
        }
    }

    /// Queues a call. The response can be awaited later.
    pub(crate) fn submit(&self, call: K::Call) -> Result<ResponseFuture<K::Answer>, BatchError> {
        let size = K::size(&call);
        if size > CALL_BYTES_MAX || K::is_unbatched(&call) {
            return Err(BatchError::Unbatched);
        }
        let (reply, answered) = oneshot::channel();
        if self.queue.push(size, call, reply)? {
            tokio::spawn(run(self.kind.clone(), self.queue.clone()));
        }
        Ok(ResponseFuture(answered))
    }

    /// Returns true once the master has responded. From then on queued calls cannot fail with
    /// [`BatchError::Unbatched`].
    pub(crate) fn is_answered(&self) -> bool {
        self.queue.lock().is_answered
    }

    pub(crate) fn is_unbatched(call: &K::Call) -> bool {
        K::is_unbatched(call) || K::size(call) > CALL_BYTES_MAX
    }
}

impl<K: CallProtocol> Drop for CallStream<K> {
    fn drop(&mut self) {
        self.queue.end(StreamEnd::Dropped);
    }
}

async fn run<K: CallProtocol>(kind: Arc<K>, queue: Arc<Queue<K>>) {
    // Wakes the callers even if the runtime shuts down.
    let _end = EndOnDrop(queue.clone());
    let status = match kind.open(Outgoing(queue.clone())).await {
        Err(status) => status,
        Ok(mut answers) => loop {
            match answers.message().await {
                Ok(Some(answers)) => queue.answered(K::answers(answers)).await,
                Ok(None) => break broken(),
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

struct EndOnDrop<K: CallProtocol>(Arc<Queue<K>>);

impl<K: CallProtocol> Drop for EndOnDrop<K> {
    fn drop(&mut self) {
        self.0.end(StreamEnd::Broken(broken()));
    }
}

impl<K: CallProtocol> Queue<K> {
    fn new() -> Self {
        Queue(Mutex::new(State {
            waiting: VecDeque::new(),
            sent: HashMap::new(),
            batches_in_flight: VecDeque::new(),
            next_number: 0,
            is_open: false,
            is_answered: false,
            end: None,
            waker: None,
        }))
    }

    /// Returns true if the caller must open the stream.
    fn push(&self, size: usize, call: K::Call, reply: Reply<K::Answer>) -> Result<bool, BatchError> {
        let mut state = self.lock();
        if let Some(end) = &state.end {
            return Err(end.before_sent());
        }
        state.waiting.push_back((size, call, reply));
        if state.may_send() {
            state.wake();
        }
        Ok(!std::mem::replace(&mut state.is_open, true))
    }

    /// Delivers responses, then yields so that the callers' next calls join the next batch.
    async fn answered(&self, answers: Vec<(u64, Result<K::Answer, Refusal>)>) {
        let Some(last) = answers.iter().map(|(number, _)| *number).max() else {
            return;
        };
        {
            let mut state = self.lock();
            state.is_answered = true;
            for (number, answer) in answers {
                if let Some(reply) = state.sent.remove(&number) {
                    // The caller may have been cancelled.
                    let _ = reply.send(answer.map_err(|refusal| BatchError::Refused(status(refusal))));
                }
            }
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
        let (waiting, sent) = (std::mem::take(&mut state.waiting), std::mem::take(&mut state.sent));
        state.wake();
        drop(state);
        for (_, _, reply) in waiting {
            let _ = reply.send(Err(end.before_sent()));
        }
        for reply in sent.into_values() {
            let _ = reply.send(Err(end.after_sent()));
        }
    }

    /// Ignores poisoning, because nothing panics under this lock.
    fn lock(&self) -> MutexGuard<'_, State<K>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<K: CallProtocol> State<K> {
    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    fn may_send(&self) -> bool {
        let is_full = self.waiting.len() >= FULL_BATCH_CALLS;
        self.batches_in_flight.is_empty() || (is_full && self.batches_in_flight.len() < BATCHES_IN_FLIGHT_MAX)
    }

    /// Takes the next batch, if one may be sent now.
    fn next(&mut self) -> Option<K::Calls> {
        if !self.may_send() {
            return None;
        }
        let first = self.next_number;
        let (mut calls, mut bytes) = (Vec::new(), 0);
        while let Some((size, _, _)) = self.waiting.front()
            && calls.len() < CALLS_MAX
        {
            bytes += size;
            if bytes > CALLS_BYTES_MAX && !calls.is_empty() {
                break;
            }
            let Some((_, call, reply)) = self.waiting.pop_front() else {
                break;
            };
            // Skip cancelled calls.
            if reply.is_closed() {
                continue;
            }
            let number = self.next_number;
            self.next_number += 1;
            self.sent.insert(number, reply);
            calls.push((number, call));
        }
        if calls.is_empty() {
            return None;
        }
        self.batches_in_flight.push_back(first);
        Some(K::message(calls))
    }
}

impl StreamEnd {
    fn before_sent(&self) -> BatchError {
        match self {
            StreamEnd::Unsupported => BatchError::Unbatched,
            StreamEnd::Dropped => BatchError::Unsent(broken()),
            StreamEnd::Broken(status) => BatchError::Unsent(status.clone()),
        }
    }

    fn after_sent(&self) -> BatchError {
        match self.before_sent() {
            BatchError::Unsent(status) => BatchError::Broken(status),
            lost => lost,
        }
    }
}

/// The request body: a stream of batches.
#[derive(Debug)]
pub(crate) struct Outgoing<K: CallProtocol>(Arc<Queue<K>>);

impl<K: CallProtocol> Stream for Outgoing<K> {
    type Item = K::Calls;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<K::Calls>> {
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

fn broken() -> Status {
    Status::unavailable("the call stream was closed")
}

#[cfg(test)]
mod tests {
    use super::*;

    type Answer = oneshot::Receiver<Result<u64, BatchError>>;

    /// A call is a name and a size, and a response is a number.
    #[derive(Debug)]
    struct Toy;

    impl CallProtocol for Toy {
        type Call = (&'static str, usize);
        type Answer = u64;
        type Calls = Vec<String>;
        type Answers = ();

        fn size(call: &Self::Call) -> usize {
            call.1
        }

        fn is_unbatched(_: &Self::Call) -> bool {
            false
        }

        fn message(calls: Vec<(u64, Self::Call)>) -> Vec<String> {
            let text = |(number, (name, _))| format!("{number}:{name}");
            calls.into_iter().map(text).collect()
        }

        fn answers((): ()) -> Vec<(u64, Result<u64, Refusal>)> {
            Vec::new()
        }

        async fn open(&self, _: Outgoing<Self>) -> Result<Streaming<()>, Status> {
            Err(Status::unimplemented("a toy"))
        }
    }

    fn push(queue: &Queue<Toy>, name: &'static str, bytes: usize) -> Answer {
        let (reply, answered) = oneshot::channel();
        queue.push(bytes, (name, bytes), reply).unwrap();
        answered
    }

    /// Returns the numbers and names in the next batch.
    fn next(queue: &Queue<Toy>) -> Vec<String> {
        queue.lock().next().unwrap_or_default()
    }

    async fn answer(queue: &Queue<Toy>, numbers: &[u64]) {
        let answers = numbers.iter().map(|number| (*number, Ok(100 + number)));
        queue.answered(answers.collect()).await;
    }

    fn version(answered: &mut Answer) -> u64 {
        match answered.try_recv() {
            Ok(Ok(version)) => version,
            other => panic!("not done: {other:?}"),
        }
    }

    #[tokio::test]
    async fn what_comes_while_a_message_is_under_way_leaves_together() {
        let queue = Queue::<Toy>::new();
        let mut first = push(&queue, "a", 1);
        assert_eq!(next(&queue), ["0:a"], "one alone does not wait");
        let mut others = ["b", "c", "d"].map(|key| push(&queue, key, 1));
        assert_eq!(next(&queue), [""; 0]);
        answer(&queue, &[0]).await;
        assert_eq!(version(&mut first), 100);
        assert_eq!(next(&queue), ["1:b", "2:c", "3:d"]);
        let _more = push(&queue, "e", 1);
        // One response confirms the whole batch.
        answer(&queue, &[2]).await;
        assert_eq!(version(&mut others[1]), 102);
        assert_eq!(next(&queue), ["4:e"]);
        answer(&queue, &[3, 1]).await;
        assert_eq!((version(&mut others[0]), version(&mut others[2])), (101, 103));
    }

    #[tokio::test]
    async fn who_has_much_to_say_does_not_wait_for_answers() {
        let queue = Queue::<Toy>::new();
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
        answer(&queue, &[0]).await;
        assert_eq!(next(&queue).len(), FULL_BATCH_CALLS);
    }

    #[tokio::test]
    async fn a_message_has_bounds_and_who_gave_up_is_not_in_it() {
        let queue = Queue::<Toy>::new();
        let _small = push(&queue, "small", 1);
        drop(push(&queue, "given up", 1));
        let _large = push(&queue, "large", 400 << 10);
        let _next = push(&queue, "next", 400 << 10);
        let _huge = push(&queue, "huge", 1 << 20);
        assert_eq!(next(&queue), ["0:small", "1:large"]);
        answer(&queue, &[0]).await;
        assert_eq!(next(&queue), ["2:next"]);
        answer(&queue, &[2]).await;
        assert_eq!(next(&queue), ["3:huge"]);
        answer(&queue, &[3]).await;
        let _many: Vec<_> = (0..CALLS_MAX + 1).map(|_| push(&queue, "k", 1)).collect();
        assert_eq!(next(&queue).len(), CALLS_MAX);
    }

    #[test]
    fn the_end_tells_what_was_sent_from_what_was_not() {
        let queue = Queue::<Toy>::new();
        let mut sent = push(&queue, "a", 1);
        assert_eq!(next(&queue).len(), 1);
        let mut waiting = push(&queue, "b", 1);
        queue.end(StreamEnd::Broken(Status::unavailable("gone")));
        assert!(matches!(sent.try_recv(), Ok(Err(BatchError::Broken(status))) if status.message() == "gone"));
        assert!(matches!(waiting.try_recv(), Ok(Err(BatchError::Unsent(status))) if status.message() == "gone"));
        let (reply, _answered) = oneshot::channel();
        assert!(matches!(queue.push(1, ("late", 1), reply), Err(BatchError::Unsent(_))));
    }
}
