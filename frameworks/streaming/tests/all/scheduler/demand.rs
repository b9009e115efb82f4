//! The demand that jobs declare, and the task fields of their workers.

use proffer_sdk::RequestOptions;
use proffer_sdk::proto::demand::is_long_running;
use proffer_sdk::proto::resources::Resources;
use proffer_sdk::proto::v1::master::response::{GetAgents, get_agents::Agent};
use proffer_sdk::proto::v1::{AgentInfo, Request, master};
use serde_json::{Value, json};

use super::*;

impl Cluster {
    /// Waits for a REQUEST for which `is_wanted` returns true.
    async fn requests(&mut self, is_wanted: impl Fn(&[Request]) -> bool) -> Vec<Request> {
        loop {
            let requests = self.master.call(call::Type::Request).await.request.unwrap().requests;
            let mut options = requests.iter().flat_map(RequestOptions::read);
            if options.all(|options| options.workload_size.is_none()) && is_wanted(&requests) {
                return requests;
            }
        }
    }

    /// Waits for the request of one gang that avoids these agents, and returns its id.
    async fn gang_request(&mut self, count: u32, avoided: &[&str]) -> String {
        let is_wanted = |requests: &[Request]| {
            let [request] = requests else { return false };
            let options = RequestOptions::read(request).unwrap();
            let avoid = options.avoid.iter().map(|agent| agent.value.as_str());
            options.gang && request.count() == count && avoid.eq(avoided.iter().copied())
        };
        let requests = self.requests(is_wanted).await;
        RequestOptions::read(&requests[0]).unwrap().id.unwrap()
    }

    /// An offer of an agent for one worker of a request.
    fn dedicated(&mut self, agent: &str, request: &str) -> Offer {
        self.offers += 1;
        let offer = testing::offer(&format!("o{}", self.offers), agent, 0.5, 256.0, self.port..=self.port);
        testing::dedicated(offer, request)
    }

    async fn http(&self, method: &str, body: Option<&Value>) -> Value {
        let address = self.handle.as_ref().unwrap().control().to_string();
        let mut request = proffer_http::client::Request::new(method, &address, "/v1/jobs/clicks");
        if let Some(body) = body {
            request = request.json(body);
        }
        let answer = request.send().await.unwrap();
        assert!(answer.status.is_success(), "{answer:?}");
        answer.json().unwrap()
    }
}

fn run(spec: &str) -> Change {
    Change::Run(Box::new(JobSpec::from_yaml(spec).unwrap()))
}

#[tokio::test]
async fn a_job_is_one_gang_request_and_accepts_its_dedicated_offers() {
    let mut cluster = Cluster::start().await;
    cluster.change(run(CLICKS)).await.unwrap();
    let id = cluster.gang_request(2, &[]).await;
    let offers = vec![cluster.dedicated(HOST, &id), cluster.dedicated("127.0.0.2", &id)];
    let stale = cluster.dedicated("127.0.0.3", "removed.1");
    cluster.master.offers([vec![stale.clone()], offers.clone()].concat());
    let accept = cluster.master.accept().await;
    assert!(accept.offer_ids.iter().eq(offers.iter().map(|offer| &offer.id)));
    let members = accept.gang.unwrap().members;
    assert!(members.len() == 2 && members.iter().all(|task| is_long_running(task.labels.as_ref())));
    assert_eq!(cluster.master.decline().await.offer_ids, [stale.id]);
    cluster.requests(<[Request]>::is_empty).await;
}

#[tokio::test]
async fn a_job_that_fails_to_start_asks_for_another_agent() {
    let mut cluster = Cluster::start().await;
    let first = cluster.run("{name: clicks, program: [./clicks]}", 1).await;
    cluster.requests(<[Request]>::is_empty).await;
    cluster.update(&first[0], TaskState::TaskFailed, "exited with code 71");
    let id = cluster.gang_request(1, &[HOST]).await;
    let offer = cluster.dedicated("127.0.0.2", &id);
    cluster.master.offers(vec![offer]);
    assert_eq!(cluster.launched().await[0].agent_id.value, "127.0.0.2");
}

#[tokio::test]
async fn an_agent_that_the_master_cannot_rule_out_is_declined_and_avoided() {
    let mut cluster = Cluster::start().await;
    let spec = json!({"name": "clicks", "program": ["./clicks"], "constraints": [["@agent", "UNLIKE", HOST]]});
    cluster.http("PUT", Some(&spec)).await;
    let id = cluster.gang_request(1, &[]).await;
    let offer = cluster.dedicated(HOST, &id);
    cluster.master.offers(vec![offer.clone()]);
    assert_eq!(cluster.master.decline().await.offer_ids, [offer.id]);
    cluster.gang_request(1, &[HOST]).await;
}

