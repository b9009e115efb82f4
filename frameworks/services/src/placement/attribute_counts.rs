//! Instance counts for each value of one agent attribute.

use std::collections::{BTreeMap, HashMap};

use super::AgentMetadata;

#[derive(Debug)]
pub(super) struct AttributeCounts {
    /// The interned attribute value of each agent.
    of: Vec<u32>,
    /// The instance count of each value.
    counts: Vec<u32>,
    /// A histogram: the number of values for each non-zero instance count.
    used: BTreeMap<u32, usize>,
}

impl AttributeCounts {
    pub(super) fn new(attribute: &str, machines: &[AgentMetadata], here: &[&AgentMetadata]) -> Self {
        let mut numbers: HashMap<Option<&str>, u32> = HashMap::new();
        let mut number = |value| {
            let next = u32::try_from(numbers.len()).unwrap_or(u32::MAX);
            *numbers.entry(value).or_insert(next)
        };
        let of: Vec<u32> = machines
            .iter()
            .map(|machine| number(machine.value(attribute)))
            .collect();
        let used: Vec<u32> = here.iter().map(|machine| number(machine.value(attribute))).collect();
        let mut field = Self {
            of,
            counts: vec![0; numbers.len()],
            used: BTreeMap::new(),
        };
        for value in used {
            field.add_to(value);
        }
        field
    }

    /// An agent's interned value.
    pub(super) fn value(&self, machine: usize) -> u32 {
        self.of[machine]
    }

    /// The instance count of an agent's value.
    pub(super) fn count(&self, machine: usize) -> u32 {
        self.counts[self.of[machine] as usize]
    }

    /// Records an instance on an agent.
    pub(super) fn add(&mut self, machine: usize) {
        self.add_to(self.of[machine]);
    }

    /// Returns true if no instance is placed.
    pub(super) fn is_unused(&self) -> bool {
        self.used.is_empty()
    }

    /// The lowest instance count of a used value, or 0 if fewer than `values` values are in use.
    pub(super) fn fewest(&self, values: usize) -> u32 {
        let fewest = self.used.keys().next().copied().unwrap_or(0);
        // Stop as soon as enough values are found.
        let mut missing = values;
        for count in self.used.values() {
            missing = missing.saturating_sub(*count);
            if missing == 0 {
                return fewest;
            }
        }
        0
    }

    fn add_to(&mut self, value: u32) {
        let count = &mut self.counts[value as usize];
        if let Some(alike) = self.used.get_mut(count) {
            *alike -= 1;
            if *alike == 0 {
                self.used.remove(count);
            }
        }
        *count += 1;
        *self.used.entry(*count).or_default() += 1;
    }
}
