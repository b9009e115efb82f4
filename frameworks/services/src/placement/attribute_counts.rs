//! Instance counts for each value of one agent attribute, such as the number of a service's instances in each rack.
//! Agents are identified by their position in the list that the constructor gets.

use std::collections::{BTreeMap, HashMap};

use super::AgentMetadata;

#[derive(Debug)]
pub(super) struct AttributeCounts {
    /// The interned attribute value of each agent.
    agent_values: Vec<u32>,
    /// The instance count of each value.
    counts: Vec<u32>,
    /// A histogram: the number of values for each non-zero instance count.
    histogram: BTreeMap<u32, usize>,
}

impl AttributeCounts {
    pub(super) fn new(attribute: &str, agents: &[AgentMetadata], placed: &[&AgentMetadata]) -> Self {
        let mut interned: HashMap<Option<&str>, u32> = HashMap::new();
        let mut intern = |value| {
            let next = u32::try_from(interned.len()).unwrap_or(u32::MAX);
            *interned.entry(value).or_insert(next)
        };
        let agent_values: Vec<u32> = agents.iter().map(|agent| intern(agent.value(attribute))).collect();
        let placed_values: Vec<u32> = placed.iter().map(|agent| intern(agent.value(attribute))).collect();
        let mut result = Self {
            agent_values,
            counts: vec![0; interned.len()],
            histogram: BTreeMap::new(),
        };
        for value in placed_values {
            result.increment(value);
        }
        result
    }

    /// An agent's interned value.
    pub(super) fn value(&self, agent: usize) -> u32 {
        self.agent_values[agent]
    }

    /// Returns the number of instances on all agents that have the same attribute value as `agent`.
    pub(super) fn count(&self, agent: usize) -> u32 {
        self.counts[self.agent_values[agent] as usize]
    }

    /// Records an instance on an agent.
    pub(super) fn add(&mut self, agent: usize) {
        self.increment(self.agent_values[agent]);
    }

    /// Returns true if no instance is placed.
    pub(super) fn is_unused(&self) -> bool {
        self.histogram.is_empty()
    }

    /// The lowest instance count among the values that have instances, or 0 if fewer than `values` values have any.
    pub(super) fn min_count(&self, values: usize) -> u32 {
        let fewest = self.histogram.keys().next().copied().unwrap_or(0);
        // Stop as soon as enough values are found.
        let mut missing = values;
        for count in self.histogram.values() {
            missing = missing.saturating_sub(*count);
            if missing == 0 {
                return fewest;
            }
        }
        0
    }

    fn increment(&mut self, value: u32) {
        let count = &mut self.counts[value as usize];
        if let Some(frequency) = self.histogram.get_mut(count) {
            *frequency -= 1;
            if *frequency == 0 {
                self.histogram.remove(count);
            }
        }
        *count += 1;
        *self.histogram.entry(*count).or_default() += 1;
    }
}
