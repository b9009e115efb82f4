//! Tests of instances with sidecars, which are launched, discovered and killed as a group.

use proffer_sdk::proto::v1::offer::operation::LaunchGroup;
use proffer_services::catalogue::Instance;
use proffer_services::spec::{ContainerOptions, FileSpec, Run, Sidecar};

use super::*;

fn sidecar(name: &str, optional: bool) -> Sidecar {
    Sidecar {
        name: name.to_owned(),
        run: Run::Command(format!("exec ./{name} {{{{port.http}}}} in {{{{task}}}}")),
        cpus: 0.2,
        mem: 16.0,
        disk: None,
        env: [("LEVEL".to_owned(), "{{instance}}".to_owned())].into(),
        artifacts: Vec::new(),
        health: Some(HealthCheck::new(Probe::http("http", "/"))),
        optional,
        image: None,
        container: ContainerOptions::default(),
        files: Vec::new(),
        readiness: None,
    }
}

fn with_sidecars(instances: u32) -> ServiceSpec {
    ServiceSpec {
        sidecars: vec![sidecar("tail", false), sidecar("push", true)],
        shared_disk: Some(64.0),
        files: vec![FileSpec {
            path: "conf".to_owned(),
            content: "x".to_owned(),
            ..FileSpec::default()
        }],
        ..web(instances)
    }
}

impl Bench {
    /// Sends the offers and returns the launched groups.
    async fn groups_on(&mut self, offers: Vec<Offer>) -> Vec<LaunchGroup> {
        self.master.offers(offers);
        let accept = self.master.accept().await;
        assert!(accept.operations.iter().all(|operation| operation.launch.is_none()));
        let groups = accept
            .operations
            .into_iter()
            .filter_map(|operation| operation.launch_group);
        groups.map(|group| *group).collect()
    }

    /// Waits until the first instance satisfies the predicate.
    async fn first(&self, is_so: impl Fn(&Instance) -> bool) -> Instance {
        let first = |catalogue: &proffer_services::Catalogue| catalogue.services["web"].instances[0].clone();
        let remote = self.services.remote();
        let waited = tokio::time::timeout(
            Duration::from_secs(20),
            remote.wait_for(|catalogue| is_so(&first(catalogue))),
        );
        let found = waited.await.unwrap_or_else(|_| panic!("{:#?}", remote.catalogue()));
        first(&found.unwrap())
    }

    /// Expects kills for these tasks, in any order.
    async fn kills(&mut self, mut expected: Vec<String>) {
        let mut asked = Vec::new();
        while asked.len() < expected.len() {
            let kill = self.master.call(call::Type::Kill).await.kill.unwrap();
            if !asked.contains(&kill.task_id.value) {
                asked.push(kill.task_id.value);
            }
        }
        asked.sort();
        expected.sort();
        assert_eq!(asked, expected);
    }
}

/// The tasks of groups, in order.
fn tasks_of(groups: &[LaunchGroup]) -> Vec<TaskInfo> {
    groups.iter().flat_map(|group| group.task_group.tasks.clone()).collect()
}

fn ids_of<'a>(tasks: impl IntoIterator<Item = &'a TaskInfo>) -> Vec<String> {
    tasks.into_iter().map(|task| task.task_id.value.clone()).collect()
}

#[tokio::test]
async fn sidecars_launch_as_one_pod_and_know_each_other() {
    let mut bench = Bench::start().await;
    bench.put(with_sidecars(1)).await;
    let groups = bench.groups_on(vec![big("o1", "a1")]).await;
    let tasks = tasks_of(&groups);
    let main = tasks[0].task_id.value.clone();
    assert_eq!(
        ids_of(&tasks),
        [main.clone(), format!("{main}.tail"), format!("{main}.push")]
    );
    assert_eq!(groups.len(), 2, "one whose end ends nobody has a group of its own");
    assert!(groups.iter().all(|group| group.executor == groups[0].executor));
    let executor = &groups[0].executor;
    assert_eq!(executor.executor_id.value, main);
    assert_eq!(executor.resources[0].scalar.unwrap().value, 64.0);
    let port = env(&tasks[0], "PORT_HTTP");
    for sidecar in &tasks[1..] {
        assert_eq!(
            (env(sidecar, "PORT_HTTP"), env(sidecar, "PORT0")),
            (port.clone(), port.clone())
        );
        assert_eq!(
            (env(sidecar, "INSTANCE"), env(sidecar, "LEVEL")),
            ("web.0".to_owned(), "0".to_owned())
        );
        let line = sidecar.command.as_ref().unwrap().value.clone().unwrap();
        assert!(line.ends_with(&format!(" {port} in {main}")), "{line}");
        assert!(sidecar.health_check.is_some() && sidecar.kill_policy.is_some());
    }
    let shared = tasks.iter().map(|task| {
        let volumes = &task.container.as_ref().unwrap().volumes;
        let shared = volumes.iter().find(|volume| volume.container_path == "shared").unwrap();
        shared.source.clone().unwrap().sandbox_path.unwrap()
    });
    let shared: Vec<_> = shared.collect();
    assert!(shared.iter().all(|one| *one == shared[0]));
}

