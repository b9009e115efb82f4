//! Crashes the leader at each step of a Raft membership change.

use anyhow::{Context, ensure};
use proffer_faults::Failpoint;
use proffer_master::faults::*;
use proffer_proto::masters::master::Role;
use proffer_proto::masters::{Master, MastersList};
use proffer_sdk::Masters;
use proffer_sdk::operator::GroupClient;
use proffer_tests::{Cluster, faults};

use super::writes::Writes;
use crate::{administer, proffer_as, until};

pub(super) const PLACES: &[Failpoint] = &[
    JOIN_RECORDED,
    JOIN_BEFORE_ANSWER,
    ADD_BEFORE_CHANGE,
    GROUP_JOINT,
    REPLACED_BEFORE_FORGOTTEN,
    REMOVED_BEFORE_FORGOTTEN,
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn a_joining_master_rejects_no_credential_before_it_has_the_registry() -> anyhow::Result<()> {
    let mut cluster = Cluster::builder("faults-joining").agents(0).start().await?;
    let masters = cluster.addresses();
    let (token, _) = administer(&masters, &["access", "add", "batch", "--scheduler"]).await?;

    let slow_start = (
        faults::FROM_START.to_owned(),
        format!("{}=wait(3000)", SNAPSHOT_BEFORE_RENAME.0),
    );
    let (_process, newcomer) = cluster
        .start_extra_master_with("newcomer", &[format!("--join={masters}")], vec![slow_start])
        .await?;
    let list_agents = async || proffer_as(&newcomer, token.trim(), &["agents", "--timeout=50s"]).await;
    let output = list_agents().await?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    administer(&masters, &["access", "rm", "batch"]).await?;
    let message = String::from_utf8(list_agents().await?.stderr)?;
    ensure!(message.contains("this credential is not accepted"), "{message}");
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn a_change_of_the_group_outlives_the_leader_that_began_it() -> anyhow::Result<()> {
    let mut cluster = Cluster::builder("faults-group")
        .as_administrator()
        .masters(3)
        .agents(0)
        .faults()
        .start()
        .await?;
    let first = cluster.local().master_addresses().to_vec();
    let writes = Writes::begin(cluster.masters());
    let join = [format!("--join={}", first.join(","))];
    let mut group = Group {
        masters: cluster.masters(),
        first: first.clone(),
    };

    // Each new master first joins a leader that crashes, and then the next one.
    let mut newcomers = Vec::new();
    for (place, name) in [(JOIN_RECORDED, "newcomer"), (JOIN_BEFORE_ANSWER, "another")] {
        let leader = group.armed_leader(&mut cluster, place, &[]).await?;
        newcomers.push(cluster.start_extra_master(name, &join).await?);
        ended(&mut cluster, leader, place).await?;
        let address = newcomers.last().expect("it is there").1.clone();
        group
            .until("the newcomer learns", |group| has(group, &address, Role::Learner))
            .await?;
        writes.are_there().await?;
    }
    let (newcomer, another) = (newcomers[0].1.clone(), newcomers[1].1.clone());
    let all = [first.clone(), vec![newcomer.clone(), another.clone()]].concat();
    group.masters = all.join(",").parse()?;

    // Replace a master, while leaders crash before, during and after the change.
    for place in [ADD_BEFORE_CHANGE, GROUP_JOINT] {
        let leader = group.armed_leader(&mut cluster, place, &[&first[2]]).await?;
        let lost = group.client().add(&newcomer, Some(&first[2])).await;
        ensure!(lost.is_err(), "its leader has ended: {lost:?}");
        ended(&mut cluster, leader, place).await?;
    }
    // The next leader leaves the joint configuration automatically. Repeating the request completes the change.
    group
        .until("the newcomer votes", |group| has(group, &newcomer, Role::Voter))
        .await?;
    group.lead_by(&[&first[2], &newcomer]).await?;
    group.client().add(&newcomer, Some(&first[2])).await?;
    ensure!(!group.addresses().await?.contains(&first[2]), "its record is left");
    writes.are_there().await?;

    let leader = group
        .armed_leader(&mut cluster, REPLACED_BEFORE_FORGOTTEN, &[&newcomer])
        .await?;
    let lost = group.client().add(&another, Some(&newcomer)).await;
    ensure!(lost.is_err(), "its leader has ended: {lost:?}");
    ended(&mut cluster, leader, REPLACED_BEFORE_FORGOTTEN).await?;
    group.lead_by(&[&another]).await?;
    group.client().add(&another, Some(&newcomer)).await?;
    ensure!(!group.addresses().await?.contains(&newcomer), "its record is left");
    writes.are_there().await?;

    let leader = group
        .armed_leader(&mut cluster, REMOVED_BEFORE_FORGOTTEN, &[&another])
        .await?;
    let lost = group.client().remove(&another).await;
    ensure!(lost.is_err(), "its leader has ended: {lost:?}");
    ended(&mut cluster, leader, REMOVED_BEFORE_FORGOTTEN).await?;
    group.client().remove(&another).await?;
    ensure!(group.addresses().await? == first[..2], "{:?}", group.addresses().await?);
    writes.are_there().await?;
    cluster.expect_error("was removed from the group");
    drop(newcomers);
    cluster.stop().await
}

/// The Raft group, with changing members.
struct Group {
    masters: Masters,
    /// The initial masters, which have failpoints.
    first: Vec<String>,
}

impl Group {
    fn client(&self) -> GroupClient {
        GroupClient::new(self.masters.clone())
    }

    async fn until(&self, what: &str, holds: impl Fn(&MastersList) -> bool) -> anyhow::Result<()> {
        until(what, async || {
            Ok(self.client().list().await.is_ok_and(|group| holds(&group)))
        })
        .await
    }

    async fn addresses(&self) -> anyhow::Result<Vec<String>> {
        let group = self.client().list().await?;
        let mut addresses: Vec<String> = group.masters.into_iter().map(|master| master.address).collect();
        addresses.sort_by_key(|address| self.first.iter().position(|first| first == address));
        Ok(addresses)
    }

    /// Makes one of the initial masters the leader, except those in `but`. Returns its index.
    async fn lead_by(&self, but: &[&str]) -> anyhow::Result<usize> {
        let fit = |address: &str| !but.contains(&address) && self.first.iter().any(|first| first == address);
        let mut leader = None;
        until("another master to lead", async || {
            let Ok(group) = self.client().list().await else {
                return Ok(false);
            };
            let leads = group.masters.iter().find(|master| master.leads);
            leader = leads
                .map(|master| master.address.clone())
                .filter(|address| fit(address));
            if leader.is_some() {
                return Ok(true);
            }
            let mut voters = group.masters.iter().filter(|master| master.role() == Role::Voter);
            if let Some(next) = voters.find(|master| master.reachable() && fit(&master.address)) {
                // The loop checks the result.
                let _ = self.client().transfer(Some(&next.address)).await;
            }
            Ok(false)
        })
        .await?;
        let index = self.first.iter().position(|first| leader.as_ref() == Some(first));
        index.context("one of the first leads")
    }

    /// Waits until all masters have caught up, chooses a leader, and arms this failpoint in it.
    async fn armed_leader(&self, cluster: &mut Cluster, place: Failpoint, but: &[&str]) -> anyhow::Result<usize> {
        let caught_up = |group: &MastersList| {
            let up = |master: &Master| master.leads || (master.reachable() && master.behind_entries() <= 100);
            group.masters.iter().all(up)
        };
        self.until("all masters to have caught up", caught_up).await?;
        let leader = self.lead_by(but).await?;
        faults::arm(cluster.local().master_at(leader), &faults::end_at(place))?;
        Ok(leader)
    }
}

/// Waits for the leader to crash, and restarts it.
async fn ended(cluster: &mut Cluster, leader: usize, place: Failpoint) -> anyhow::Result<()> {
    faults::ended_at(cluster.local().master_at(leader), place, 0).await?;
    cluster.local().restart_master(leader).await?;
    Ok(())
}

fn has(group: &MastersList, address: &str, role: Role) -> bool {
    let mut masters = group.masters.iter();
    masters.any(|master| master.address == address && master.role() == role)
}
