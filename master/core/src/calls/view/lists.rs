//! Builds complete list responses of the operator API from a *view*, a read-only snapshot of the cluster.

use proffer_proto::v1::master::response::{
    GetAgents, GetExecutors, GetFrameworks, GetSubjects, GetTasks, get_subjects,
};

use super::{Agent, Entry, Framework, List, View};

fn list<M>(view: &View, list: List, message: impl Fn(Entry) -> Option<M>) -> Vec<M> {
    view.entries(list).into_iter().filter_map(message).collect()
}

pub(super) fn agents(view: &View) -> GetAgents {
    let message = |entry| view.agent(entry).map(Agent::message);
    GetAgents {
        agents: list(view, List::Agents, message),
        recovered_agents: list(view, List::RecoveredAgents, |entry| view.recovered_agent(entry)),
        unreachable_agents: list(view, List::UnreachableAgents, message),
    }
}

#[allow(deprecated)]
pub(super) fn frameworks(view: &View) -> GetFrameworks {
    GetFrameworks {
        frameworks: view.frameworks().map(Framework::message).collect(),
        completed_frameworks: view.removed_frameworks().collect(),
        ..GetFrameworks::default()
    }
}

#[allow(deprecated)]
pub(super) fn executors(view: &View) -> GetExecutors {
    GetExecutors {
        executors: list(view, List::Executors, |entry| view.executor(entry)),
        ..GetExecutors::default()
    }
}

#[allow(deprecated)]
pub(super) fn tasks(view: &View) -> GetTasks {
    let message = |entry| view.task(entry);
    GetTasks {
        tasks: list(view, List::Tasks, message),
        completed_tasks: list(view, List::CompletedTasks, message),
        unreachable_tasks: list(view, List::UnreachableTasks, message),
        ..GetTasks::default()
    }
}

/// Responds to GET_SUBJECTS: lists the services and jobs (*workloads*) that schedulers have published, each with its
/// role.
pub(super) fn subjects(view: &View) -> GetSubjects {
    let mut subjects = Vec::new();
    for (_, framework) in view.allocation.frameworks.iter() {
        let role = framework.framework_roles.keys().next();
        subjects.extend(framework.workloads.iter().map(|published| {
            let mut subject = (*published.workload).clone();
            subject.role = subject.role.or_else(|| role.cloned());
            super::missing_secrets::report(&view.registry, &mut subject);
            get_subjects::Published {
                framework_id: framework.id.clone(),
                framework_name: framework.info.name.clone(),
                subject,
                time: published.at.to_wire(),
            }
        }));
    }
    subjects.retain_mut(|published| view.filter().filter_workload(published));
    GetSubjects { subjects }
}
