//! Requests to restart or replace one instance.

use serde::{Deserialize, Serialize};

/// A stored request to restart or replace one instance. It names the task or the volumes that must go, so it is
/// idempotent: a later scheduler ignores a request that has been carried out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopRequest {
    pub index: u32,
    pub action: InstanceAction,
    /// The instance's task at the time of the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task_id: Option<String>,
    /// The id of the volume set (the instance's persistent volumes) to destroy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume_set: Option<String>,
    /// True if the instance was ready at the time of the request. Its data then counts as a live replica, and is
    /// destroyed only while all other instances of the replicated service are ready.
    pub was_ready: bool,
    /// True if all instances are replaced together, so that the service starts over without data.
    #[serde(default, rename = "reset", skip_serializing_if = "std::ops::Not::not")]
    pub is_reset: bool,
}

/// A user's request for one instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InstanceAction {
    /// Start a new task, with the same volumes.
    Restart,
    /// Start a new task with empty volumes, on any agent.
    Replace,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_stays_readable() {
        let stored = r#"{"index":1,"action":"replace","task_id":"db.1.a","volume_set":"f3","was_ready":true}"#;
        let request: StopRequest = serde_json::from_str(stored).unwrap();
        assert_eq!(request.action, InstanceAction::Replace);
        assert_eq!(serde_json::to_string(&request).unwrap(), stored);
        let reset = r#"{"index":1,"action":"replace","volume_set":"f3","was_ready":false,"reset":true}"#;
        assert!(serde_json::from_str::<StopRequest>(reset).unwrap().is_reset);
    }
}
