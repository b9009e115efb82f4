//! What can be changed from the pages: the question that is asked before, the call that does it, and the command that does the same.

mod acts;
mod rehearsal;
mod room;

use std::collections::BTreeMap;

use proffer_proto::resources::Resources;
use proffer_proto::v1::master::Call;
use proffer_proto::v1::master::call::{self, Type};
use proffer_proto::v1::quota::QuotaConfig;
use proffer_proto::v1::value::Scalar;

pub use acts::Act;
pub use rehearsal::rehearsed;

use crate::links;
use crate::model::{Agent, Model, SERVICE, Subject};
use crate::parts::{Field, Question};
use crate::query::Query;
use crate::text::{count, encoded, name, quoted, things};

/// A change that somebody wants.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Deed {
    /// End a task.
    Kill {
        /// Its framework's id.
        framework: String,
        /// Its id.
        task: String,
    },
    /// End all tasks of an agent, and offer it no more.
    Drain(String),
    /// Offer an agent no more.
    Deactivate(String),
    /// Offer an agent again.
    Reactivate(String),
    /// Give an agent up for good.
    Gone(String),
    /// Remove a framework with its tasks.
    TearDown(String),
    /// Set what a role may have.
    Quota(String),
    /// Change a service or a job.
    Act {
        /// The change.
        act: Act,
        /// Its framework's id.
        framework: String,
        /// Its name.
        subject: String,
    },
}

/// The verbs in addresses.
const KILL: &str = "kill";
const DRAIN: &str = "drain";
const DEACTIVATE: &str = "deactivate";
const REACTIVATE: &str = "reactivate";
const GONE: &str = "gone";
const TEAR_DOWN: &str = "tear-down";
const QUOTA: &str = "quota";

