//! Upgrades of the registry: this version opens the fixtures of all earlier levels, and works in a group with older
//! masters.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use futures_util::future::try_join_all;
use proffer::local::{LocalProcess, ProcessSpec};
use proffer_identity::Authority;
use proffer_master::applied::AppliedRegistry;
use proffer_master_core::LEVEL;
use proffer_proto::resources::Resources;
use proffer_proto::v1::{FrameworkId, FrameworkInfo, Resource};
use proffer_sdk::operator::{AccessClient, OperatorClient};
use proffer_sdk::state::{State, StateError};
use proffer_sdk::{Framework, Masters};
use proffer_tests::cluster::{built, group_at};
use proffer_tests::registry_fixture::{
    AgentRejected, AgentState, Fixture, FrameworkState, NAMESPACE, SECRET, agent_info, attach, grants,
};
use proffer_tests::{Cluster, DEADLINE, TestFramework};
use rustix::process::Signal;

use crate::until;

/// A directory that is removed when the test has passed.
fn directory(name: &str) -> PathBuf {
    PathBuf::from(format!("/var/tmp/proffer-test-{}-{name}", std::process::id()))
}

async fn master(name: &str, directory: &Path, args: &[&str]) -> anyhow::Result<(LocalProcess, String)> {
    let mut all = vec![
        "master".to_owned(),
        format!("--listen={}", proffer_tests::cluster::reserved_address()?),
        format!("--work-dir={}", directory.join("work").display()),
        // Keeps framework removals within the time of the test.
        "--framework-resubscribe-timeout=500ms".to_owned(),
    ];
    all.extend(args.iter().map(|&arg| arg.to_owned()));
    let mut master = LocalProcess::start(ProcessSpec {
        name: name.to_owned(),
        program: built("proffer-under-test")?,
        args: all,
        environment: Vec::new(),
        directory: directory.to_owned(),
    })?;
    let address = master.address(DEADLINE).await?;
    Ok((master, address))
}

/// Copies the cluster key into a work directory, as an operator does when upgrading.
fn give_key(work: &Path, key: &Authority) -> anyhow::Result<()> {
    std::fs::create_dir_all(work)?;
    Ok(std::fs::write(work.join("cluster.key"), key.to_pem())?)
}

/// Checks that the master has the fixture's state and acts on it.
async fn check(address: &str, fixture: &Fixture) -> anyhow::Result<()> {
    let masters: Masters = address.parse()?;
    let mut operator = OperatorClient::new(masters.clone()).timeout(DEADLINE);
    // Including the overdue framework, whose deadline passed while no master ran.
    let completed = ["ended", "overdue"];
    until("the overdue framework to be removed", async || {
        let known = operator.get_frameworks().await?.completed_frameworks;
        Ok(known
            .iter()
            .map(|framework| framework.framework_info.name.as_str())
            .eq(completed))
    })
    .await?;
    let known = operator.get_frameworks().await?.frameworks;
    let id_of = |info: &FrameworkInfo| info.id.clone().unwrap_or_default().value;
    for framework in &fixture.expected.frameworks {
        let is_known = known
            .iter()
            .any(|known| known.framework_info.name == framework.name && id_of(&known.framework_info) == framework.id);
        ensure!(
            is_known != completed.contains(&framework.name.as_str()),
            "{framework:?} of {known:?}"
        );
        let mut info = Framework::new(&framework.name).user("nobody").build();
        info.id = Some(FrameworkId {
            value: framework.id.clone(),
        });
        if framework.state == FrameworkState::Connected {
            let back = TestFramework::subscribe(masters.clone(), info).await?;
            ensure!(back.id().value == framework.id);
        } else if !is_known {
            let refused = TestFramework::subscribe(masters.clone(), info).await;
            let refused = format!("{:#}", refused.err().context("its id is used up")?);
            ensure!(refused.contains("removed"), "{refused}");
        }
    }
    for agent in &fixture.expected.agents {
        match (
            agent.state,
            attach(address, agent_info(&agent.hostname, Some(&agent.id))).await,
        ) {
            (AgentState::Gone, Err(error)) => {
                let rejected = error.downcast::<AgentRejected>()?;
                ensure!(rejected.0.gone(), "{rejected}");
            }
            (AgentState::Gone, Ok(_)) => anyhow::bail!("an agent that was marked gone is back"),
            (state, attached) => {
                let attached = attached?;
                ensure!(attached.id.value == agent.id);
                let listed = operator.get_agents().await?.agents;
                let listed = listed
                    .into_iter()
                    .find(|listed| listed.agent_info.id.as_ref() == Some(&attached.id));
                let listed = listed.context("it is attached")?;
                if agent.hostname == "steady" {
                    check_roles(&mut operator, fixture, &listed.total_resources).await?;
                }
                let deactivated = listed.deactivated();
                ensure!(deactivated == (state == AgentState::Deactivated), "{agent:?}");
            }
        }
    }
    let stranger = OperatorClient::new(masters.clone().with_credential(None))
        .get_agents()
        .await;
    ensure!(
        stranger.is_err() == fixture.expected.token.is_some(),
        "it stays open or closed: {stranger:?}"
    );
    if let Some(token) = &fixture.expected.token {
        let me = AccessClient::new(
            masters
                .clone()
                .with_credential(Some(proffer_sdk::Credential::read(token)?)),
        )
        .whoami()
        .await?;
        ensure!(me.name() == "recorded" && me.grants == grants(), "{me:?}");
        let secrets = State::of(masters.clone(), proffer_proto::secrets::NAMESPACE)
            .keys("")
            .await?;
        ensure!(secrets.iter().map(|key| &key.name).eq([SECRET]), "{secrets:?}");
    }
    let namespace = State::of(masters, NAMESPACE).timeout(DEADLINE);
    for (key, value) in &fixture.expected.state {
        let entry = namespace.get(key).await?;
        ensure!(entry.is_some_and(|entry| entry.value == value.as_bytes()), "{key}");
    }
    let windows = operator.get_maintenance_schedule().await?.windows;
    let scheduled = windows.iter().flat_map(|window| &window.machine_ids);
    ensure!(
        scheduled
            .map(|machine| machine.hostname())
            .eq(&fixture.expected.scheduled)
    );
    Ok(())
}

