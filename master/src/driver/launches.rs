//! Who launched which tasks as whom, for the audit log.
//!
//! The core decides both, so this is read from what goes to the agents. There is a line for each accepted offer, and for each agent of a
//! gang. Where the audit log has no file, nothing is read.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use proffer_master_core::access::user_of;
use proffer_master_core::{Caller, Master};
use proffer_proto::link::{MasterMessage, master_message};
use proffer_proto::v1::{AgentId, FrameworkId, TaskInfo};
use serde_json::json;

use super::audit_events::AuditAction;

/// What is said of a task whose user is named by its image.
const OF_IMAGE: &str = "the image's";

/// Takes the name of a caller, the action and its result.
type Write = dyn Fn(&str, &AuditAction, String) + Send + Sync;

/// The audit log, for the lines that the driver writes.
#[derive(Clone)]
pub struct DriverLog {
    write: Arc<Write>,
    takes_launches: bool,
}

impl DriverLog {
    /// A log that calls this function for each line.
    pub fn new(takes_launches: bool, write: impl Fn(&str, &AuditAction, String) + Send + Sync + 'static) -> Self {
        Self {
            write: Arc::new(write),
            takes_launches,
        }
    }

    pub(super) fn write(&self, caller: &str, action: &AuditAction, result: String) {
        (self.write)(caller, action, result);
    }
}

impl fmt::Debug for DriverLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DriverLog")
    }
}

/// What a step launches.
#[derive(Debug)]
pub(super) struct Launches {
    log: Option<DriverLog>,
    launched: BTreeMap<(FrameworkId, AgentId), Launched>,
}

#[derive(Debug)]
struct Launched {
    caller: Caller,
    /// The framework's name.
    framework: String,
    /// The user of each task.
    tasks: BTreeMap<String, String>,
}

impl Launches {
    pub(super) fn new(log: Option<DriverLog>) -> Self {
        Self {
            log: log.filter(|log| log.takes_launches),
            launched: BTreeMap::new(),
        }
    }

    /// Notes the tasks that a message to an agent launches.
    pub(super) fn note(&mut self, master: &Master, message: &MasterMessage) {
        let Some(master_message::Body::Launch(launch)) = &message.body else {
            return;
        };
        let framework = &launch.framework;
        let (true, Some(id), Some(first)) = (self.log.is_some(), &framework.id, launch.tasks.first()) else {
            return;
        };
        // With executors there are several messages for one offer.
        let launched = self.launched.entry((id.clone(), first.agent_id.clone()));
        let launched = launched.or_insert_with(|| Launched {
            caller: master.caller_of(id).cloned().unwrap_or_default(),
            framework: framework.name.clone(),
            tasks: BTreeMap::new(),
        });
        let user = |task: &TaskInfo| user_of(framework, task).unwrap_or(OF_IMAGE).to_owned();
        let tasks = launch.tasks.iter().map(|task| (task.task_id.value.clone(), user(task)));
        launched.tasks.extend(tasks);
    }

    /// Writes down what a step has launched.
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
