//! Services and streaming jobs in a cluster whose every free CPU goes to another team's endless batch tasks.

use anyhow::{Context as _, ensure};
use proffer_proto::resources::Resources;
use proffer_proto::v1::{Task, TaskState};
use proffer_tests::{Cluster, require_isolation, until};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::schedulers::{Kind, Server};
use super::{BACKLOG, SLEEP};
use crate::{administer, proffer, succeed};

const AGENT_CPUS: f64 = 2.0;

struct FullCluster {
    cluster: Cluster,
    masters: String,
    kind: Kind,
    scheduler: Server,
    backlog: Server,
}

impl FullCluster {
    async fn start(name: &str, kind: Kind, masters: usize) -> anyhow::Result<Self> {
        let builder = Cluster::builder(name)
            .masters(masters)
            .agents(2)
            .cpus(AGENT_CPUS)
            .mem(2048)
            .disk(256);
        let builder = builder.role(kind.role()).role(BACKLOG).default_offer_patience();
        let mut cluster = builder.start().await?;
        Ok(Self {
            masters: cluster.addresses(),
            kind,
            scheduler: Server::start(&mut cluster, kind, kind.role(), kind.role()).await?,
            backlog: Server::start(&mut cluster, Kind::Jobs, BACKLOG, BACKLOG).await?,
            cluster,
        })
    }

    /// Starts the workload `shop`, and fills the rest of the cluster. Returns the workload's tasks.
    async fn deploy(&mut self, count: usize, fields: Value) -> anyhow::Result<Vec<Task>> {
        self.scheduler.submit("shop", SLEEP, &fields).await?;
        let tasks = self.replaced(&[], count).await?;
        self.backlog.submit_backlog(BACKLOG, 0.5).await?;
        self.until_full().await?;
        Ok(tasks)
    }

    async fn running(&mut self, name: &str) -> Vec<Task> {
        // The masters do not answer during an election.
        let mut tasks = self.cluster.operator().get_tasks().await.unwrap_or_default().tasks;
        tasks.retain(|task| task.state() == TaskState::TaskRunning && task.task_id.value.starts_with(name));
        tasks
    }

    async fn until_full(&mut self) -> anyhow::Result<()> {
        until("a full cluster", async || {
            let mut used = Resources::new();
            for task in self.running("").await {
                used += Resources::from_wire(&task.resources)?;
            }
            Ok(used.cpus().as_f64() == 2.0 * AGENT_CPUS)
        })
        .await
    }

    /// Waits until `shop` has `count` running tasks, and none of the `old` ones.
    async fn replaced(&mut self, old: &[Task], count: usize) -> anyhow::Result<Vec<Task>> {
        let mut tasks = Vec::new();
        until(
            &format!("{count} tasks of shop, without {} old ones", old.len()),
            async || {
                tasks = self.running("shop").await;
                let is_new = |task: &Task| old.iter().all(|old| old.task_id != task.task_id);
                Ok(tasks.len() == count && tasks.iter().all(is_new))
            },
        )
        .await?;
        Ok(tasks)
    }

    async fn run(&self, line: &str) -> anyhow::Result<String> {
        Ok(succeed(&self.masters, &Vec::from_iter(line.split(' '))).await?.0)
    }

    async fn kill(&self, task: &Task) -> anyhow::Result<()> {
        self.run(&format!("kill {}", task.task_id)).await.map(drop)
    }

    async fn lose_leader_and_scheduler(&mut self) -> anyhow::Result<()> {
        self.scheduler.process.kill();
        self.cluster.kill_leader().await?;
        self.scheduler = Server::start(&mut self.cluster, self.kind, self.kind.role(), "standby").await?;
        Ok(())
    }

    /// Checks that the resources of `shop` go to the batch tasks once it is removed.
    async fn remove_and_stop(mut self) -> anyhow::Result<()> {
        self.scheduler.remove("shop").await?;
        self.replaced(&[], 0).await?;
        self.until_full().await?;
        self.stop().await
    }

