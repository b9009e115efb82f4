//! Members of etcd that move or get empty volumes, with etcd's own membership changes.

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::volumes::{IMAGES, only_volume};
use crate::repair_campaign::campaign::Campaign;
use crate::repair_campaign::cluster::{CLIENT, SPARE, host_of, port, text};
use crate::repair_campaign::retry;
use crate::repair_campaign::workload::Probe;
use crate::systemd::page::Shell as _;

/// Replaces one member. A second replacement meanwhile must be held.
pub(super) fn replace_one(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    let (cluster, index) = (campaign.cluster, campaign.random.below(3));
    let (other, tries_second) = ((index + 1) % 3, campaign.random.pick(&[false, true]));
    let etcdctl = etcdctl(&prepare(campaign)?[other])?;
    let ids = member_id(&etcdctl, index);
    let remove = format!("ids=$({ids}); for id in $ids; do {etcdctl} member remove $id; done");
    cluster.until(CLIENT, &remove)?;
    wait_for_readiness(campaign, index, false)?;
    let old = volume(campaign, index)?;
    cluster.operate(&format!("proffer service replace etcd.{index} --destroy-volumes"))?;
    let url = new_peer_url(campaign, index, &old)?;
    if tries_second {
        cluster.operate(&format!("proffer service replace etcd.{other} --destroy-volumes"))?;
        campaign.diagnose(campaign.cause(&["service-held"], "etcd"))?;
        cluster.operate(&format!("proffer service replace etcd.{other} --cancel"))?;
    }
    add(campaign, &etcdctl, index, &url)?;
    Ok(format!("etcd.{index}; a second one is held: {tries_second}"))
}

/// Moves a member to a new machine and back. Each other machine has a member already.
pub(super) fn move_one(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    let (cluster, index) = (campaign.cluster, campaign.random.below(3));
    let members = prepare(campaign)?;
    let (host, etcdctl) = (host_of(&members[index]["host"])?, etcdctl(&members[(index + 1) % 3])?);
    cluster.machines.power_on(SPARE)?;
    cluster.run(SPARE, "rm -rf /var/lib/proffer/agent")?;
    cluster.start_units(SPARE)?;
    let spare = retry("the new agent", || cluster.agent_id(SPARE))?;
    for to in [SPARE, host] {
        cluster.operate(&format!("proffer service move etcd.{index} --to {to}"))?;
        let url = retry("the member's new address", || {
            let members = cluster.instances("etcd")?;
            let member = members.get(index).filter(|member| member["host"] == to);
            Ok(format!(
                "http://{to}:{}",
                port(member.context("it is elsewhere")?, "peer")?
            ))
        })?;
        let id = member_id(&etcdctl, index);
        cluster.until(CLIENT, &format!("{etcdctl} member update $({id}) --peer-urls {url}"))?;
        wait_for_readiness(campaign, index, true)?;
        // The source is destroyed.
        volume(campaign, index)?;
    }
    cluster.operate(&format!("proffer agents drain {spare} --mark-gone"))?;
    campaign.removed_agents.push(spare);
    cluster.machines.cut_power(&[SPARE])?;
    Ok(format!("etcd.{index} from {host} to {SPARE} and back"))
}