impl Deed {
    /// Reads the address or the form of a change.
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
            verb => Self::Act {
                act: Act::read(verb)?,
                framework: text("framework")?,
                subject: text("subject")?,
            },
        })
    }

    /// A change of a service or a job.
    pub fn act(act: Act, subject: &Subject) -> Self {
        Self::Act {
            act,
            framework: subject.framework_id.clone(),
            subject: subject.name.clone(),
        }
    }

    /// The page that asks before it is done.
    pub fn page(&self) -> String {
        let pairs: Vec<String> = self
            .pairs()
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
            Self::Act { act, .. } => act.verb(),
        };
        format!("/ui/do/{verb}")
    }

    fn pairs(&self) -> Vec<(String, String)> {
        let pair = |name: &str, value: &String| (name.to_owned(), value.clone());
        match self {
            Self::Kill { framework, task } => vec![pair("framework", framework), pair("task", task)],
            Self::Drain(id) | Self::Deactivate(id) | Self::Reactivate(id) | Self::Gone(id) => vec![pair("agent", id)],
            Self::TearDown(id) => vec![pair("framework", id)],
            Self::Quota(role) => vec![pair("role", role)],
            Self::Act { framework, subject, .. } => vec![pair("framework", framework), pair("subject", subject)],
        }
    }

    /// The page of what it changes.
    pub fn subject_page(&self) -> String {
        match self {
            Self::Kill { framework, task } => links::task(framework, task),
            Self::Drain(id) | Self::Deactivate(id) | Self::Reactivate(id) => links::agent(id),
            Self::Gone(_) => "/ui/agents".to_owned(),
            Self::TearDown(_) => "/ui/frameworks".to_owned(),
            Self::Quota(role) => links::role(role),
            Self::Act { act: Act::Remove, .. } => "/ui/services".to_owned(),
            Self::Act {
                act,
                framework,
                subject,
            } => match act.kind() {
                SERVICE => links::service(framework, subject),
                _ => links::job(framework, subject),
            },
        }
    }

    /// What has to be typed before it is done.
    fn must_be_typed(&self, model: &Model) -> Option<String> {
        match self {
            Self::Gone(id) => Some(agent(model, id)?.host.clone()),
            Self::TearDown(id) => Some(model.framework(id)?.name.clone()),
            Self::Act {
                act: Act::Remove,
                subject,
                ..
            } => Some(subject.clone()),
            _ => None,
        }
    }

    /// The call that does it, with what the form says.
    ///
    /// # Errors
    /// What is wrong in the form.
    pub fn call(&self, model: &Model, form: &Query) -> Result<Call, String> {
        if let Some(wanted) = self.must_be_typed(model)
            && form.get("name") != Some(wanted.as_str())
        {
            return Err(format!("nothing was changed: type `{}` to confirm", name(&wanted)));
        }
        let of = |kind: Type| Call {
            r#type: Some(kind.into()),
            ..Call::default()
        };
        Ok(match self {
            Self::Act {
                act,
                framework,
                subject,
            } => {
                let subject = model.subject(act.kind(), framework, subject);
                let subject = subject.ok_or_else(|| "nothing was changed: it is not there any more".to_owned())?;
                act.call(subject, form)?
            }
            Self::Kill { framework, task } => Call {
                kill_task: Some(call::KillTask {
                    framework_id: framework.as_str().into(),
                    task_id: task.as_str().into(),
                    ..call::KillTask::default()
                }),
                ..of(Type::KillTask)
            },
            Self::Drain(id) => {
                let grace = form.get("grace").map(|text| text.trim().parse::<u32>());
                let grace = grace
                    .transpose()
                    .map_err(|_| "the grace period is no number of seconds".to_owned())?;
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
                    ..of(Type::DrainAgent)
                }
            }
            Self::Deactivate(id) => Call {
                deactivate_agent: Some(call::DeactivateAgent {
                    agent_id: id.as_str().into(),
                }),
                ..of(Type::DeactivateAgent)
            },
            Self::Reactivate(id) => Call {
                reactivate_agent: Some(call::ReactivateAgent {
                    agent_id: id.as_str().into(),
                }),
                ..of(Type::ReactivateAgent)
            },
            Self::Gone(id) => Call {
                mark_agent_gone: Some(call::MarkAgentGone {
                    agent_id: id.as_str().into(),
                }),
                ..of(Type::MarkAgentGone)
            },
            Self::TearDown(id) => Call {
                teardown: Some(call::Teardown {
                    framework_id: id.as_str().into(),
                }),
                ..of(Type::Teardown)
            },
            Self::Quota(role) => {
                let config = QuotaConfig {
                    role: role.clone(),
                    guarantees: amounts(form.get("guarantee"))?,
                    limits: amounts(form.get("limit"))?,
                };
                let update = call::UpdateQuota {
                    force: None,
                    quota_configs: vec![config],
                    dry_run: None,
                };
                Call {
                    update_quota: Some(update),
                    ..of(Type::UpdateQuota)
                }
            }
        })
    }

    /// What is asked before, and how the page is headed. None where there is nothing of that name.
    pub fn question(&self, model: &Model) -> Option<(String, Question)> {
        let question = Question {
            action: self.path(),
            kept: self.pairs(),
            back: self.subject_page(),
            is_rehearsed: self.is_rehearsed(),
            ..Question::default()
        };
        let fields = self.must_be_typed(model).map(|wanted| Field {
            name: "name",
            label: format!("Type {} to confirm", name(&wanted)),
            value: String::new(),
            hint: String::new(),
            must_be: wanted,
        });
        let fields: Vec<Field> = fields.into_iter().collect();
        Some(match self {
            Self::Act {
                act,
                framework,
                subject,
            } => act.question(model.subject(act.kind(), framework, subject)?, question),
            Self::Kill { framework, task } => {
                let known = model.task(framework, task)?;
                let owner = model
                    .framework(framework)
                    .map_or(framework.as_str(), |framework| &framework.name);
                let shown = name(&known.id);
                let question = Question {
                    follows: vec![
                        "The task gets TERM, and KILL when its grace period is over.".to_owned(),
                        format!(
                            "{} hears that the task was killed. It decides whether another one starts.",
                            name(owner)
                        ),
                    ],
                    undo: "A task that was killed does not come back.".to_owned(),
                    command: format!("proffer kill {}", quoted(&known.id)),
                    button: format!("Kill {shown}"),
                    ..question
                };
                (format!("Kill {shown}?"), question)
            }
            Self::Drain(id) => {
                let agent = agent(model, id)?;
                let host = name(&agent.host);
                let mut follows = ends(model, agent);
                follows.extend(room::elsewhere(model, agent));
                follows.push("Nothing of the agent is offered any more.".to_owned());
                let grace = Field {
                    name: "grace",
                    label: "Longest grace period, in seconds".to_owned(),
                    value: String::new(),
                    hint: "empty for the tasks' own".to_owned(),
                    must_be: String::new(),
                };
                let question = Question {
                    follows,
                    undo: "Reactivate the agent. Its tasks do not come back by that.".to_owned(),
                    command: format!("proffer agents drain {}", quoted(&agent.host)),
                    fields: vec![grace],
                    button: format!("Drain {host}"),
                    ..question
                };
                (format!("Drain {host}?"), question)
            }
            Self::Deactivate(id) => {
                let agent = agent(model, id)?;
                let host = name(&agent.host);
                let question = Question {
                    follows: vec![
                        "Nothing of the agent is offered any more.".to_owned(),
                        format!("What runs there goes on: {}.", things(agent.tasks, "task")),
                    ],
                    undo: "Reactivate the agent.".to_owned(),
                    command: format!("proffer agents deactivate {}", quoted(&agent.host)),
                    button: format!("Deactivate {host}"),
                    ..question
                };
                (format!("Deactivate {host}?"), question)
            }
            Self::Reactivate(id) => {
                let agent = agent(model, id)?;
                let host = name(&agent.host);
                let question = Question {
                    follows: vec!["The resources of the agent are offered again.".to_owned()],
                    undo: "Deactivate or drain the agent.".to_owned(),
                    command: format!("proffer agents reactivate {}", quoted(&agent.host)),
                    button: format!("Reactivate {host}"),
                    ..question
                };
                (format!("Reactivate {host}?"), question)
            }
            Self::Gone(id) => {
                let agent = agent(model, id)?;
                let host = name(&agent.host);
                let mut follows = ends(model, agent);
                follows.push("The agent cannot come back under its id.".to_owned());
                let question = Question {
                    follows,
                    undo: "Nothing brings it back.".to_owned(),
                    command: format!("proffer agents gone {}", quoted(&agent.host)),
                    fields,
                    button: format!("Mark {host} as gone"),
                    is_final: true,
                    ..question
                };
                (format!("Mark {host} as gone?"), question)
            }
            Self::TearDown(id) => {
                let framework = model.framework(id)?;
                let shown = name(&framework.name);
                let question = Question {
                    follows: vec![
                        match framework.tasks {
                            1 => "1 task ends.".to_owned(),
                            tasks => format!("{} end.", things(tasks, "task")),
                        },
                        "The framework cannot come back under its id.".to_owned(),
                    ],
                    undo: "Nothing brings it back.".to_owned(),
                    command: format!("proffer frameworks rm {}", quoted(&framework.name)),
                    fields,
                    button: format!("Tear down {shown}"),
                    is_final: true,
                    ..question
                };
                (format!("Tear down {shown}?"), question)
            }
            Self::Quota(role) => {
                let known = model.roles.get(role)?;
                let field = |field, label: &str, amounts: &BTreeMap<String, u64>| Field {
                    name: field,
                    label: label.to_owned(),
                    value: written(amounts),
                    hint: "such as cpus:40;mem:65536, empty for none".to_owned(),
                    must_be: String::new(),
                };
                let shown = name(role);
                let question = Question {
                    follows: vec![
                        "No offer goes beyond the limit from then on. What runs goes on.".to_owned(),
                        "Nothing is changed if the cluster cannot keep a guarantee.".to_owned(),
                    ],
                    undo: "Set the old values again.".to_owned(),
                    command: format!("proffer quota set {} --guarantee … --limit …", quoted(role)),
                    fields: vec![
                        field("guarantee", "Guaranteed", &known.guarantees),
                        field("limit", "Limit", &known.limits),
                    ],
                    button: format!("Set the quota of {shown}"),
                    ..question
                };
                (format!("What may {shown} have?"), question)
            }
        })
    }
}

