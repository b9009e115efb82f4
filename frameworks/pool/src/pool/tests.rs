//! Scenarios of the state machine.

use proffer_proto::demand;
use proffer_proto::v1::task_status::Reason as Why;
use proffer_proto::v1::{DurationInfo, Label, Resource, Task, TaskState, TimeInfo, Unavailability};
use proffer_sdk::offers::TaskShape;
use proffer_sdk::{RequestOptions, testing};
use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;

/// Applies inputs, and returns their effects as text.
struct Harness {
    pool: Pool,
    now: Millis,
    /// The latest task of each worker.
    tasks: BTreeMap<String, TaskInfo>,
    demand: Demand,
}

impl Harness {
    fn subscribing(revocable: bool, recover: bool) -> Self {
        let pool = Pool::new(Settings {
            name: "p".into(),
            nonce: "n".into(),
            role: "*".into(),
            user: None,
            elastic: false,
            elastic_notice: Duration::from_secs(10),
            spread: false,
            revocable,
            recover,
            drain_timeout: 60_000,
        });
        let (now, tasks, demand) = (0, BTreeMap::new(), Demand::new());
        Harness {
            pool,
            now,
            tasks,
            demand,
        }
    }

    fn new() -> Self {
        let mut harness = Harness::subscribing(false, false);
        harness.ready(Vec::new());
        harness
    }

    fn step(&mut self, input: Input) -> String {
        let effects = self.pool.step(self.now, input).into_iter();
        effects
            .map(|effect| self.describe(effect))
            .collect::<Vec<_>>()
            .join(", ")
    }

    fn describe(&mut self, effect: Effect) -> String {
        match effect {
            Effect::Emit(Event::Ready { workers, .. }) => format!("ready {}", workers.len()),
            Effect::Emit(Event::Waiting { id, message }) => format!("waiting {id} {message}"),
            Effect::Emit(Event::Running(location)) => format!("running {}", location.id),
            Effect::Emit(Event::Leave { id, cause, seconds, .. }) => format!("leave {id} {cause:?} {seconds}"),
            Effect::Emit(Event::Ended { id, reason, .. }) => format!("ended {id} {reason:?}"),
            Effect::Emit(Event::Error { .. }) => "error".into(),
            Effect::Launch(_, task) => {
                let id = task.name["p-".len()..].to_owned();
                self.tasks.insert(id.clone(), *task);
                format!("launch {id}")
            }
            Effect::Kill(task_id) => format!("kill {}", task_id.value.split(['-', '.']).nth(1).unwrap()),
            Effect::UpdateDemand(demand) => {
                self.demand = demand;
                "demand".into()
            }
            Effect::AcceptInverseOffer(_) => "accept".into(),
            Effect::DeclineInverseOffer(_, retry) => format!("decline {retry}"),
            Effect::Detach => "detach".into(),
            Effect::Teardown => "teardown".into(),
        }
    }

    fn ready(&mut self, adopted_tasks: Vec<WorkerTask>) -> String {
        let framework_id = "f".into();
        self.step(Input::Ready {
            framework_id,
            adopted_tasks,
        })
    }

    fn request(&mut self, line: Value) -> String {
        self.step(Input::Requests(vec![Request::parse(line.to_string().as_bytes())]))
    }

    fn start(&mut self, id: &str, cpus: f64) -> String {
        self.request(json!({"type": "start", "id": id, "command": "true", "cpus": cpus, "mem": 32}))
    }

    fn end(&mut self, id: &str) -> String {
        self.request(json!({"type": "end", "id": id}))
    }

    fn offer(&mut self) -> String {
        self.step(Input::Offers(vec![offer("a1")]))
    }

    /// Starts workers, offers two agents, and returns the agent of each worker.
    fn place(&mut self, ids: &[&str]) -> Vec<String> {
        ids.iter().for_each(|id| drop(self.start(id, 1.0)));
        self.step(Input::Offers(vec![offer("a1"), offer("a2")]));
        ids.iter().map(|id| self.tasks[*id].agent_id.value.clone()).collect()
    }

