//! The former record of unresponsive agents. The scheduler uses [`AgentAvoidance`].

#![allow(deprecated)]

use proffer_sdk::agent_avoidance::AgentAvoidance;

use super::record::Millis;

/// The temporarily excluded agents.
#[derive(Debug, Default)]
#[deprecated(note = "use `proffer_sdk::agent_avoidance::AgentAvoidance`")]
pub struct SilentAgents(AgentAvoidance);

impl SilentAgents {
    /// Excludes an agent after a timeout.
    pub fn exclude(&mut self, now: Millis, agent_id: &str) {
        self.0.record_unresponsive(now, agent_id);
    }

    /// Ends an agent's exclusion after a sign of life.
    pub fn clear(&mut self, agent_id: &str) {
        self.0.record_responsive(agent_id);
    }

    /// Returns true if the agent is excluded.
    pub fn is_excluded(&self, now: Millis, agent_id: &str) -> bool {
        self.0.is_unresponsive(now, agent_id)
    }
}
