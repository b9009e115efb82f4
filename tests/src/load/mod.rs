//! Load generators for masters: simulated agents that speak the real protocol, and frameworks that keep them busy.
//!
//! | part | job |
//! |---|---|
//! | [`Fleet`] | runs many agents in one process, each with its own stream, tasks and unacknowledged updates |
//! | [`Flood`] | a framework that records every update, so that losses can be detected |
//! | [`Churn`] | many small frameworks that measure launch throughput and offer latency |
//! | [`puts`] | writes to a key-value store as fast as it accepts |

mod agent;
mod churn;
mod fleet;
mod flood;
mod history;
mod link;
pub mod puts;
mod release_times;

pub use churn::{Churn, ChurnOptions, Counts};
pub use fleet::{Fleet, FleetOptions};
pub use flood::{Flood, FloodOptions};
pub use history::{TASKS_PER_WORKLOAD, finished_task};
pub use release_times::ReleaseTimes;
