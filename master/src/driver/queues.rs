//! The request queues of the master's event loop (the driver): one bounded queue for each kind of sender, served by
//! weighted round robin.
//!
//! A request has a *cost*: about the number of inputs that it creates for the master's state machine. In each turn, the
//! driver takes requests from every queue up to a fixed total cost, the queue's *quantum*. So a backlog in one queue
//! delays the others by one turn at most. Senders wait while their queue is full, and HTTP/2 flow control passes that
//! backpressure on to the peer.
//!
//! Each queue is FIFO. There is no order between queues. One team's requests may fill half of a queue, and its further
//! requests wait behind those of all other teams.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use proffer_proto::internal::shares::Tenant;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, sleep_until};

use super::coalescing::Coalescing;
use super::queue_delay::QueueDelay;
use crate::team_lanes::TeamLanes;

/// The maximum total cost of the requests in one queue.
const CAPACITY: u32 = 8192;

/// A request queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Queue {
    /// Calls of operators, reads, and the master's own requests.
    Operators,
    /// Calls of schedulers, including those to the state store.
    Schedulers,
    /// Messages of registered agents.
    Agents,
    Registrations,
}

impl Queue {
    /// The queues in the order of service.
    const ALL: [Self; 4] = [Self::Operators, Self::Schedulers, Self::Agents, Self::Registrations];

    fn name(self) -> &'static str {
        match self {
            Self::Operators => "operators",
            Self::Schedulers => "schedulers",
            Self::Agents => "agents",
            Self::Registrations => "registrations",
        }
    }

    /// Returns the total cost that the driver takes from this queue in one turn. Schedulers get more than agents,
    /// because their calls complete work that has begun, while agents' messages free resources for new work.
    fn quantum(self) -> u32 {
        match self {
            Self::Operators => 256,
            Self::Schedulers => 1024,
            Self::Agents | Self::Registrations => 512,
        }
    }
}

/// The driver has stopped.
#[derive(Debug, thiserror::Error)]
#[error("the master is stopping")]
pub struct Stopped;

/// The sending end of all queues. Dropping it stops the receiver once the queues are empty.
#[derive(Debug)]
pub(super) struct Sender<T> {
    shared: Arc<Shared<T>>,
    /// Closed when the receiver is dropped.
    receiver: watch::Sender<()>,
}

/// The receiving end of all queues. Dropping it drops the queued requests, and fails all senders.
#[derive(Debug)]
pub(super) struct Receiver<T> {
    shared: Arc<Shared<T>>,
    coalescing: Coalescing,
    _alive: watch::Receiver<()>,
}

#[derive(Debug)]
struct Shared<T> {
    queues: [Fifo<T>; Queue::ALL.len()],
    raft_delay: QueueDelay,
    /// Notified when a queue is no longer empty, and when the sender is dropped.
    changed: Notify,
    has_sender: AtomicBool,
}

#[derive(Debug)]
struct Fifo<T> {
    entries: Mutex<VecDeque<Entry<T>>>,
    /// The unused capacity. It is closed when the receiver is dropped.
    free_capacity: Semaphore,
    lanes: TeamLanes,
    delay: QueueDelay,
}

#[derive(Debug)]
struct Entry<T> {
    request: T,
    /// The capacity that it occupies.
    cost: u32,
    /// The time at which the sender began to wait for room.
    arrived: Instant,
    /// Counts against its team's part of the queue.
    _lane: Option<OwnedSemaphorePermit>,
}

pub(super) fn queues<T>() -> (Sender<T>, Receiver<T>) {
    let shared = Arc::new(Shared {
        queues: Queue::ALL.map(|_| Fifo {
            entries: Mutex::default(),
            free_capacity: Semaphore::new(CAPACITY as usize),
            lanes: TeamLanes::new(CAPACITY / 2),
            delay: QueueDelay::default(),
        }),
        raft_delay: QueueDelay::default(),
        changed: Notify::new(),
        has_sender: AtomicBool::new(true),
    });
    let (receiver, alive) = watch::channel(());
    let sender = Sender {
        shared: shared.clone(),
        receiver,
    };
    let receiver = Receiver {
        shared,
        coalescing: Coalescing::new(Instant::now()),
        _alive: alive,
    };
    (sender, receiver)
}

impl<T> Sender<T> {
    /// Queues a request, and waits while the queue has no room for its cost. Cancel safe.
    pub(super) async fn send(&self, queue: Queue, cost: usize, request: T) -> Result<(), Stopped> {
        self.send_for(Tenant::System, queue, cost, request).await
    }

    /// Like [`send`](Self::send), but also waits while a team has filled its part of the queue.
    pub(super) async fn send_for(&self, tenant: Tenant, queue: Queue, cost: usize, request: T) -> Result<(), Stopped> {
        let (cost, arrived) = (cost.clamp(1, CAPACITY as usize) as u32, Instant::now());
        let fifo = self.shared.fifo(queue);
        let _lane = match tenant {
            Tenant::System => None,
            tenant => fifo.lanes.enter(tenant, cost).await,
        };
        let permits = fifo.free_capacity.acquire_many(cost).await;
        permits.map_err(|_| Stopped)?.forget();
        self.push(
            queue,
            Entry {
                request,
                cost,
                arrived,
                _lane,
            },
        )
    }

