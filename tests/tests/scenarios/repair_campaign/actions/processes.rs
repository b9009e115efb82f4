//! Processes that are killed, or restarted for an upgrade.

use anyhow::{Context as _, ensure};

use crate::repair_campaign::campaign::Campaign;
use crate::repair_campaign::cluster::{HOSTS, SCHEDULERS, text};
use crate::repair_campaign::retry;
use crate::systemd::page::Shell as _;

pub(super) fn kill_master(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    let host = campaign.victim()?;
    kill(campaign, host, "master")
}

pub(super) fn kill_agent(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    let host = campaign.victim()?;
    without_restarts(campaign, |campaign| kill(campaign, host, "agent"))
}

pub(super) fn kill_scheduler(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    let (host, kind) = (campaign.random.pick(&HOSTS[..2]), campaign.random.pick(&SCHEDULERS));
    without_restarts(campaign, |campaign| kill(campaign, host, kind))
}

/// Both schedulers of a kind are down. Status must report that even if the framework has no tasks.
pub(super) fn stop_schedulers(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    let (cluster, kind) = (campaign.cluster, campaign.random.pick(&SCHEDULERS));
    let on_both = |verb: &str| {
        let script = format!("systemctl {verb} proffer-{kind}");
        HOSTS[..2]
            .iter()
            .try_for_each(|host| cluster.run(host, &script).map(drop))
    };
    without_restarts(campaign, |campaign| {
        on_both("stop")?;
        let finding = campaign.diagnose(campaign.cause(&["framework-away"], kind))?;
        campaign.instruction(&finding, "Restart its scheduler")?;
        on_both("start")?;
        Ok(kind.to_owned())
    })
}

/// Kills a unit, and waits until it has been started again.
fn kill(campaign: &Campaign<'_>, host: &str, unit: &str) -> anyhow::Result<String> {
    let script = format!("systemctl kill -s KILL proffer-{unit}");
    campaign.provoke(host, &script, unit, " INFO ")?;
    Ok(format!("{unit} on {host}"))
}

pub(super) fn kill_supervisor(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    let (host, before) = (campaign.cluster.database_host()?, database_task(campaign)?);
    // The supervisor is the topmost ancestor below the agent, or below process 1 if that agent has exited.
    let script = r#"process=$(pgrep --exact redis-server); agent=$(cat /run/units/proffer-agent.pid)
        while parent=$(($(ps -o ppid= $process))); [ $parent != 1 ] && [ $parent != $agent ]; do process=$parent; done
        ps -o args= $process; kill -KILL $process"#;
    campaign.cluster.run(host, script)?;
    wait_for_new_database_task(campaign, &before)?;
    Ok(format!("of the database on {host}"))
}

/// Restarts every unit in the order of `docs/upgrades.md`. The program stays the same.
pub(super) fn rolling_upgrade(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    without_restarts(campaign, |campaign| {
        let cluster = campaign.cluster;
        super::backups::take(campaign)?;
        let (leader, mut order) = (cluster.leader()?, HOSTS);
        order.sort_by_key(|host| *host == leader);
        for host in order {
            cluster.run(host, "systemctl restart proffer-master")?;
            cluster.until(host, "curl --silent --fail localhost:5050/readyz")?;
            campaign.masters_in_sync()?;
        }
        for host in HOSTS {
            cluster.run(host, "systemctl restart proffer-agent")?;
        }
        for host in &HOSTS[..2] {
            cluster.run(
                host,
                "systemctl restart proffer-services proffer-jobs proffer-streaming",
            )?;
        }
        Ok(order.join(", "))
    })
}

/// Checks that the database keeps its task during an action.
pub(super) fn without_restarts(
    campaign: &mut Campaign<'_>,
    action: impl FnOnce(&mut Campaign<'_>) -> anyhow::Result<String>,
) -> anyhow::Result<String> {
    let before = database_task(campaign)?;
    let detail = action(campaign)?;
    campaign.wait_until_healthy()?;
    ensure!(
        database_task(campaign)? == before,
        "the task {before} was replaced ({detail})"
    );
    Ok(detail)
}

/// The id of the database's task, once it is ready.
pub(super) fn database_task(campaign: &Campaign<'_>) -> anyhow::Result<String> {
    retry("a ready database", || {
        let instances = campaign.cluster.instances("db")?;
        let ready = instances.iter().find(|instance| instance["ready"] == true);
        Ok(text(&ready.with_context(|| format!("{instances:?}"))?["task"]).to_owned())
    })
}

pub(super) fn wait_for_new_database_task(campaign: &Campaign<'_>, before: &str) -> anyhow::Result<()> {
    retry("a new task of the database", || {
        ensure!(database_task(campaign)? != before, "{before} still runs");
        Ok(())
    })
}
