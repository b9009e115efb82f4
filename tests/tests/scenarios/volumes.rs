//! Persistent volumes and reservations survive restarts of tasks, agents and masters, and repairs of agents.

use anyhow::{Context, ensure};
use proffer_proto::v1::offer::Operation;
use proffer_proto::v1::{Filters, Offer, OperationState, Resource, TaskInfo, TaskState};
use proffer_sdk::offers::Placement;
use proffer_sdk::{Framework, operations};
use proffer_tests::{Cluster, TestFramework, require_isolation};

use crate::{proffer, shell, succeed, until};

const ROLE: &str = "db";

async fn subscribed(cluster: &mut Cluster) -> anyhow::Result<TestFramework> {
    let framework = Framework::new("db")
        .role(ROLE)
        .failover_timeout(std::time::Duration::from_secs(3600));
    TestFramework::subscribe(cluster.masters(), framework.build()).await
}

/// A volume of this size on reserved disk, and the disk resource.
fn volume(mebibytes: f64) -> (Resource, Resource) {
    let space = operations::reserved(operations::scalar("disk", mebibytes), ROLE);
    (operations::volume(space.clone(), "table", "data"), space)
}

/// A task that mounts the volume.
fn task(id: &str, offer: &Offer, volume: &Resource, line: &str) -> TaskInfo {
    let placement = Placement {
        offer_ids: vec![offer.id.clone()],
        agent_id: offer.agent_id.clone(),
        hostname: offer.hostname.clone(),
        resources: Vec::new(),
        ports: Vec::new(),
    };
    let mut info = shell(line).at(&placement);
    info.task_id = id.into();
    info.resources = vec![
        operations::scalar("cpus", 0.1),
        operations::scalar("mem", 32.0),
        volume.clone(),
    ];
    info
}

/// The next offer that holds the volume.
async fn offer_of_volume(framework: &mut TestFramework) -> anyhow::Result<Offer> {
    let holds = |offer: &Offer| {
        let mut volumes = offer.resources.iter().filter_map(operations::volume_id);
        volumes.any(|id| id == "table")
    };
    framework
        .until("an offer of the volume", |framework| framework.take_offer(holds))
        .await
}

/// Applies operations to the volume's offer and to this much disk, which may be in another offer.
async fn accept_all(framework: &mut TestFramework, space: f64, operations: Vec<Operation>) -> anyhow::Result<()> {
    let mut offers: Vec<Offer> = Vec::new();
    framework
        .until("offers of the volume and of disk space", |framework| {
            while let Some(offer) = framework.take_offer(|_| true) {
                offers.push(offer);
            }
            let all = || offers.iter().flat_map(|offer| &offer.resources);
            let plain = all().filter(|resource| resource.name == "disk" && resource.reservations.is_empty());
            let plain: f64 = plain.filter_map(|disk| Some(disk.scalar.as_ref()?.value)).sum();
            (plain >= space && all().any(|resource| operations::volume_id(resource).is_some())).then_some(())
        })
        .await?;
    let ids = offers.into_iter().map(|offer| offer.id).collect();
    let filters = Filters {
        refuse_seconds: Some(0.0),
    };
    Ok(framework.calls().accept(ids, operations, Some(filters)).await?)
}