    /// Queues a request even if the queue is full. The caller must bound the number of such requests.
    pub(super) fn force(&self, queue: Queue, request: T) -> Result<(), Stopped> {
        let (cost, arrived, _lane) = (0, Instant::now(), None);
        self.push(
            queue,
            Entry {
                request,
                cost,
                arrived,
                _lane,
            },
        )
    }

    fn push(&self, queue: Queue, entry: Entry<T>) -> Result<(), Stopped> {
        let fifo = self.shared.fifo(queue);
        let mut entries = fifo.entries.lock();
        // Checked under the lock, so that no request stays behind after the receiver has emptied the queue.
        if fifo.free_capacity.is_closed() {
            return Err(Stopped);
        }
        let was_empty = entries.is_empty();
        entries.push_back(entry);
        drop(entries);
        if was_empty {
            self.shared.changed.notify_one();
        }
        Ok(())
    }

    /// Waits until the receiver is dropped.
    pub(super) async fn closed(&self) {
        self.receiver.closed().await;
    }

    /// Returns the number of requests in all queues.
    pub(super) fn queue_length(&self) -> usize {
        self.shared.queues.iter().map(|fifo| fifo.entries.lock().len()).sum()
    }

    /// Returns the name and the delay of each queue, including that of raft messages.
    pub(super) fn delays(&self) -> Vec<(&'static str, &QueueDelay)> {
        let requests = Queue::ALL.map(|queue| (queue.name(), &self.shared.fifo(queue).delay));
        [("raft", &self.shared.raft_delay)]
            .into_iter()
            .chain(requests)
            .collect()
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        self.shared.has_sender.store(false, Ordering::Release);
        self.shared.changed.notify_one();
    }
}

impl<T> Receiver<T> {
    /// Waits until a request is due. Returns false once the queues are empty and the sender is gone. Cancel safe.
    pub(super) async fn ready(&self) -> bool {
        loop {
            let has_sender = self.shared.has_sender.load(Ordering::Acquire);
            let has_requests = |queue| !self.shared.fifo(queue).entries.lock().is_empty();
            let now = Instant::now();
            if Queue::ALL
                .into_iter()
                .any(|queue| self.is_due(queue, now) && has_requests(queue))
            {
                return true;
            }
            if has_requests(Queue::Agents) {
                if self.is_due(Queue::Agents, now) {
                    return true;
                }
                tokio::select! {
                    () = sleep_until(self.coalescing.due_at()) => {}
                    () = self.shared.changed.notified() => {}
                }
            } else if has_sender {
                self.shared.changed.notified().await;
            } else {
                return false;
            }
        }
    }

    /// Appends the requests of one turn to `requests`.
    pub(super) fn take_turn(&mut self, requests: &mut Vec<T>) {
        for queue in Queue::ALL {
            let now = Instant::now();
            if !self.is_due(queue, now) {
                continue;
            }
            let (cost, is_empty) = self.shared.fifo(queue).take(queue.quantum(), now, requests);
            if queue == Queue::Agents && cost > 0 {
                self.coalescing.record_poll(now, cost, is_empty);
            }
        }
    }

    /// Returns the delay of raft messages, which have a channel of their own.
    pub(super) fn raft_delay(&self) -> &QueueDelay {
        &self.shared.raft_delay
    }

    fn is_due(&self, queue: Queue, now: Instant) -> bool {
        queue != Queue::Agents || self.coalescing.due_at() <= now
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        for fifo in &self.shared.queues {
            fifo.free_capacity.close();
            let entries = std::mem::take(&mut *fifo.entries.lock());
            // Dropped outside the lock, because a request's destructor may send another.
            drop(entries);
        }
    }
}

impl<T> Shared<T> {
    fn fifo(&self, queue: Queue) -> &Fifo<T> {
        &self.queues[queue as usize]
    }
}

