//! Instances that hold addresses which no longer exist.

use proffer_services::Catalogue;

use super::adoption::offer_until_accepted;
use super::*;

const DB: &str = "id: db, ports: [{name: sql}]";
const APP: &str = "id: app, ports: [{name: http}], env: {DB: '{{service.db.sql}}'}";

impl Bench {
    async fn put_fields(&self, fields: &str) {
        let spec = ServiceSpec::from_yaml(&format!("{{command: x, {fields}}}")).unwrap();
        let update = UpdatePolicy {
            min_ready_seconds: Some(0.0),
            ..spec.update
        };
        self.services
            .remote()
            .put(ServiceSpec { update, ..spec })
            .await
            .unwrap();
    }

    /// Launches the next instance on an agent, and reports that it runs.
    async fn run_next(&mut self, agent: &str) -> TaskInfo {
        let mut accept = offer_until_accepted(&mut self.master, &[big("", agent)]).await;
        let task = accept.operations.remove(0).launch.unwrap().task_infos.remove(0);
        self.report_task(&task, TaskState::TaskRunning);
        task
    }

    fn report_task(&self, task: &TaskInfo, state: TaskState) {
        self.master
            .update(testing::status(&task.task_id, &task.agent_id.value, state));
    }
}

#[tokio::test]
#[ignore = "run by .ci/run services"]
async fn a_dependent_is_rolled_for_a_move_that_an_earlier_scheduler_saw() {
    let mut bench = Bench::start().await;
    bench.put_fields(DB).await;
    let db = bench.run_next("a1").await;
    bench
        .put_fields(&format!("{APP}, update: {{strategy: blue-green}}"))
        .await;
    let app = bench.run_next("a2").await;
    bench.report_task(&db, TaskState::TaskLost);
    let db = bench.run_next("a3").await;
    bench.restart().await;
    for task in [&db, &app] {
        bench.report_task(task, TaskState::TaskRunning);
    }
    assert_eq!(env(&bench.run_next("a2").await, "DB"), "a3:31000");
    assert_eq!(bench.master.kill().await.task_id, app.task_id);
}

#[tokio::test]
#[ignore = "run by .ci/run services"]
async fn a_valid_address_causes_no_restart_and_neither_does_a_cycle() {
    let mut bench = Bench::start().await;
    bench.put_fields(DB).await;
    let first = bench.run_next("a1").await;
    bench.put_fields(&format!("{DB}, instances: 2")).await;
    bench.run_next("a2").await;
    bench
        .await_catalogue(|catalogue| catalogue.services["db"].ready == 2)
        .await;
    bench.put_fields(APP).await;
    assert_eq!(env(&bench.run_next("a3").await, "DB"), "a1:31000,a2:31000");
    let gossip = "id: gossip, ports: [{name: p}], env: {PEERS: '{{peers.p}}'}";
    bench.put_fields(gossip).await;
    let peer = bench.run_next("a4").await;
    bench.put_fields(&format!("{gossip}, instances: 2")).await;
    bench.run_next("a5").await;
    for (task, agent) in [(first, "a6"), (peer, "a7")] {
        bench.report_task(&task, TaskState::TaskLost);
        bench.run_next(agent).await;
    }
    let is_reported = |catalogue: &Catalogue| catalogue.services["gossip"].instances[1].old_address.is_some();
    let services = bench.await_catalogue(is_reported).await.services;
    assert!(services.values().all(|service| service.update.outdated == 0));
    assert_eq!(services["app"].instances[0].old_address, None);
    bench
        .put_fields(&format!("{gossip}, instances: 2, on_address_change: ignore"))
        .await;
    bench.await_catalogue(|catalogue| !is_reported(catalogue)).await;
}

#[tokio::test]
async fn a_dependent_is_not_done_once_its_dependency_is_ready_elsewhere() {
    let mut bench = Bench::start().await;
    bench.put_fields(DB).await;
    let db = bench.run_next("a1").await;
    bench.put_fields(APP).await;
    bench.run_next("a2").await;
    let is_done = |catalogue: &Catalogue| !catalogue.services["app"].judge("app").is_pending();
    bench.await_catalogue(is_done).await;

    bench.report_task(&db, TaskState::TaskLost);
    let db = bench.run_next("a3").await;
    let has_moved = |catalogue: &Catalogue| {
        let instance = &catalogue.services["db"].instances[0];
        instance.ready && instance.task_id.as_ref() == Some(&db.task_id.value)
    };
    assert!(!is_done(&bench.await_catalogue(has_moved).await));
}

#[tokio::test]
async fn a_task_without_recorded_addresses_is_assumed_to_hold_the_current_ones() {
    let mut bench = Bench::start().await;
    bench.put_fields(DB).await;
    bench.run_next("a1").await;
    // A task without a record is adopted only if it needs no ports.
    bench.put_fields("id: app, env: {DB: '{{service.db.sql}}'}").await;
    bench
        .master
        .update(testing::status(&"app.0.old".into(), "a2", TaskState::TaskRunning));
    let log = bench.directory.path().join("tasks.log");
    let is_stored = async {
        while !std::fs::read_to_string(&log)
            .unwrap()
            .contains(r#""service.db.sql":["a1:31000"]"#)
        {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), is_stored).await.unwrap();
    assert_eq!(bench.services.remote().catalogue().services["app"].update.outdated, 0);
}

#[test]
fn a_launch_with_addresses_is_read_and_written_whole() {
    let stored: serde_json::Value = serde_json::from_str(include_str!("launch-with-addresses.json")).unwrap();
    let launch: proffer_services::plan::Launch = serde_json::from_value(stored.clone()).unwrap();
    assert_eq!(serde_json::to_value(launch).unwrap(), stored);
}
