//! The failed attempts of a run, counted by step and agent, so that a faulty agent stands out.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use crate::cause::Cause;
use crate::status::AgentFailureGroup;

/// The maximum number of counts in one run.
const GROUPS_MAX: usize = 32;

/// The approximate stored size of a count.
const GROUP_BYTES: u64 = 128;

/// The positions of steps with their counts, the least recently changed first.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct AgentFailures(Vec<(usize, AgentFailureGroup)>);

impl AgentFailures {
    /// Counts one failed attempt. At the limit, a new agent replaces the oldest among those with the fewest failures.
    pub(crate) fn count(&mut self, step: usize, agent_id: &str, hostname: Option<String>, cause: Cause) {
        let is_same = |(other, group): &(usize, AgentFailureGroup)| *other == step && group.agent_id == agent_id;
        let earlier = self.0.iter().position(is_same).map(|at| self.0.remove(at).1);
        if self.0.len() >= GROUPS_MAX
            && let Some(fewest) = (0..self.0.len()).min_by_key(|at| self.0[*at].1.attempts)
        {
            self.0.remove(fewest);
        }
        let group = AgentFailureGroup {
            agent_id: agent_id.to_owned(),
            attempts: earlier.as_ref().map_or(0, |earlier| earlier.attempts) + 1,
            hostname: hostname.or(earlier.and_then(|earlier| earlier.hostname)),
            last_cause: cause,
        };
        self.0.push((step, group));
    }

    /// The counts of a step, the highest first.
    pub(crate) fn of_step(&self, step: usize) -> Vec<AgentFailureGroup> {
        let groups = self.0.iter().filter(|(other, _)| *other == step);
        let mut groups: Vec<_> = groups.map(|(_, group)| group.clone()).collect();
        groups.sort_by_key(|group| Reverse(group.attempts));
        groups
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The estimated stored size in bytes.
    pub(crate) fn size(&self) -> u64 {
        self.0.len() as u64 * GROUP_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_faulty_agent_stays_first_among_any_number_of_others() {
        let mut failures = AgentFailures::default();
        for number in 0..1000 {
            failures.count(0, &number.to_string(), None, Cause::Failed);
            if number >= 500 && number % 10 == 0 {
                failures.count(0, "bad", None, Cause::ExitCode(1));
            }
        }
        let groups = failures.of_step(0);
        assert_eq!(groups.len(), GROUPS_MAX);
        assert_eq!((groups[0].agent_id.as_str(), groups[0].attempts), ("bad", 50));
        assert!(failures.of_step(1).is_empty());
    }
}
