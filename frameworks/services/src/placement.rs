//! Instance placement: constraints, spread and affinity. No I/O.
//!
//! [`AgentMetadata`] describes an agent. An [`AgentSelector`] holds one service's rules and current placement, and
//! picks the best agent for one instance at a time. A [`PlacementRound`] matches all missing instances against the
//! current offers.

mod agent_selector;
mod agent_settings;
mod attribute_counts;
mod constraint_check;
mod failed_ports;
pub mod reservation;
mod round;
pub mod volume_affinity;

pub use crate::agent_metadata::AgentMetadata;
pub use agent_selector::AgentSelector;
pub(crate) use agent_settings::settings_obstacle;
pub(crate) use constraint_check::ConstraintCheck;
pub use failed_ports::FailedPorts;
pub use round::{InstancePlacement, PlacementRound};

#[cfg(test)]
mod tests;
