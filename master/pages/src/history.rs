//! Finished tasks. Agents store them, so they are not in the model, and each page that shows some searches for them.

use proffer_proto::internal::tasks::missing_agent::Reason;
use proffer_proto::internal::tasks::record::Sandbox;
use proffer_proto::internal::tasks::{self as search, MissingAgent, Page, Record};
use proffer_proto::v1::{Label, TaskState};

use crate::model::{AgentState, BATCH_JOB, Model, SERVICE, STREAMING_JOB, StoredTask, Task, is_failed};
use crate::model_builder;
use crate::query::Query;
use crate::route::PageRoute;
use crate::text::{count, name, short_clock};

/// The number of finished tasks in a section of a page.
const SECTION_ROWS: u32 = 20;
/// The number of agents that a note names.
const NAMED_AGENTS_MAX: usize = 3;

/// A filter by final state: URL value, label and predicate.
pub(crate) type Outcome = (&'static str, &'static str, fn(TaskState) -> bool);

pub(crate) const OUTCOMES: [Outcome; 3] = [
    ("failed", "Failed", is_failed),
    ("killed", "Killed", |state| state == TaskState::TaskKilled),
    ("finished", "Succeeded", |state| state == TaskState::TaskFinished),
];

/// The result of a search.
#[derive(Debug, Clone, Default)]
pub struct FinishedTasks {
    /// The tasks, the latest first.
    pub tasks: Vec<Task>,
    /// The token of the next page, if further tasks match.
    pub next: Option<String>,
    pub missing_agents: Vec<MissingAgent>,
}

impl FinishedTasks {
    /// Converts a page of results.
    pub fn read(model: &Model, page: &Page) -> Self {
        Self {
            tasks: page.records.iter().filter_map(|record| task(model, record)).collect(),
            next: page.next_page_token.clone(),
            missing_agents: page.missing_agents.clone(),
        }
    }

    /// Returns a sentence about the agents that could not be searched, if there are any.
    pub(crate) fn gaps(&self) -> Option<String> {
        let describe = |agent: &MissingAgent| {
            let reason = match agent.reason() {
                Reason::Down => "is down",
                Reason::TooOld => "is too old to report finished tasks",
                Reason::TimedOut => "did not answer in time",
            };
            format!("{} {reason}", name(&agent.hostname))
        };
        let named: Vec<String> = self
            .missing_agents
            .iter()
            .take(NAMED_AGENTS_MAX)
            .map(describe)
            .collect();
        let rest = match self.missing_agents.len() - named.len() {
            0 => String::new(),
            rest => format!(", and {} more could not be searched", count(rest as u64)),
        };
        (!named.is_empty()).then(|| format!("Finished tasks may be missing: {}{rest}.", named.join(", ")))
    }
}

fn task(model: &Model, record: &Record) -> Option<Task> {
    let task = model_builder::task(&record.task);
    let stored = StoredTask {
        framework_name: record.framework_name().to_owned(),
        principal: record.principal.clone(),
        host: record.hostname().to_owned(),
        started: record.started_us.map(|time| time / 1000),
        ended: record.ended_us? / 1000,
        sandbox: record.sandbox(),
        sandbox_path: record.sandbox_path(),
    };
    Some(Task {
        agent: model.agents.iter().position(|agent| agent.id == task.agent_id),
        framework: model.frameworks.iter().position(|other| other.id == task.framework_id),
        role: record.role().to_owned(),
        stored: Some(Box::new(stored)),
        ..task
    })
}

