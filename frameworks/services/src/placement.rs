//! Which agent an instance goes to: constraints, spread and affinity, without any input or output.
//!
//! A [`Machine`] is what rules see of an agent. A [`Chooser`] holds the rules of one service and what lies where; it
//! names the best agent for one instance after the other. A [`Round`] joins this with what is offered: it decides for
//! all that is missing at once.

mod chooser;
mod field;
mod networks;
mod ports;
pub mod residence;
mod round;
mod wishes;

pub use crate::machine::Machine;
pub use chooser::Chooser;
pub(crate) use networks::missing_network;
pub use ports::FailedPorts;
pub use round::{Decision, Round};
pub(crate) use wishes::demand_by_role;
pub use wishes::{constraints, demand};

#[cfg(test)]
mod tests;
