//! The actions of the web UI. Each has a confirmation page, an operator call and an equivalent CLI command.

mod drain_capacity;
mod dry_run;
mod workloads;

use std::collections::BTreeMap;

use proffer_proto::resources::Resources;
use proffer_proto::v1::master::Call;
use proffer_proto::v1::master::call::{self, Type};
use proffer_proto::v1::quota::QuotaConfig;
use proffer_proto::v1::value::Scalar;

pub use dry_run::describe_dry_run;
pub use workloads::WorkloadAction;

use crate::components::{Confirmation, Field};
use crate::links;
use crate::model::{Agent, Model, Workload};
use crate::query::Query;
use crate::text::{count, encoded, name, pluralize, quoted};

/// An action that changes the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Kill a task.
    Kill { framework: String, task: String },
    /// Stop all tasks of an agent, and deactivate it.
    Drain(String),
    /// Stop offering an agent's resources.
    Deactivate(String),
    /// Resume offering an agent's resources.
    Reactivate(String),
    /// Mark an agent as permanently gone.
    Gone(String),
    /// Remove a framework with its tasks.
    TearDown(String),
    /// Set a role's quota.
    Quota(String),
    /// Change a service or a job.
    WorkloadAction {
        action: WorkloadAction,
        framework: String,
        workload: String,
    },
}

/// The verb of each action, as in the URL `/ui/do/<verb>`.
const KILL: &str = "kill";
const DRAIN: &str = "drain";
const DEACTIVATE: &str = "deactivate";
const REACTIVATE: &str = "reactivate";
const GONE: &str = "gone";
const TEAR_DOWN: &str = "tear-down";
const QUOTA: &str = "quota";

impl Action {
    /// Parses an action from its URL verb and its query or form.
    pub fn read(verb: &str, query: &Query) -> Option<Self> {
        let text = |name: &str| query.get(name).map(str::to_owned);
        Some(match verb {
            KILL => Self::Kill {
                framework: text("framework")?,
                task: text("task")?,
            },
            DRAIN => Self::Drain(text("agent")?),
            DEACTIVATE => Self::Deactivate(text("agent")?),
            REACTIVATE => Self::Reactivate(text("agent")?),
            GONE => Self::Gone(text("agent")?),
            TEAR_DOWN => Self::TearDown(text("framework")?),
            QUOTA => Self::Quota(text("role")?),
            verb => Self::WorkloadAction {
                action: WorkloadAction::read(verb)?,
                framework: text("framework")?,
                workload: text("subject")?,
            },
        })
    }

    /// Creates an action on a service or a job.
    pub fn on_workload(action: WorkloadAction, workload: &Workload) -> Self {
        Self::WorkloadAction {
            action,
            framework: workload.framework_id.clone(),
            workload: workload.name.clone(),
        }
    }

    /// Returns the URL of the confirmation page.
    pub fn page(&self) -> String {
        let pairs: Vec<String> = self
            .params()
            .iter()
            .map(|(name, value)| format!("{name}={}", encoded(value, "")))
            .collect();
        format!("{}?{}", self.path(), pairs.join("&"))
    }

    fn path(&self) -> String {
        let verb = match self {
            Self::Kill { .. } => KILL,
            Self::Drain(_) => DRAIN,
            Self::Deactivate(_) => DEACTIVATE,
            Self::Reactivate(_) => REACTIVATE,
            Self::Gone(_) => GONE,
            Self::TearDown(_) => TEAR_DOWN,
            Self::Quota(_) => QUOTA,
            Self::WorkloadAction { action, .. } => action.verb(),
        };
        format!("/ui/do/{verb}")
    }

    fn params(&self) -> Vec<(String, String)> {
        let pair = |name: &str, value: &String| (name.to_owned(), value.clone());
        match self {
            Self::Kill { framework, task } => vec![pair("framework", framework), pair("task", task)],
            Self::Drain(id) | Self::Deactivate(id) | Self::Reactivate(id) | Self::Gone(id) => vec![pair("agent", id)],
            Self::TearDown(id) => vec![pair("framework", id)],
            Self::Quota(role) => vec![pair("role", role)],
            Self::WorkloadAction {
                framework, workload, ..
            } => {
                vec![pair("framework", framework), pair("subject", workload)]
            }
        }
    }

