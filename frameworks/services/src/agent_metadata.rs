//! Agent metadata for placement constraints, and the ports assigned to an instance.

pub use proffer_task_spec::agent_metadata::{AgentMetadata, AgentsById};
use serde::{Deserialize, Serialize};

/// A port assigned to an instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortAssignment {
    /// Its name in the specification.
    pub name: String,
    /// The port on the agent.
    pub port: u16,
}
