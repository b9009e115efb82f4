//! One task as tools of Mesos read it.
//!
//! Tasks are most of a large cluster's pages. So they are written from their encoded fields, and resources are summed once for neighbours
//! that have the same.

use std::sync::Arc;

use proffer_proto::compiled::Compiled as _;
use proffer_proto::json::{self, Form, Part, parts};
use proffer_proto::v1::{self, TaskState};

use super::resources::{Sums, role};
use crate::view::Write;

/// What is shown of a [`v1::Task`].
#[derive(Debug, Default)]
pub(super) struct Task<'a> {
    name: Part<'a>,
    pub(super) id: Part<'a>,
    pub(super) framework_id: Part<'a>,
    executor_id: Part<'a>,
    agent_id: Part<'a>,
    state: Part<'a>,
    resources: Vec<&'a [u8]>,
    statuses: Vec<Status<'a>>,
    labels: Option<Part<'a>>,
    discovery: Option<Part<'a>>,
    container: Option<Part<'a>>,
    user: Option<Part<'a>>,
}

/// What is shown of a [`v1::TaskStatus`].
#[derive(Debug, Default)]
struct Status<'a> {
    state: Part<'a>,
    timestamp: f64,
    healthy: Option<bool>,
    labels: Option<Part<'a>>,
    container_status: Option<Part<'a>>,
}

impl<'a> Task<'a> {
    /// Becomes this task, and keeps its room.
    pub(super) fn read(&mut self, encoded: &'a [u8]) {
        self.resources.clear();
        self.statuses.clear();
        *self = Task {
            resources: std::mem::take(&mut self.resources),
            statuses: std::mem::take(&mut self.statuses),
            ..Task::default()
        };
        let value = |id: Part<'a>| parts(id.bytes()).next().unwrap_or_default().1;
        for (number, part) in parts(encoded) {
            match number {
                1 => self.name = part,
                2 => self.id = value(part),
                3 => self.framework_id = value(part),
                4 => self.executor_id = value(part),
                5 => self.agent_id = value(part),
                6 => self.state = part,
                7 => self.resources.push(part.bytes()),
                8 => self.statuses.push(Status::read(part.bytes())),
                11 => self.labels = Some(part),
                12 => self.discovery = Some(part),
                13 => self.container = Some(part),
                14 => self.user = Some(part),
                _ => {}
            }
        }
    }

    /// The time of its first status; 0 if it has none.
    pub(super) fn began(&self) -> f64 {
        self.statuses.first().map_or(0.0, |status| status.timestamp)
    }
}

impl<'a> Status<'a> {
    fn read(encoded: &'a [u8]) -> Self {
        let mut status = Status::default();
        for (number, part) in parts(encoded) {
            match number {
                2 => status.state = part,
                6 => status.timestamp = f64::from_bits(part.number()),
                8 => status.healthy = Some(part.number() != 0),
                12 => status.labels = Some(part),
                13 => status.container_status = Some(part),
                _ => {}
            }
        }
        status
    }
}

/// How the entries of a list of tasks are written.
pub(super) fn write() -> Write {
    Arc::new(|view, entries, out| {
        let (encoded, places) = view.write_all(entries);
        out.reserve(encoded.len() * 2);
        append(places.into_iter().map(|place| &encoded[place]), out);
    })
}

/// Appends encoded tasks, with commas between them.
fn append<'a>(tasks: impl Iterator<Item = &'a [u8]>, out: &mut Vec<u8>) {
    let mut writer = Writer {
        out,
        label: Form::of::<v1::Label>(),
        discovery: Form::of::<v1::DiscoveryInfo>(),
        container: Form::of::<v1::ContainerInfo>(),
        container_status: Form::of::<v1::ContainerStatus>(),
    };
    let mut task = Task::default();
    let (mut resources, mut sums) = (Vec::new(), Vec::new());
    for (index, encoded) in tasks.enumerate() {
        task.read(encoded);
        if index == 0 || task.resources != resources {
            resources.clone_from(&task.resources);
            sums = summed(&resources);
        }
        if index > 0 {
            writer.put(",");
        }
        writer.task(&task, &sums);
    }
}