    /// Returns the URL to show after the action.
    pub fn return_url(&self) -> String {
        match self {
            Self::Kill { framework, task } => links::task(framework, task),
            Self::Drain(id) | Self::Deactivate(id) | Self::Reactivate(id) => links::agent(id),
            Self::Gone(_) => "/ui/agents".to_owned(),
            Self::TearDown(_) => "/ui/frameworks".to_owned(),
            Self::Quota(role) => links::role(role),
            Self::WorkloadAction {
                action: WorkloadAction::Remove,
                ..
            } => "/ui/services".to_owned(),
            Self::WorkloadAction {
                action,
                framework,
                workload,
            } => links::workload_of_kind(action.kind(), framework, workload),
        }
    }

    /// Returns the name that the user must type to confirm a destructive action.
    fn confirmation_text(&self, model: &Model) -> Option<String> {
        match self {
            Self::Gone(id) => Some(model.agent(id)?.host.clone()),
            Self::TearDown(id) => Some(model.framework(id)?.name.clone()),
            Self::WorkloadAction {
                action: WorkloadAction::Remove,
                workload,
                ..
            } => Some(workload.clone()),
            _ => None,
        }
    }

    /// Builds the operator call from the submitted form.
    ///
    /// # Errors
    /// The form is invalid.
    pub fn call(&self, model: &Model, form: &Query) -> Result<Call, String> {
        if let Some(expected) = self.confirmation_text(model)
            && form.get("name") != Some(expected.as_str())
        {
            return Err(format!("nothing was changed: type `{}` to confirm", name(&expected)));
        }
        let call_of_type = |kind: Type| Call {
            r#type: Some(kind.into()),
            ..Call::default()
        };
        Ok(match self {
            Self::WorkloadAction {
                action,
                framework,
                workload,
            } => {
                let workload = model.workload(action.kind(), framework, workload);
                let workload =
                    workload.ok_or_else(|| "nothing was changed: the service or job no longer exists".to_owned())?;
                action.call(workload, form)?
            }
            Self::Kill { framework, task } => Call {
                kill_task: Some(call::KillTask {
                    framework_id: framework.as_str().into(),
                    task_id: task.as_str().into(),
                    ..call::KillTask::default()
                }),
                ..call_of_type(Type::KillTask)
            },
            Self::Drain(id) => {
                let grace = form.get("grace").map(|text| text.trim().parse::<u32>());
                let grace = grace
                    .transpose()
                    .map_err(|_| "the grace period must be a whole number of seconds".to_owned())?;
                let grace = grace.map(|seconds| prost_types::Duration {
                    seconds: seconds.into(),
                    nanos: 0,
                });
                let drain = call::DrainAgent {
                    agent_id: id.as_str().into(),
                    max_grace_period: grace,
                    mark_gone: None,
                };
                Call {
                    drain_agent: Some(drain),
                    ..call_of_type(Type::DrainAgent)
                }
            }
            Self::Deactivate(id) => Call {
                deactivate_agent: Some(call::DeactivateAgent {
                    agent_id: id.as_str().into(),
                }),
                ..call_of_type(Type::DeactivateAgent)
            },
            Self::Reactivate(id) => Call {
                reactivate_agent: Some(call::ReactivateAgent {
                    agent_id: id.as_str().into(),
                }),
                ..call_of_type(Type::ReactivateAgent)
            },
            Self::Gone(id) => Call {
                mark_agent_gone: Some(call::MarkAgentGone {
                    agent_id: id.as_str().into(),
                }),
                ..call_of_type(Type::MarkAgentGone)
            },
            Self::TearDown(id) => Call {
                teardown: Some(call::Teardown {
                    framework_id: id.as_str().into(),
                }),
                ..call_of_type(Type::Teardown)
            },
            Self::Quota(role) => {
                let config = QuotaConfig {
                    role: role.clone(),
                    guarantees: parse_resources(form.get("guarantee"))?,
                    limits: parse_resources(form.get("limit"))?,
                };
                let update = call::UpdateQuota {
                    force: None,
                    quota_configs: vec![config],
                    dry_run: None,
                };
                Call {
                    update_quota: Some(update),
                    ..call_of_type(Type::UpdateQuota)
                }
            }
        })
    }

