//! Builds the events that are recorded in the cluster's event history.

use proffer_proto::internal::registry as wire;
use proffer_proto::internal::registry::Event;
use proffer_proto::internal::registry::change::Body;
use proffer_proto::v1::MachineId;

use crate::cluster::proposals::{Proposal, Removal};
use crate::cluster::{Cluster, maintenance};
use crate::state::agent::{Agent, Phase};
use crate::state::framework::Phase::Disconnected;
use crate::state::slots::{AgentSlot, FrameworkSlot, TaskSlot};
use crate::state::step::Step;

/// The size limit of a list of names in one event, in bytes.
const NAMES_BYTES_MAX: usize = 200;

pub(crate) fn event(step: &Step<'_>, kind: &str, subject: impl Into<String>) -> Event {
    Event {
        at_ms: step.now.as_millis_i64(),
        kind: kind.to_owned(),
        subject: subject.into(),
        ..Event::default()
    }
}

/// Returns the event for a change that is about to be proposed, if that kind of change is recorded in the history.
pub(crate) fn for_proposal(cluster: &Cluster, step: &Step<'_>, body: &Body, proposal: &Proposal) -> Option<Box<Event>> {
    let event = match (body, proposal) {
        (Body::AdmitAgent(admit), _) => Event {
            agent_id: admit.agent.id.clone(),
            ..event(step, "agent-joined", &admit.agent.hostname)
        },
        (Body::MarkReachable(_), Proposal::Reregister(slot, _)) => {
            let since = cluster.agents[*slot].unreachable_since()?;
            let message = format!("unreachable for {} s", step.now.since(since).as_secs());
            agent_event(cluster, step, *slot, "agent-back", &message)
        }
        (Body::SetLayout(set), Proposal::Reregister(slot, _)) => {
            let before = cluster.agents[*slot].layout.created.len();
            let adopted = set
                .layout
                .created
                .len()
                .checked_sub(before)
                .filter(|adopted| *adopted > 0)?;
            agent_event(
                cluster,
                step,
                *slot,
                "volumes-adopted",
                &format!("{adopted} that the masters lacked"),
            )
        }
        (_, Proposal::MarkUnreachable(slot)) => {
            let message = match cluster.agents[*slot].phase {
                Phase::Recovered => "did not reregister after the master was elected",
                _ => "does not respond",
            };
            agent_event(cluster, step, *slot, "agent-unreachable", message)
        }
        (_, Proposal::MarkGone(slot, request)) => {
            let agent = &cluster.agents[*slot];
            let message = match request {
                Some(_) => "by an operator",
                None if agent.drain_state.drain.is_some_and(|drain| drain.drained()) => "drained with mark_gone",
                None => "its machine is down for maintenance",
            };
            agent_event(cluster, step, *slot, "agent-gone", message)
        }
        (_, Proposal::Unregister(slot)) => agent_event(cluster, step, *slot, "agent-left", ""),
        (Body::SetStanding(set), Proposal::SetDrainState(slot, _)) => {
            let kind = drain_event_kind(&cluster.agents[*slot], &set.standing)?;
            agent_event(cluster, step, *slot, kind, "")
        }
        (Body::PutFramework(put), Proposal::RegisterFramework(..)) => Event {
            framework_id: put.framework.id.clone(),
            ..event(step, "framework-joined", &put.framework.name)
        },
        (_, Proposal::Resubscribe(slot, _)) if cluster.frameworks[*slot].disconnection_recorded => {
            framework_event(cluster, step, *slot, "framework-back", "")
        }
        (_, Proposal::SetDeadline(slot)) if cluster.frameworks[*slot].phase == (Disconnected { recovered: false }) => {
            let timeout = cluster.frameworks[*slot].failover_timeout().as_secs();
            let message = format!("its scheduler has {timeout} s to reconnect");
            framework_event(cluster, step, *slot, "framework-away", &message)
        }
        (_, Proposal::RemoveFramework(slot, removal)) => {
            let message = match removal {
                Removal::Teardown(_) => "by its scheduler",
                Removal::Operator(_) => "by an operator",
                Removal::Timeout => "its failover timeout expired",
            };
            framework_event(cluster, step, *slot, "framework-removed", message)
        }
        (Body::SetMaintenance(set), _) => {
            let (kind, machines) = maintenance_change(&step.registry.maintenance, &set.maintenance)?;
            event(step, kind, join_names(machines.iter().map(maintenance::display_name)))
        }
        _ => return None,
    };
    Some(Box::new(event))
}