#[tokio::test]
async fn an_older_master_gets_the_demand_of_one_role_at_a_time() {
    let mut cluster = Cluster::with_older_master().await;
    let other = run("{name: other, role: other, program: [./other], workers: 3}");
    cluster.remote().change("other", other).await.unwrap().unwrap();
    cluster.change(run(CLICKS)).await.unwrap();
    for count in [2, 3, 2] {
        let is_wanted = |requests: &[Request]| {
            assert!(requests.len() <= 1, "{requests:?}");
            requests.iter().any(|request| request.count() == count)
        };
        cluster.requests(is_wanted).await;
    }
}

#[tokio::test]
async fn task_fields_reach_the_workers_and_outlive_the_scheduler() {
    let mut cluster = Cluster::start().await;
    let mut spec = json!({
        "name": "clicks", "program": ["./clicks"], "mem": "0.25GiB", "disk": "1GiB", "gpus": 1,
        "limits": {"mem": "1GiB"}, "volumes": ["/srv/a", {"host": "/srv/b", "path": "b"}],
    });
    cluster.http("PUT", Some(&spec)).await;
    let id = cluster.gang_request(1, &[]).await;
    let mut offer = cluster.dedicated(HOST, &id);
    for (name, amount) in [("gpus", 1.0), ("disk", 1_024.0)] {
        let mut resource = proffer_sdk::operations::scalar(name, amount);
        resource.allocation_info = offer.resources[0].allocation_info.clone();
        offer.resources.push(resource);
    }
    cluster.master.offers(vec![offer]);
    let check = |task: &TaskInfo, mem_limit: f64| {
        let resources = Resources::from_wire(&task.resources).unwrap();
        let amounts = ["mem", "disk", "gpus"].map(|name| resources.scalar(name).as_f64());
        assert_eq!((amounts, task.limits["mem"].value), ([256.0, 1_024.0, 1.0], mem_limit));
        let volumes = &task.container.as_ref().unwrap().volumes;
        assert!(volumes.iter().map(|volume| &volume.container_path).eq(["b", "/srv/a"]));
    };
    let first = cluster.launched().await;
    check(&first[0], 1_024.0);
    cluster.until_running(&first, 1).await;

    cluster.fail_over().await;
    cluster.until_running(&first, 1).await;
    assert_eq!(cluster.http("GET", None).await["worker_options"]["gpus"], 1);
    cluster.change(Change::Restart(None)).await.unwrap();
    cluster.wait("it to stop", |job| job.phase == JobPhase::Stopping).await;
    cluster.write(|current| current.ended = Some(Ended::Savepoint)).await;
    let second = cluster.launched().await;
    check(&second[0], 1_024.0);
    cluster.until_running(&second, 2).await;

    // A new limit restarts the workers in place.
    spec["limits"]["mem"] = "2GiB".into();
    cluster.http("PUT", Some(&spec)).await;
    cluster.wait("it to stop", |job| job.phase == JobPhase::Stopping).await;
    cluster.write(|current| current.ended = Some(Ended::Savepoint)).await;
    let third = cluster.launched().await;
    check(&third[0], 2_048.0);
    cluster.until_running(&third, 3).await;

    // More GPUs need new placements.
    spec["gpus"] = 2.into();
    cluster.http("PUT", Some(&spec)).await;
    let gpus = |request: &Request| {
        Resources::from_wire(&request.resources)
            .unwrap()
            .scalar("gpus")
            .as_f64()
    };
    cluster
        .requests(|requests| requests.iter().any(|request| gpus(request) == 2.0))
        .await;
}

#[tokio::test]
#[ignore = "run by .ci/run streaming"]
async fn a_waiting_job_reports_its_obstacles_without_any_offer() {
    let cluster = Cluster::start().await;
    let agent = |name: &str, resources: &str, disk_full: bool| Agent {
        agent_info: AgentInfo {
            id: Some(name.into()),
            hostname: name.to_owned(),
            ..AgentInfo::default()
        },
        active: true,
        disk_full: Some(disk_full),
        total_resources: Resources::parse(resources).unwrap().to_wire(),
        ..Agent::default()
    };
    let (small, large) = ("cpus:4;mem:4096;ports:[1-9]", "cpus:64;mem:4096;ports:[1-9]");
    let agents = vec![
        agent("a", small, false),
        agent("b", large, true),
        agent("c", large, false),
    ];
    let answer = master::Response {
        get_agents: Some(GetAgents {
            agents,
            ..GetAgents::default()
        }),
        ..master::Response::default()
    };
    cluster.master.answer_operator(master::call::Type::GetAgents, answer);
    let spec = json!({
        "name": "clicks", "program": ["./clicks"], "workers": 3, "cpus": 6, "constraints": [["hostname", "UNLIKE", "c"]],
    });
    cluster.http("PUT", Some(&spec)).await;
    let job = cluster.wait("a reason", |job| job.shortfall.is_some()).await;
    let reason = job.shortfall.unwrap();
    for part in [
        "3 workers: ",
        "1 has less than 6 cpus free (largest 4)",
        "1 has a full disk",
        "1 does not satisfy [hostname, UNLIKE, c]",
    ] {
        assert!(reason.contains(part), "{reason}");
    }
    assert!(!reason.contains("that large"), "{reason}");

    let answer = master::Response {
        get_agents: Some(GetAgents {
            agents: vec![agent("a", small, false)],
            ..GetAgents::default()
        }),
        ..master::Response::default()
    };
    cluster.master.answer_operator(master::call::Type::GetAgents, answer);
    let is_too_large = |reason: &str| reason.ends_with("; no agent is that large");
    cluster
        .wait("the remark on its size", |job| {
            job.shortfall.as_deref().is_some_and(is_too_large)
        })
        .await;
}

