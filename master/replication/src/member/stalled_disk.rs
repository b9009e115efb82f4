//! The leadership transfer of a leader whose disk hangs.
//!
//! A leader's heartbeats do not wait for its disk, so its followers see no failure. But it delivers only entries that
//! are durable on its own disk, so no proposal completes. The transfer needs no write of the old leader. That member
//! cannot lead again until its disk works, because its vote requests wait for the disk.

use crate::member::Member;

/// A disk counts as stalled after this many election timeouts without completing a write: four seconds by default.
const STALL_TIMEOUTS: usize = 8;

impl Member {
    /// Starts a transfer if the disk is stalled and the other voters can continue without this member. Otherwise this
    /// member keeps leading, so that the group can still report its state.
    pub(super) fn transfer_if_disk_stalled(&mut self) {
        let raft = &self.node.raft;
        if self.disk.stalled_ticks() < STALL_TIMEOUTS * self.settings.election_ticks || raft.lead_transferee.is_some() {
            return;
        }
        // If the other disks are as slow as this one, a transfer gains nothing.
        let are_others_ahead = raft.raft_log.committed > raft.raft_log.persisted;
        let others = raft.prs().iter().map(|(id, _)| *id);
        let responsive = others.filter(|id| self.is_responsive(*id)).collect();
        if are_others_ahead && raft.prs().has_quorum(&responsive) && self.transfer_leadership(None) {
            tracing::warn!("a write to the raft log hangs; transferring leadership");
        }
    }
}
