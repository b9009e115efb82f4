//! The leader's knowledge of masters that run but make no progress.
//!
//! Raft shows which followers lag. A follower whose disk hangs sends no raft messages, so it reports that in its
//! handshakes, together with its free space and the redirects that `cut_off.rs` evaluates.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_proto::internal::raft::Introduction as Handshake;
use proffer_replication::Progress;
use tokio::time::Instant;

use super::{Driver, raft_ticks};
use crate::log::FreeSpace;

/// A follower repeats the report of a stalled disk every second. Without a repetition, the report expires.
const STALL_TTL: Duration = Duration::from_secs(5);
/// A follower repeats its free space every ten seconds.
const FREE_SPACE_TTL: Duration = Duration::from_secs(30);

/// A master that is not in sync, although it may be reachable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberHealth {
    pub id: u64,
    /// For how long it has lagged behind the leader.
    pub behind_for: Option<Duration>,
    /// For how long a write to its log has hung.
    pub disk_stalled_for: Option<Duration>,
}

/// The latest report of each follower about its disk.
#[derive(Debug, Default)]
pub(super) struct DiskReports(BTreeMap<u64, DiskReport>);

#[derive(Debug)]
struct DiskReport {
    at: Instant,
    stalled_for: Option<Duration>,
    free_space: Option<FreeSpace>,
}

impl DiskReports {
    fn stalled_for(&self, id: u64) -> Option<Duration> {
        let report = self.0.get(&id).filter(|report| report.at.elapsed() < STALL_TTL)?;
        Some(report.stalled_for?.saturating_add(report.at.elapsed()))
    }

    fn free_space(&self, id: u64) -> Option<FreeSpace> {
        let report = self.0.get(&id).filter(|report| report.at.elapsed() < FREE_SPACE_TTL)?;
        report.free_space
    }
}

impl Driver {
    /// Collects what the transport has observed, and updates the report to the leader.
    pub(super) fn tick_health(&mut self) {
        self.observe_callers();
        let progress = self.writer.progress();
        self.peers
            .report(progress.stalled_for(), progress.free_space(), self.callers.redirects());
    }

    fn observe_callers(&mut self) {
        if self.callers.take_contact() {
            self.cut_off.contact(Instant::now(), !self.agents.is_empty());
        }
    }

    /// Handles a follower's handshake on the leader.
    pub(super) fn handle_report(&mut self, peer: &Handshake) {
        let now = Instant::now();
        let is_low = peer.is_disk_low();
        let report = DiskReport {
            at: now,
            stalled_for: peer.disk_stalled_ms.map(Duration::from_millis),
            free_space: peer.disk_free_bytes.map(|bytes| FreeSpace { bytes, is_low }),
        };
        self.disk_reports.0.insert(peer.member, report);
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

    /// Returns the free space of the masters by id. Only the leader knows that of the others.
    pub(super) fn free_space(&self) -> BTreeMap<u64, FreeSpace> {
        let members = self.master.members().keys();
        let reported = members.filter_map(|id| Some((*id, self.disk_reports.free_space(*id)?)));
        let own = self.writer.progress().free_space().map(|free| (self.me.member, free));
        reported.chain(own).collect()
    }

    /// Returns the masters that lag or whose disk hangs. Only the leader knows them.
    pub(super) fn unhealthy_members(&self) -> Vec<MemberHealth> {
        let health = |member: &Progress| MemberHealth {
            id: member.id,
            behind_for: member.behind_ticks.map(|ticks| raft_ticks::PERIOD * ticks as u32),
            disk_stalled_for: match member.id == self.me.member {
                true => self.writer.progress().stalled_for(),
                false => self.disk_reports.stalled_for(member.id),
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
