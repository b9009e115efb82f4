//! Builds the operator API messages for agents, frameworks and executors.

use proffer_proto::internal::{link, registry as wire};
use proffer_proto::resources::Resources;
use proffer_proto::secrets;
use proffer_proto::v1::master::response::{get_agents, get_executors, get_frameworks};
use proffer_proto::v1::resource::AllocationInfo;
use proffer_proto::v1::{Resource, value};

use super::View;
use super::role_usage::{self, RoleUsage};
use crate::allocation::{Allocation, offers};
use crate::cluster::drain;
use crate::state::agent::Agent;
use crate::state::executor::Executor;
use crate::state::framework;
use crate::state::slots::{AgentSlot, FrameworkSlot};
use crate::state::time::Timestamp;

impl View {
    pub(super) fn agent_message(&self, slot: AgentSlot) -> get_agents::Agent {
        let mut message = build_agent(&self.allocation, slot, self.task_totals().for_agent(slot).held.clone());
        self.filter().filter_agent(&mut message);
        message
    }

    pub(super) fn framework_message(&self, slot: FrameworkSlot) -> get_frameworks::Framework {
        let framework_roles = self.allocation.frameworks[slot].framework_roles.values();
        let held = framework_roles.map(|framework_role| {
            (
                *framework_role,
                &self.task_totals().for_framework_role(*framework_role).held,
            )
        });
        let mut message = build_framework(&self.allocation, slot, role_usage::sum_by_role(&self.allocation, held));
        self.filter().filter_framework(&mut message);
        message
    }

    pub(super) fn removed_message(&self, removed: &wire::Completed) -> get_frameworks::Framework {
        let mut framework_info = removed.info.clone();
        self.filter().filter_framework_info(&mut framework_info);
        get_frameworks::Framework {
            framework_info,
            unregistered_time: Some(Timestamp::from_millis_i64(removed.removed_ms).to_wire()),
            ..get_frameworks::Framework::default()
        }
    }
}

/// Builds an agent's message from the leader's current state, without a [`View`] or filtering.
pub(crate) fn live_agent_message(allocation: &Allocation, slot: AgentSlot) -> get_agents::Agent {
    let tasks = allocation.tasks_on(slot);
    build_agent(allocation, slot, role_usage::held_by(allocation, tasks))
}

/// Builds a framework's message from the leader's current state, without a [`View`] or filtering.
pub(crate) fn live_framework_message(allocation: &Allocation, slot: FrameworkSlot) -> get_frameworks::Framework {
    let tasks = allocation.frameworks[slot]
        .tasks
        .iter()
        .map(|task| &allocation.tasks[task]);
    build_framework(allocation, slot, role_usage::held_by(allocation, tasks))
}

fn build_agent(allocation: &Allocation, slot: AgentSlot, held: Resources) -> get_agents::Agent {
    let agent = &allocation.agents[slot];
    let usage = RoleUsage::for_agent(allocation, slot, agent, held);
    let drain = drain::info(&agent.drain_state);
    get_agents::Agent {
        agent_info: (*agent.info).clone(),
        active: agent.connection().is_some() && agent.is_offered(),
        deactivated: Some(agent.drain_state.deactivated()),
        disk_full: agent.has_reported(link::problem::Kind::DiskFull).then_some(true),
        drain_info: drain.as_ref().map(|(info, _)| *info),
        estimated_drain_start_time: drain.map(|(_, started)| started.to_wire()),
        version: agent.version.clone(),
        pid: (!agent.address.is_empty()).then(|| agent.address.clone()),
        registered_time: Some(agent.registered.to_wire()),
        reregistered_time: agent.reregistered.map(Timestamp::to_wire),
        total_resources: agent.total.to_wire(),
        allocated_resources: usage.allocated.to_wire(),
        offered_resources: usage.offered.to_wire(),
        capabilities: agent.capabilities.clone(),
        unreachable_time: agent.unreachable_since().map(Timestamp::to_wire),
        resources_in_use: agent.usage.iter().flat_map(measured_usage).collect(),
    }
}

