//! The lists of the answers.

use proffer_proto::v1::TaskState;
use proffer_proto::v1::master::response::{
    GetAgents, GetExecutors, GetFrameworks, GetSubjects, GetTasks, get_subjects,
};

use super::{View, messages};
use crate::ground::agent::{Agent, Phase};
use crate::ground::task_record::Record;
use crate::market::Market;

pub(super) fn agents(view: &View) -> GetAgents {
    let market = &view.market;
    let recovered = market
        .agents
        .iter()
        .filter(|(_, agent)| agent.phase == Phase::Recovered);
    GetAgents {
        recovered_agents: recovered.map(|(_, agent)| (*agent.info).clone()).collect(),
        agents: market
            .agents
            .iter()
            .filter(|(_, agent)| matches!(agent.phase, Phase::Attached(_) | Phase::Disconnected))
            .map(|(slot, _)| view.agent_message(slot))
            .collect(),
        unreachable_agents: market
            .agents
            .iter()
            .filter(|(_, agent)| agent.unreachable_since().is_some())
            .map(|(slot, _)| view.agent_message(slot))
            .collect(),
    }
}

#[allow(deprecated)]
pub(super) fn frameworks(view: &View) -> GetFrameworks {
    let View { market, registry, .. } = view;
    GetFrameworks {
        frameworks: market
            .frameworks
            .iter()
            .map(|(slot, _)| view.framework_message(slot))
            .collect(),
        completed_frameworks: registry.completed().map(messages::completed).collect(),
        ..GetFrameworks::default()
    }
}

#[allow(deprecated)]
pub(super) fn executors(market: &Market) -> GetExecutors {
    let of = |agent: &Agent| {
        let executors = agent.executors.values();
        executors
            .map(|executor| messages::executor_of(agent, executor))
            .collect::<Vec<_>>()
    };
    GetExecutors {
        executors: market.agents.iter().flat_map(|(_, agent)| of(agent)).collect(),
        ..GetExecutors::default()
    }
}

#[allow(deprecated)]
pub(super) fn tasks(market: &Market) -> GetTasks {
    let mut tasks = GetTasks::default();
    for (_, framework) in market.frameworks.iter() {
        for task in framework.tasks.iter() {
            let wire = market.tasks[task].record.task();
            match wire.state() {
                TaskState::TaskUnreachable => tasks.unreachable_tasks.push(wire),
                _ => tasks.tasks.push(wire),
            }
        }
        tasks
            .completed_tasks
            .extend(framework.completed.records().map(Record::task));
    }
    tasks
}

/// What schedulers have published, each with its role.
pub(super) fn subjects(market: &Market) -> GetSubjects {
    let mut subjects = Vec::new();
    for (_, framework) in market.frameworks.iter() {
        let role = framework.claims.keys().next();
        subjects.extend(framework.subjects.iter().map(|published| {
            let mut subject = (*published.subject).clone();
            subject.role = subject.role.or_else(|| role.cloned());
            get_subjects::Published {
                framework_id: framework.id.clone(),
                framework_name: framework.info.name.clone(),
                subject,
                time: published.at.to_wire(),
            }
        }));
    }
    GetSubjects { subjects }
}