async fn run(framework: &mut TestFramework, offer: &Offer, task: TaskInfo) -> anyhow::Result<()> {
    framework.launch_infos(offer, vec![task.clone()]).await?;
    framework.wait_for(&task, TaskState::TaskFinished).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_in_a_volume_outlives_tasks_agents_and_masters() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("volumes").role(ROLE).masters(3).start().await?;
    let mut framework = subscribed(&mut cluster).await?;
    let offer = framework.next_offer().await?;
    let (volume, space) = volume(16.0);
    let write = task("write", &offer, &volume, "echo kept > data/file");
    framework
        .accept(
            &offer,
            vec![
                operations::reserve(vec![space]),
                operations::named(operations::create(vec![volume.clone()]), "create"),
                operations::launch(vec![write.clone()]),
            ],
        )
        .await?;
    let status = framework.wait_for_operation("create").await?;
    assert_eq!(status.state(), OperationState::OperationFinished, "{status:?}");
    framework.wait_for(&write, TaskState::TaskFinished).await?;

    let held = offer_of_volume(&mut framework).await?;
    cluster.restart_agent(0).await?;
    framework.wait_for_rescind(&held.id).await?;
    let offer = offer_of_volume(&mut framework).await?;
    let read = task(
        "read",
        &offer,
        &operations::read_only(volume.clone()),
        "test $(cat data/file) = kept && ! touch data/x",
    );
    run(&mut framework, &offer, read).await?;

    cluster.kill_leader().await?;
    let mut framework = framework.fail_over().await?;
    let offer = offer_of_volume(&mut framework).await?;
    let again = task(
        "again",
        &offer,
        &volume,
        "test $(cat data/file) = kept && echo more >> data/file",
    );
    run(&mut framework, &offer, again).await?;

    let offer = offer_of_volume(&mut framework).await?;
    let destroy = operations::named(operations::destroy(vec![volume.clone()]), "destroy");
    framework.accept(&offer, vec![destroy]).await?;
    let status = framework.wait_for_operation("destroy").await?;
    assert_eq!(status.state(), OperationState::OperationFinished, "{status:?}");
    let left = cluster.local().agent_work_directory(0).join("volumes");
    ensure!(!left.join(ROLE).exists(), "something is left in {}", left.display());
    let unknown = vec![("destroy".into(), None), ("never".into(), None)];
    framework.calls().reconcile_operations(unknown).await?;
    let status = framework.wait_for_operation("never").await?;
    assert_eq!(status.state(), OperationState::OperationUnknown);
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run agent"]
async fn a_volume_holds_exactly_its_size_and_grows() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("volume-size").role(ROLE).start().await?;
    let mut framework = subscribed(&mut cluster).await?;
    let offer = framework.next_offer().await?;
    let (small, space) = volume(8.0);
    framework
        .accept(
            &offer,
            vec![
                operations::reserve(vec![space]),
                operations::named(operations::create(vec![small.clone()]), "create"),
            ],
        )
        .await?;
    let status = framework.wait_for_operation("create").await?;
    assert_eq!(status.state(), OperationState::OperationFinished, "{status:?}");
    let note = std::fs::read_to_string(cluster.agent(0).log_file()).context("the agent's log")?;
    if note.contains("no limit is enforced by the kernel") {
        proffer_skip::skip!("nothing limits volumes here");
        return cluster.stop().await;
    }
    let fill = |id, offer: &Offer, volume: &Resource, fits: u32| {
        let line = format!(
            "test -z \"$(ls -A data | grep -v big)\" || exit 2; rm -f data/big; dd if=/dev/zero of=data/big bs=64k 2>/dev/null; \
             n=$(stat -c %s data/big); test $n -le $(({fits} * 1048576)) && test $n -ge $(({fits} * 1048576 - 131072))"
        );
        task(id, offer, volume, &line)
    };
    let offer = offer_of_volume(&mut framework).await?;
    let first = fill("first", &offer, &small, 8);
    run(&mut framework, &offer, first).await?;
    let (large, addition) = (volume(12.0).0, volume(4.0).1);
    let grow = vec![
        operations::reserve(vec![addition.clone()]),
        operations::named(operations::grow(small, addition), "grow"),
    ];
    accept_all(&mut framework, 4.0, grow).await?;
    let status = framework.wait_for_operation("grow").await?;
    assert_eq!(status.state(), OperationState::OperationFinished, "{status:?}");
    let offer = offer_of_volume(&mut framework).await?;
    let second = fill("second", &offer, &large, 12);
    run(&mut framework, &offer, second).await?;
    let offer = offer_of_volume(&mut framework).await?;
    let shrink = operations::named(operations::shrink(large, 9.0), "shrink");
    framework.accept(&offer, vec![shrink]).await?;
    let status = framework.wait_for_operation("shrink").await?;
    assert_eq!(status.state(), OperationState::OperationFinished, "{status:?}");
    let offer = offer_of_volume(&mut framework).await?;
    let third = fill("third", &offer, &volume(3.0).0, 3);
    run(&mut framework, &offer, third).await?;
    cluster.stop().await
}

