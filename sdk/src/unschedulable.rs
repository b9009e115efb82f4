//! Explanations of why a task cannot be placed. A scheduler finds the first [`Obstacle`] on each agent, and [`Summary`] counts them.
//!
//! ```
//! use proffer_sdk::unschedulable::{Obstacle, Summary};
//!
//! let mut summary = Summary::default();
//! summary.add_shortage("cpus", 6.0, 4.0);
//! summary.add_shortage("cpus", 6.0, 2.0);
//! summary.add(Obstacle::Unavailable("deactivated"));
//! assert_eq!(summary.to_string(), "3 agents: 2 have less than 6 cpus free (largest 4), 1 is deactivated");
//! ```

use std::collections::BTreeMap;
use std::fmt;

/// The reason why a task does not fit on one agent. A [`Summary`] lists reasons in the order of the variants.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Obstacle {
    /// Too little of a resource is free. Use [`Summary::add_shortage`].
    #[non_exhaustive]
    Shortage {
        /// The name of the resource.
        resource: String,
        /// The required amount, formatted.
        required: String,
    },
    /// A fixed port is in use or reserved.
    PortInUse {
        /// The port.
        port: u16,
        /// The task that uses it, if known.
        user: Option<String>,
    },
    /// A fixed port is outside the agent's port ranges.
    PortNotOffered {
        /// The port.
        port: u16,
        /// The agent's port ranges, formatted.
        offered: String,
    },
    /// The agent lacks this container network.
    MissingNetwork(String),
    /// A placement constraint or another rule of the scheduler excludes the agent.
    Rule {
        /// The phrase for one agent, such as "has no GPU".
        singular: String,
        /// The phrase for several agents, such as "have no GPU".
        plural: String,
    },
    /// The agent accepts no tasks. The text follows "is", such as "deactivated".
    Unavailable(&'static str),
    /// The task fits, and the scheduler is waiting for an offer.
    AwaitingOffer,
}

impl Obstacle {
    /// Returns the obstacle on an agent that violates a placement constraint.
    pub fn unmet(constraint: impl fmt::Display) -> Self {
        Obstacle::Rule {
            singular: format!("does not meet {constraint}"),
            plural: format!("do not meet {constraint}"),
        }
    }
}

/// The number of agents for each obstacle. Displays as one line.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// The number of agents, and for a shortage the largest free amount.
    counts: BTreeMap<Obstacle, (usize, f64)>,
}

impl Summary {
    /// Counts one agent.
    pub fn add(&mut self, obstacle: Obstacle) {
        self.counts.entry(obstacle).or_default().0 += 1;
    }

    /// Counts one agent that has only `free` of the `required` amount of a resource.
    pub fn add_shortage(&mut self, resource: &str, required: f64, free: f64) {
        let (resource, required) = (resource.to_owned(), required.to_string());
        let (count, largest) = self
            .counts
            .entry(Obstacle::Shortage { resource, required })
            .or_default();
        *count += 1;
        *largest = largest.max(free);
    }

    /// One phrase for each obstacle, such as "2 have no network `lab`".
    pub fn reasons(&self) -> impl Iterator<Item = String> {
        let counts = self.counts.iter();
        counts.map(|(obstacle, &(count, largest))| format!("{count} {}", describe(obstacle, count, largest)))
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let agents: usize = self.counts.values().map(|(count, _)| count).sum();
        match self.counts.first_key_value() {
            None => f.write_str("there is no agent"),
            Some((obstacle, &(_, free))) if agents == 1 => write!(f, "the only agent {}", describe(obstacle, 1, free)),
            Some(_) => write!(f, "{agents} agents: {}", self.reasons().collect::<Vec<_>>().join(", ")),
        }
    }
}

fn describe(obstacle: &Obstacle, count: usize, largest: f64) -> String {
    let (have, are, does, they_offer) = match count {
        1 => ("has", "is", "does", "it offers"),
        _ => ("have", "are", "do", "they offer"),
    };
    match obstacle {
        Obstacle::Shortage { resource, required } => {
            let unit = match resource.as_str() {
                "mem" => "MiB of memory",
                "disk" => "MiB of disk",
                other => other,
            };
            let largest = (largest * 1_000.0).round() / 1_000.0;
            format!("{have} less than {required} {unit} free (largest {largest})")
        }
        Obstacle::PortInUse { port, user: Some(user) } => format!("{have} port {port} in use by {user}"),
        Obstacle::PortInUse { port, user: None } => format!("{have} port {port} in use or reserved"),
        Obstacle::PortNotOffered { port, offered } => format!("{does} not offer port {port} ({they_offer} {offered})"),
        Obstacle::MissingNetwork(network) => format!("{have} no network `{network}`"),
        Obstacle::Rule { singular, .. } if count == 1 => singular.clone(),
        Obstacle::Rule { plural, .. } => plural.clone(),
        Obstacle::Unavailable(state) => format!("{are} {state}"),
        Obstacle::AwaitingOffer => format!("{have} enough capacity and will be offered"),
    }
}