    /// Returns the title and the form of the confirmation page, or `None` if the object does not exist.
    pub fn confirmation(&self, model: &Model) -> Option<(String, Confirmation)> {
        let expected_name = self.confirmation_text(model);
        let name_field = |expected: &String| Field {
            required_value: expected.clone(),
            ..Field::new("name", &format!("Type {} to confirm", name(expected)), "", "")
        };
        let confirmation = Confirmation {
            action: self.path(),
            fields: expected_name.iter().map(name_field).collect(),
            is_irreversible: expected_name.is_some(),
            hidden_fields: self.params(),
            back: self.return_url(),
            has_dry_run: self.has_dry_run(),
            ..Confirmation::default()
        };
        let confirmation = match self {
            Self::WorkloadAction {
                action,
                framework,
                workload,
            } => return Some(action.confirmation(model.workload(action.kind(), framework, workload)?, confirmation)),
            Self::Kill { framework, task } => {
                let existing = model.task(framework, task)?;
                let owner = model
                    .framework(framework)
                    .map_or(framework.as_str(), |framework| &framework.name);
                let display_name = name(&existing.id);
                Confirmation {
                    consequences: vec![
                        "The task gets SIGTERM, then SIGKILL after its grace period.".to_owned(),
                        format!(
                            "{} is notified, and decides whether to start a replacement.",
                            name(owner)
                        ),
                    ],
                    undo_hint: "This cannot be undone.".to_owned(),
                    command: format!("proffer kill {}", quoted(&existing.id)),
                    button: format!("Kill {display_name}"),
                    ..confirmation
                }
            }
            Self::Drain(id) => {
                let agent = model.agent(id)?;
                let host = name(&agent.host);
                let mut consequences = describe_stopped_tasks(model, agent);
                consequences.extend(drain_capacity::describe_spare_capacity(model, agent));
                consequences.push("The agent's resources are no longer offered.".to_owned());
                let hint = "leave empty to use each task's own; a value is also the deadline of an ordered drain";
                let grace = Field::new("grace", "Maximum grace period, in seconds", "", hint);
                Confirmation {
                    consequences,
                    undo_hint: "Reactivate the agent. This does not restart its tasks.".to_owned(),
                    command: format!("proffer agents drain {}", quoted(&agent.host)),
                    fields: vec![grace],
                    button: format!("Drain {host}"),
                    ..confirmation
                }
            }
            Self::Deactivate(id) => {
                let agent = model.agent(id)?;
                let host = name(&agent.host);
                Confirmation {
                    consequences: vec![
                        "The agent's resources are no longer offered.".to_owned(),
                        format!("Its tasks keep running: {}.", pluralize(agent.tasks, "task")),
                    ],
                    undo_hint: "Reactivate the agent.".to_owned(),
                    command: format!("proffer agents deactivate {}", quoted(&agent.host)),
                    button: format!("Deactivate {host}"),
                    ..confirmation
                }
            }
            Self::Reactivate(id) => {
                let agent = model.agent(id)?;
                let host = name(&agent.host);
                Confirmation {
                    consequences: vec!["The agent's resources are offered again.".to_owned()],
                    undo_hint: "Deactivate or drain the agent.".to_owned(),
                    command: format!("proffer agents reactivate {}", quoted(&agent.host)),
                    button: format!("Reactivate {host}"),
                    ..confirmation
                }
            }
            Self::Gone(id) => {
                let agent = model.agent(id)?;
                let host = name(&agent.host);
                let mut consequences = describe_stopped_tasks(model, agent);
                consequences.push("The agent cannot register again with its id.".to_owned());
                Confirmation {
                    consequences,
                    undo_hint: "This cannot be undone.".to_owned(),
                    command: format!("proffer agents gone {}", quoted(&agent.host)),
                    button: format!("Mark {host} as gone"),
                    ..confirmation
                }
            }
            Self::TearDown(id) => {
                let framework = model.framework(id)?;
                let display_name = name(&framework.name);
                Confirmation {
                    consequences: vec![
                        match framework.tasks {
                            1 => "1 task is killed.".to_owned(),
                            tasks => format!("{} are killed.", pluralize(tasks, "task")),
                        },
                        "The framework cannot subscribe again with its id.".to_owned(),
                    ],
                    undo_hint: "This cannot be undone.".to_owned(),
                    command: format!("proffer frameworks rm {}", quoted(&framework.name)),
                    button: format!("Tear down {display_name}"),
                    ..confirmation
                }
            }
            Self::Quota(role) => {
                let existing = model.roles.get(role)?;
                let hint = "for example cpus:40;mem:65536; leave empty for none";
                let display_name = name(role);
                Confirmation {
                    consequences: vec![
                        "New offers stay within the limit. Running tasks are not affected.".to_owned(),
                        "The change is rejected if the cluster cannot meet a guarantee.".to_owned(),
                    ],
                    undo_hint: "Set the old values again.".to_owned(),
                    command: format!("proffer quota set {} --guarantee … --limit …", quoted(role)),
                    fields: vec![
                        Field::new("guarantee", "Guaranteed", format_resources(&existing.guarantees), hint),
                        Field::new("limit", "Limit", format_resources(&existing.limits), hint),
                    ],
                    button: format!("Set the quota of {display_name}"),
                    ..confirmation
                }
            }
        };
        Some((format!("{}?", confirmation.button), confirmation))
    }
}

