//! The leader's knowledge of masters that run but make no progress.
//!
//! Raft shows which followers lag. A follower whose disk hangs sends no raft messages, so it reports that in its
//! handshakes, together with the redirects that `cut_off.rs` evaluates.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_proto::internal::raft::Introduction as Handshake;
use proffer_replication::Progress;
use tokio::time::Instant;

use super::{Driver, raft_ticks};

/// A follower repeats the report of a stalled disk every second. Without a repetition, the report expires.
const REPORT_TTL: Duration = Duration::from_secs(5);

/// A master that is not in sync, although it may be reachable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberHealth {
    pub id: u64,
    /// For how long it has lagged behind the leader.
    pub behind_for: Option<Duration>,
    /// For how long a write to its log has hung.
    pub disk_stalled_for: Option<Duration>,
}

/// For each follower with a stalled disk: the time of its last report, and the duration of the stall at that time.
#[derive(Debug, Default)]
pub(super) struct StalledDisks(BTreeMap<u64, (Instant, Duration)>);

impl StalledDisks {
    fn stalled_for(&self, id: u64) -> Option<Duration> {
        let (reported_at, duration) = self.0.get(&id)?;
        (reported_at.elapsed() < REPORT_TTL).then(|| duration.saturating_add(reported_at.elapsed()))
    }
}

impl Driver {
    /// Collects what the transport has observed, and updates the report to the leader.
    pub(super) fn tick_health(&mut self) {
        self.observe_callers();
        let stalled_for = self.writer.progress().stalled_for();
        self.peers.report(stalled_for, self.callers.redirects());
    }

    fn observe_callers(&mut self) {
        if self.callers.take_contact() {
            self.cut_off.contact(Instant::now(), !self.agents.is_empty());
        }
    }

    /// Handles a follower's handshake on the leader.
    pub(super) fn handle_report(&mut self, peer: &Handshake) {
        let now = Instant::now();
        match peer.disk_stalled_ms.map(Duration::from_millis) {
            Some(duration) => self.stalled_disks.0.insert(peer.member, (now, duration)),
            None => self.stalled_disks.0.remove(&peer.member),
        };
        if !peer.has_redirected() || peer.disk_stalled_ms.is_some() {
            return;
        }
        self.observe_callers();
        let status = self.member.status();
        let is_in_sync = |member: &Progress| member.id == peer.member && member.active && member.behind_ticks.is_none();
        if status.voters.contains(&peer.member)
            && status.progress.iter().any(is_in_sync)
            && self.cut_off.redirected(now)
            && self.member.transfer_leadership(Some(peer.member))
        {
            tracing::warn!(
                to = peer.address,
                "agents and clients reach another master, but not this one; transferring leadership"
            );
        }
    }

    /// Returns the masters that lag or whose disk hangs. Only the leader knows them.
    pub(super) fn unhealthy_members(&self) -> Vec<MemberHealth> {
        let health = |member: &Progress| MemberHealth {
            id: member.id,
            behind_for: member.behind_ticks.map(|ticks| raft_ticks::PERIOD * ticks as u32),
            disk_stalled_for: match member.id == self.me.member {
                true => self.writer.progress().stalled_for(),
                false => self.stalled_disks.stalled_for(member.id),
            },
        };
        let is_unhealthy = |health: &MemberHealth| health.behind_for.or(health.disk_stalled_for).is_some();
        self.member
            .status()
            .progress
            .iter()
            .map(health)
            .filter(is_unhealthy)
            .collect()
    }
}