/// Two members lose their volumes, and the service recovers from the third.
pub(super) fn lose_majority(campaign: &mut Campaign<'_>) -> anyhow::Result<String> {
    let (cluster, survivor) = (campaign.cluster, campaign.random.below(3));
    let (members, lost) = (prepare(campaign)?, [(survivor + 1) % 3, (survivor + 2) % 3]);
    let (etcdctl, survivor_host) = (etcdctl(&members[survivor])?, host_of(&members[survivor]["host"])?);
    let hosts = [host_of(&members[lost[0]]["host"])?, host_of(&members[lost[1]]["host"])?];
    let old = [volume(campaign, lost[0])?, volume(campaign, lost[1])?];
    // After a linearizable read, the survivor has all earlier writes.
    let replicated = campaign.workload.mark(Probe::Etcd);
    cluster.until(CLIENT, &format!("{etcdctl} get 0"))?;

    // An empty member that happens to get its old address would be taken for the old one.
    for index in lost {
        cluster.operate(&format!("echo exit 1 > /srv/out/etcd-{index}.env"))?;
    }
    campaign.cause(&["volume-lost", "service-held"], "etcd");
    cluster.machines.cut_power(&hosts)?;
    campaign.workload.destroy_since(Probe::Etcd, replicated);
    for host in hosts {
        cluster.machines.power_on(host)?;
        cluster.run(host, &format!("rm -r {IMAGES}/etcd.*"))?;
        cluster.start_units(host)?;
    }
    for index in lost {
        let cause = campaign.cause(&["volume-lost"], ["etcd.0", "etcd.1", "etcd.2"][index]);
        retry("the services scheduler", || cluster.instances("etcd"))?;
        cluster.operate(&campaign.remedy_for(cause, "proffer service replace", &[])?)?;
    }
    campaign.diagnose(campaign.cause(&["service-held"], "etcd"))?;
    let url = new_peer_url(campaign, lost[0], &old[0])?;
    ensure!(
        volume(campaign, lost[1])?["id"] == old[1]["id"],
        "both are replaced at once"
    );

    let settings = format!("/srv/out/etcd-{survivor}.env");
    // With SIGKILL, its log could lack the commit of the last write, which etcd would then drop from the log.
    let force = format!("echo ETCD_FORCE_NEW_CLUSTER=true > {settings}; pkill -TERM --exact etcd || true");
    cluster.run(survivor_host, &force)?;
    campaign.progress(&[Probe::Etcd])?;
    cluster.operate(&format!("rm {settings}"))?;
    add(campaign, &etcdctl, lost[0], &url)?;
    add(campaign, &etcdctl, lost[1], &new_peer_url(campaign, lost[1], &old[1])?)?;
    Ok(format!("etcd.{survivor} survives"))
}

/// Keeps empty members from founding a new etcd cluster, and returns the members.
fn prepare(campaign: &Campaign<'_>) -> anyhow::Result<Vec<Value>> {
    let update = "proffer service update etcd --set env.ETCD_INITIAL_CLUSTER_STATE=existing --wait 100";
    campaign.cluster.operate(update)?;
    retry("three ready members", || {
        let members = campaign.cluster.instances("etcd")?;
        ensure!(members.iter().all(|member| member["ready"] == true), "{members:?}");
        Ok(members)
    })
}

fn etcdctl(member: &Value) -> anyhow::Result<String> {
    Ok(format!(
        "etcdctl --endpoints {}:{}",
        text(&member["host"]),
        port(member, "client")?
    ))
}

/// A script that prints etcd's id of a member, if it has one.
fn member_id(etcdctl: &str, index: usize) -> String {
    format!("{etcdctl} member list | awk -F ', ' '$3 == \"m{index}\" {{ print $1 }}'")
}

fn volume(campaign: &Campaign<'_>, index: usize) -> anyhow::Result<Value> {
    retry("a member's volume", || only_volume(campaign, &format!("etcd.{index}.")))
}

/// Waits until a member has another volume than `old`, and returns its address for peers.
fn new_peer_url(campaign: &Campaign<'_>, index: usize, old: &Value) -> anyhow::Result<String> {
    retry("a new volume", || {
        let new = only_volume(campaign, &format!("etcd.{index}."))?;
        ensure!(new["id"] != old["id"], "the old one exists");
        // The member exits until it is added, so only its reservation shows its ports. The last is for peers.
        let label = text(&new["id"]).trim_end_matches(".0");
        let ports = format!("proffer agents | grep -o 'ports(web){{reserved as {label}}}:[^]]*'");
        let port = campaign
            .cluster
            .query(&format!("{ports} | grep -o '[0-9]*$' | sort | tail -n 1"))?;
        Ok(format!("http://{}:{}", text(&new["hostname"]), port.trim()))
    })
}

/// Adds an empty member to etcd, and starts it with the member list that etcd prints.
fn add(campaign: &Campaign<'_>, etcdctl: &str, index: usize, url: &str) -> anyhow::Result<()> {
    let (cluster, settings) = (campaign.cluster, format!("/srv/out/etcd-{index}.env"));
    let printed = cluster.until(CLIENT, &format!("{etcdctl} member add m{index} --peer-urls {url}"))?;
    let list = printed.lines().find(|line| line.starts_with("ETCD_INITIAL_CLUSTER="));
    let list = list.context("etcdctl prints the members")?;
    cluster.operate(&format!("echo {list} > {settings}"))?;
    wait_for_readiness(campaign, index, true)?;
    cluster.operate(&format!("rm {settings}")).map(drop)
}

fn wait_for_readiness(campaign: &Campaign<'_>, index: usize, is_ready: bool) -> anyhow::Result<()> {
    retry("a change of a member's readiness", || {
        let members = campaign.cluster.instances("etcd")?;
        let member = members.get(index).context("the member is not listed")?;
        ensure!((member["ready"] == true) == is_ready, "{member}");
        Ok(())
    })
}