    async fn stop(self) -> anyhow::Result<()> {
        self.scheduler.stop().await?;
        self.backlog.stop().await?;
        self.cluster.stop().await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run frameworks"]
async fn an_instance_keeps_its_place_through_its_backoff_an_election_and_a_takeover() -> anyhow::Result<()> {
    require_isolation!();
    let mut full = FullCluster::start("full_backoff", Kind::Services, 3).await?;
    let fields = json!({
        "cpus": 0.5, "ports": [{"name": "http"}],
        "sidecars": [{"name": "tail", "command": SLEEP, "cpus": 0.5, "mem": 32}],
        "backoff": {"initial_ms": 600_000, "max_ms": 600_000, "reset_after_seconds": 600},
    });
    let old = full.deploy(2, fields).await?;
    // Another service of the team wants the same resources, and comes first in the alphabet.
    full.scheduler.submit("rival", SLEEP, &json!({"cpus": 1})).await?;
    administer(&full.masters, &["quota", "set", "services", "--limit", "cpus:3"]).await?;

    full.kill(&old[0]).await?;
    until("the quota to include the hold", async || {
        let quotas: Value = serde_json::from_str(&full.run("quota ls -o json").await?)?;
        Ok(quotas[0]["offered"]["cpus"] == 1.0 && full.run("service show shop").await?.contains("it restarts in"))
    })
    .await?;
    full.lose_leader_and_scheduler().await?;
    full.replaced(&old, 2).await?;
    full.remove_and_stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run frameworks"]
async fn a_service_with_a_fixed_port_is_updated_and_rolled_back_in_place() -> anyhow::Result<()> {
    update_and_roll_back("full_rollback", json!([])).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run frameworks"]
async fn a_reservation_shrinks_only_when_its_update_is_done() -> anyhow::Result<()> {
    update_and_roll_back("full_volume", json!([{"persistent": {"size": 8}, "path": "data"}])).await
}

async fn update_and_roll_back(name: &str, volumes: Value) -> anyhow::Result<()> {
    require_isolation!();
    let mut full = FullCluster::start(name, Kind::Services, 1).await?;
    let ports = json!([{"name": "http", "port": full.cluster.ports(0).1}]);
    let fields = json!({
        "cpus": 1, "ports": ports, "volumes": volumes, "update": {"min_ready_seconds": 3}, "backoff": {"initial_ms": 10},
    });
    full.deploy(1, fields).await?;
    full.run("service update shop --set env.MODE=new --wait 60").await?;

    let old = full.running("shop").await;
    let smaller_and_broken = "service update shop --set cpus=0.5 --set command=/bin/false --wait 60";
    let outcome = proffer(&full.masters, &Vec::from_iter(smaller_and_broken.split(' '))).await?;
    ensure!(!outcome.status.success(), "{outcome:?}");
    let restored = full.replaced(&old, 1).await?;
    assert_eq!(Resources::from_wire(&restored[0].resources)?.cpus().as_f64(), 1.0);

    full.run("service update shop --set cpus=0.5 --wait 60").await?;
    full.until_full().await?;

    // It can grow only on its own agent, where a batch task has to make room.
    administer(&full.masters, &["quota", "set", "services", "--guarantee", "cpus:1"]).await?;
    full.run("service update shop --set cpus=1 --wait 90").await?;
    full.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run frameworks"]
async fn a_per_agent_service_keeps_its_places_while_it_has_no_scheduler() -> anyhow::Result<()> {
    require_isolation!();
    let mut full = FullCluster::start("full_per_agent", Kind::Services, 1).await?;
    let old = full.deploy(2, json!({"cpus": 1, "instances": "per-agent"})).await?;
    full.scheduler.process.kill();
    for task in &old {
        full.kill(task).await?;
    }
    full.replaced(&[], 0).await?;
    full.scheduler = Server::start(&mut full.cluster, full.kind, full.kind.role(), "standby").await?;
    full.replaced(&old, 2).await?;
    full.remove_and_stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run frameworks"]
async fn a_streaming_job_is_updated_in_place_or_keeps_running() -> anyhow::Result<()> {
    require_isolation!();
    let mut full = FullCluster::start("full_stream_update", Kind::Streaming, 1).await?;
    let script = full.cluster.local().directory().join("shop.sql");
    std::fs::write(
        &script,
        "CREATE SOURCE numbers (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rate = 1);
         CREATE SINK printed WITH (connector = 'print') AS SELECT n FROM numbers;",
    )?;
    let job = format!("{} --workers 2", script.display());
    full.run(&format!("stream run {job} --cpus 1 --mem 256 --detach"))
        .await?;
    let old = full.replaced(&[], 2).await?;
    full.backlog.submit_backlog(BACKLOG, 0.5).await?;
    full.until_full().await?;

    let too_large = format!("stream update {job} --cpus 1.5 --mem 256 --wait 6");
    let outcome = proffer(&full.masters, &Vec::from_iter(too_large.split(' '))).await?;
    ensure!(!outcome.status.success(), "{outcome:?}");
    until("the reason", async || {
        Ok(full
            .run("stream show shop")
            .await?
            .contains("the old workers keep running"))
    })
    .await?;
    assert_eq!(full.running("shop").await.len(), 2);

    full.run(&format!("stream update {job} --cpus 1 --mem 300 --wait 60"))
        .await?;
    full.replaced(&old, 2).await?;
    full.remove_and_stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run frameworks"]
async fn an_update_without_room_waits_and_names_the_setting_that_completes_it() -> anyhow::Result<()> {
    require_isolation!();
    let mut full = FullCluster::start("full_update", Kind::Services, 1).await?;
    let mut old = full.deploy(3, json!({"cpus": 0.5, "instances": 3})).await?;
    for mut policy in [
        json!({}),
        json!({"canary": {"count": 2, "watch_seconds": 0}}),
        json!({"strategy": "blue-green", "retire_after_seconds": 1}),
    ] {
        policy["min_ready_seconds"] = 0.into();
        let fields = json!({"cpus": 0.5, "instances": 3, "update": policy, "env": {"OLD": old[0].task_id.value}});
        full.scheduler.submit("shop", SLEEP, &fields).await?;
        let mut remedy = None;
        until("the remedy", async || {
            let shown = full.run("service show shop").await?;
            let mut commands = shown.split('`').filter_map(|part| part.strip_prefix("proffer "));
            remedy = commands
                .find(|command| command.contains("minimum_healthy"))
                .map(str::to_owned);
            Ok(remedy.is_some())
        })
        .await?;
        assert_eq!(full.running("shop").await.len(), 3);

        let remedy = remedy.context("a remedy")?;
        full.run(&format!("{remedy} --wait 60")).await.context(policy)?;
        old = full.replaced(&old, 3).await?;
    }
    full.run("service scale shop 1 --wait 60").await?;
    full.replaced(&[], 1).await?;
    full.until_full().await?;
    full.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run frameworks"]
async fn a_streaming_job_keeps_all_its_workers_through_crashes_an_election_and_a_takeover() -> anyhow::Result<()> {
    require_isolation!();
    let mut full = FullCluster::start("full_stream", Kind::Streaming, 3).await?;
    let mut old = full.deploy(3, json!({"cpus": 1, "workers": 3})).await?;
    for worker in 0..2 {
        full.kill(&old[worker]).await?;
        old = full.replaced(&old, 3).await?;
    }

    full.scheduler.process.signal(Signal::STOP);
    full.kill(&old[0]).await?;
    full.replaced(&[], 2).await?;
    full.lose_leader_and_scheduler().await?;
    full.replaced(&old, 3).await?;
    full.remove_and_stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run frameworks"]
async fn a_guarantee_outlives_the_host_on_which_it_was_used() -> anyhow::Result<()> {
    require_isolation!();
    for kind in [Kind::Services, Kind::Streaming] {
        let mut full = FullCluster::start(&format!("full_lost_{}", kind.role()), kind, 1).await?;
        administer(
            &full.masters,
            &["quota", "set", kind.role(), "--guarantee", "cpus:1;mem:32"],
        )
        .await?;
        let old = full.deploy(1, json!({"cpus": 1})).await?;

        full.cluster.expect_error("the master rejected this agent");
        let lost = &old[0].agent_id;
        administer(&full.masters, &["agents", "gone", &lost.value]).await?;
        full.replaced(&old, 1).await?;
        let shown = full.backlog.ask("GET", &format!("/v1/jobs/{BACKLOG}"), "").await?;
        assert_eq!(shown["tasks"]["failed"], 0, "{shown}");
        full.stop().await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run frameworks"]
async fn a_guarantee_preempts_on_an_agent_that_the_scheduler_has_declined_for_a_moment() -> anyhow::Result<()> {
    require_isolation!();
    let mut full = FullCluster::start("full_replace", Kind::Services, 1).await?;
    let fields = json!({
        "cpus": 0.5, "instances": 2, "constraints": [["@agent", "UNIQUE"]],
        "volumes": [{"persistent": {"size": 8}, "path": "data"}],
    });
    let mut old = full.deploy(2, fields).await?;
    old.retain(|task| task.task_id.value.starts_with("shop.0."));
    let agent = &old[0].agent_id.value;

    // The scheduler declines a reactivated agent until it has listed the agents again, so a batch task takes the room.
    administer(&full.masters, &["agents", "deactivate", agent]).await?;
    full.kill(&old[0]).await?;
    until("the scheduler to notice the deactivation", async || {
        Ok(full.run("service show shop").await?.contains("deactivated"))
    })
    .await?;
    full.run("service replace shop.0 --destroy-volumes").await?;
    administer(&full.masters, &["agents", "reactivate", agent]).await?;
    full.until_full().await?;

    administer(&full.masters, &["quota", "set", "services", "--guarantee", "cpus:1"]).await?;
    full.replaced(&old, 2).await?;
    full.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run frameworks"]
async fn a_guarantee_preempts_for_a_new_member_while_another_one_keeps_crashing() -> anyhow::Result<()> {
    require_isolation!();
    let mut full = FullCluster::start("full_crash_loop", Kind::Services, 1).await?;
    let fields = json!({
        "cpus": 0.5, "constraints": [["@agent", "UNIQUE"]], "volumes": [{"persistent": {"size": 8}, "path": "data"}],
        "backoff": {"initial_ms": 10, "max_ms": 500},
    });
    let first = full.deploy(1, fields).await?.remove(0);

    // The guarantee keeps room beside the first member, which is offered with each restart but useless to the second.
    administer(&full.masters, &["quota", "set", "services", "--guarantee", "cpus:1.5"]).await?;
    let mut neighbours = full.running(BACKLOG).await;
    neighbours.retain(|task| task.agent_id == first.agent_id);
    full.kill(&neighbours[0]).await?;
    full.run("service scale shop 2").await?;

    until("the second member", async || {
        for task in full.running("shop.0.").await {
            // The task may have terminated already.
            proffer(&full.masters, &["kill", &task.task_id.value]).await?;
        }
        Ok(!full.running("shop.1.").await.is_empty())
    })
    .await?;
    full.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run frameworks"]
async fn a_guarantee_preempts_a_gang_without_a_time_limit() -> anyhow::Result<()> {
    require_isolation!();
    let mut full = FullCluster::start("full_gang", Kind::Services, 1).await?;
    let gang = json!({"cpus": 1, "gang": 4, "retries": 0, "time_limit": null});
    until("the gang to be accepted", async || {
        Ok(full.backlog.submit(BACKLOG, SLEEP, &gang).await.is_ok())
    })
    .await?;
    full.until_full().await?;

    administer(&full.masters, &["quota", "set", "services", "--guarantee", "cpus:1"]).await?;
    full.scheduler.submit("shop", SLEEP, &json!({"cpus": 1})).await?;
    full.replaced(&[], 1).await?;

    administer(&full.masters, &["quota", "rm", "services"]).await?;
    full.remove_and_stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run frameworks"]
async fn a_reservation_on_a_drained_agent_does_not_use_up_the_guarantee() -> anyhow::Result<()> {
    require_isolation!();
    let mut full = FullCluster::start("full_drained_volume", Kind::Services, 3).await?;
    administer(&full.masters, &["quota", "set", "services", "--guarantee", "cpus:1"]).await?;
    let fields = json!({"cpus": 1, "volumes": [{"persistent": {"size": 8}, "path": "data"}]});
    let old = full.deploy(1, fields).await?;

    administer(&full.masters, &["agents", "drain", &old[0].agent_id.value]).await?;
    full.run("service replace shop.0 --destroy-volumes").await?;
    full.cluster.kill_leader().await?;
    full.replaced(&old, 1).await?;
    full.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run frameworks"]
async fn a_guarantee_preempts_for_an_instance_whose_volume_returns_without_its_reservation() -> anyhow::Result<()> {
    require_isolation!();
    let mut full = FullCluster::start("full_adopted_volume", Kind::Services, 1).await?;
    let fields = json!({"cpus": 1, "volumes": [{"persistent": {"size": 8}, "path": "data"}]});
    let old = full.deploy(1, fields).await?;
    let first_log = std::fs::read_to_string(full.cluster.agent(0).log_file())?;
    let host = usize::from(!first_log.contains(&old[0].task_id.value));

    // The machine joins as a new agent. Batch tasks fill it before the scheduler sees an offer.
    full.scheduler.process.kill();
    full.cluster.expect_error("the master rejected this agent");
    administer(&full.masters, &["agents", "gone", &old[0].agent_id.value]).await?;
    full.cluster.agent(host).kill();
    std::fs::remove_file(full.cluster.local().agent_work_directory(host).join("certificate"))?;
    let token = administer(&full.masters, &["access", "join", "--token"]).await?;
    let args = &mut full.cluster.agent(host).spec_mut().args;
    args.retain(|arg| !arg.starts_with("--join-token"));
    args.push(format!("--join-token={}", token.0.trim()));
    full.cluster.restart_agent(host).await?;
    full.until_full().await?;

    administer(&full.masters, &["quota", "set", "services", "--guarantee", "cpus:1"]).await?;
    full.scheduler = Server::start(&mut full.cluster, full.kind, full.kind.role(), "standby").await?;
    full.replaced(&old, 1).await?;
    full.stop().await
}