    fn update(&mut self, id: &str, state: TaskState, why: Option<Why>) -> String {
        let mut status = testing::status(&self.tasks[id].task_id, "a1", state);
        status.reason = why.map(Into::into);
        status.timestamp = Some(self.now as f64 / 1000.0);
        self.step(Input::Update(Box::new(status)))
    }

    fn run(&mut self, id: &str) {
        self.start(id, 1.0);
        self.offer();
        assert_eq!(self.update(id, TaskState::TaskRunning, None), format!("running {id}"));
    }

    fn tick(&mut self, now: Millis) -> String {
        self.now = now;
        self.step(Input::Tick)
    }

    fn drain(&mut self, deadline: Option<Millis>) -> String {
        let agent_id = "a1".into();
        self.step(Input::Drains(vec![Drain { agent_id, deadline }]))
    }

    fn inverse_offer(&mut self, start: Millis, resources: Vec<Resource>) -> String {
        self.step(Input::InverseOffer(Box::new(InverseOffer {
            agent_id: Some("a1".into()),
            unavailability: window(start),
            resources,
            ..Default::default()
        })))
    }
}

fn offer(agent: &str) -> Offer {
    testing::offer(agent, agent, 2.0, 1024.0, 31000..=31009)
}

/// A window of 100 seconds.
fn window(start: Millis) -> Unavailability {
    let nanoseconds = start as i64 * 1_000_000;
    Unavailability {
        start: TimeInfo { nanoseconds },
        duration: Some(DurationInfo {
            nanoseconds: 100_000_000_000,
        }),
    }
}

/// The demand of workers with these numbers of CPUs.
fn demand_of(cpus: &[f64]) -> Demand {
    let mut demand = Demand::new();
    for cpus in cpus {
        demand.add("*", &TaskShape::default().cpus(*cpus).mem(32.0), 1);
    }
    demand
}

#[test]
fn the_demand_follows_the_waiting_workers() {
    let mut pool = Harness::new();
    for (id, cpus) in [("big", 8.0), ("z", 1.0), ("y", 1.0), ("x", 1.0)] {
        assert_eq!(pool.start(id, cpus), "demand");
    }
    assert_eq!(pool.demand, demand_of(&[8.0, 1.0, 1.0, 1.0]));
    assert_eq!(pool.offer(), "launch z, launch y, demand");
    assert_eq!(pool.demand, demand_of(&[8.0, 1.0]));
    assert_eq!(pool.end("x"), "ended x Requested, demand");
    assert_eq!(pool.end("big"), "ended big Requested, demand");
    assert!(pool.demand.is_empty());
    assert_eq!(pool.end("big"), "");
}

#[test]
fn workers_are_packed_unless_the_pool_spreads_them() {
    for (spread, expected) in [(false, ["a1", "a1"]), (true, ["a1", "a2"])] {
        let mut pool = Harness::new();
        pool.pool.settings.spread = spread;
        assert_eq!(pool.place(&["x", "y"]), expected);
    }
}

#[test]
fn constraints_select_the_agent() {
    let mut pool = Harness::new();
    let constraints = json!([["hostname", "UNLIKE", "a[01]"]]);
    pool.request(
        json!({"type": "start", "id": "w", "command": "true", "cpus": 1, "mem": 32, "constraints": constraints}),
    );
    assert_eq!(pool.offer(), "");
    assert_eq!(pool.step(Input::Offers(vec![offer("a2")])), "launch w, demand");
}

#[test]
fn a_worker_can_request_batch_priority() {
    let mut pool = Harness::new();
    pool.run("a");
    pool.request(json!({"type": "start", "id": "b", "command": "true", "cpus": 1, "mem": 32, "batch_priority": true}));
    pool.offer();
    let is_batch = |id: &str| proffer_proto::task_labels::has_batch_priority(pool.tasks[id].labels.as_ref());
    assert!(!is_batch("a") && is_batch("b"));
}

