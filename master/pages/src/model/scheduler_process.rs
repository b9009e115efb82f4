//! The processes of schedulers, as their heartbeats describe them.

/// A process of a scheduler, active or on standby.
#[derive(Debug, Clone, Default)]
pub struct SchedulerProcess {
    /// Empty for the administrator.
    pub principal: String,
    /// The name of its framework.
    pub framework: String,
    /// The `host:port` of its control port.
    pub address: String,
    /// The time of its last heartbeat, if the next is overdue.
    pub away_since: Option<i64>,
    /// True if its configured token names an earlier cluster key.
    pub has_stale_credential: bool,
    /// The host names for which its DNS server answers with a loopback address.
    pub loopback_hosts: Vec<String>,
}

impl SchedulerProcess {
    /// Counts the processes of its framework that are not away.
    pub fn running_peers(&self, all: &[Self]) -> usize {
        let is_peer = |other: &&Self| other.principal == self.principal && other.framework == self.framework;
        all.iter()
            .filter(is_peer)
            .filter(|peer| peer.away_since.is_none())
            .count()
    }
}