/// Returns the searches for a page. It shows the result of the first that finds a task.
pub fn searches(model: &Model, route: &PageRoute, query: &Query) -> Vec<search::Query> {
    let owned = |parameter: &str| query.get(parameter).map(str::to_owned);
    let of_workload = |kind: &str, framework: &str, name: &str| search::Query {
        // The tasks of a removed workload may belong to an earlier framework.
        framework_id: model.workload(kind, framework, name).map(|_| framework.to_owned()),
        workload: Some(name.to_owned()),
        workload_kind: Some(kind.to_owned()),
        ..finished(None)
    };
    let with_prefix = |prefix: &str| search::Query {
        id_prefix: Some(prefix.to_owned()),
        ..finished(None)
    };
    match route {
        PageRoute::Task { framework, id } | PageRoute::File { framework, id, .. } => {
            let known = model.task(framework, id);
            let exact = search::Query {
                id: Some(id.clone()),
                framework_id: Some(framework.clone()),
                agent_id: known.map(|task| task.agent_id.clone()),
                ..finished(None)
            };
            match known {
                Some(task) if task.state.is_terminal() => vec![exact],
                Some(_) => Vec::new(),
                // The URL may have shortened ids, or the framework's name.
                None => vec![exact, with_prefix(id)],
            }
        }
        PageRoute::Service { framework, name } => vec![of_workload(SERVICE, framework, name)],
        PageRoute::Job { framework, name } => vec![of_workload(STREAMING_JOB, framework, name)],
        PageRoute::BatchJob { framework, name } => {
            let job = model.workload(BATCH_JOB, framework, name);
            let (current, plain_name) = (
                job.map(|job| job.number("run")),
                job.map_or(name.as_str(), |job| job.plain_name()),
            );
            let run = query.get("run").and_then(|run| run.parse().ok()).or(current);
            vec![search::Query {
                labels: run_label(run.filter(|run| *run > 0).map(|run| format!("{plain_name}.{run}"))),
                workload: Some(plain_name.to_owned()),
                role: job.and_then(|job| job.distinguishing_role()).map(str::to_owned),
                ..of_workload(BATCH_JOB, framework, name)
            }]
        }
        PageRoute::Framework(id) => vec![search::Query {
            framework_id: Some(id.clone()),
            ..finished(None)
        }],
        PageRoute::Agent(id) if model.agent(id).is_some() => vec![search::Query {
            agent_id: Some(id.clone()),
            ..finished(None)
        }],
        PageRoute::Find => {
            let text = query.get("q").map(str::trim).filter(|text| !text.is_empty());
            Vec::from_iter(text.map(with_prefix))
        }
        PageRoute::History => vec![search::Query {
            id_prefix: owned("q"),
            framework_id: owned("framework"),
            agent_id: owned("agent"),
            role: owned("role"),
            workload: owned("workload"),
            workload_kind: owned("kind"),
            labels: run_label(owned("run")),
            page_token: owned("after"),
            limit: None,
            ..finished(query.get("state"))
        }],
        _ => Vec::new(),
    }
}

/// Returns a search for the latest finished tasks with one of [`OUTCOMES`], or with any.
fn finished(outcome: Option<&str>) -> search::Query {
    let outcome = OUTCOMES.iter().find(|(key, ..)| Some(*key) == outcome);
    let matches = |state: &TaskState| match outcome {
        Some((.., matches)) => matches(*state),
        None => state.is_terminal() || *state == TaskState::TaskUnknown,
    };
    let states = (0..).map_while(|number: i32| TaskState::try_from(number).ok());
    search::Query {
        states: states.filter(matches).map(i32::from).collect(),
        limit: Some(SECTION_ROWS),
        ..search::Query::default()
    }
}

/// Returns the condition that selects one run of a batch job.
fn run_label(run: Option<String>) -> Vec<Label> {
    Vec::from_iter(run.map(|run| Label {
        key: "job".to_owned(),
        value: Some(run),
    }))
}

/// Returns the `host:port` of the agent that serves a task's files.
///
/// # Errors
/// Why the files cannot be read.
pub fn sandbox_address<'a>(model: &'a Model, task: &Task) -> Result<&'a str, String> {
    let (host, sandbox) = (
        name(host(model, task)),
        task.stored.as_ref().map(|stored| stored.sandbox),
    );
    let agent = task.agent.map(|index| &model.agents[index]);
    let agent = agent.filter(|_| sandbox != Some(Sandbox::AgentRemoved));
    Err(match (sandbox, agent) {
        (Some(Sandbox::Collected), _) => format!("Its sandbox was removed by the garbage collection of {host}."),
        (Some(Sandbox::NeverCreated), _) => "The task never started, so it has no sandbox.".to_owned(),
        (_, None) => "The task's agent was removed, so its files are gone.".to_owned(),
        (_, Some(agent)) => {
            let is_down = sandbox == Some(Sandbox::AgentDown) || agent.state == AgentState::Unreachable;
            if !is_down && !agent.address.is_empty() {
                return Ok(&agent.address);
            }
            let since = agent
                .since
                .map(|since| format!(" since {}", short_clock(since, model.at)));
            let since = since.unwrap_or_default();
            format!("{host} has been unresponsive{since}. Its files are available again when it reconnects.")
        }
    })
}

/// Returns the host on which a task runs or ran; empty if unknown.
pub(crate) fn host<'a>(model: &'a Model, task: &'a Task) -> &'a str {
    let current = task.agent.map(|index| model.agents[index].host.as_str());
    current
        .or(task.stored.as_ref().map(|stored| stored.host.as_str()))
        .unwrap_or_default()
}

/// Returns the name of a task's framework, or else its id.
pub(crate) fn framework_name<'a>(model: &'a Model, task: &'a Task) -> &'a str {
    let current = task.framework.map(|index| &model.frameworks[index].name);
    let stored = task.stored.as_ref().map(|stored| &stored.framework_name);
    current
        .or(stored.filter(|name| !name.is_empty()))
        .unwrap_or(&task.framework_id)
}