#[test]
fn an_elastic_worker_leaves_at_the_notice_of_the_master() {
    let mut pool = Harness::new();
    pool.pool.settings.elastic = true;
    pool.run("a");
    pool.request(json!({"type": "start", "id": "b", "command": "true", "cpus": 1, "mem": 32, "elastic": false}));
    pool.offer();
    let notice = |id: &str| demand::elastic_notice(pool.tasks[id].labels.as_ref());
    assert_eq!((notice("a"), notice("b")), (Some(Duration::from_secs(10)), None));
    assert!(demand::is_long_running(pool.tasks["b"].labels.as_ref()));

    let mut status = testing::status(&pool.tasks["a"].task_id, "a1", TaskState::TaskRunning);
    let (key, value) = (demand::LEAVE_BY.to_owned(), Some("10000".to_owned()));
    status.labels.get_or_insert_default().labels.push(Label { key, value });
    assert_eq!(
        pool.step(Input::Update(Box::new(status.clone()))),
        "leave a Preemption 10"
    );
    assert_eq!(pool.step(Input::Update(Box::new(status))), "");
    assert_eq!(pool.tick(10_000), "kill a");
    assert_eq!(pool.update("a", TaskState::TaskKilled, None), "ended a Preempted");
}

#[test]
fn a_reason_for_waiting_is_reported_when_it_changes() {
    let mut pool = Harness::new();
    pool.start("a", 8.0);
    for (now, reason, expected) in [
        (0, "x", ""),
        (1_000, "x", "waiting a x"),
        (2_000, "y", ""),
        (9_000, "x", ""),
        (10_000, "y", "waiting a y"),
    ] {
        pool.now = now;
        assert_eq!(pool.step(Input::Explanation(reason.into())), expected);
    }
}

#[test]
fn a_launch_that_never_started_is_retried_a_limited_number_of_times() {
    let mut pool = Harness::new();
    pool.start("a", 1.0);
    let drops = [
        (TaskState::TaskDropped, Why::InvalidOffers),
        (TaskState::TaskGone, Why::Reconciliation),
    ];
    for (state, why) in drops.into_iter().cycle().take(19) {
        assert_eq!(pool.offer(), "launch a, demand");
        assert_eq!(pool.update("a", state, Some(why)), "demand");
    }
    pool.offer();
    assert_eq!(pool.update("a", TaskState::TaskDropped, None), "ended a Rejected");

    pool.start("b", 1.0);
    pool.offer();
    assert_eq!(pool.end("b"), "kill b");
    assert_eq!(pool.update("b", TaskState::TaskDropped, None), "ended b Requested");

    pool.run("c");
    let gone = pool.update("c", TaskState::TaskGone, Some(Why::Reconciliation));
    assert_eq!(gone, "ended c Lost");
}

#[test]
fn a_lost_worker_stays_abandoned_when_its_agent_returns() {
    let mut pool = Harness::new();
    pool.run("a");
    let task_id = pool.tasks["a"].task_id.clone();
    assert!(!pool.pool.has_abandoned(&task_id));
    assert_eq!(pool.update("a", TaskState::TaskUnreachable, None), "ended a Lost");
    pool.start("a", 1.0);
    assert_eq!(pool.update("a", TaskState::TaskRunning, None), "");
    assert!(pool.pool.has_abandoned(&task_id));
    assert_eq!(pool.update("a", TaskState::TaskKilled, None), "");
}

#[test]
fn a_drain_gives_notice_once_and_stops_the_worker_at_the_deadline() {
    let mut pool = Harness::new();
    pool.run("a");
    pool.start("starting", 1.0);
    pool.offer();
    assert_eq!(pool.drain(None), "leave a Drain 60");
    pool.tick(1_000);
    assert_eq!(pool.drain(None), "");
    assert_eq!(pool.drain(Some(11_000)), "leave a Drain 10");
    let running = pool.update("starting", TaskState::TaskRunning, None);
    assert_eq!(running, "running starting, leave starting Drain 10");
    assert_eq!(pool.tick(10_999), "");
    assert_eq!(pool.tick(11_000), "kill a, kill starting");
    assert_eq!(pool.tick(12_000), "");
    assert_eq!(pool.update("a", TaskState::TaskKilled, None), "ended a Drained");
}

