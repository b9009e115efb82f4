//! The distinction between a faulty agent and a faulty version during an update.
//!
//! An instance that exits right after its start may have met a faulty agent, and its retry prefers other agents. So
//! such exits do not count against the version while all of them are on one agent, and no instance has had two.

use std::collections::BTreeSet;

use super::Millis;

/// A later exit always counts against the version.
pub(super) const EARLY_EXIT: Millis = 5_000;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum SuspectAgent {
    /// No instance of the version has exited.
    #[default]
    None,
    /// These instances have exited early, each once, on this agent.
    Agent(String, BTreeSet<u32>),
    /// The exits have shown that one agent is not the cause.
    Refuted,
}

impl SuspectAgent {
    /// Records an exit. `agent_id` is set if it was early and the instance can move. Returns how many exits count
    /// against the version now, including those that were attributed to the agent before.
    pub(super) fn record_exit(&mut self, index: u32, agent_id: Option<&str>) -> u32 {
        let attributed = match (&mut *self, agent_id) {
            (Self::None, Some(agent_id)) => {
                *self = Self::Agent(agent_id.to_owned(), [index].into());
                return 0;
            }
            (Self::Agent(suspect, instances), _) => {
                if agent_id == Some(suspect.as_str()) && instances.insert(index) {
                    return 0;
                }
                instances.len()
            }
            _ => 0,
        };
        *self = Self::Refuted;
        u32::try_from(attributed + 1).unwrap_or(u32::MAX)
    }
}
