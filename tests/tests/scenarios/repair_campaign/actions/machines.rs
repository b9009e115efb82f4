//! Faults of a whole machine: its power, network, disk and clock.

use std::time::Instant;

use anyhow::ensure;

use crate::repair_campaign::campaign::Campaign;
use crate::repair_campaign::cluster::HOSTS;
use crate::repair_campaign::health::SILENT_OUTAGE_MAX;
use crate::repair_campaign::retry;
use crate::repair_campaign::workload::Probe;
use crate::systemd::page::Shell as _;

const SIX_HOURS: i64 = 6 * 3600;

pub(super) fn power_cut(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    let first = campaign.victim()?;
    let pair = [first, campaign.other_host(first)];
    let hosts = campaign.random.pick(&[&pair[..1], &pair, &HOSTS]);
    if hosts.len() > 1 {
        campaign.cause(&["no-leader"], "");
    }
    reboot(campaign, hosts)?;
    Ok(hosts.join(", "))
}

/// Cuts the power of machines, and boots them.
pub(super) fn reboot(campaign: &Campaign<'_>, hosts: &[&'static str]) -> anyhow::Result<()> {
    for host in hosts {
        campaign.cause(&["agent-away"], host);
    }
    campaign.cluster.machines.cut_power(hosts)?;
    hosts.iter().try_for_each(|host| campaign.cluster.boot(host))
}

/// Disconnects a machine until its agent is unreachable.
pub(super) fn partition(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    let (cluster, host) = (campaign.cluster, campaign.victim()?);
    let cause = campaign.cause(&["agent-away"], host);
    cluster.machines.network.cut(host, &[])?;
    campaign.diagnose(cause)?;
    retry("an unreachable agent", || {
        let agents = cluster.list("proffer agents")?;
        ensure!(agents.iter().any(|agent| agent["state"] == "unreachable"), "{agents:?}");
        Ok(())
    })?;
    cluster.machines.network.heal(host)?;
    Ok(host.to_owned())
}

pub(super) fn hung_disk(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    let (host, leader) = (campaign.victim()?, campaign.cluster.leader()?);
    let cause = campaign.cause(&["master-disk-stalled", "agent-disk-stalled"], host);
    let _frozen = campaign.cluster.machines.freeze_disk(host)?;
    let start = Instant::now();
    campaign.progress(&[Probe::Registry])?;
    let pause = start.elapsed();
    ensure!(pause < SILENT_OUTAGE_MAX, "the masters accepted no write for {pause:?}");
    campaign.diagnose(cause)?;
    campaign.progress(&[Probe::Etcd])?;
    retry("the mark of the agent", || {
        // An agent whose disk hangs cannot register again. It must do so with a new leader, and when its attributes
        // change, as they do some seconds after a partition.
        let log = campaign.cluster.machines.log(host, "agent");
        let reasons = ["lost the connection to the master", "attributes have changed"];
        let is_pending = |reason| log.rfind(reason) > log.rfind("registered with the master");
        let mark = if reasons.into_iter().any(is_pending) {
            "(disk hangs|unreachable)"
        } else {
            "disk hangs"
        };
        let is_marked = format!("proffer agents | grep -E ' {host} .*{mark}'");
        campaign.cluster.query(&is_marked)
    })?;
    Ok(format!(
        "{host}, while {leader} leads; a write succeeded after {pause:.1?}"
    ))
}

pub(super) fn full_disk(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    let (cluster, host) = (campaign.cluster, campaign.victim()?);
    let cause = campaign.cause(&["agent-disk-full"], host);
    // The agent frees space by removing old sandboxes.
    let fill = "fallocate --length 4G $(mktemp /var/lib/filler.XXXXXX) || true";
    retry("a full disk", || {
        cluster.run(host, fill)?;
        campaign.status()?.finding(cause)
    })?;
    cluster.run(host, "rm /var/lib/filler.*")?;
    Ok(host.to_owned())
}

/// Every read and write fails, until the machine is rebooted.
pub(super) fn failed_disk(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    let host = campaign.victim()?;
    let cause = campaign.cause(&["agent-away", "no-spare-master"], host);
    campaign.cluster.machines.fail_disk(host)?;
    campaign.diagnose(cause)?;
    reboot(campaign, &[host])?;
    Ok(host.to_owned())
}

/// Everything must work while the clock is wrong, and after it is corrected.
pub(super) fn clock_step(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    let (host, step) = (campaign.victim()?, campaign.random.pick(&[SIX_HOURS, -SIX_HOURS]));
    let leader = campaign.cluster.leader()?;
    let detail = format!("{host} by {step} s, while {leader} leads");
    campaign.cluster.note(&detail);
    super::processes::without_restarts(campaign, |campaign| {
        campaign.cluster.machines.set_clock(host, step)?;
        campaign.progress(&Probe::ALL)?;
        campaign.cluster.machines.set_clock(host, 0)?;
        Ok(detail)
    })
}
