//! The releases on which a job can continue: see [`crate::scheduler::releases`].

use std::collections::BTreeSet;

use proffer_sdk::offers::Placement;
use proffer_stream_engine::state::manifest::attempt_of;

use super::{Job, PlacementNeed};
use crate::scheduler::record::{Millis, StartPoint};
use crate::scheduler::releases::{AgentReleases, Release, in_turn};
use crate::scheduler::stored_job::AttemptRelease;

impl Job {
    /// A Rust job or an image brings its own program, which is the same on all agents.
    pub(in crate::scheduler) fn runs_agents_program(&self) -> bool {
        let spec = self.record.spec();
        spec.sql.is_some() && spec.image.is_none()
    }

    /// Gives up the placements that the next attempt would reuse, if an upgrade has made them unsuitable.
    pub(in crate::scheduler) fn check_releases(&mut self, now: Millis, agents: &AgentReleases) {
        if let PlacementNeed::These(placements) = self.placement_need(now)
            && !agents.suit(&placements, self.snapshot_release(agents))
        {
            self.discard_placements();
        }
    }

    /// The agents that new workers cannot use now, beside the `kept` ones.
    pub(in crate::scheduler) fn incompatible_agents(
        &self,
        now: Millis,
        agents: &AgentReleases,
        kept: &[Placement],
    ) -> BTreeSet<String> {
        if !self.runs_agents_program() {
            return BTreeSet::new();
        }
        if let Some(release) = agents.of_placements(kept).pop_last() {
            return agents.agents_outside(&[release]);
        }
        let readers = agents.readers(self.snapshot_release(agents));
        if self.record.workers == 1 {
            return agents.agents_outside(&readers);
        }
        let waited_ms = now.saturating_sub(self.waiting_since().unwrap_or(now));
        agents.agents_outside(in_turn(&readers, waited_ms).as_slice())
    }

    pub(in crate::scheduler) fn set_releases(&mut self, releases: Vec<AttemptRelease>) {
        self.rollout.releases = releases;
    }

    /// The release that wrote the snapshot from which the next attempt starts.
    fn snapshot_release(&self, agents: &AgentReleases) -> Option<Release> {
        let writer = attempt_of(match &self.record.begin {
            Some(StartPoint::WITHOUT_STATE) => return None,
            Some(StartPoint::Savepoint(savepoint)) => &savepoint.manifest,
            None => self.commit_entry.manifest.as_ref()?,
        })?;
        if let Some(known) = self.rollout.releases.iter().find(|known| known.attempt == writer) {
            return Some(known.release);
        }
        // Older schedulers record no release. The workers were at most as new as their oldest agent is now.
        let attempt = self
            .record
            .attempt
            .as_ref()
            .filter(|attempt| attempt.number == writer)?;
        attempt
            .workers
            .iter()
            .filter_map(|worker| agents.of_agent(&worker.agent_id))
            .min()
    }
}
