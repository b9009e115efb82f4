//! The procedures of `docs/reference/cluster/backup.md`, as written.

use anyhow::{Context as _, ensure};

use crate::repair_campaign::campaign::{BackupMarks, Campaign, HELD_BACKLOG};
use crate::repair_campaign::cluster::{CLIENT, HOSTS, SCHEDULERS, text};
use crate::repair_campaign::retry;
use crate::repair_campaign::workload::Probe;
use crate::systemd::page::{Page, Shell as _};

const PAGE: &str = include_str!("../../../../../docs/reference/cluster/backup.md");

fn marks(campaign: &Campaign<'_>) -> BackupMarks {
    BackupMarks {
        registry: campaign.workload.mark(Probe::Registry),
        launch: campaign.workload.mark(Probe::Launch),
    }
}

pub(super) fn take(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    campaign.backup = Some(marks(campaign));
    Page::parse(campaign.cluster, PAGE).run("Take a backup")?;
    Ok("on n1".to_owned())
}

/// Returns to the newest backup, which is older than the actions since then.
pub(super) fn restore(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    if campaign.backup.is_none() {
        take(campaign)?;
        campaign.progress(&[Probe::Registry, Probe::Launch])?;
    }
    restore_newest(campaign, &[])
}

/// Loses masters and schedulers together. The backup lacks an update of the database.
pub(super) fn restore_without_schedulers(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    let cluster = campaign.cluster;
    take(campaign)?;
    let release = campaign.random.below(1 << 30);
    campaign.cause(&["framework-away", "restored"], "");
    cluster.operate(&format!(
        "(cat db.yaml; echo; echo 'env: {{RELEASE: r{release}}}') > db-new.yaml
        proffer service run db-new.yaml --wait 100"
    ))?;
    campaign.progress(&Probe::ALL)?;
    let task = super::processes::database_task(campaign)?;

    let units = SCHEDULERS.map(|unit| format!("proffer-{unit}"));
    for host in &HOSTS[..2] {
        for unit in &units {
            cluster.run(host, &format!("systemctl kill -s KILL {unit}; systemctl stop {unit}"))?;
        }
    }
    let lost = restore_newest(campaign, &units)?;

    let cause = campaign.cause(&["restored"], "services/db");
    let remedy = campaign.remedy_for(cause, "proffer service run", &[("FILE", "db-new.yaml")])?;
    cluster.operate(&format!("{remedy} --wait 100"))?;
    ensure!(
        super::processes::database_task(campaign)? == task,
        "the database has restarted"
    );
    // A batch job of the client may have been running.
    cluster.until(CLIENT, "proffer job ls")?;
    cluster.operate("proffer masters accept-backup --all")?;
    Ok(lost)
}

pub(super) fn continue_with_one_master(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    // What n1 has received by now must survive.
    campaign.backup = Some(marks(campaign));
    campaign.masters_in_sync()?;
    campaign.cause(&["no-leader"], "");
    for host in &HOSTS[1..] {
        let lose =
            "systemctl kill -s KILL proffer-master; systemctl stop proffer-master; rm -r /var/lib/proffer/master";
        campaign.cluster.run(host, lose)?;
    }
    Page::parse(campaign.cluster, PAGE).run("Continue with one master")?;
    restore_newest(campaign, &[])
}

/// Restores the masters, and starts the schedulers' `stopped_units` before the page checks the result.
fn restore_newest(campaign: &mut Campaign<'_>, stopped_units: &[String]) -> anyhow::Result<String> {
    let (cluster, workload) = (campaign.cluster, campaign.workload);
    let backup = campaign.backup.expect("a backup was taken");
    let lost = workload.mark(Probe::Registry) - backup.registry;
    campaign.cause(&["no-leader"], "");
    campaign.cause(HELD_BACKLOG.kinds, HELD_BACKLOG.name);
    let mut page = Page::parse(cluster, PAGE);
    page.run("1. ")?;
    workload.destroy_since(Probe::Registry, backup.registry);
    workload.destroy_since(Probe::Launch, backup.launch);
    // Step 4 runs twice, because an operator repeats it if its outcome is unknown.
    for step in ["2. ", "3. ", "4. ", "4. "] {
        page.run(step)?;
    }
    for host in &HOSTS[..2] {
        for unit in stopped_units {
            cluster.run(host, &format!("systemctl start {unit}"))?;
        }
    }
    page.run("5. ")?;
    for agent in retry("the agents", || cluster.list("proffer agents"))? {
        let id = text(&agent["id"]);
        if campaign.removed_agents.iter().any(|removed| removed == id) {
            cluster.until(CLIENT, &format!("proffer agents gone {id}"))?;
        }
    }
    destroy_volumes_again(campaign)?;
    for host in HOSTS {
        cluster.run(host, "rm -rf /var/lib/proffer/master.old-*")?;
    }
    Ok(format!("the backup lacks up to {lost} writes of the client"))
}

/// Gives up each volume that was destroyed after the backup, and is reported as lost.
fn destroy_volumes_again(campaign: &mut Campaign<'_>) -> anyhow::Result<()> {
    let cause = campaign.cause(&["volume-lost"], "");
    retry("the volumes of four instances", || {
        if let Ok(finding) = campaign.status()?.finding(cause) {
            let (_, advice) = finding.split_once("give the data up").context("no remedy")?;
            let remedy = campaign.remedy(advice, "proffer ", &[])?;
            let printed = campaign.cluster.operate(&format!("{remedy} 2>&1"))?;
            if remedy.starts_with("proffer volumes destroy") {
                campaign
                    .cluster
                    .operate(&campaign.remedy(&printed, "proffer unreserve", &[])?)?;
            }
        }
        let volumes = campaign.cluster.list("proffer volumes ls")?;
        let are_used = volumes.len() == 4 && volumes.iter().all(|volume| volume["state"] == "used");
        ensure!(are_used, "{volumes:?}");
        Ok(())
    })
}
