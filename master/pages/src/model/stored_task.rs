//! The facts about a finished task that only its agent's record has.

use proffer_proto::internal::tasks::record::Sandbox;

use super::Millis;

/// They outlast the task's framework and the leader.
#[derive(Debug, Clone, Default)]
pub struct StoredTask {
    pub framework_name: String,
    /// Its framework's principal, if that is the viewer.
    pub principal: Option<String>,
    pub host: String,
    pub started: Option<Millis>,
    pub ended: Millis,
    pub sandbox: Sandbox,
    /// The path of the sandbox in the agent's file API.
    pub sandbox_path: String,
}
