//! Instance placement: constraints, spread and affinity. No I/O.
//!
//! [`AgentMetadata`] describes an agent. A [`Chooser`] holds one service's rules and current placement, and picks the best
//! agent for one instance at a time. A [`Round`] matches all missing instances against the current offers.

mod chooser;
mod field;
mod networks;
mod ports;
pub mod residence;
mod round;
mod wishes;

pub use crate::agent_metadata::AgentMetadata;
pub use chooser::Chooser;
pub(crate) use networks::missing_network;
pub use ports::FailedPorts;
pub use round::{Decision, Round};
pub(crate) use wishes::demand_by_role;
pub use wishes::{constraints, demand};

#[cfg(test)]
mod tests;
