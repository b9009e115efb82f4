//! The JSON form of a task in the Mesos-compatible endpoints.

use proffer_proto::json;
use proffer_proto::v1::{Task, TaskStatus};
use serde::ser::{Serialize, SerializeMap as _, Serializer};

use super::resources::{ResourceTotals, role};
use crate::view::{EntryEncoder, entry_encoder};

/// Returns the encoder for a list of tasks.
pub(super) fn encoder() -> EntryEncoder {
    entry_encoder(|task: &Task, out| json::append(&TaskJson(task), out))
}

struct TaskJson<'a>(&'a Task);

impl Serialize for TaskJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let task = self.0;
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("id", &task.task_id.value)?;
        map.serialize_entry("name", &task.name)?;
        map.serialize_entry("framework_id", &task.framework_id.value)?;
        map.serialize_entry("executor_id", task.executor_id.as_ref().map_or("", |id| &id.value))?;
        map.serialize_entry("slave_id", &task.agent_id.value)?;
        map.serialize_entry("state", task.state().as_str_name())?;
        map.serialize_entry("statuses", &task.statuses.iter().map(StatusJson).collect::<Vec<_>>())?;
        if let Some(user) = &task.user {
            map.serialize_entry("user", user)?;
        }
        if let Some(labels) = &task.labels {
            map.serialize_entry("labels", &labels.labels)?;
        }
        if let Some(discovery) = &task.discovery {
            map.serialize_entry("discovery", discovery)?;
        }
        if let Some(container) = &task.container {
            map.serialize_entry("container", container)?;
        }
        map.serialize_entry("resources", &ResourceTotals(&task.resources))?;
        map.serialize_entry("role", role(&task.resources))?;
        map.end()
    }
}

struct StatusJson<'a>(&'a TaskStatus);

impl Serialize for StatusJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let status = self.0;
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("state", status.state().as_str_name())?;
        map.serialize_entry("timestamp", &status.timestamp())?;
        if let Some(labels) = &status.labels {
            map.serialize_entry("labels", &labels.labels)?;
        }
        if let Some(container_status) = &status.container_status {
            map.serialize_entry("container_status", container_status)?;
        }
        if let Some(healthy) = &status.healthy {
            map.serialize_entry("healthy", healthy)?;
        }
        map.end()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn fields_do_not_leak_between_consecutive_tasks() {
        let labels = json!([{"key": "team", "value": "web"}, {"key": "bare"}]);
        let container_status = json!({"executor_pid": 7});
        let cpus = |value: f64| json!([{"name": "cpus", "type": "SCALAR", "scalar": {"value": value}, "allocation_info": {"role": "ads"}}]);
        let plain = |id: &str, value| {
            json!({
                "name": "n", "task_id": {"value": id}, "framework_id": {"value": "f"}, "agent_id": {"value": "a"},
                "state": "TASK_RUNNING", "resources": cpus(value),
            })
        };
        let plain_shown = |id: &str, value: f64| {
            json!({
                "id": id, "name": "n", "framework_id": "f", "executor_id": "", "slave_id": "a", "state": "TASK_RUNNING",
                "statuses": [], "role": "ads", "resources": {"cpus": value, "disk": 0.0, "gpus": 0.0, "mem": 0.0},
            })
        };
        let (mut full, mut full_shown) = (plain("full", 1.0), plain_shown("full", 1.0));
        let same = [
            ("user", json!("nobody")),
            ("discovery", json!({"visibility": "CLUSTER"})),
            ("container", json!({"type": "MESOS"})),
        ];
        for (field, value) in same {
            (full[field], full_shown[field]) = (value.clone(), value);
        }
        (full["executor_id"], full_shown["executor_id"]) = (json!({"value": "e"}), json!("e"));
        (full["labels"], full_shown["labels"]) = (json!({"labels": labels}), labels.clone());
        full["statuses"] = json!([{
            "task_id": {"value": "full"}, "state": "TASK_FAILED", "timestamp": 1.5, "healthy": false, "message": "not shown",
            "labels": {"labels": labels}, "container_status": container_status,
        }, {"task_id": {"value": "full"}, "state": "TASK_STAGING", "labels": {}}]);
        full_shown["statuses"] = json!([{
            "state": "TASK_FAILED", "timestamp": 1.5, "healthy": false, "labels": labels, "container_status": container_status,
        }, {"state": "TASK_STAGING", "timestamp": 0.0, "labels": []}]);

        let decode = |task: Value| json::decode::<Task>(&json::to_vec(&task)).unwrap();
        let tasks = [full, plain("same", 1.0), plain("\"öther\"\n", 2.0)].map(decode);
        let out = json::to_vec(&tasks.each_ref().map(TaskJson));
        let expected = json!([full_shown, plain_shown("same", 1.0), plain_shown("\"öther\"\n", 2.0)]);
        assert_eq!(serde_json::from_slice::<Value>(&out).unwrap(), expected);
    }
}