#[tokio::test]
async fn a_pod_runs_with_all_required_tasks_and_ends_with_the_last() {
    let mut bench = Bench::start().await;
    bench.put(with_sidecars(1)).await;
    let tasks = tasks_of(&bench.groups_on(vec![big("o1", "a1")]).await);
    bench.says(&tasks[0], TaskState::TaskRunning);
    let first = bench.first(|one| one.sidecars.len() == 2).await;
    assert_eq!((first.state, first.ready), (State::Starting, false));
    bench.says(&tasks[1], TaskState::TaskRunning);
    bench.first(|one| one.ready && one.state == State::Running).await;
    // An optional sidecar may exit.
    bench.says(&tasks[2], TaskState::TaskFailed);
    let first = bench.first(|one| one.sidecars[1].state == State::Missing).await;
    assert!(first.ready);
    bench.master.calls_so_far(call::Type::Kill);
    bench.master.calls_so_far(call::Type::Revive);
    // A required one may not, even successfully.
    bench.says(&tasks[1], TaskState::TaskFinished);
    bench.kills(ids_of([&tasks[0]])).await;
    let first = bench.first(|one| !one.ready).await;
    assert_eq!(
        (first.state, first.task_id),
        (State::Ending, Some(tasks[0].task_id.value.clone()))
    );
    bench.says(&tasks[0], TaskState::TaskKilled);
    bench.master.call(call::Type::Revive).await;
    let first = bench.first(|one| one.task_id.is_none()).await;
    assert_eq!(
        first.last_exit.as_deref(),
        Some("sidecar tail terminated: TASK_FINISHED")
    );
    assert_eq!(first.failures, 1);
    let again = bench.groups_on(vec![big("o2", "a1")]).await;
    assert_ne!(again[0].executor.executor_id.value, tasks[0].task_id.value);
    assert_eq!(tasks_of(&again).len(), 3);
}

#[tokio::test]
async fn a_restarted_scheduler_reconciles_sidecars_and_kills_incomplete_pods() {
    let mut bench = Bench::start().await;
    bench.put(with_sidecars(2)).await;
    let tasks = tasks_of(&bench.groups_on(vec![big("o1", "a1")]).await);
    assert_eq!(tasks.len(), 6);
    for task in &tasks {
        bench.says(task, TaskState::TaskRunning);
    }
    bench.running("web", 2).await;
    bench.restart().await;
    let mut asked = Vec::new();
    while asked.is_empty() {
        let reconcile = bench.master.reconcile().await;
        asked.extend(reconcile.tasks.into_iter().map(|task| task.task_id.value));
    }
    asked.sort();
    let mut launched = ids_of(&tasks);
    launched.sort();
    assert_eq!(asked, launched);
    bench.master.calls_so_far(call::Type::Kill);
    for task in [&tasks[0], &tasks[1], &tasks[2], &tasks[3], &tasks[5]] {
        bench.says(task, TaskState::TaskRunning);
    }
    bench.first(|one| one.ready).await;
    bench.says(&tasks[4], TaskState::TaskGone);
    bench.kills(ids_of([&tasks[3], &tasks[5]])).await;
    let kept = bench.first(|one| one.ready).await;
    assert_eq!(kept.task_id, Some(tasks[0].task_id.value.clone()));
}

#[tokio::test]
async fn the_main_task_is_killed_before_its_sidecars() {
    let mut bench = Bench::start().await;
    bench.put(with_sidecars(1)).await;
    let tasks = tasks_of(&bench.groups_on(vec![big("o1", "a1")]).await);
    for task in &tasks {
        bench.says(task, TaskState::TaskRunning);
    }
    bench.running("web", 1).await;
    bench.master.calls_so_far(call::Type::Kill);
    bench.services.remote().remove("web").await.unwrap();
    bench.kills(ids_of([&tasks[0]])).await;
    bench.says(&tasks[0], TaskState::TaskFinished);
    bench.kills(ids_of(&tasks[1..])).await;
    bench.says(&tasks[1], TaskState::TaskKilled);
    bench.says(&tasks[2], TaskState::TaskKilled);
    let gone = |catalogue: &proffer_services::Catalogue| catalogue.services.is_empty();
    bench.services.remote().wait_for(gone).await.unwrap();
}

/// The master counts each task of a group against the demand, here against that of the smaller service.
#[tokio::test]
async fn demand_is_declared_again_after_a_group_is_launched() {
    let mut bench = Bench::start().await;
    let mut small = ServiceSpec::command("small", "x");
    small.constraints = vec![Constraint::new("rack", Operator::Like("r1".to_owned()))];
    bench.put(small).await;
    bench.demand().await;
    bench.put(with_sidecars(1)).await;
    let before = bench.demand().await;
    assert_eq!(before.requests.len(), 2);
    assert!(!bench.groups_on(vec![big("o1", "a1")]).await.is_empty());
    let after = bench.demand().await;
    assert_eq!(after.requests, before.requests[..1]);
}

#[test]
fn stored_sidecar_checks_headers_and_secret_changes_are_read_and_written_whole() {
    fn assert_round_trip<T: serde::Serialize + serde::de::DeserializeOwned>(text: &str) {
        let stored: serde_json::Value = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::json!(serde_json::from_str::<T>(text).unwrap()), stored);
    }
    assert_round_trip::<proffer_services::versions::Versions>(include_str!("service-with-headers.json"));
    assert_round_trip::<proffer_services::versions::Versions>(include_str!("service-with-container-options.json"));
    assert_round_trip::<proffer_services::plan::Launch>(include_str!("launch-with-sidecar-readiness.json"));
}
