//! The masters of the group.

use std::collections::HashMap;

use proffer_proto::masters::MastersList;
use proffer_proto::masters::master::Role;

/// A master of the group. Times are in milliseconds since the Unix epoch.
#[derive(Debug, Clone, Default)]
pub struct Master {
    pub id: u64,
    /// Its `host:port`.
    pub address: String,
    /// Its raft role: `voter`, `learner` or `leaving`.
    pub role: &'static str,
    pub is_leader: bool,
    pub version: String,
    /// The highest registry level that it supports.
    pub level: u32,
    /// True if it has replied to the leader recently. Only the leader knows this.
    pub is_reachable: Option<bool>,
    /// The number of log entries by which it lags.
    pub lag_entries: Option<u64>,
    /// When it became unreachable, if that was observed.
    pub unreachable_since: Option<i64>,
    /// When it began to lag, if it has lagged for long.
    pub behind_since: Option<i64>,
    /// When the log write began that still hangs.
    pub disk_stalled_since: Option<i64>,
    /// The free space on the disk of its log, if it has reported that.
    pub disk_free_bytes: Option<u64>,
    /// True if that disk is low on space or inodes.
    pub is_disk_low: bool,
}

impl Master {
    /// Returns the name of the metric with the time for which a member has lagged. It is otherwise absent.
    pub fn behind_metric(id: u64) -> String {
        format!("proffer/masters/{id}/behind_for_ms")
    }

    /// Returns the name of the metric with the time for which a member's disk has hung. It is otherwise absent.
    pub fn disk_stalled_metric(id: u64) -> String {
        format!("proffer/masters/{id}/disk_stalled_for_ms")
    }

    /// Returns the name of the metric with the free space on a member's disk.
    pub fn disk_free_metric(id: u64) -> String {
        format!("proffer/masters/{id}/disk_free_bytes")
    }

    /// Returns the name of the metric that is 1 if a member's disk is low on space or inodes.
    pub fn disk_low_metric(id: u64) -> String {
        format!("proffer/masters/{id}/disk_low")
    }

    /// Builds the masters from their list and the leader's metrics.
    pub(crate) fn read_all(now: i64, list: &MastersList, metrics: &HashMap<&str, i64>) -> Vec<Self> {
        let since = |metric: String| metrics.get(&*metric).map(|duration| now - duration);
        let read = |master: &proffer_proto::masters::Master| Self {
            id: master.id,
            address: master.address.clone(),
            role: match master.role() {
                Role::Voter => "voter",
                Role::Learner => "learner",
                Role::Leaving => "leaving",
                Role::Unknown => "unknown",
            },
            is_leader: master.leads,
            version: master.version.clone(),
            level: master.level,
            is_reachable: if master.leads { Some(true) } else { master.reachable },
            lag_entries: master.behind_entries.filter(|_| !master.leads),
            unreachable_since: None,
            behind_since: since(Self::behind_metric(master.id)),
            disk_stalled_since: since(Self::disk_stalled_metric(master.id)),
            disk_free_bytes: metrics
                .get(&*Self::disk_free_metric(master.id))
                .map(|bytes| bytes.unsigned_abs()),
            is_disk_low: metrics.get(&*Self::disk_low_metric(master.id)) == Some(&1),
        };
        list.masters.iter().map(read).collect()
    }

    pub(crate) fn is_unreachable(&self) -> bool {
        self.is_reachable == Some(false)
    }

    /// Returns true if it stores new entries promptly, so that it counts towards a quorum.
    pub(crate) fn is_in_sync(&self) -> bool {
        !self.is_unreachable() && self.behind_since.is_none() && self.disk_stalled_since.is_none()
    }
}