/// Returns the measured usage per role. An older agent reports only the total.
fn measured_usage(usage: &link::Usage) -> Vec<Resource> {
    let for_role = |used: &link::RoleUsage| usage_resources(&used.role, used.cpus, used.mem_bytes, used.disk_bytes);
    match usage.roles.is_empty() {
        true => usage_resources("", usage.cpus, usage.mem_bytes, usage.disk_bytes).into(),
        false => usage.roles.iter().flat_map(for_role).collect(),
    }
}

/// Converts usage to resource units: CPUs and MiB.
fn usage_resources(role: &str, cpus: f64, mem_bytes: u64, disk_bytes: u64) -> [Resource; 3] {
    let mebibytes = |bytes: u64| (bytes as f64 / 1_048_576.0 * 1000.0).round() / 1000.0;
    let scalar = |(name, value): (&str, f64)| Resource {
        name: name.to_owned(),
        r#type: value::Type::Scalar.into(),
        scalar: Some(value::Scalar { value }),
        allocation_info: (!role.is_empty()).then(|| AllocationInfo {
            role: Some(role.to_owned()),
        }),
        ..Resource::default()
    };
    [
        ("cpus", (cpus * 1000.0).round() / 1000.0),
        ("mem", mebibytes(mem_bytes)),
        ("disk", mebibytes(disk_bytes)),
    ]
    .map(scalar)
}

fn build_framework(allocation: &Allocation, slot: FrameworkSlot, held: Resources) -> get_frameworks::Framework {
    let framework = &allocation.frameworks[slot];
    let usage = RoleUsage::for_framework(allocation, slot, framework, held);
    let state = &allocation.framework_allocations[slot];
    let connected = framework.stream().is_some();
    get_frameworks::Framework {
        framework_info: framework.info.clone(),
        active: connected && !framework.removing,
        connected,
        recovered: framework.phase == framework::Phase::Disconnected { recovered: true },
        registered_time: Some(framework.registered.to_wire()),
        reregistered_time: framework.reregistered.map(Timestamp::to_wire),
        offers: state
            .offers
            .iter()
            .map(|number| offers::to_wire(allocation, *number, &allocation.offers[number]))
            .collect(),
        allocated_resources: usage.allocated.to_wire(),
        offered_resources: usage.offered.to_wire(),
        offer_constraints: state.options.raw_constraints.clone(),
        takes_requests: framework.takes_requests.then_some(true),
        ..get_frameworks::Framework::default()
    }
}

/// Builds an executor's message, without secrets.
pub(super) fn executor_message(agent: &Agent, executor: &Executor) -> get_executors::Executor {
    let mut executor_info = executor.info.clone();
    secrets::hide_in_executor(&mut executor_info);
    get_executors::Executor {
        executor_info,
        agent_id: agent.id.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_reported_per_role() {
        let mut usage = link::Usage {
            cpus: 1.5,
            mem_bytes: 3 << 20,
            disk_bytes: 0,
            roles: Vec::new(),
        };
        let told = |usage: &link::Usage| -> Vec<(Option<String>, f64)> {
            let cpus = measured_usage(usage)
                .into_iter()
                .filter(|resource| resource.name == "cpus");
            let told = cpus.map(|resource| {
                let role = resource.allocation_info.and_then(|info| info.role);
                (role, resource.scalar.unwrap_or_default().value)
            });
            told.collect()
        };
        assert_eq!(told(&usage), [(None, 1.5)], "an older agent");
        for (role, cpus) in [("ads", 0.5), ("web", 1.0)] {
            usage.roles.push(link::RoleUsage {
                role: role.to_owned(),
                cpus,
                ..link::RoleUsage::default()
            });
        }
        assert_eq!(
            told(&usage),
            [(Some("ads".to_owned()), 0.5), (Some("web".to_owned()), 1.0)]
        );
    }
}
