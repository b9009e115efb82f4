//! The cluster in short, as tools of Mesos read it: `/state-summary`.

use std::collections::{BTreeMap, BTreeSet};

use axum::response::Response;
use proffer_master_core::view::{List, View};
use proffer_proto::json;
use proffer_proto::v1::TaskState;
use proffer_proto::v1::master::response::get_agents::Agent;
use proffer_proto::v1::master::response::get_frameworks::Framework;
use serde::ser::{Serialize, SerializeMap, Serializer};

use super::query::or_error_response;
use super::{Context, agents, frameworks};
use crate::view::{Listed, Sketch, shown_agents};

pub(super) async fn page(context: Context) -> Response {
    let about = context.about.clone();
    let page = context.page(("/state-summary", ()), move |view| {
        let (by_agent, by_framework) = tallies(view);
        let in_short = shown_agents(move |agent: &Agent, out| {
            let tally = by_agent.get(agents::id(&agent.agent_info));
            json::append(&InShort(Subject::Agent(agent), tally), out);
        });
        let frameworks: Vec<Framework> = view.frameworks().map(|framework| framework.message()).collect();
        let (hostname, _) = about.advertise.rsplit_once(':').unwrap_or((&about.advertise, ""));
        let sketch = Sketch::default();
        sketch.write(&Page {
            hostname,
            cluster: &about.cluster,
            slaves: sketch.list(view.entries(List::Agents), &in_short),
            frameworks: frameworks
                .iter()
                .map(|framework| {
                    InShort(
                        Subject::Framework(framework),
                        by_framework.get(frameworks::id(framework)),
                    )
                })
                .collect(),
        })
    });
    or_error_response(page.await)
}

#[derive(serde::Serialize)]
struct Page<'a> {
    hostname: &'a str,
    cluster: &'a str,
    slaves: Listed<'a>,
    frameworks: Vec<InShort<'a>>,
}

/// The tasks of an agent by state and framework, or those of a framework by state and agent.
#[derive(Default)]
struct Tally {
    states: BTreeMap<i32, u64>,
    partners: BTreeSet<String>,
}

impl Tally {
    fn count(&mut self, state: TaskState, partner: &str) {
        *self.states.entry(state as i32).or_default() += 1;
        if !self.partners.contains(partner) {
            self.partners.insert(partner.to_owned());
        }
    }
}

type Tallies = BTreeMap<String, Tally>;

fn tallies(view: &View) -> (Tallies, Tallies) {
    let (mut by_agent, mut by_framework) = (Tallies::new(), Tallies::new());
    let mut count = |agent: &str, framework: &str, state: TaskState| {
        for (tallies, subject, partner) in [(&mut by_agent, agent, framework), (&mut by_framework, framework, agent)] {
            match tallies.get_mut(subject) {
                Some(tally) => tally.count(state, partner),
                None => tallies.entry(subject.to_owned()).or_default().count(state, partner),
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

/// The states that tools expect, also where no task is in one.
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

struct InShort<'a>(Subject<'a>, Option<&'a Tally>);

impl Serialize for InShort<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        let partners = match self.0 {
            Subject::Agent(agent) => {
                agents::registered(&mut map, agent)?;
                "framework_ids"
            }
            Subject::Framework(framework) => {
                frameworks::summary(&mut map, framework)?;
                "slave_ids"
            }
        };
        for state in STATES {
            let count = self.1.and_then(|tally| tally.states.get(&(state as i32)));
            map.serialize_entry(state.as_str_name(), &count.copied().unwrap_or_default())?;
        }
        let ids: Vec<&str> = self
            .1
            .iter()
            .flat_map(|tally| tally.partners.iter().map(String::as_str))
            .collect();
        map.serialize_entry(partners, &ids)?;
        map.end()
    }
}