/// The fields of a task that tell of its resources.
fn summed(resources: &[&[u8]]) -> Vec<u8> {
    let decoded = resources.iter().filter_map(|one| v1::Resource::decode_from(one).ok());
    let decoded: Vec<v1::Resource> = decoded.collect();
    let mut fields = br#","resources":"#.to_vec();
    json::append(&Sums(&decoded), &mut fields);
    fields.extend_from_slice(br#","role":"#);
    json::append(&role(&decoded), &mut fields);
    fields
}

struct Writer<'a> {
    out: &'a mut Vec<u8>,
    label: Form,
    discovery: Form,
    container: Form,
    container_status: Form,
}

impl Writer<'_> {
    fn task(&mut self, task: &Task<'_>, sums: &[u8]) {
        self.text(r#"{"id":"#, task.id);
        self.text(r#","name":"#, task.name);
        self.text(r#","framework_id":"#, task.framework_id);
        self.text(r#","executor_id":"#, task.executor_id);
        self.text(r#","slave_id":"#, task.agent_id);
        self.state(r#","state":"#, task.state);
        self.put(r#","statuses":["#);
        for (index, status) in task.statuses.iter().enumerate() {
            if index > 0 {
                self.put(",");
            }
            self.status(status);
        }
        self.put("]");
        if let Some(user) = task.user {
            self.text(r#","user":"#, user);
        }
        self.labels(task.labels);
        self.message(r#","discovery":"#, self.discovery, task.discovery);
        self.message(r#","container":"#, self.container, task.container);
        self.out.extend_from_slice(sums);
        self.put("}");
    }

    fn status(&mut self, status: &Status<'_>) {
        self.state(r#"{"state":"#, status.state);
        self.put(r#","timestamp":"#);
        json::append(&status.timestamp, self.out);
        self.labels(status.labels);
        self.message(
            r#","container_status":"#,
            self.container_status,
            status.container_status,
        );
        if let Some(healthy) = status.healthy {
            self.put(r#","healthy":"#);
            json::append(&healthy, self.out);
        }
        self.put("}");
    }

    fn state(&mut self, before: &str, state: Part<'_>) {
        let state = TaskState::try_from(state.number() as i32).unwrap_or_default();
        self.text(before, Part::Bytes(state.as_str_name().as_bytes()));
    }

    fn labels(&mut self, labels: Option<Part<'_>>) {
        let Some(labels) = labels else { return };
        let labels: Vec<&[u8]> = parts(labels.bytes()).map(|(_, label)| label.bytes()).collect();
        self.put(r#","labels":["#);
        self.label.write_all(&labels, self.out);
        self.put("]");
    }

    fn message(&mut self, before: &str, form: Form, message: Option<Part<'_>>) {
        if let Some(message) = message {
            self.put(before);
            form.write(message.bytes(), self.out);
        }
    }

    fn text(&mut self, before: &str, text: Part<'_>) {
        self.put(before);
        json::write_text(text, self.out);
    }

    fn put(&mut self, json: &str) {
        self.out.extend_from_slice(json.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn each_task_has_its_own_fields_and_none_of_its_neighbour() {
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

        let encode = |task: Value| json::decode::<v1::Task>(&json::to_vec(&task)).unwrap().encode_to_vec();
        let tasks = [full, plain("same", 1.0), plain("\"öther\"\n", 2.0)].map(encode);
        let mut out = b"[".to_vec();
        append(tasks.iter().map(Vec::as_slice), &mut out);
        out.push(b']');
        let expected = json!([full_shown, plain_shown("same", 1.0), plain_shown("\"öther\"\n", 2.0)]);
        assert_eq!(serde_json::from_slice::<Value>(&out).unwrap(), expected);
    }
}