/// Describes the tasks that stop with an agent, by framework.
fn describe_stopped_tasks(model: &Model, agent: &Agent) -> Vec<String> {
    let mut owners: BTreeMap<&str, u64> = BTreeMap::new();
    let tasks = model
        .tasks
        .iter()
        .filter(|task| task.agent_id == agent.id && !task.state.is_terminal());
    for task in tasks {
        let owner = task
            .framework
            .map_or(task.framework_id.as_str(), |index| &model.frameworks[index].name);
        *owners.entry(owner).or_default() += 1;
    }
    let total: u64 = owners.values().sum();
    if total == 0 {
        return vec!["The agent has no running tasks.".to_owned()];
    }
    let parts: Vec<String> = owners
        .iter()
        .map(|(owner, tasks)| format!("{} of {}", count(*tasks), name(owner)))
        .collect();
    let verb = if total == 1 { "ends" } else { "end" };
    vec![format!("{} {verb}: {}.", pluralize(total, "task"), parts.join(", "))]
}

/// Parses a form field as a whole number. Returns `None` if it is empty.
fn parse_number(form: &Query, field: &str) -> Result<Option<u32>, String> {
    let text = form.get(field).map(str::trim).filter(|text| !text.is_empty());
    let number = text.map(|text| {
        text.parse()
            .map_err(|_| format!("the field `{field}` must be a whole number, but is `{}`", name(text)))
    });
    number.transpose()
}

/// Formats amounts in the resource syntax, such as `cpus:4;mem:1024`.
fn format_resources(amounts: &BTreeMap<String, u64>) -> String {
    let parts = amounts
        .iter()
        .map(|(name, amount)| format!("{name}:{}", *amount as f64 / 1000.0));
    parts.collect::<Vec<_>>().join(";")
}

fn parse_resources(text: Option<&str>) -> Result<BTreeMap<String, Scalar>, String> {
    let Some(text) = text.map(str::trim).filter(|text| !text.is_empty()) else {
        return Ok(BTreeMap::new());
    };
    let resources = Resources::parse(text).map_err(|rejection| rejection.to_string())?;
    let amounts = resources.scalars().into_iter();
    Ok(amounts
        .map(|(name, amount)| (name.to_owned(), Scalar { value: amount.as_f64() }))
        .collect())
}
