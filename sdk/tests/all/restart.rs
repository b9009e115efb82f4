//! A stateless scheduler that is killed and restarted.

use std::collections::HashSet;
use std::time::Duration;

use proffer_proto::v1::{TaskId, TaskState, TaskStatus, task_status};
use proffer_sdk::offers::Matcher;
use proffer_sdk::testing::{self, FakeMaster};
use proffer_sdk::{Context, Framework, Offers, Options, Scheduler, Task, is_over, run};

/// Keeps one task running.
#[derive(Default)]
struct One {
    running: HashSet<TaskId>,
}

impl Scheduler for One {
    type Message = ();

    async fn offers(&mut self, context: &mut Context<()>, offers: Offers) {
        let task = Task::command("one", "sleep 1000").cpus(0.1).mem(16.0);
        if self.running.is_empty()
            && let Some(place) = Matcher::new(&offers).place(task.shape())
        {
            self.running.insert(context.launch(place, task));
        }
    }

    async fn update(&mut self, _: &mut Context<()>, status: TaskStatus) {
        if is_over(status.state()) {
            self.running.remove(&status.task_id);
        } else {
            self.running.insert(status.task_id);
        }
    }
}

#[tokio::test]
async fn a_scheduler_that_is_started_again_keeps_its_tasks() {
    let mut master = FakeMaster::start().await;
    let start = |master: &FakeMaster| {
        let mut options = Options::new(master.masters(), Framework::new("one")).keep_id("one");
        options.reconcile_backoff = (Duration::from_millis(20), Duration::from_millis(100));
        tokio::spawn(run(One::default(), options))
    };
    let offer = |id: &str| testing::offer(id, "a1", 1.0, 64.0, 31000..=31000);
    let first = start(&master);
    assert_eq!(master.subscribe().await.framework_info.id, None);
    master.offers(vec![offer("o1")]);
    let accept = master.accept().await;
    let task = &accept.operations[0].launch.as_ref().unwrap().task_infos[0];
    first.abort();

    master.recover(true);
    let _second = start(&master);
    assert!(master.subscribe().await.framework_info.id.is_some());
    // Like a real master, offer resources before RECONCILE arrives.
    master.offers(vec![offer("o2")]);
    master.reconcile().await;
    master.update(TaskStatus {
        uuid: None,
        reason: Some(task_status::Reason::Reconciliation.into()),
        ..testing::status(&task.task_id, "a1", TaskState::TaskRunning)
    });
    master.recover(false);
    assert_eq!(master.decline().await.offer_ids, [offer("o2").id]);
    assert!(
        master
            .calls_so_far(proffer_proto::v1::scheduler::call::Type::Accept)
            .is_empty()
    );
}