impl<T> Fifo<T> {
    /// Takes requests until their cost reaches `quantum`. Returns that cost, and whether the queue is now empty.
    fn take(&self, quantum: u32, now: Instant, requests: &mut Vec<T>) -> (u32, bool) {
        let (mut served, mut freed) = (0, 0);
        let mut entries = self.entries.lock();
        if let Some(oldest) = entries.front() {
            self.delay.record(now, now.saturating_duration_since(oldest.arrived));
        }
        while served < quantum
            && let Some(entry) = entries.pop_front()
        {
            served += entry.cost.max(1);
            freed += entry.cost as usize;
            requests.push(entry.request);
        }
        let is_empty = entries.is_empty();
        drop(entries);
        self.free_capacity.add_permits(freed);
        (served, is_empty)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::time::Duration;

    use futures_util::FutureExt as _;
    use tokio::sync::oneshot;

    use super::*;

    fn turn<T>(receiver: &mut Receiver<T>) -> Vec<T> {
        let mut requests = Vec::new();
        receiver.take_turn(&mut requests);
        requests
    }

    #[tokio::test(start_paused = true)]
    async fn every_queue_gets_its_quantum_in_each_turn_whatever_the_backlog() {
        let (sender, mut receiver) = queues();
        for queue in [Queue::Registrations, Queue::Agents, Queue::Schedulers] {
            for number in 0..CAPACITY {
                sender.send(queue, 1, (queue, number)).await.unwrap();
            }
        }
        for round in 0..3 {
            sender
                .send(Queue::Operators, 1, (Queue::Operators, round))
                .await
                .unwrap();
            let share =
                |queue: Queue| (round * queue.quantum()..(round + 1) * queue.quantum()).map(move |n| (queue, n));
            let others = [Queue::Schedulers, Queue::Agents, Queue::Registrations];
            let mut expected = vec![(Queue::Operators, round)];
            expected.extend(others.into_iter().flat_map(share));
            assert_eq!(turn(&mut receiver), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_queue_blocks_only_its_own_senders_and_loses_nothing() {
        let (sender, mut receiver) = queues();
        sender.send(Queue::Agents, usize::MAX, "large").await.unwrap();
        let mut blocked = pin!(sender.send(Queue::Agents, 1, "blocked"));
        assert!(blocked.as_mut().now_or_never().is_none());
        sender.send(Queue::Schedulers, 1, "call").await.unwrap();
        sender.force(Queue::Agents, "closed").unwrap();
        assert_eq!(sender.queue_length(), 3);
        assert_eq!(turn(&mut receiver), ["call", "large"]);
        blocked.await.unwrap();
        assert_eq!(turn(&mut receiver), ["closed", "blocked"]);
    }

    #[tokio::test(start_paused = true)]
    async fn one_team_fills_only_half_of_a_queue() {
        let (sender, mut receiver) = queues();
        let send = |team: &'static str, cost| sender.send_for(Tenant::of_role(team), Queue::Schedulers, cost, team);
        send("b", CAPACITY as usize / 2).await.unwrap();
        let mut blocked = pin!(send("b", 1));
        assert!(blocked.as_mut().now_or_never().is_none());
        send("a", 1).await.unwrap();
        sender.send(Queue::Schedulers, 1, "administrator").await.unwrap();
        assert_eq!(turn(&mut receiver), ["b"]);
        blocked.await.unwrap();
        assert_eq!(turn(&mut receiver), ["a", "administrator", "b"]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_high_rate_of_agent_messages_is_coalesced() {
        let (sender, mut receiver) = queues();
        for (per_millisecond, is_delayed) in [(1, false), (100, true), (1, false)] {
            for _ in 0..300 {
                tokio::time::advance(Duration::from_millis(1)).await;
                sender.send(Queue::Agents, per_millisecond, "update").await.unwrap();
                turn(&mut receiver);
            }
            while sender.queue_length() > 0 {
                assert!(receiver.ready().await);
                turn(&mut receiver);
            }
            sender.send(Queue::Agents, 1, "update").await.unwrap();
            sender.send(Queue::Schedulers, 1, "call").await.unwrap();
            let started = Instant::now();
            let mut requests = turn(&mut receiver);
            assert_eq!(requests.len(), if is_delayed { 1 } else { 2 });
            if is_delayed {
                assert!(receiver.ready().await);
                requests.extend(turn(&mut receiver));
            }
            assert_eq!(requests, ["call", "update"]);
            assert!(started.elapsed() <= Duration::from_millis(11));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn delay_is_measured_for_each_queue() {
        let (sender, mut receiver) = queues();
        sender.send(Queue::Agents, 1, ()).await.unwrap();
        tokio::time::advance(Duration::from_secs(2)).await;
        sender.send(Queue::Operators, 1, ()).await.unwrap();
        turn(&mut receiver);
        let delays = sender.delays().into_iter();
        let slow = delays.filter_map(|(name, delay)| Some((name, delay.standing(Instant::now())?.delay)));
        assert_eq!(slow.collect::<Vec<_>>(), [("agents", Duration::from_secs(2))]);
    }

    #[tokio::test]
    async fn each_end_notices_that_the_other_is_gone() {
        let (sender, mut receiver) = queues();
        sender.send(Queue::Operators, 1, ()).await.unwrap();
        drop(sender);
        assert!(receiver.ready().await);
        assert_eq!(turn(&mut receiver).len(), 1);
        assert!(!receiver.ready().await);

        let (sender, receiver) = queues();
        let (reply, response) = oneshot::channel::<()>();
        sender.send(Queue::Operators, usize::MAX, Some(reply)).await.unwrap();
        let mut blocked = pin!(sender.send(Queue::Operators, 1, None));
        assert!(blocked.as_mut().now_or_never().is_none());
        drop(receiver);
        sender.closed().await;
        assert!(response.await.is_err() && blocked.await.is_err());
        assert!(sender.force(Queue::Agents, None).is_err());
    }
}
