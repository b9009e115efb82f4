//! Backpressure from unanswered calls on a scheduler's inputs.

use proffer_proto::v1::scheduler::{Event, call, event};
use proffer_sdk::testing::FakeMaster;
use proffer_sdk::{Context, Driver, Framework, Options, Scheduler};
use tokio::sync::{mpsc, oneshot};

/// The documented number of unanswered calls at which inputs are paused.
const BACKLOG_MAX: usize = 8192;
const BURST: usize = BACKLOG_MAX + 500;

/// Makes a burst of calls for its first input. Reports each input, and waits for permission to continue.
struct Burst {
    has_called: bool,
    inputs: mpsc::UnboundedSender<oneshot::Sender<()>>,
}

impl Burst {
    async fn handle(&mut self, context: &mut Context<()>) {
        if !std::mem::replace(&mut self.has_called, true) {
            (0..BURST).for_each(|_| context.report("test", "burst", "a call"));
        }
        let (resume, resumed) = oneshot::channel();
        self.inputs.send(resume).unwrap();
        resumed.await.unwrap();
    }
}

impl Scheduler for Burst {
    type Message = ();

    async fn executor_message(&mut self, context: &mut Context<()>, _: event::Message) {
        self.handle(context).await;
    }

    async fn message(&mut self, context: &mut Context<()>, (): ()) {
        self.handle(context).await;
    }
}

/// The unread events exceed the HTTP/2 window of the connection, so both directions are full.
#[tokio::test]
async fn inputs_wait_for_unanswered_calls_and_nothing_is_lost() {
    const EVENTS: usize = 100;
    let mut master = FakeMaster::start().await;
    let (inputs, mut delivered) = mpsc::unbounded_channel();
    let scheduler = Burst {
        has_called: false,
        inputs,
    };
    let driver = Driver::new(scheduler, Options::new(master.masters(), Framework::new("burst")));
    let sender = driver.sender();
    let running = tokio::spawn(driver.run());
    master.subscribe().await;
    let message = event::Message {
        data: vec![0; 64 << 10],
        ..Default::default()
    };
    for _ in 0..EVENTS {
        master.send(Event {
            r#type: Some(event::Type::Message.into()),
            message: Some(message.clone()),
            ..Default::default()
        });
    }
    let first = delivered.recv().await.unwrap();
    sender.send(()).unwrap();
    first.send(()).unwrap();

    let mut calls = 0;
    for _ in 0..EVENTS {
        let resume = delivered.recv().await.unwrap();
        calls += master.calls_so_far(call::Type::Report).len();
        assert!(
            BURST - calls < BACKLOG_MAX,
            "an input was delivered after {calls} calls"
        );
        resume.send(()).unwrap();
    }
    for _ in calls..BURST {
        master.call(call::Type::Report).await;
    }
    running.abort();
}