fn agent<'a>(model: &'a Model, id: &str) -> Option<&'a Agent> {
    model.agents.iter().find(|agent| agent.id == id)
}

/// Whose tasks end with an agent.
fn ends(model: &Model, agent: &Agent) -> Vec<String> {
    let mut owners: BTreeMap<&str, u64> = BTreeMap::new();
    let tasks = model
        .tasks
        .iter()
        .filter(|task| task.agent_id == agent.id && !task.state.is_terminal());
    for task in tasks {
        let owner = task
            .framework
            .map_or(task.framework_id.as_str(), |at| &model.frameworks[at].name);
        *owners.entry(owner).or_default() += 1;
    }
    let all: u64 = owners.values().sum();
    if all == 0 {
        return vec!["No task runs there.".to_owned()];
    }
    let parts: Vec<String> = owners
        .iter()
        .map(|(owner, tasks)| format!("{} of {}", count(*tasks), name(owner)))
        .collect();
    let verb = if all == 1 { "ends" } else { "end" };
    vec![format!("{} {verb}: {}.", things(all, "task"), parts.join(", "))]
}

/// The whole number in a field of a form; none where the field is empty.
fn whole(form: &Query, field: &str) -> Result<Option<u32>, String> {
    let text = form.get(field).map(str::trim).filter(|text| !text.is_empty());
    let number = text.map(|text| text.parse().map_err(|_| format!("`{}` is no number", name(text))));
    number.transpose()
}

/// Amounts as operators write them.
fn written(amounts: &BTreeMap<String, u64>) -> String {
    let parts = amounts
        .iter()
        .map(|(name, amount)| format!("{name}:{}", *amount as f64 / 1000.0));
    parts.collect::<Vec<_>>().join(";")
}

fn amounts(text: Option<&str>) -> Result<BTreeMap<String, Scalar>, String> {
    let Some(text) = text.map(str::trim).filter(|text| !text.is_empty()) else {
        return Ok(BTreeMap::new());
    };
    let resources = Resources::parse(text).map_err(|rejection| rejection.to_string())?;
    let amounts = resources.scalars().into_iter();
    Ok(amounts
        .map(|(name, amount)| (name.to_owned(), Scalar { value: amount.as_f64() }))
        .collect())
}