/// Returns the event for a task that an operator kills.
pub(crate) fn task_killed(cluster: &Cluster, step: &Step<'_>, slot: TaskSlot) -> Event {
    let task = &cluster.tasks[slot];
    let framework = &cluster.frameworks[task.framework];
    Event {
        message: Some("by an operator".to_owned()),
        agent_id: Some(cluster.agents[task.agent].id.clone()),
        framework_id: Some(framework.id.clone()),
        framework_name: Some(framework.info.name.clone()),
        role: Some(cluster.framework_roles[task.framework_role].role.clone()),
        ..event(step, "task-killed", task.record.id().value)
    }
}

pub(super) fn agent_event(cluster: &Cluster, step: &Step<'_>, slot: AgentSlot, kind: &str, message: &str) -> Event {
    let agent = &cluster.agents[slot];
    Event {
        message: (!message.is_empty()).then(|| message.to_owned()),
        agent_id: Some(agent.id.clone()),
        ..event(step, kind, &agent.info.hostname)
    }
}

fn framework_event(cluster: &Cluster, step: &Step<'_>, slot: FrameworkSlot, kind: &str, message: &str) -> Event {
    let framework = &cluster.frameworks[slot];
    Event {
        message: (!message.is_empty()).then(|| message.to_owned()),
        framework_id: Some(framework.id.clone()),
        ..event(step, kind, &framework.info.name)
    }
}

/// Returns the event kind for a change of an agent's drain or deactivation state.
fn drain_event_kind(agent: &Agent, new: &wire::Standing) -> Option<&'static str> {
    let old = &agent.drain_state;
    Some(match (&old.drain, &new.drain) {
        (_, Some(drain)) if drain.drained() => "agent-drained",
        (old, Some(new)) if old.as_ref() != Some(new) => "agent-draining",
        _ if new.deactivated() && !old.deactivated() => "agent-deactivated",
        _ if old.deactivated() && !new.deactivated() => "agent-reactivated",
        _ => return None,
    })
}

/// Returns the event kind and the affected machines for a change of the maintenance schedule.
fn maintenance_change(old: &wire::Maintenance, new: &wire::Maintenance) -> Option<(&'static str, Vec<MachineId>)> {
    let planned = |plan: &wire::Maintenance| -> Vec<MachineId> {
        let windows = plan.schedule.iter().flat_map(|schedule| &schedule.windows);
        windows.flat_map(|window| window.machine_ids.clone()).collect()
    };
    let difference = |machines: &[MachineId], without: &[MachineId]| -> Vec<MachineId> {
        machines
            .iter()
            .filter(|machine| !without.contains(machine))
            .cloned()
            .collect()
    };
    let (before, after) = (planned(old), planned(new));
    let kinds = [
        ("machine-down", difference(&new.down, &old.down)),
        ("machine-up", difference(&old.down, &new.down)),
        ("maintenance-planned", difference(&after, &before)),
        ("maintenance-cancelled", difference(&before, &after)),
        ("maintenance-moved", after),
    ];
    kinds.into_iter().find(|(_, machines)| !machines.is_empty())
}

/// Joins as many names as fit the size limit.
pub(crate) fn join_names(names: impl Iterator<Item = String>) -> String {
    let mut text = String::new();
    let mut omitted = 0;
    for name in names {
        if text.is_empty() {
            text = name;
        } else if omitted == 0 && text.len() + name.len() < NAMES_BYTES_MAX {
            text = text + ", " + &name;
        } else {
            omitted += 1;
        }
    }
    match omitted {
        0 => text,
        omitted => format!("{text} and {omitted} more"),
    }
}
