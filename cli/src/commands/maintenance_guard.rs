//! The safety check of `proffer maintenance start`, a command that removes agents at once with their tasks and volumes.

use std::net::SocketAddr;

use proffer_proto::lifecycle::{ORDERED_DRAIN_LABEL, STATELESS_LABEL};
use proffer_proto::v1::master::response::GetAgents;
use proffer_proto::v1::master::response::get_agents::Agent;
use proffer_proto::v1::{AgentInfo, MachineId, Task};

use super::{ClusterArgs, OrFail, abbreviated_list, all_tasks, is_active};
use crate::exit::Failure;

/// Fails if taking the machines down would lose persistent volumes, or kill members of a service: instances that form
/// one replicated system and must stop one at a time.
pub(super) async fn check(cluster: &ClusterArgs, machines: &[MachineId]) -> Result<(), Failure> {
    let mut operator = cluster.operator();
    // The masters reject unscheduled machines themselves, with a better message.
    let status = operator.get_maintenance_status().await.or_fail(cluster)?;
    let scheduled = status.draining_machines.into_iter().map(|machine| machine.id);
    let scheduled: Vec<MachineId> = scheduled.filter(|machine| machines.contains(machine)).collect();
    if scheduled.is_empty() {
        return Ok(());
    }
    let agents = operator.get_agents().await.or_fail(cluster)?;
    let tasks = all_tasks(operator.get_tasks().await.or_fail(cluster)?);
    let risks = risks(&scheduled, &agents, &tasks);
    if risks.is_empty() {
        return Ok(());
    }
    Err(Failure::rejected(format!(
        "{}. `maintenance start` kills tasks at once, and removes the agent with its volumes. Use `proffer agents \
         drain`, and `proffer agents reactivate` after the work; or pass --force",
        risks.join("; ")
    )))
}

/// Names the results of batch jobs that are unavailable while the machines are down.
#[cfg(feature = "jobs")]
pub(super) async fn warn_about_results(cluster: &ClusterArgs, machines: &[MachineId]) {
    let listed = cluster.operator().get_agents().await.unwrap_or_default();
    for agent in listed.agents.iter().chain(&listed.unreachable_agents) {
        if let Some(id) = &agent.agent_info.id
            && machines
                .iter()
                .any(|machine| matches(machine, &agent.agent_info, agent.pid()))
        {
            super::job::results::warn_before_retirement(cluster, id).await;
        }
    }
}

/// Returns true for an active task with the ordered drain label. A drain leaves it to the scheduler to stop such a
/// task.
pub(super) fn needs_ordered_drain(task: &Task) -> bool {
    is_active(task) && has_flag(task, ORDERED_DRAIN_LABEL)
}

fn has_flag(task: &Task, key: &str) -> bool {
    let mut labels = task.labels.iter().flat_map(|labels| &labels.labels);
    labels.any(|label| label.key == key && label.value() == "true")
}

fn risks(machines: &[MachineId], listed: &GetAgents, tasks: &[Task]) -> Vec<String> {
    let is_affected = |info: &AgentInfo, address: &str| machines.iter().any(|machine| matches(machine, info, address));
    let mut risks = Vec::new();
    let known = listed.agents.iter().chain(&listed.unreachable_agents);
    for agent in known.filter(|agent| is_affected(&agent.agent_info, agent.pid())) {
        let (host, id) = (&agent.agent_info.hostname, agent.agent_info.id.as_ref());
        let members = tasks
            .iter()
            .filter(|task| Some(&task.agent_id) == id && needs_ordered_drain(task) && !has_flag(task, STATELESS_LABEL));
        if let Some(names) = abbreviated_list(members.map(|task| task.task_id.as_str())) {
            risks.push(format!("{host} runs members that must stop one at a time: {names}"));
        }
        if let Some(names) = abbreviated_list(volumes(agent)) {
            risks.push(format!("{host} has persistent volumes that would be lost: {names}"));
        }
    }
    // A recovered agent has not reregistered yet, so its address is unknown and may match any IP address.
    let by_address = machines.iter().any(|machine| machine.ip.is_some());
    for info in listed
        .recovered_agents
        .iter()
        .filter(|info| by_address || is_affected(info, ""))
    {
        let host = &info.hostname;
        risks.push(format!(
            "{host} has not reported its tasks and volumes to the new leading master"
        ));
    }
    risks
}

/// Matches a machine as the masters do: by host name, or by the IP address from which the agent connects.
pub(super) fn matches(machine: &MachineId, info: &AgentInfo, address: &str) -> bool {
    let ip = address.parse::<SocketAddr>().ok().map(|address| address.ip());
    machine.hostname().eq_ignore_ascii_case(&info.hostname) || ip.is_some() && machine.ip().parse().ok() == ip
}

fn volumes(agent: &Agent) -> impl Iterator<Item = &str> {
    let disks = agent
        .total_resources
        .iter()
        .filter_map(|resource| resource.disk.as_ref());
    disks.filter_map(|disk| Some(disk.persistence.as_ref()?.id.as_str()))
}

#[cfg(test)]
mod tests {
    use proffer_proto::v1::Resource;
    use proffer_proto::v1::resource::{DiskInfo, disk_info::Persistence};

    use super::*;

    #[test]
    fn volumes_are_found_by_host_name_and_by_address() {
        let persistence = Persistence {
            id: "v0".to_owned(),
            ..Persistence::default()
        };
        let mut volume = Resource::default();
        let disk: &mut DiskInfo = volume.disk.get_or_insert_default();
        disk.persistence = Some(persistence);
        let mut agent = Agent {
            pid: Some("10.0.0.7:40000".to_owned()),
            total_resources: vec![volume],
            ..Agent::default()
        };
        agent.agent_info.hostname = "node7".to_owned();
        let listed = GetAgents {
            agents: vec![agent],
            ..GetAgents::default()
        };
        for (hostname, ip, count) in [
            (Some("NODE7"), None, 1),
            (None, Some("10.0.0.7"), 1),
            (Some("node8"), None, 0),
            (None, Some("10.0.0.8"), 0),
        ] {
            let machine = MachineId {
                hostname: hostname.map(str::to_owned),
                ip: ip.map(str::to_owned),
            };
            assert_eq!(risks(&[machine], &listed, &[]).len(), count, "{hostname:?} {ip:?}");
        }
    }
}