/// Waits until `proffer status` has a finding of this kind, and returns its reason.
async fn finding(masters: &str, kind: &str) -> anyhow::Result<String> {
    let mut reason = None;
    until(kind, async || {
        let output = proffer(masters, &["status", "--json"]).await?;
        let report: serde_json::Value = serde_json::from_slice(&output.stdout)?;
        let mut findings = report["findings"].as_array().into_iter().flatten();
        reason = findings
            .find(|found| found["kind"] == kind)
            .map(|found| found["reason"].to_string());
        Ok(reason.is_some() && output.status.code() == Some(7))
    })
    .await?;
    reason.context("no reason")
}

/// Runs the last command that a message prints, and returns its standard error.
async fn run_remedy(masters: &str, reason: &str) -> anyhow::Result<String> {
    let command = reason
        .rsplit('`')
        .nth(1)
        .and_then(|command| command.strip_prefix("proffer "));
    let arguments: Vec<&str> = command.context("no command")?.split(' ').collect();
    Ok(succeed(masters, &arguments).await?.1)
}

/// Waits until the cluster is healthy, and returns the list of its volumes.
async fn volumes_when_healthy(masters: &str) -> anyhow::Result<String> {
    until("a healthy cluster with its agent", async || {
        let output = proffer(masters, &["status", "--strict"]).await?;
        Ok(output.status.success() && String::from_utf8_lossy(&output.stdout).contains("The agent is connected"))
    })
    .await?;
    Ok(succeed(masters, &["volumes", "ls"]).await?.0)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run agent"]
async fn the_remedies_for_a_stranded_volume_a_lost_certificate_and_a_lost_volume_work() -> anyhow::Result<()> {
    require_isolation!();
    let builder = Cluster::builder("volume-remedies").as_administrator().disk(100);
    let mut cluster = builder.agent_arg("--disk-isolation=du").start().await?;
    let masters = cluster.addresses();
    let work = cluster.local().agent_work_directory(0);
    volumes_when_healthy(&masters).await?;
    let host = cluster
        .operator()
        .get_agents()
        .await?
        .agents
        .remove(0)
        .agent_info
        .hostname;
    succeed(&masters, &["reserve", &host, "disk:100", "--role", ROLE]).await?;
    succeed(
        &masters,
        &["volumes", "create", &host, "table", "--role", ROLE, "--size", "8"],
    )
    .await?;
    until("the volume", async || Ok(work.join("volume-catalog").exists())).await?;

    // A directory from another machine, for which no disk is left.
    cluster.agent(0).kill();
    std::fs::create_dir_all(work.join("volumes/web/moved/5-3"))?;
    std::fs::write(work.join("volumes/web/moved/5-3/file"), "kept")?;
    cluster.restart_agent(0).await?;
    ensure!(finding(&masters, "volume-stranded").await?.contains("needs 1 MiB"));
    succeed(&masters, &["unreserve", &host, "disk:1", "--role", ROLE]).await?;
    ensure!(volumes_when_healthy(&masters).await?.contains("moved"));

    cluster.agent(0).kill();
    std::fs::remove_file(work.join("certificate"))?;
    let (token, _) = succeed(&masters, &["access", "join", "--token"]).await?;
    let args = &mut cluster.agent(0).spec_mut().args;
    args.retain(|arg| !arg.starts_with("--join-token"));
    args.push(format!("--join-token={}", token.trim()));
    cluster.agent(0).restart()?;
    run_remedy(&masters, &finding(&masters, "agent-refused").await?).await?;
    let volumes = volumes_when_healthy(&masters).await?;
    ensure!(volumes.contains("table") && volumes.contains("moved"), "{volumes}");

    std::fs::remove_dir_all(work.join("volumes/web"))?;
    let reason = finding(&masters, "volume-lost").await?;
    let (volumes, _) = succeed(&masters, &["volumes", "ls"]).await?;
    let is_lost = |row: &str| row.starts_with("moved") && row.ends_with(" lost");
    ensure!(volumes.lines().any(is_lost), "{volumes}");
    let hint = run_remedy(&masters, &reason).await?;
    run_remedy(&masters, &hint).await?;
    ensure!(!volumes_when_healthy(&masters).await?.contains("moved"));
    cluster.expect_error("rejected this agent");
    cluster.expect_error("a persistent volume is lost");
    cluster.stop().await
}
