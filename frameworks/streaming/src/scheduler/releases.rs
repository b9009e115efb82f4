//! The choice of a release for the workers of an attempt, while agents run several.
//!
//! Workers of different releases cannot connect to each other, and a release may be unable to read the snapshots of a
//! later one. A SQL worker is the agent's own program, so the agent's version stands for the worker's.

use std::collections::{BTreeMap, BTreeSet};

use proffer_sdk::offers::Placement;
use proffer_sdk::proto::v1::master::response::get_agents::Agent;

use super::record::Millis;

/// The time for which a waiting job asks for the agents of one release, before it tries the next.
const TIME_SLICE_MS: Millis = 3_000;
/// The age at which the agents' versions are fetched again for a placement. It exceeds the interval of the cluster
/// poll, which also delivers them while jobs wait.
const AGE_MAX_MS: Millis = 3_000;

/// The major, minor and patch number of a version.
pub(super) type Release = [u32; 3];

/// The release of each registered agent. An agent whose release is unknown suits every job.
#[derive(Debug, Default)]
pub(super) struct AgentReleases {
    by_agent: BTreeMap<String, Release>,
    expires_at: Millis,
}

impl AgentReleases {
    pub(super) fn is_stale(&self, now: Millis) -> bool {
        now >= self.expires_at
    }

    /// `agents` is `None` if the masters have not listed them. The last list then stays in use.
    pub(super) fn update(&mut self, now: Millis, agents: Option<&[Agent]>) {
        self.expires_at = now + AGE_MAX_MS;
        if let Some(agents) = agents {
            let entry = |agent: &Agent| Some((agent.agent_info.id.clone()?.value, parse(&agent.version)?));
            self.by_agent = agents.iter().filter_map(entry).collect();
        }
    }

    pub(super) fn of_agent(&self, agent_id: &str) -> Option<Release> {
        self.by_agent.get(agent_id).copied()
    }

    pub(super) fn of_placements(&self, placements: &[Placement]) -> BTreeSet<Release> {
        placements
            .iter()
            .filter_map(|placement| self.of_agent(&placement.agent_id.value))
            .collect()
    }

    /// The releases that can read a snapshot of the release `writer`, newest first. After a downgrade of all agents,
    /// any may try.
    pub(super) fn readers(&self, writer: Option<Release>) -> Vec<Release> {
        let all: BTreeSet<Release> = self.by_agent.values().copied().collect();
        let oldest = writer.filter(|writer| all.last() >= Some(writer));
        all.into_iter()
            .rev()
            .filter(|release| Some(*release) >= oldest)
            .collect()
    }

    /// Returns true if workers on these placements can run together, from a snapshot of the release `writer`.
    pub(super) fn suit(&self, placements: &[Placement], writer: Option<Release>) -> bool {
        let releases = self.of_placements(placements);
        releases.len() <= 1 && releases.iter().all(|release| self.readers(writer).contains(release))
    }

    /// The ids of the agents whose release is not among `allowed`.
    pub(super) fn agents_outside(&self, allowed: &[Release]) -> BTreeSet<String> {
        let outside = self.by_agent.iter().filter(|(_, release)| !allowed.contains(release));
        outside.map(|(agent_id, _)| agent_id.clone()).collect()
    }
}

/// The candidate whose turn it is. A request can only avoid agents, so it cannot ask for any one of several releases.
pub(super) fn in_turn(candidates: &[Release], waited_ms: Millis) -> Option<Release> {
    let turn = (waited_ms / TIME_SLICE_MS) as usize;
    Some(candidates[turn.checked_rem(candidates.len())?])
}

/// Parses a version such as `0.1.3+70313d35`.
fn parse(version: &str) -> Option<Release> {
    let mut numbers = version.split(['.', '+', '-']);
    let mut next = || numbers.next()?.parse().ok();
    Some([next()?, next()?, next()?])
}