/// Checks the fixture's role settings, and their reservations on an agent with these resources.
async fn check_roles(operator: &mut OperatorClient, fixture: &Fixture, total: &[Resource]) -> anyhow::Result<()> {
    let (weights, quotas) = (operator.get_weights().await?, operator.get_quota().await?.configs);
    let total = Resources::from_wire(total)?;
    for role in &fixture.expected.roles {
        let weight = weights.iter().find(|weight| weight.role() == role.name);
        ensure!(weight.is_some_and(|weight| weight.weight == role.weight), "{weights:?}");
        let quota = quotas.iter().find(|quota| quota.role == role.name);
        let limit = quota.and_then(|quota| quota.limits.get("cpus"));
        ensure!(limit.is_some_and(|limit| limit.value == role.cpus_max), "{quotas:?}");
        let bounds = operator.get_task_bounds().await?.by_role;
        let disk_max = bounds.get(&role.name).and_then(|bounds| bounds.disk_max);
        ensure!(disk_max == role.disk_max, "{bounds:?}");
        let reserved = total.filter(|entry| {
            let layer = entry.key().reservations().last();
            layer.is_some_and(|layer| layer.dynamic && layer.role == role.name)
        });
        ensure!(
            reserved.to_string() == format!("cpus({}){{reserved}}:{}", role.name, role.cpus_reserved),
            "{reserved}"
        );
    }
    Ok(())
}

/// Stops a master gracefully, and checks the failover deadlines in its registry.
async fn check_deadlines(mut master: LocalProcess, work: &Path, fixture: &Fixture) -> anyhow::Result<()> {
    master.signal(Signal::TERM);
    let status = master.wait(DEADLINE).await.context("the master runs")?;
    ensure!(status.success(), "{}", master.log_tail());
    let (_, registry, _) = AppliedRegistry::open(&work.join("registry"))?;
    let away = fixture
        .expected
        .frameworks
        .iter()
        .find(|framework| framework.name == "away");
    let away = away.context("the fixture has one that is away")?;
    let FrameworkState::Away { from_ms, .. } = away.state else {
        anyhow::bail!("{away:?}");
    };
    let id = Some(FrameworkId { value: away.id.clone() });
    let known = registry.frameworks.iter().find(|known| known.info.id == id);
    let deadline = known.and_then(|known| known.failover_deadline_ms);
    // Its full timeout restarts when the master opens the registry.
    ensure!(deadline.is_some_and(|at| at >= from_ms), "{deadline:?} of {away:?}");
    Ok(())
}

/// The levels run concurrently, because each master waits 30 s for a disconnected framework.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn registries_of_every_earlier_level_are_opened() -> anyhow::Result<()> {
    let cases = (1..=LEVEL).flat_map(|level| [true, false].map(|with_applied_registry| (level, with_applied_registry)));
    let opened = cases.map(async |(level, with_applied_registry)| {
        let opened = opened(level, with_applied_registry).await;
        opened.with_context(|| format!("level {level}, with its applied registry: {with_applied_registry}"))
    });
    try_join_all(opened).await.map(drop)
}

