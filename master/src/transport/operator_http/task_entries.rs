//! One task as tools of Mesos read it.
//!
//! Tasks are most of a large cluster's pages. So only those of their fields are decoded that are shown, and resources are summed once for
//! neighbours that have the same.

use std::sync::Arc;

use bytes::Bytes;
use proffer_proto::json;
use proffer_proto::v1::{self, TaskState};
use prost::Message;
use serde::Serialize;

use super::resources::{Sums, role};
use crate::view::Write;

/// What is shown of a [`v1::Task`].
#[derive(Message)]
pub(super) struct Task {
    #[prost(string, required, tag = "1")]
    name: String,
    #[prost(message, required, tag = "2")]
    pub(super) task_id: v1::TaskId,
    #[prost(message, required, tag = "3")]
    pub(super) framework_id: v1::FrameworkId,
    #[prost(message, optional, tag = "4")]
    executor_id: Option<v1::ExecutorId>,
    #[prost(message, required, tag = "5")]
    agent_id: v1::AgentId,
    #[prost(enumeration = "TaskState", required, tag = "6")]
    state: i32,
    /// Encoded.
    #[prost(bytes = "bytes", repeated, tag = "7")]
    resources: Vec<Bytes>,
    #[prost(message, repeated, tag = "8")]
    pub(super) statuses: Vec<Status>,
    #[prost(message, optional, tag = "11")]
    labels: Option<v1::Labels>,
    #[prost(message, optional, boxed, tag = "12")]
    discovery: Option<Box<v1::DiscoveryInfo>>,
    #[prost(message, optional, boxed, tag = "13")]
    container: Option<Box<v1::ContainerInfo>>,
    #[prost(string, optional, tag = "14")]
    user: Option<String>,
}

/// What is shown of a [`v1::TaskStatus`].
#[derive(Message)]
pub(super) struct Status {
    #[prost(enumeration = "TaskState", required, tag = "2")]
    state: i32,
    #[prost(double, optional, tag = "6")]
    pub(super) timestamp: Option<f64>,
    #[prost(bool, optional, tag = "8")]
    healthy: Option<bool>,
    #[prost(message, optional, tag = "12")]
    labels: Option<v1::Labels>,
    #[prost(message, optional, boxed, tag = "13")]
    container_status: Option<Box<v1::ContainerStatus>>,
}

#[derive(Serialize)]
struct Shown<'a> {
    id: &'a str,
    name: &'a str,
    framework_id: &'a str,
    executor_id: &'a str,
    slave_id: &'a str,
    state: &'a str,
    statuses: Vec<ShownStatus<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    labels: Option<&'a [v1::Label]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    discovery: Option<&'a v1::DiscoveryInfo>,
    #[serde(skip_serializing_if = "Option::is_none")]
    container: Option<&'a v1::ContainerInfo>,
}

#[derive(Serialize)]
struct ShownStatus<'a> {
    state: &'a str,
    timestamp: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    labels: Option<&'a [v1::Label]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    container_status: Option<&'a v1::ContainerStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    healthy: Option<bool>,
}

#[derive(Serialize)]
struct ShownResources<'a> {
    resources: Sums<'a>,
    role: &'a str,
}

impl Task {
    /// All but its resources.
    fn shown(&self) -> Shown<'_> {
        Shown {
            id: &self.task_id.value,
            name: &self.name,
            framework_id: &self.framework_id.value,
            executor_id: self.executor_id.as_ref().map_or("", |id| &id.value),
            slave_id: &self.agent_id.value,
            state: self.state().as_str_name(),
            statuses: self.statuses.iter().map(Status::shown).collect(),
            user: self.user.as_deref(),
            labels: self.labels.as_ref().map(|labels| &*labels.labels),
            discovery: self.discovery.as_deref(),
            container: self.container.as_deref(),
        }
    }
}

impl Status {
    fn shown(&self) -> ShownStatus<'_> {
        ShownStatus {
            state: self.state().as_str_name(),
            timestamp: self.timestamp(),
            labels: self.labels.as_ref().map(|labels| &*labels.labels),
            container_status: self.container_status.as_deref(),
            healthy: self.healthy,
        }
    }
}

/// How the entries of a list of tasks are written.
pub(super) fn write() -> Write {
    Arc::new(|view, entries, out| {
        let (encoded, places) = view.write_all(entries);
        let encoded = Bytes::from(encoded);
        append(places.into_iter().map(|place| encoded.slice(place)), out);
    })
}

/// Appends encoded tasks, with commas between them.
fn append(tasks: impl Iterator<Item = Bytes>, out: &mut Vec<u8>) {
    let mut task = Task::default();
    let (mut resources, mut summed) = (Vec::new(), Vec::new());
    for (index, encoded) in tasks.enumerate() {
        task.clear();
        // What the core has encoded can be decoded.
        let _ = task.merge(encoded);
        if index == 0 || task.resources != resources {
            resources.clone_from(&task.resources);
            let decoded = resources.iter().filter_map(|one| v1::Resource::decode(&**one).ok());
            let decoded: Vec<v1::Resource> = decoded.collect();
            summed = json::to_vec(&ShownResources {
                resources: Sums(&decoded),
                role: role(&decoded),
            });
        }
        if index > 0 {
            out.push(b',');
        }
        // Two objects become one.
        json::append(&task.shown(), out);
        out.pop();
        out.push(b',');
        out.extend_from_slice(&summed[1..]);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn each_task_has_its_own_fields_and_none_of_its_neighbour() {
        let labels = json!([{"key": "team", "value": "web"}]);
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
        }]);
        full_shown["statuses"] = json!([{
            "state": "TASK_FAILED", "timestamp": 1.5, "healthy": false, "labels": labels, "container_status": container_status,
        }]);

        let encode = |task: Value| {
            json::decode::<v1::Task>(&json::to_vec(&task))
                .unwrap()
                .encode_to_vec()
                .into()
        };
        let mut out = b"[".to_vec();
        append(
            [full, plain("same", 1.0), plain("other", 2.0)].into_iter().map(encode),
            &mut out,
        );
        out.push(b']');
        let expected = json!([full_shown, plain_shown("same", 1.0), plain_shown("other", 2.0)]);
        assert_eq!(serde_json::from_slice::<Value>(&out).unwrap(), expected);
    }
}
