//! Batches of status updates and offers.

use proffer_proto::v1::scheduler::call;
use proffer_proto::v1::{TaskState, TaskStatus};
use proffer_sdk::testing::{self, FakeMaster};
use proffer_sdk::{Context, Driver, Framework, Offers, Options, Scheduler};
use tokio::sync::{mpsc, oneshot};

/// Reports the size of each batch, and waits to be told whether it was stored.
struct Batcher {
    unflushed: usize,
    flushes: mpsc::UnboundedSender<(usize, oneshot::Sender<bool>)>,
}

impl Scheduler for Batcher {
    type Message = ();

    async fn update(&mut self, _: &mut Context<()>, _: TaskStatus) {
        self.unflushed += 1;
    }

    async fn flush(&mut self, context: &mut Context<()>) {
        let (reply, is_stored) = oneshot::channel();
        self.flushes.send((std::mem::take(&mut self.unflushed), reply)).unwrap();
        if !is_stored.await.unwrap() {
            context.step_down();
        }
    }
}

#[tokio::test]
async fn updates_share_a_flush_and_are_acknowledged_only_if_it_succeeds() {
    const UPDATES: usize = 50;
    let mut master = FakeMaster::start().await;
    let (flushes, mut flushed) = mpsc::unbounded_channel();
    let options = Options::new(master.masters(), Framework::new("batcher")).batch_updates();
    let running = tokio::spawn(Driver::new(Batcher { unflushed: 0, flushes }, options).run());
    master.subscribe().await;
    let finished = |id: usize| testing::status(&id.to_string().as_str().into(), "a1", TaskState::TaskFinished);

    (0..UPDATES).for_each(|id| master.update(finished(id)));
    let mut sizes = Vec::new();
    while sizes.iter().sum::<usize>() < UPDATES {
        let (size, reply) = flushed.recv().await.unwrap();
        assert!(master.calls_so_far(call::Type::Acknowledge).is_empty());
        reply.send(true).unwrap();
        for _ in 0..size {
            master.acknowledge().await;
        }
        sizes.push(size);
    }
    assert!(sizes.len() < UPDATES, "{sizes:?}");

    master.update(finished(UPDATES));
    flushed.recv().await.unwrap().1.send(false).unwrap();
    assert!(running.await.unwrap().is_err());
    assert!(master.calls_so_far(call::Type::Acknowledge).is_empty());
}

/// Reports the ids of each delivery of offers, and then waits for permission to continue.
struct OfferLog(mpsc::UnboundedSender<(Vec<String>, oneshot::Sender<()>)>);

impl Scheduler for OfferLog {
    type Message = ();

    async fn offers(&mut self, _: &mut Context<()>, offers: Offers) {
        let (resume, resumed) = oneshot::channel();
        let ids = offers.iter().map(|offer| offer.id.value.clone());
        self.0.send((ids.collect(), resume)).unwrap();
        resumed.await.unwrap();
    }
}

#[tokio::test(flavor = "current_thread")]
async fn offers_that_wait_are_delivered_together_without_the_rescinded_ones() {
    let mut master = FakeMaster::start().await;
    let (deliveries, mut delivered) = mpsc::unbounded_channel();
    let options = Options::new(master.masters(), Framework::new("batcher")).batch_updates();
    let running = tokio::spawn(Driver::new(OfferLog(deliveries), options).run());
    master.subscribe().await;
    let offer = |id| master.offers(vec![testing::offer(id, "a1", 1.0, 64.0, 1..=2)]);

    offer("first");
    let (ids, resume) = delivered.recv().await.unwrap();
    assert_eq!(ids, ["first"]);
    // The fake master shares this thread, so it writes the four events as one HTTP/2 frame.
    ["second", "rescinded", "third"].into_iter().for_each(offer);
    master.rescind("rescinded");
    resume.send(()).unwrap();
    assert_eq!(delivered.recv().await.unwrap().0, ["second", "third"]);
    running.abort();
}
