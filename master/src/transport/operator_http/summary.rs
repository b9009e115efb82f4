//! The Mesos-compatible `/state-summary` endpoint.
//!
//! The endpoint lists agents (which Mesos calls "slaves") and frameworks with their task counts, but without the tasks.

use std::collections::{BTreeMap, BTreeSet};

use proffer_master_core::view::{List, View};
use proffer_proto::json;
use proffer_proto::v1::TaskState;
use proffer_proto::v1::master::response::get_agents::Agent;
use proffer_proto::v1::master::response::get_frameworks::Framework;
use serde::ser::{Serialize, SerializeMap, Serializer};

use super::query::PageResult;
use super::{Context, agents, frameworks};
use crate::view::{JsonPlanner, LazyList, agent_encoder};

pub(super) async fn page(context: Context) -> PageResult {
    let description = context.description.clone();
    let page = context.page(("/state-summary", ()), move |view| {
        let (by_agent, by_framework) = count_tasks(view);
        let summary = agent_encoder(move |agent: &Agent, out| {
            let counts = by_agent.get(agents::id(&agent.agent_info));
            json::append(&SummaryJson(Subject::Agent(agent), counts), out);
        });
        let frameworks: Vec<Framework> = view.frameworks().map(|framework| framework.message()).collect();
        let (hostname, _) = description
            .advertise
            .rsplit_once(':')
            .unwrap_or((&description.advertise, ""));
        let planner = JsonPlanner::default();
        planner.write(&Page {
            hostname,
            cluster: &description.cluster,
            slaves: planner.list(view.entries(List::Agents), &summary),
            frameworks: frameworks
                .iter()
                .map(|framework| {
                    SummaryJson(
                        Subject::Framework(framework),
                        by_framework.get(frameworks::id(framework)),
                    )
                })
                .collect(),
        })
    });
    Ok(page.await?)
}

#[derive(serde::Serialize)]
struct Page<'a> {
    hostname: &'a str,
    cluster: &'a str,
    slaves: LazyList<'a>,
    frameworks: Vec<SummaryJson<'a>>,
}

/// The task counts of one agent or one framework, by state. `related_ids` lists the frameworks that have tasks on the
/// agent, or the agents that have tasks of the framework.
#[derive(Default)]
struct TaskCounts {
    states: BTreeMap<i32, u64>,
    related_ids: BTreeSet<String>,
}

impl TaskCounts {
    fn count(&mut self, state: TaskState, related_id: &str) {
        *self.states.entry(state as i32).or_default() += 1;
        if !self.related_ids.contains(related_id) {
            self.related_ids.insert(related_id.to_owned());
        }
    }
}

type TaskCountsById = BTreeMap<String, TaskCounts>;

fn count_tasks(view: &View) -> (TaskCountsById, TaskCountsById) {
    let (mut by_agent, mut by_framework) = (TaskCountsById::new(), TaskCountsById::new());
    let mut count = |agent: &str, framework: &str, state: TaskState| {
        for (totals, subject, related_id) in [(&mut by_agent, agent, framework), (&mut by_framework, framework, agent)]
        {
            match totals.get_mut(subject) {
                Some(counts) => counts.count(state, related_id),
                None => totals.entry(subject.to_owned()).or_default().count(state, related_id),
            }
        }
    };
    for task in view.tasks() {
        count(&task.agent().id().value, &task.framework().id().value, task.state());
    }
    for framework in view.frameworks() {
        for task in framework.ended_tasks() {
            count(&task.agent_id.value, &framework.id().value, task.state());
        }
    }
    (by_agent, by_framework)
}

/// The states that are always listed, even with a count of 0.
const STATES: [TaskState; 10] = [
    TaskState::TaskStaging,
    TaskState::TaskStarting,
    TaskState::TaskRunning,
    TaskState::TaskKilling,
    TaskState::TaskFinished,
    TaskState::TaskKilled,
    TaskState::TaskFailed,
    TaskState::TaskLost,
    TaskState::TaskError,
    TaskState::TaskUnreachable,
];

enum Subject<'a> {
    Agent(&'a Agent),
    Framework(&'a Framework),
}

struct SummaryJson<'a>(Subject<'a>, Option<&'a TaskCounts>);

impl Serialize for SummaryJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        let related_ids = match self.0 {
            Subject::Agent(agent) => {
                agents::write_registered(&mut map, agent)?;
                "framework_ids"
            }
            Subject::Framework(framework) => {
                frameworks::summary(&mut map, framework)?;
                "slave_ids"
            }
        };
        for state in STATES {
            let count = self.1.and_then(|counts| counts.states.get(&(state as i32)));
            map.serialize_entry(state.as_str_name(), &count.copied().unwrap_or_default())?;
        }
        let ids: Vec<&str> = self
            .1
            .iter()
            .flat_map(|counts| counts.related_ids.iter().map(String::as_str))
            .collect();
        map.serialize_entry(related_ids, &ids)?;
        map.end()
    }
}
