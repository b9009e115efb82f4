//! Audit events for task launches: the caller, the tasks and their users.
//!
//! Only the master's state machine (the core) knows which tasks of a call are really launched, so the driver reads the
//! launches from the messages that the core sends to agents. There is one event for each accepted offer, and for each
//! agent of a gang (a group of tasks that start together). Launches are logged only if an audit file is configured.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use proffer_master_core::access::user_of;
use proffer_master_core::{Caller, Master};
use proffer_proto::internal::link::{MasterMessage, master_message};
use proffer_proto::v1::{AgentId, FrameworkId, TaskInfo};
use serde_json::json;

use super::audit_events::AuditAction;

/// The text that is logged in place of a user name if the task runs as the default user of its container image.
const IMAGE_USER: &str = "the image's";

/// A sink that takes the caller's name, the action and its result.
type Write = dyn Fn(&str, &AuditAction, String) + Send + Sync;

/// The audit log sink for the driver's events.
#[derive(Clone)]
pub struct AuditSink {
    write: Arc<Write>,
    logs_launches: bool,
}

impl AuditSink {
    /// Creates a sink that calls `write` for each event.
    pub fn new(logs_launches: bool, write: impl Fn(&str, &AuditAction, String) + Send + Sync + 'static) -> Self {
        Self {
            write: Arc::new(write),
            logs_launches,
        }
    }

    pub(super) fn write(&self, caller: &str, action: &AuditAction, result: String) {
        (self.write)(caller, action, result);
    }
}

impl fmt::Debug for AuditSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AuditSink")
    }
}

/// The launches of the core's current step, collected by framework and agent until the step ends.
#[derive(Debug)]
pub(super) struct LaunchAudit {
    log: Option<AuditSink>,
    launched: BTreeMap<(FrameworkId, AgentId), LaunchRecord>,
}

#[derive(Debug)]
struct LaunchRecord {
    caller: Caller,
    /// The framework's name.
    framework: String,
    /// The Unix user of each task, by task id.
    tasks: BTreeMap<String, String>,
}

impl LaunchAudit {
    pub(super) fn new(log: Option<AuditSink>) -> Self {
        Self {
            log: log.filter(|log| log.logs_launches),
            launched: BTreeMap::new(),
        }
    }

    /// Records the tasks that a message to an agent launches.
    pub(super) fn record(&mut self, master: &Master, message: &MasterMessage) {
        let Some(master_message::Body::Launch(launch)) = &message.body else {
            return;
        };
        let framework = &launch.framework;
        let (true, Some(id), Some(first)) = (self.log.is_some(), &framework.id, launch.tasks.first()) else {
            return;
        };
        // A launch with executors sends several messages for one offer. They are merged into one event.
        let launched = self.launched.entry((id.clone(), first.agent_id.clone()));
        let launched = launched.or_insert_with(|| LaunchRecord {
            caller: master.caller_of(id).cloned().unwrap_or_default(),
            framework: framework.name.clone(),
            tasks: BTreeMap::new(),
        });
        let user = |task: &TaskInfo| user_of(framework, task).unwrap_or(IMAGE_USER).to_owned();
        let tasks = launch.tasks.iter().map(|task| (task.task_id.value.clone(), user(task)));
        launched.tasks.extend(tasks);
    }

    /// Logs the launches of the step.
    pub(super) fn write(&mut self) {
        let Some(log) = &self.log else { return };
        while let Some(((framework_id, agent), launched)) = self.launched.pop_first() {
            let object = json!({
                "framework": launched.framework,
                "framework_id": framework_id.value,
                "agent": agent.value,
                "tasks": launched.tasks,
            });
            let call = "LAUNCH".to_owned();
            log.write(launched.caller.name(), &AuditAction { call, object }, "ok".to_owned());
        }
    }
}
