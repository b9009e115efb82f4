//! Deterministic election timeouts. raft-rs draws them from the thread's random source, which would make runs
//! impossible to replay.

use proffer_units::random::splitmix;

/// Returns this member's election timeout for a term: between `election_ticks` and twice that.
pub(crate) fn election_timeout(seed: u64, id: u64, term: u64, election_ticks: usize) -> usize {
    let drawn = splitmix(splitmix(splitmix(seed) ^ id) ^ term);
    election_ticks + (drawn % election_ticks.max(1) as u64) as usize
}
