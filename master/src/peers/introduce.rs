//! Handshakes: messages in which a master reports its id, address and version to the leader, which records them in
//! the registry. They also carry a follower's [`Report`].

use std::sync::Arc;
use std::time::Duration;

use proffer_proto::internal::raft::Introduction as Handshake;
use proffer_units::backoff::Backoff;

use super::PROTOCOL;
use super::{LocalMember, Shared, dial};
use crate::log::FreeSpace;

const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
const BACKOFF_FACTOR: f64 = 1.5;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const REPEAT_INTERVAL: Duration = Duration::from_secs(10);
/// The minimum interval between the handshakes that a changing report causes.
const REPORT_INTERVAL_MIN: Duration = Duration::from_millis(250);

/// The state of a follower that raft messages do not show. Each change causes a handshake, except one of the
/// free bytes while they are not low.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Report {
    pub(super) disk_stalled_seconds: Option<u64>,
    pub(super) free_space: Option<FreeSpace>,
    /// The number of callers that were redirected to a leader since startup.
    pub(super) redirects: u64,
}

impl Report {
    /// Returns the part whose change cannot wait for the next periodic handshake.
    pub(super) fn urgent(self) -> Self {
        let free_space = self.free_space.filter(|free| free.is_low);
        Self { free_space, ..self }
    }
}

impl LocalMember {
    /// Returns this master's handshake.
    pub fn handshake(&self, leader: Option<String>) -> Handshake {
        Handshake {
            protocol: PROTOCOL,
            member: self.member,
            address: self.address.clone(),
            level: self.level,
            version: self.version.clone(),
            cluster_id: Some(self.cluster_id.clone()),
            cluster: Some(self.cluster.clone()),
            leader,
            ..Handshake::default()
        }
    }
}

/// Sends a handshake to each new leader, until dropped.
pub(super) async fn to_leaders(shared: Arc<Shared>) {
    let mut leader = shared.leader.subscribe();
    loop {
        let id = *leader.borrow_and_update();
        let introduce = async {
            match id.filter(|id| *id != shared.me.member) {
                Some(id) => handshake_repeatedly(&shared, id).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = leader.changed() => {}
            () = introduce => {}
        }
    }
}

/// Sends handshakes to the given addresses until the leader is known. Without this, masters that have all changed
/// their addresses could not find each other.
pub(super) async fn at_addresses(shared: Arc<Shared>, addresses: Vec<String>) {
    let mut leader = shared.leader.subscribe();
    let probe_all = async {
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX, BACKOFF_FACTOR, shared.me.member);
        loop {
            for address in &addresses {
                match send_handshake(&shared, address, shared.me.handshake(None)).await {
                    Ok(peer) if peer.member != shared.me.member => {
                        shared.address_book.record_address(peer.member, address);
                    }
                    Ok(_) => {}
                    Err(reason) => tracing::debug!(address, reason, "no member of the group found at this address"),
                }
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    };
    tokio::select! {
        // An error means that the master is stopping.
        _ = leader.wait_for(Option::is_some) => {}
        () = shared.events.closed() => {}
        () = probe_all => {}
    }
}

/// Repeats the handshake, because a re-elected leader has forgotten uncommitted handshakes.
async fn handshake_repeatedly(shared: &Shared, id: u64) {
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX, BACKOFF_FACTOR, shared.me.member ^ id);
    let mut reports = shared.report.subscribe();
    let mut reported_redirects = reports.borrow().redirects;
    loop {
        let report = *reports.borrow_and_update();
        let handshake = Handshake {
            disk_stalled_ms: report.disk_stalled_seconds.map(|seconds| seconds * 1000),
            disk_free_bytes: report.free_space.map(|free| free.bytes),
            is_disk_low: report.free_space.map(|free| free.is_low),
            has_redirected: Some(std::mem::replace(&mut reported_redirects, report.redirects) != report.redirects),
            ..shared.me.handshake(None)
        };
        let wait = match handshake_with_leader(shared, id, handshake).await {
            Ok(()) => {
                let earliest = tokio::time::Instant::now() + REPORT_INTERVAL_MIN;
                // After the timeout, the same report is repeated.
                let _ = tokio::time::timeout(REPEAT_INTERVAL, reports.changed()).await;
                earliest.saturating_duration_since(tokio::time::Instant::now())
            }
            Err(reason) => {
                tracing::debug!(member = id, reason, "handshake with the leader failed");
                backoff.next_delay()
            }
        };
        tokio::time::sleep(wait).await;
    }
}

async fn handshake_with_leader(shared: &Shared, id: u64, handshake: Handshake) -> Result<(), String> {
    let address = shared
        .address_book
        .address(id)
        .ok_or("the leader's address is not known yet")?;
    let peer = send_handshake(shared, &address, handshake).await?;
    if peer.member != id {
        return Err(format!(
            "member {} responded at the leader's address, but is not the expected leader",
            peer.member
        ));
    }
    // A new leader ignores handshakes until it has committed an entry in its term.
    if peer.leader.as_ref() != Some(&peer.address) {
        return Err("the elected master is not serving as the leader yet".to_owned());
    }
    Ok(())
}

/// Sends a handshake, and returns the peer's handshake.
async fn send_handshake(shared: &Shared, address: &str, handshake: Handshake) -> Result<Handshake, String> {
    let mut client = shared.dial.connect(address).await?;
    let call = client.introduce(handshake);
    let response = tokio::time::timeout(REQUEST_TIMEOUT, call).await;
    let response = response.map_err(|_| "the handshake timed out")?;
    let response = response.map_err(|status| dial::reason_of(&status))?.into_inner();
    if response.cluster_id.as_ref() != Some(&shared.me.cluster_id) {
        return Err("the master at this address belongs to another cluster".to_owned());
    }
    Ok(response)
}