impl Cluster {
    /// Sets the versions of the agents `a`, `b` and `c`.
    fn set_releases(&self, versions: [&str; 3]) {
        let agent = |(name, version): (&str, &str)| Agent {
            agent_info: AgentInfo {
                id: Some(name.into()),
                hostname: name.to_owned(),
                ..AgentInfo::default()
            },
            active: true,
            version: version.to_owned(),
            total_resources: Resources::parse("cpus:0.5;mem:256;ports:[1-9]").unwrap().to_wire(),
            ..Agent::default()
        };
        let agents = ["a", "b", "c"].into_iter().zip(versions).map(agent).collect();
        let answer = master::Response {
            get_agents: Some(GetAgents {
                agents,
                ..GetAgents::default()
            }),
            ..master::Response::default()
        };
        self.master.answer_operator(master::call::Type::GetAgents, answer);
    }

    async fn run_sql(&self, workers: usize) {
        let sql = "CREATE SOURCE s (n BIGINT) WITH (connector = 'generator');
                   CREATE SINK o WITH (connector = 'blackhole') AS SELECT n FROM s";
        let spec = json!({"name": "clicks", "sql": sql, "workers": workers, "store": "/shared"});
        self.http("PUT", Some(&spec)).await;
    }

    /// Offers agents with the loopback address, and returns the launched tasks.
    async fn launch_on(&mut self, agents: &[&str], request: &str) -> Vec<TaskInfo> {
        let mut offers = Vec::from_iter(agents.iter().map(|agent| self.dedicated(agent, request)));
        offers.iter_mut().for_each(|offer| offer.hostname = HOST.to_owned());
        self.master.offers(offers);
        self.launched().await
    }
}

const OLD: &str = "0.1.9+0a1b2c3d";
const NEW: &str = "0.1.10";

#[tokio::test]
#[ignore = "run by .ci/run streaming"]
async fn during_an_upgrade_a_job_restarts_on_agents_of_one_release() {
    let mut cluster = Cluster::start().await;
    cluster.set_releases([OLD, OLD, NEW]);
    cluster.run_sql(2).await;
    cluster.gang_request(2, &["a", "b"]).await;
    let names_releases = |job: &JobStatus| job.shortfall.iter().any(|text| text.contains("on another release"));
    cluster.wait("the reason", names_releases).await;

    // The new release lacks room, so the old one gets its turn.
    let request = cluster.gang_request(2, &["c"]).await;
    let tasks = cluster.launch_on(&["a", "b"], &request).await;
    cluster.until_running(&tasks, 1).await;

    cluster.set_releases([OLD, NEW, NEW]);
    cluster.fail_over().await;
    cluster.until_running(&tasks, 1).await;
    cluster.update(&tasks[0], TaskState::TaskFailed, "killed");
    let request = cluster.gang_request(2, &["a"]).await;
    let tasks = cluster.launch_on(&["a", "b", "c"], &request).await;
    assert!(tasks.iter().all(|task| task.agent_id.value != "a"));
}

#[tokio::test]
#[ignore = "run by .ci/run streaming"]
async fn a_snapshot_goes_to_an_older_release_only_after_a_downgrade() {
    let mut cluster = Cluster::start().await;
    cluster.set_releases([OLD, NEW, NEW]);
    cluster.run_sql(1).await;
    let request = cluster.gang_request(1, &[]).await;
    let tasks = cluster.launch_on(&["b"], &request).await;
    cluster.until_running(&tasks, 1).await;
    cluster
        .write(|entry| {
            entry.epoch = 1;
            entry.manifest = Some("clicks/attempt-1/manifest-1.json".to_owned());
        })
        .await;

    cluster.set_releases([OLD, OLD, NEW]);
    cluster.fail_over().await;
    cluster.until_running(&tasks, 1).await;
    cluster.wait("the commit", |job| job.committed == 1).await;
    cluster.update(&tasks[0], TaskState::TaskFailed, "killed");
    cluster.gang_request(1, &["a", "b"]).await;
    cluster.set_releases([OLD; 3]);
    cluster.gang_request(1, &[]).await;
}
