//! Masters that are stopped, damaged, or reset to an old copy of their work directory.

use anyhow::ensure;

use super::{WITHIN_RECORDS, flip_bit};
use crate::repair_campaign::campaign::Campaign;
use crate::repair_campaign::cluster::{CLIENT, HOSTS, text};
use crate::repair_campaign::retry;
use crate::repair_campaign::workload::Probe;
use crate::systemd::page::{Page, Shell as _};

const SYSTEMD_PAGE: &str = include_str!("../../../../../docs/reference/cluster/systemd.md");
const STOP: &str = "systemctl stop proffer-master";
const START: &str = "systemctl start proffer-master";

pub(super) fn lost_quorum(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    let first = campaign.victim()?;
    let hosts = [first, campaign.other_host(first)];
    let cause = campaign.cause(&["no-leader"], "");
    super::processes::without_restarts(campaign, |campaign| {
        for host in hosts {
            campaign.cluster.run(
                host,
                "systemctl kill -s KILL proffer-master; systemctl stop proffer-master",
            )?;
        }
        campaign.diagnose(cause)?;
        for host in hosts {
            campaign.cluster.run(host, START)?;
        }
        Ok(hosts.join(", "))
    })
}

/// Firewalls drop all packets to the leader, except those of the other masters.
pub(super) fn unreachable_leader(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    let (cluster, leader) = (campaign.cluster, campaign.cluster.leader()?);
    let firewall = format!(
        "nft 'add table inet leader; add chain inet leader out {{ type filter hook output priority 0; }}
        add rule inet leader out meta skuid != proffer-master ip daddr {leader} tcp dport 5050 drop'"
    );
    let hosts = || HOSTS.into_iter().chain([CLIENT]);
    hosts().try_for_each(|host| cluster.run(host, &firewall).map(drop))?;
    campaign.progress(&[Probe::Registry, Probe::Launch])?;
    hosts().try_for_each(|host| cluster.run(host, "nft delete table inet leader").map(drop))?;
    Ok(leader.to_owned())
}

pub(super) fn damaged_log(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    let newest = "$(ls /var/lib/proffer/master/log/*.wal | tail -n 1)";
    damage(campaign, &flip_bit(newest, WITHIN_RECORDS), "corrupt")
}

pub(super) fn damaged_identity(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    let digit = r#"$(grep --byte-offset --only-matching '"member": ' $file | cut -d: -f1) + 15"#;
    damage(
        campaign,
        &flip_bit("/var/lib/proffer/master/identity", digit),
        "is corrupt",
    )
}

fn damage(campaign: &mut Campaign<'_>, script: &str, error: &str) -> anyhow::Result<String> {
    let host = campaign.victim()?;
    let id = member_id(campaign, host)?;
    let message = campaign.provoke(host, &format!("{STOP}\n{script}\n{START}"), "master", error)?;
    replace(campaign, host, &id, &message)?;
    Ok(host.to_owned())
}

/// A follower that has lost acknowledged entries stays refused after an election.
pub(super) fn old_copy(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    let cluster = campaign.cluster;
    let host = campaign.other_host(cluster.leader()?);
    let id = member_id(campaign, host)?;
    cluster.run(
        host,
        &format!("cd /var/lib/proffer; {STOP}; cp -a master master.copy; {START}"),
    )?;
    campaign.progress(&[Probe::Registry])?;
    campaign.masters_in_sync()?;
    // After an unanswered append, the leader begins with a heartbeat, which has the evidence. An append would repair the log.
    cluster.run(host, STOP)?;
    campaign.progress(&[Probe::Registry])?;
    campaign.progress(&[Probe::Registry])?;
    let reset = format!("cd /var/lib/proffer; rm -r master; mv master.copy master; {START}");
    campaign.provoke(host, &reset, "master", "--replaces")?;
    cluster.until(CLIENT, "proffer masters transfer")?;
    let message = campaign.provoke(host, &format!("{STOP}; {START}"), "master", "--replaces")?;
    replace(campaign, host, &id, &message)?;
    Ok(host.to_owned())
}

fn member_id(campaign: &Campaign<'_>, host: &str) -> anyhow::Result<String> {
    retry("a master's id", || {
        Ok(text(&campaign.cluster.master(host)?["id"]).to_owned())
    })
}

/// Empties the work directory as the manual describes for n3, and runs the command in the master's message.
fn replace(campaign: &mut Campaign<'_>, host: &str, id: &str, message: &str) -> anyhow::Result<()> {
    let cluster = campaign.cluster;
    let swapped = SYSTEMD_PAGE.replace("n3", "\0").replace(host, "n3").replace('\0', host);
    Page::parse(cluster, &swapped).run("Of a master")?;
    let address = format!("{host}:5050");
    let add = campaign.remedy(message, "proffer masters add", &[("OLD_ID", id), ("ADDRESS", &address)])?;
    // The command fails until the new master has joined, and its outcome is unknown if an election interrupts it.
    retry("the replacement of a master", || {
        let added = cluster.operate(&add);
        ensure!(member_id(campaign, host)? != id, "{added:?}");
        Ok(())
    })?;
    cluster.run(host, "rm -r /var/lib/proffer/master.old-*").map(drop)
}
