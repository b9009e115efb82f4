//! The scheduler against a scripted master.

use proffer_proto::demand::RequestOptions;
use proffer_proto::v1::scheduler::call;
use proffer_proto::v1::{AgentId, Offer, TaskInfo, TaskState, TimeInfo, Unavailability};
use proffer_sdk::testing::{self, FakeMaster, dedicated};
use serde_json::{Value, json};

use super::*;

async fn listen(master: &FakeMaster) -> (program::Standby<JobsProgram>, tempfile::TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let jobs = JobsProgram {
        default_role: "*".to_owned(),
        cache: WriteCache::default(),
        uploads: Arc::new(Uploads::new(directory.path().join("uploads"))),
        is_standby: watch::channel(false).0,
    };
    let config = program::Config::new(master.masters(), "jobs");
    (program::listen(config, jobs).await.unwrap(), directory)
}

/// Starts a scheduler and submits jobs. It runs as long as the second result lives.
async fn start(specs: &[Value]) -> (FakeMaster, impl Sized + use<>) {
    let mut master = FakeMaster::start().await;
    let (standby, directory) = listen(&master).await;
    let control = standby.control().to_string();
    let handle = standby.lead().await.unwrap();
    assert_eq!(master.subscribe().await.suppressed_roles, ["*"]);
    for mut spec in specs.iter().cloned() {
        // With an image, the scheduler does not ask the masters for its Unix user.
        (spec["image"], spec["command"]) = ("busybox".into(), "true".into());
        loop {
            let request = proffer_http::client::Request::new("POST", &control, "/v1/jobs");
            let response = request.json(&spec).send().await.unwrap();
            // The status is 503 until the scheduler has received SUBSCRIBED.
            if response.status != 503 {
                assert_eq!(response.status, 200, "{}", response.text());
                break;
            }
        }
    }
    (master, (handle, directory))
}

fn offer(agent: &str, cpus: f64) -> Offer {
    testing::offer(&uuid::Uuid::new_v4().to_string(), agent, cpus, 1024.0, 31000..=31009)
}

/// Waits for a REQUEST whose options meet a condition, and returns them.
async fn requested(master: &mut FakeMaster, holds: impl Fn(&[RequestOptions]) -> bool) -> Vec<RequestOptions> {
    loop {
        let requests = master.call(call::Type::Request).await.request.unwrap().requests;
        let options = requests.iter().map(|request| RequestOptions::read(request).unwrap());
        let options: Vec<RequestOptions> = options.collect();
        if holds(&options) {
            return options;
        }
    }
}

/// Each member of the next gang as `AGENT INDEX LOCAL_RANK LOCAL_SIZE CPUS`.
async fn gang_members(master: &mut FakeMaster) -> Vec<String> {
    let describe = |task: &TaskInfo| {
        let variables = &task.command.as_ref().unwrap().environment.as_ref().unwrap().variables;
        let values = ["HOST", "JOB_INDEX", "JOB_LOCAL_RANK", "JOB_LOCAL_SIZE", "JOB_CPUS"];
        let value = |name| variables.iter().find(|variable| variable.name == name).unwrap().value();
        values.map(value).join(" ")
    };
    master
        .accept()
        .await
        .gang
        .unwrap()
        .members
        .iter()
        .map(describe)
        .collect()
}

#[tokio::test]
async fn requests_follow_the_priorities_and_a_dedicated_offer_serves_only_its_step() {
    let (mut master, _scheduler) = start(&[
        json!({ "name": "old", "time_limit": 60 }),
        json!({ "name": "ring", "gang": 3, "cpus": 0.5 }),
        json!({ "name": "urgent", "priority": 1, "cpus": 0.5 }),
    ])
    .await;
    let options = requested(&mut master, |options| options.len() == 3).await;
    let limit = |options: &RequestOptions| options.time_limit.map(|limit| limit.as_secs());
    let summary: Vec<_> = options.iter().map(|options| (options.gang, limit(options))).collect();
    assert_eq!(summary, [(false, None), (false, Some(60 + 5)), (true, None)]);
    let id = options[2].id.as_deref().unwrap();
    master.offers(vec![dedicated(offer("b", 1.0), id), dedicated(offer("a", 0.5), id)]);
    assert_eq!(
        gang_members(&mut master).await,
        ["a 0 0 1 0.5", "b 1 0 2 0.5", "b 2 1 2 0.5"]
    );
    requested(&mut master, |options| options.len() == 2).await;
}

