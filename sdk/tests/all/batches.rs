//! Batches of status updates.

use proffer_proto::v1::scheduler::call;
use proffer_proto::v1::{TaskState, TaskStatus};
use proffer_sdk::testing::{self, FakeMaster};
use proffer_sdk::{Context, Driver, Framework, Options, Scheduler};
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