async fn opened(level: u32, with_applied_registry: bool) -> anyhow::Result<()> {
    let fixture = Fixture::of_level(level)?;
    let directory = directory(&format!("level-{level}-{with_applied_registry}"));
    let work = directory.join("work");
    fixture.restore(&work)?;
    if !with_applied_registry {
        std::fs::remove_dir_all(work.join("registry"))?;
    }
    let (master, address) = master("master", &directory, &[]).await?;
    check(&address, &fixture).await?;
    ensure!(group_at(&address).await?.cluster == fixture.expected.cluster);
    check_deadlines(master, &work, &fixture).await?;
    std::fs::remove_dir_all(directory)?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn a_master_of_level_1_is_raised_and_joined_by_others() -> anyhow::Result<()> {
    let fixture = Fixture::of_level(1)?;
    let directory = directory("raised");
    fixture.restore(&directory.join("0/work"))?;
    let key = Authority::generate();
    give_key(&directory.join("0/work"), &key)?;
    let (mut first, address) = master("first", &directory.join("0"), &[]).await?;
    until("the level to be raised", async || {
        let group = group_at(&address).await?;
        Ok(group.level == LEVEL && group.masters.len() == 1 && group.masters[0].address == address)
    })
    .await?;
    let state = State::of(address.parse()?, "upgraded");
    state.put("key", "value").await?;
    let mut others = Vec::new();
    for index in 1..3 {
        let join = format!("--join={address}");
        give_key(&directory.join(index.to_string()).join("work"), &key)?;
        let other = master(&format!("other-{index}"), &directory.join(index.to_string()), &[&join]).await?;
        crate::masters::command(&address, &["add", &other.1]).await?;
        others.push(other);
    }
    let group = group_at(&address).await?;
    ensure!(group.masters.len() == 3 && group.level == LEVEL, "{group:?}");

    // The single master's data is now replicated on a majority of three.
    first.kill();
    let addresses: Vec<_> = others.iter().map(|(_, address)| address.clone()).collect();
    let masters: Masters = addresses.join(",").parse()?;
    let state = State::of(masters.clone(), "upgraded").timeout(DEADLINE);
    ensure!(state.get("key").await?.is_some_and(|entry| entry.value == "value"));
    let mut operator = OperatorClient::new(masters).timeout(DEADLINE);
    operator.get_master().await?;
    let leader = operator.leader().context("it answered")?.to_owned();
    check(&leader, &fixture).await?;
    drop(others);
    std::fs::remove_dir_all(directory)?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_is_upgraded_one_master_after_the_other() -> anyhow::Result<()> {
    let mut cluster = Cluster::builder("upgrade")
        .as_administrator()
        .masters(3)
        .agents(0)
        .master_arg("--compatibility=1")
        .start()
        .await?;
    let framework = cluster.framework("upgrade").await?;
    let state = State::of(cluster.masters(), "upgrade").timeout(DEADLINE);
    let refused = state.put("key", "value").await;
    ensure!(
        matches!(refused, Err(StateError::Refused(_) | StateError::Unsupported(_))),
        "{refused:?}"
    );
    for index in 0..3 {
        ensure!(
            cluster.group().await?.level == 1,
            "raised while a member does not understand it"
        );
        let master = cluster.local().master_at(index);
        master.signal(Signal::TERM);
        let status = master.wait(DEADLINE).await.context("it runs")?;
        ensure!(status.success(), "{}", master.log_tail());
        master.spec_mut().args.retain(|arg| !arg.starts_with("--compatibility"));
        cluster.local().restart_master(index).await?;
        cluster.caught_up().await?;
    }
    cluster
        .wait_for_group("the level to be raised", |group| group.level == LEVEL)
        .await?;
    state.put("key", "value").await?;
    let framework = framework.fail_over().await?;
    ensure!(cluster.operator().get_frameworks().await?.frameworks.len() == 1);

    // A downgrade is refused, because the registry has entries that the old version cannot read.
    let leader = cluster.leader().await?;
    let follower = (leader + 1) % 3;
    let master = cluster.local().master_at(follower);
    master.signal(Signal::TERM);
    master.wait(DEADLINE).await;
    let new_args = master.spec().args.clone();
    master.spec_mut().args.push("--compatibility=1".to_owned());
    master.restart()?;
    let status = master.wait(DEADLINE).await.context("it was started")?;
    let said = master.log_tail();
    ensure!(!status.success() && said.contains("level"), "{said}");
    master.spec_mut().args = new_args;
    cluster.expect_error("level");
    cluster.local().restart_master(follower).await?;
    cluster.caught_up().await?;
    drop(framework);
    cluster.stop().await
}
