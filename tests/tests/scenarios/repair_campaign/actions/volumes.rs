//! The volume of the single-copy database: it goes missing, or is moved, copied or replaced.

use anyhow::ensure;
use serde_json::Value;

use super::processes::{database_task, wait_for_new_database_task};
use crate::repair_campaign::campaign::Campaign;
use crate::repair_campaign::cluster::{CLIENT, text};
use crate::repair_campaign::retry;
use crate::repair_campaign::workload::Probe;
use crate::systemd::page::Shell as _;

pub(super) const IMAGES: &str = "/var/lib/proffer/agent/volume-images/web";
const ARCHIVE: &str = "db.tar";
const START: &str = "proffer service scale db 1 --wait 100";

#[derive(Debug, Clone, Copy, PartialEq)]
enum Remedy {
    PutBack,
    Import,
    GiveUp,
}

/// The database's machine boots without the image of its volume.
pub(super) fn missing(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    let (cluster, host) = (campaign.cluster, campaign.cluster.database_host()?);
    let remedy = campaign.random.pick(&[Remedy::PutBack, Remedy::Import, Remedy::GiveUp]);
    let mut exported = 0;
    if remedy == Remedy::Import {
        exported = stop_and_export(campaign)?;
        cluster.operate(START)?;
        campaign.progress(&[Probe::Database])?;
    }
    let cause = campaign.cause(&["volume-lost"], "db.0");
    cluster.machines.cut_power(&[host])?;
    cluster.machines.power_on(host)?;
    cluster.run(host, &format!("mkdir /var/lib/aside; mv {IMAGES}/db.* /var/lib/aside"))?;
    cluster.start_units(host)?;
    let finding = campaign.diagnose(cause)?;
    if remedy != Remedy::PutBack {
        campaign.workload.destroy_since(Probe::Database, exported);
    }
    let (place, script) = match remedy {
        Remedy::PutBack => {
            campaign.instruction(&finding, "Put its files back")?;
            (host, format!("cp -a --link /var/lib/aside/. {IMAGES}"))
        }
        Remedy::Import => (
            CLIENT,
            campaign.remedy_for(cause, "proffer volumes import", &[("FILE", ARCHIVE)])?,
        ),
        Remedy::GiveUp => (CLIENT, campaign.remedy_for(cause, "proffer service replace", &[])?),
    };
    // A scheduler may be failing over, because its machine has rebooted.
    retry("the services scheduler", || cluster.instances("db"))?;
    cluster.run(place, &script)?;
    cluster.run(host, "rm -r /var/lib/aside")?;
    Ok(format!("{host}; {remedy:?}"))
}

pub(super) fn move_database(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    let from = campaign.cluster.database_host()?;
    let to = campaign.other_host(from);
    campaign
        .cluster
        .operate(&format!("proffer service move db.0 --to {to} --wait 100"))?;
    ensure!(campaign.cluster.database_host()? == to, "the database is not on {to}");
    Ok(format!("from {from} to {to}"))
}

/// The command of a move is killed early, and again during the copy. Either machine may then lose power.
pub(super) fn interrupt_move(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    let (cluster, from) = (campaign.cluster, campaign.cluster.database_host()?);
    let to = campaign.other_host(from);
    let both = [from, to];
    let rebooted = campaign.random.pick(&[&both[..0], &both[..1], &both[1..], &both]);
    campaign.cause(&["service-short", "service-failing", "volume-lost"], "db");
    campaign.cause(&["no-leader"], "");
    let repeat = format!("proffer service move db.0 --to {to}");
    let mut timeout_ms = 0;
    retry("a stopped database", || {
        // On busy cores the command needs seconds to stop the database, which equal steps would reach too late.
        timeout_ms += 30 + timeout_ms / 4;
        cluster.attempt(CLIENT, &format!("timeout -s KILL {timeout_ms}e-3 {repeat}"))?;
        cluster.query(&format!("proffer service show db | grep -E 'are copied|yes .* {to} '"))
    })?;

    let seconds = 0.05 + campaign.random.below(50) as f64 / 100.0;
    let killed = cluster.attempt(CLIENT, &format!("timeout -s KILL {seconds:.2} {repeat}"))?;
    let progress = [("moved to", "after the commit"), ("verif", "after the copy")];
    let output = killed.stdout + &killed.stderr;
    let progress = progress.iter().find(|(sign, _)| output.contains(sign));
    super::machines::reboot(campaign, rebooted)?;
    cluster.until(CLIENT, &repeat)?;
    database_task(campaign)?;
    ensure!(cluster.database_host()? == to, "the database is not on {to}");
    let point = progress.map_or("before the end of the copy", |(_, point)| point);
    Ok(format!("from {from} to {to}; killed {point}; power cuts: {rebooted:?}"))
}

/// Exports the database, gives it a new volume, and imports the archive there.
pub(super) fn export_and_import(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    let (cluster, exported) = (campaign.cluster, stop_and_export(campaign)?);
    cluster.operate(START)?;
    let detail = replace(campaign)?;
    let volume = stop(campaign)?;
    campaign.workload.destroy_since(Probe::Database, exported);
    let import = format!("proffer volumes import {volume} {ARCHIVE}");
    ensure!(cluster.operate(&import).is_err(), "data is overwritten without a flag");
    excuse_planned_outage(campaign);
    cluster.operate(&format!("{import} --replace; {START}"))?;
    Ok(detail)
}

/// Restarts the clocks of the database's probes. `status` rightly reports nothing about a stopped service.
fn excuse_planned_outage(campaign: &Campaign<'_>) {
    for probe in [Probe::Database, Probe::Exec] {
        campaign.workload.ledger(probe).failing = None;
    }
}

/// Stops the database, and returns the arguments that name its volume.
fn stop(campaign: &Campaign<'_>) -> anyhow::Result<String> {
    excuse_planned_outage(campaign);
    campaign.cluster.operate("proffer service scale db 0")?;
    retry("one unused volume of the database", || {
        let volume = only_volume(campaign, "db.")?;
        ensure!(volume["state"] != "used", "{volume}");
        Ok(format!("{} {} --role web", text(&volume["agent"]), text(&volume["id"])))
    })
}

/// The row in `proffer volumes ls` whose id has this prefix.
pub(super) fn only_volume(campaign: &Campaign<'_>, prefix: &str) -> anyhow::Result<Value> {
    let mut volumes = campaign.cluster.list("proffer volumes ls")?;
    volumes.retain(|volume| text(&volume["id"]).starts_with(prefix));
    ensure!(volumes.len() == 1, "{volumes:?}");
    Ok(volumes.remove(0))
}

/// Returns the first key that the archive may lack.
fn stop_and_export(campaign: &Campaign<'_>) -> anyhow::Result<u64> {
    let volume = stop(campaign)?;
    campaign
        .cluster
        .operate(&format!("proffer volumes export {volume} {ARCHIVE}"))?;
    Ok(campaign.workload.mark(Probe::Database))
}

pub(super) fn replace_database(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    let unconfirmed = campaign.cluster.operate("proffer service replace db.0");
    ensure!(unconfirmed.is_err(), "data is destroyed without a flag");
    let detail = replace(campaign)?;
    campaign.workload.destroy_since(Probe::Database, 0);
    Ok(detail)
}

fn replace(campaign: &Campaign<'_>) -> anyhow::Result<String> {
    let (before, from) = (database_task(campaign)?, campaign.cluster.database_host()?);
    campaign
        .cluster
        .operate("proffer service replace db.0 --destroy-volumes")?;
    wait_for_new_database_task(campaign, &before)?;
    Ok(format!("from {from} to {}", campaign.cluster.database_host()?))
}