#[test]
fn maintenance_is_declined_until_it_is_near() {
    let mut pool = Harness::new();
    pool.run("a");
    assert_eq!(pool.inverse_offer(900_000, Vec::new()), "decline 60000");
    assert_eq!(pool.inverse_offer(70_000, Vec::new()), "decline 10000");
    pool.tick(10_000);
    assert_eq!(pool.inverse_offer(70_000, Vec::new()), "leave a Maintenance 60, accept");

    pool.start("b", 1.0);
    let mut planned = offer("a1");
    planned.unavailability = Some(window(70_000));
    assert_eq!(pool.step(Input::Offers(vec![planned.clone()])), "");
    pool.tick(170_000);
    assert_eq!(pool.step(Input::Offers(vec![planned])), "launch b, demand");
    assert_eq!(pool.inverse_offer(70_000, Vec::new()), "decline 60000");
}

#[test]
fn regular_resources_are_preferred_and_the_latest_borrower_is_preempted() {
    let mut pool = Harness::subscribing(true, false);
    pool.ready(Vec::new());
    assert_eq!(pool.start("a", 1.0), "demand");
    let mut lent = offer("a1");
    lent.id = "lent".into();
    lent.resources.retain(|resource| resource.name == "cpus");
    lent.resources[0].revocable = Some(Default::default());
    for id in ["b", "c", "d"] {
        pool.start(id, 1.0);
    }
    pool.step(Input::Offers(vec![lent, offer("a1")]));
    for id in ["d", "c", "b", "a"] {
        pool.now += 1_000;
        pool.update(id, TaskState::TaskRunning, None);
    }
    assert!(worker::revocable(&pool.tasks["b"].resources).is_empty());
    let preempted = worker::revocable(&pool.tasks["d"].resources).to_wire();
    assert_eq!(
        pool.inverse_offer(14_000, preempted.clone()),
        "leave c Preemption 10, accept"
    );
    assert_eq!(pool.inverse_offer(20_000, preempted), "accept");
    assert_eq!(pool.tick(14_000), "kill c");
    assert_eq!(pool.update("c", TaskState::TaskKilled, None), "ended c Preempted");
}

#[test]
fn closing_waits_for_the_workers_but_not_forever() {
    let mut pool = Harness::new();
    pool.run("a");
    pool.run("b");
    assert_eq!(pool.step(Input::Hangup), "kill a, kill b");
    assert_eq!(pool.start("c", 1.0), "ended c Rejected");
    assert_eq!(pool.update("a", TaskState::TaskKilled, None), "ended a Requested");
    assert_eq!(pool.tick(14_999), "");
    assert_eq!(pool.tick(15_000), "ended b Lost, teardown");
}

#[test]
fn the_next_pool_adopts_the_running_workers() {
    let mut first = Harness::subscribing(false, true);
    first.ready(Vec::new());
    first.run("leaving");
    first.drain(None);
    first.run("a");
    first.start("b", 1.0);
    assert_eq!(
        first.step(Input::Hangup),
        "kill leaving, ended b Requested, detach, demand"
    );

    let listed = Task {
        labels: first.tasks["a"].labels.clone(),
        ..Task::default()
    };
    let survivor = || WorkerTask::recover(&listed).unwrap();
    let mut second = Harness::subscribing(false, true);
    second.tasks = first.tasks;
    assert_eq!(second.start("a", 1.0), "");
    assert_eq!(second.ready(vec![survivor(), survivor()]), "kill a, ready 1, error");
    assert_eq!(second.update("a", TaskState::TaskRunning, None), "");
    assert_eq!(second.request(json!({"type": "close"})), "kill a");
    assert_eq!(
        second.update("a", TaskState::TaskKilled, None),
        "ended a Requested, teardown"
    );
}

