//! Tests of the scheduler's reaction to the masters' agent list.

use proffer_sdk::proto::v1::master::response::{GetAgents, get_agents};
use proffer_sdk::proto::v1::{AgentInfo, master};
use proffer_services::Catalogue;

use super::*;

fn agent(id: &str, active: bool) -> get_agents::Agent {
    get_agents::Agent {
        agent_info: AgentInfo {
            id: Some(id.into()),
            hostname: id.to_owned(),
            ..AgentInfo::default()
        },
        active,
        total_resources: big("o", id).resources,
        ..get_agents::Agent::default()
    }
}

fn say(master: &FakeMaster, agents: &[(&str, bool)]) {
    list(master, agents.iter().map(|(id, active)| agent(id, *active)).collect());
}

fn list(master: &FakeMaster, agents: Vec<get_agents::Agent>) {
    let answer = master::Response {
        r#type: Some(master::response::Type::GetAgents.into()),
        get_agents: Some(GetAgents {
            agents,
            ..GetAgents::default()
        }),
        ..master::Response::default()
    };
    master.answer_operator(master::call::Type::GetAgents, answer);
}

pub(super) async fn waits(bench: &Bench, wanted: impl Fn(&Catalogue) -> bool) -> Catalogue {
    let remote = bench.services.remote();
    let found = tokio::time::timeout(Duration::from_secs(30), remote.wait_for(wanted)).await;
    found.unwrap_or_else(|_| panic!("{:#?}", remote.catalogue())).unwrap()
}

fn hosts(catalogue: &Catalogue) -> Vec<String> {
    catalogue
        .endpoints()
        .into_iter()
        .map(|endpoint| endpoint.host)
        .collect()
}

#[tokio::test]
#[ignore = "run by .ci/run services"]
async fn endpoints_on_a_silent_agent_are_left_out_unless_most_agents_are_silent() {
    let mut bench = Bench::start().await;
    say(&bench.master, &[("a1", true), ("a2", true), ("a3", true)]);
    let mut spec = web(3);
    spec.constraints = vec![Constraint::new("hostname", Operator::Unique)];
    bench.put(spec).await;
    bench
        .master
        .offers(vec![big("o1", "a1"), big("o2", "a2"), big("o3", "a3")]);
    for _ in 0..3 {
        let operations = bench.master.accept().await.operations;
        let launches = operations.into_iter().filter_map(|operation| operation.launch);
        for task in launches.flat_map(|launch| launch.task_infos) {
            bench.says(&task, TaskState::TaskRunning);
        }
    }
    bench.running("web", 3).await;
    assert_eq!(bench.services.remote().catalogue().endpoints().len(), 3);

    say(&bench.master, &[("a1", false), ("a2", true), ("a3", true)]);
    let catalogue = waits(&bench, |catalogue| catalogue.endpoints().len() == 2).await;
    assert!(!hosts(&catalogue).contains(&"a1".to_owned()) && catalogue.outage.is_none());

    say(&bench.master, &[("a1", false), ("a2", false), ("a3", false)]);
    let catalogue = waits(&bench, |catalogue| catalogue.outage.is_some()).await;
    assert_eq!(catalogue.endpoints().len(), 3);
    let (_, service) = ask(&bench.services, "GET /v1/services/web", "").await;
    assert_eq!(service["outage"]["silent"], 3);

    say(&bench.master, &[("a1", true), ("a2", true), ("a3", true)]);
    waits(&bench, |catalogue| catalogue.outage.is_none()).await;
}

#[tokio::test]
#[ignore = "run by .ci/run services"]
async fn the_last_endpoint_on_a_silent_agent_is_kept_but_not_counted_as_ready() {
    let mut bench = Bench::start().await;
    say(&bench.master, &[("a1", true), ("a2", true)]);
    bench
        .put(ServiceSpec {
            ports: Vec::new(),
            ..web(1)
        })
        .await;
    let task = bench.launch_on(vec![big("o1", "a1")]).await.remove(0);
    bench.says(&task, TaskState::TaskRunning);
    bench.running("web", 1).await;
    say(&bench.master, &[("a1", false), ("a2", true)]);
    waits(&bench, |catalogue| catalogue.services["web"].instances[0].silent).await;
    let (_, service) = ask(&bench.services, "GET /v1/services/web", "").await;
    assert!(service["ready"] == 0 && service["instances"][0]["ready"] == true);
    let why = "its agent a1 is unresponsive; it stays in discovery because no other instance is ready";
    assert_eq!(service["instances"][0]["waits_for"], why);
}

#[tokio::test]
async fn endpoints_follow_an_agent_to_its_new_address_also_after_a_takeover() {
    let mut bench = Bench::start().await;
    bench.put(web(1)).await;
    let task = bench.launch_on(vec![big("o1", "127.0.0.2")]).await.remove(0);
    bench.says(&task, TaskState::TaskRunning);
    let mut moved = agent("127.0.0.2", true);
    moved.agent_info.hostname = "127.0.0.3".to_owned();
    list(&bench.master, vec![moved]);
    waits(&bench, |catalogue| hosts(catalogue) == ["127.0.0.3"]).await;
    bench.master.follow(None);
    bench.take_over().await;
    let catalogue = bench.services.remote().catalogue();
    let instances = &catalogue.services["web"].instances;
    assert_eq!((instances.len(), instances[0].host.as_str()), (1, "127.0.0.3"));
}

#[tokio::test]
async fn a_pending_instance_reports_its_reason() {
    let bench = Bench::start().await;
    say(&bench.master, &[("a1", true), ("a2", true), ("a3", false)]);
    bench.master.answer_operator(
        master::call::Type::GetQuota,
        master::Response {
            r#type: Some(master::response::Type::GetQuota.into()),
            get_quota: Some(master::response::GetQuota::default()),
            ..master::Response::default()
        },
    );
    let mut spec = web(2);
    spec.cpus = 9.0;
    bench.put(spec).await;
    let (status, service) = ask(&bench.services, "GET /v1/services/web", "").await;
    let expected = "3 agents: 2 have less than 9 cpus free (largest 8), 1 is disconnected; no agent is that large";
    assert_eq!(
        (status, service["instances"][1]["waits_for"].as_str()),
        (200, Some(expected))
    );
    let (_, plan) = ask(
        &bench.services,
        "POST /v1/services/web/plan",
        "{id: web, command: 'exec ./web', cpus: 9}",
    )
    .await;
    assert_eq!(
        (plan["without_place"].as_u64(), plan["obstacles"].as_str()),
        (Some(2), Some(expected))
    );
}
