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
use proffer_proto::roles;
use proffer_proto::v1::{AgentId, FrameworkId, TaskInfo};
use serde_json::json;

use super::audit_events::AuditAction;

/// The text that is logged in place of a user name if the task runs as the default user of its container image.
const IMAGE_USER: &str = "the image's";

/// The kind of an audit event of the driver.
#[derive(Debug, Clone, Copy)]
pub enum DriverEvent<'a> {
    /// A change that was made, or may have been.
    Change,
    Refusal,
    /// A launch, which counts towards its team, because a shared scheduler launches the tasks of all teams.
    Launch {
        team: &'a str,
    },
}

/// A sink that takes the caller's name, the action, its result and its kind.
type Write = dyn Fn(&str, &AuditAction, String, DriverEvent<'_>) + Send + Sync;

/// The audit log sink for the driver's events.
#[derive(Clone)]
pub struct AuditSink {
    write: Arc<Write>,
    /// True if there is an audit file, which also gets the frequent events.
    pub(super) has_file: bool,
}

impl AuditSink {
    /// Creates a sink that calls `write` for each event.
    pub fn new(
        has_file: bool,
        write: impl Fn(&str, &AuditAction, String, DriverEvent<'_>) + Send + Sync + 'static,
    ) -> Self {
        Self {
            write: Arc::new(write),
            has_file,
        }
    }

    pub(super) fn write(&self, caller: &str, action: &AuditAction, result: String, event: DriverEvent<'_>) {
        (self.write)(caller, action, result, event);
    }
}

impl fmt::Debug for AuditSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AuditSink")
    }
}

/// The launches of the core's current step, collected by framework, agent and role until the step ends.
#[derive(Debug)]
pub(super) struct LaunchAudit {
    log: Option<AuditSink>,
    launched: BTreeMap<(FrameworkId, AgentId, String), LaunchRecord>,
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
            log: log.filter(|log| log.has_file),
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
        let mut allocations = first
            .resources
            .iter()
            .filter_map(|resource| resource.allocation_info.as_ref());
        let role = allocations.next().map_or(roles::ANY, |allocation| allocation.role());
        let launched = self
            .launched
            .entry((id.clone(), first.agent_id.clone(), role.to_owned()));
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
        while let Some(((framework_id, agent, role), launched)) = self.launched.pop_first() {
            let object = json!({
                "framework": launched.framework,
                "framework_id": framework_id.value,
                "agent": agent.value,
                "role": role,
                "tasks": launched.tasks,
            });
            let call = "LAUNCH".to_owned();
            let event = DriverEvent::Launch {
                team: roles::team(&role),
            };
            log.write(
                launched.caller.name(),
                &AuditAction { call, object },
                "ok".to_owned(),
                event,
            );
        }
    }
}