#[tokio::test]
async fn a_gang_on_ordinary_offers_skips_shared_hosts_and_maintenance() {
    let job = json!({ "name": "ring", "gang": 2, "time_limit": "2h", "constraints": [["hostname", "UNIQUE"]] });
    let (mut master, _scheduler) = start(&[job]).await;
    let [mut same_host, mut due, mut later] = ["b", "c", "d"].map(|agent| offer(agent, 4.0));
    same_host.hostname = "a".to_owned();
    for (offer, hours) in [(&mut due, 1), (&mut later, 3)] {
        let nanoseconds = (unix_time::milliseconds(unix_time::now()) + hours * 3_600_000) * 1_000_000;
        offer.unavailability = Some(Unavailability {
            start: TimeInfo { nanoseconds },
            duration: None,
        });
    }
    master.offers(vec![offer("a", 4.0), same_host, due, later]);
    assert_eq!(gang_members(&mut master).await, ["a 0 0 1 1", "d 1 0 1 1"]);
}

#[tokio::test]
async fn an_agent_that_violates_a_constraint_is_not_requested_again() {
    let job = json!({ "name": "pinned", "constraints": [["@agent", "CLUSTER", "b"]] });
    let (mut master, _scheduler) = start(&[job]).await;
    let id = requested(&mut master, |_| true).await.remove(0).id.unwrap();
    master.offers(vec![dedicated(offer("a", 1.0), &id)]);
    master.decline().await;
    requested(&mut master, |options| options[0].avoid == [AgentId::from("a")]).await;
}

#[tokio::test]
async fn the_scheduler_is_healthy_only_while_it_is_subscribed() {
    let mut master = FakeMaster::start().await;
    let (standby, _directory) = listen(&master).await;
    let control = standby.control().to_string();
    let _handle = standby.lead().await.unwrap();
    let until_health_is = async |status: u16| {
        let request = || proffer_http::client::Request::get(&control, "/health").send();
        let poll = async { while request().await.unwrap().status != status {} };
        tokio::time::timeout(std::time::Duration::from_secs(60), poll)
            .await
            .unwrap();
    };
    master.subscribe().await;
    until_health_is(200).await;
    master.follow(None);
    until_health_is(503).await;
    master.lead();
    until_health_is(200).await;
}

#[tokio::test]
async fn offers_are_suppressed_until_the_demand_is_declared_again() {
    let (mut master, _scheduler) = start(&[json!({ "name": "waiting" })]).await;
    master.call(call::Type::Request).await;
    master.call(call::Type::Revive).await;
    master.break_stream();
    assert_eq!(master.subscribe().await.suppressed_roles, ["*"]);
    master.call(call::Type::Request).await;
    master.call(call::Type::Revive).await;
}

/// The master counts each launch against the demand. If a task finishes in the batch in which another is launched, the
/// scheduler's own count stays the same, and the master's falls to zero.
#[tokio::test]
async fn demand_is_declared_again_after_each_launch() {
    let (mut master, _scheduler) = start(&[json!({ "name": "squares", "array": "1-20", "parallel": 2 })]).await;
    let mut running = None;
    for round in 0..10 {
        if let Some(task_id) = running {
            master.update(testing::status(&task_id, "a1", TaskState::TaskFinished));
        }
        master.offers(vec![testing::offer(
            &format!("o{round}"),
            "a1",
            1.0,
            1024.0,
            31000..=31009,
        )]);
        let launch = master.accept().await.operations.remove(0).launch.unwrap();
        running = Some(launch.task_infos[0].task_id.clone());
        // A count of two is from before the launch.
        let mut count = 2;
        while count == 2 {
            count = master.call(call::Type::Request).await.request.unwrap().requests[0].count();
        }
        assert_eq!(count, 1);
    }
}

#[tokio::test]
async fn a_launch_beside_waiting_steps_sends_only_its_own_count() {
    let mut jobs = Vec::from_iter((0..10).map(|number| json!({ "name": format!("waiting-{number}"), "cpus": 8 })));
    jobs.push(json!({ "name": "array", "array": "1-20" }));
    let (mut master, _scheduler) = start(&jobs).await;
    requested(&mut master, |options| options.len() == 11).await;
    for launched in 1..=5 {
        master.offers(vec![offer("a", 1.0)]);
        let requests = master.call(call::Type::Request).await.request.unwrap().requests;
        assert_eq!(
            Vec::from_iter(requests.iter().map(|request| request.count())),
            [20 - launched]
        );
    }
}
