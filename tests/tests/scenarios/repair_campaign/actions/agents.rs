//! Agents that are drained, leave the cluster, lose a file, or are cloned.

use anyhow::{Context as _, ensure};

use super::processes::without_restarts;
use super::{WITHIN_RECORDS, flip_bit};
use crate::repair_campaign::campaign::Campaign;
use crate::repair_campaign::cluster::{CLIENT, SPARE};
use crate::repair_campaign::retry;
use crate::repair_campaign::workload::Probe;
use crate::systemd::page::Shell as _;

const STOP: &str = "systemctl stop proffer-agent";
const REGISTERED: &str = "registered with the master";
const START: &str = "systemctl start proffer-agent";

/// Drains a machine, and may reboot it. A drained database is an outage, which status must report.
pub(super) fn drain(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    let (cluster, host) = (campaign.cluster, campaign.victim()?);
    let (has_database, reboots) = (cluster.database_host()? == host, campaign.random.pick(&[false, true]));
    let cause = campaign.cause(&["service-short", "service-failing"], "db");
    cluster.operate(&format!("proffer agents drain {host}"))?;
    campaign.progress(&[Probe::Etcd, Probe::Launch])?;
    let mut reactivate = format!("proffer agents reactivate {host}");
    if has_database {
        reactivate = campaign.remedy_for(cause, "proffer agents reactivate", &[])?;
    }
    if reboots {
        super::machines::reboot(campaign, &[host])?;
    }
    cluster.until(CLIENT, &reactivate)?;
    Ok(format!("{host}; with the database: {has_database}; reboot: {reboots}"))
}

/// The agent leaves the cluster on SIGUSR1, and its unit starts it again.
pub(super) fn rejoin(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    let host = campaign.victim()?;
    campaign.cause(&["agent-away"], host);
    let leave = "systemctl kill -s USR1 --kill-whom=main proffer-agent";
    campaign.provoke(host, leave, "agent", REGISTERED)?;
    Ok(host.to_owned())
}

pub(super) fn damaged_journal(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    let (cluster, host) = (campaign.cluster, campaign.victim()?);
    let id = retry("the agent's id", || cluster.agent_id(host))?;
    campaign.cause(&["agent-away"], host);
    let damage = flip_bit("/var/lib/proffer/agent/journal", WITHIN_RECORDS);
    let message = campaign.provoke(host, &format!("{STOP}\n{damage}\n{START}"), "agent", "corrupt")?;
    campaign.instruction(&message, "move the file away")?;
    let file = message.split(' ').find(|word| word.starts_with('/'));
    let remedy = format!(
        "mv {} /var/lib/journal.damaged",
        file.context("the message names no file")?
    );
    campaign.provoke(host, &remedy, "agent", REGISTERED)?;
    ensure!(
        retry("the agent", || cluster.agent_id(host))? == id,
        "the agent has a new id"
    );
    Ok(host.to_owned())
}

/// The journal is reset to a copy from before the agent's last start. The machine has the data to keep.
pub(super) fn old_journal(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    let (cluster, host) = (campaign.cluster, campaign.victim()?);
    let cause = campaign.cause(&["agent-cloned"], host);
    let while_stopped = |script: &str| format!("cd /var/lib/proffer/agent; {STOP}; {script}; {START}");
    campaign.provoke(
        host,
        &while_stopped("cp -a journal /var/lib/journal.old"),
        "agent",
        REGISTERED,
    )?;
    cluster.run(host, &while_stopped("mv /var/lib/journal.old journal"))?;
    let finding = campaign.diagnose(cause)?;
    campaign.instruction(&finding, "move only its file journal aside")?;
    campaign.provoke(
        host,
        &while_stopped("mv journal /var/lib/journal.refused"),
        "agent",
        REGISTERED,
    )?;
    Ok(host.to_owned())
}

/// Damages or deletes a file that the agent rebuilds from its journal.
pub(super) fn damaged_catalog(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    let (host, name) = (
        campaign.victim()?,
        campaign.random.pick(&["identity", "volume-catalog"]),
    );
    let (file, is_deleted) = (
        format!("/var/lib/proffer/agent/{name}"),
        campaign.random.pick(&[false, true]),
    );
    let damage = if is_deleted {
        format!("rm {file}")
    } else {
        flip_bit(&file, WITHIN_RECORDS)
    };
    without_restarts(campaign, |campaign| {
        campaign.provoke(host, &format!("{STOP}\n{damage}\n{START}"), "agent", REGISTERED)?;
        Ok(format!("{name} on {host}; deleted: {is_deleted}"))
    })
}

pub(super) fn lost_certificate(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    let (cluster, host) = (campaign.cluster, campaign.victim()?);
    let id = retry("the agent's id", || cluster.agent_id(host))?;
    let cause = campaign.cause(&["agent-refused"], host);
    cluster.run(
        host,
        &format!("{STOP}; rm /var/lib/proffer/agent/certificate*; {START}"),
    )?;
    let remedy = campaign.remedy_for(cause, "proffer agents gone", &[])?;
    cluster.operate(&remedy)?;
    campaign.removed_agents.push(id.clone());
    ensure!(
        retry("the new agent", || cluster.agent_id(host))? != id,
        "the agent has its old id"
    );
    Ok(host.to_owned())
}

/// A copy of the disk of the database's machine stays refused, also while the original is down and after an election.
pub(super) fn clone(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    let (cluster, host) = (campaign.cluster, campaign.cluster.database_host()?);
    let (cloned, away) = (
        campaign.cause(&["agent-cloned"], host),
        campaign.cause(&["agent-away"], host),
    );
    let has_election = campaign.random.pick(&[false, true]);
    without_restarts(campaign, |campaign| {
        cluster.machines.copy_disk(host, SPARE)?;
        cluster.boot(SPARE)?;
        campaign.diagnose(cloned)?;
        cluster.run(host, STOP)?;
        if has_election {
            cluster.until(CLIENT, "proffer masters transfer")?;
        }
        cluster.run(SPARE, "systemctl restart proffer-agent")?;
        campaign.diagnose(away)?;
        let finding = campaign.diagnose(cloned)?;
        cluster.run(host, START)?;

        campaign.instruction(&finding, "move its work directory aside")?;
        cluster.run(
            SPARE,
            &format!("{STOP}; mv /var/lib/proffer/agent /var/lib/agent.old; {START}"),
        )?;
        let id = retry("the copy as a new agent", || cluster.agent_id(SPARE))?;
        cluster.operate(&format!("proffer agents drain {id} --mark-gone"))?;
        campaign.removed_agents.push(id);
        cluster.machines.cut_power(&[SPARE])?;
        Ok(format!("{host}; election: {has_election}"))
    })
}