#[test]
fn the_stored_worker_label_stays_readable() {
    let label = r#"{"id":"7","host":"node7","ports":{"rpc":31000},"task_id":"p-7.9c41d2e0-2"}"#;
    let location: crate::event::Location = serde_json::from_str(label).unwrap();
    assert_eq!((location.id.as_str(), location.ports["rpc"]), ("7", 31000));
}

proptest! {
    #[test]
    fn every_start_ends_exactly_once(actions in prop::collection::vec((0..13usize, "[a-c]"), 0..60)) {
        use TaskState::*;
        const STATES: [TaskState; 6] = [TaskRunning, TaskDropped, TaskUnreachable, TaskKilled, TaskFailed, TaskUnknown];
        let mut pool = Harness::new();
        let mut live = std::collections::BTreeSet::new();
        for (action, id) in actions.iter().map(|(action, id)| (*action, id.as_str())).chain([(13, ""), (12, "")]) {
            let effects = match action {
                0..6 if pool.tasks.contains_key(id) => pool.update(id, STATES[action], None),
                0..8 => {
                    let effects = pool.start(id, 1.0);
                    prop_assert_eq!(live.insert(id), effects != "error");
                    effects
                }
                8 | 9 => pool.offer(),
                10 => pool.end(id),
                11 => pool.drain(None),
                12 => pool.tick(pool.now + 30_000),
                _ => pool.step(Input::Hangup),
            };
            for effect in effects.split(", ") {
                match effect.split(' ').collect::<Vec<_>>()[..] {
                    ["ended", id, _] => prop_assert!(live.remove(id)),
                    ["running" | "leave" | "launch", id, ..] => prop_assert!(live.contains(id)),
                    _ => {}
                }
            }
        }
        prop_assert!(live.is_empty() && pool.pool.is_closed() && !pool.pool.has_tasks());
    }
}

#[test]
fn an_agent_with_a_recent_failure_is_the_last_choice() {
    let mut pool = Harness::new();
    pool.run("failing");
    pool.update("failing", TaskState::TaskFailed, None);
    assert_eq!(pool.place(&["x", "y", "z"]), ["a2", "a2", "a1"]);
    pool.tick(600_000);
    assert_eq!(pool.place(&["later"]), ["a1"]);
}

#[test]
fn an_agent_that_keeps_failing_is_avoided_for_a_while() {
    let mut pool = Harness::new();
    pool.start("good", 1.0);
    pool.step(Input::Offers(vec![offer("a2")]));
    pool.update("good", TaskState::TaskRunning, None);
    for id in ["x", "y", "z"] {
        pool.run(id);
        pool.update(id, TaskState::TaskFailed, None);
    }
    pool.start("w", 1.0);
    let (mut expected, mut options) = (Demand::new(), RequestOptions::default());
    options.avoid = vec!["a1".into()];
    expected.add_with("*", &TaskShape::default().cpus(1.0).mem(32.0), 1, options);
    assert_eq!(pool.demand, expected);
    assert_eq!(pool.offer(), "");
    assert_eq!(pool.tick(30_000), "demand");
    assert_eq!(pool.demand, demand_of(&[1.0]));
    assert_eq!(pool.offer(), "launch w, demand");
}

#[test]
fn a_closing_pool_waits_for_the_grace_period_of_a_recovered_worker() {
    let mut first = Harness::new();
    first.request(
        json!({"type": "start", "id": "w", "command": "true", "cpus": 1, "mem": 32, "kill_grace_seconds": 60}),
    );
    first.offer();
    let task = Task {
        labels: first.tasks["w"].labels.clone(),
        ..Default::default()
    };
    let mut second = Harness::subscribing(false, true);
    second.ready(vec![WorkerTask::recover(&task).unwrap()]);
    assert_eq!(second.request(json!({"type": "close"})), "kill w");
    assert_eq!(second.tick(69_999), "");
    assert_eq!(second.tick(70_000), "ended w Lost, teardown");
}
