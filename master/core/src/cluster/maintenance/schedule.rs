//! The maintenance schedule: validation, updates and status.

use proffer_proto::Rejection;
use proffer_proto::internal::registry as wire;
use proffer_proto::internal::registry::change::Body;
use proffer_proto::v1::maintenance::cluster_status::DrainingMachine;
use proffer_proto::v1::maintenance::{ClusterStatus, Schedule, Window};
use proffer_proto::v1::{self, MachineId};

use super::{apply_to_all_agents, machines};
use crate::allocation::{Allocation, inverse_offers};
use crate::cluster::Cluster;
use crate::cluster::proposals::{Proposal, propose};
use crate::state::effect::Answer;
use crate::state::feature_level;
use crate::state::input::RequestId;
use crate::state::slots::AgentSlot;
use crate::state::step::Step;

#[derive(Debug, Clone)]
pub(crate) enum MaintenanceRequest {
    /// Replaces the whole schedule.
    Update(Schedule),
    /// Takes machines of the schedule down.
    Start(Vec<MachineId>),
    /// Ends the maintenance of machines that are down.
    Stop(Vec<MachineId>),
}

/// Validates and proposes a request.
pub(crate) fn handle_request(
    cluster: &mut Cluster,
    step: &mut Step<'_>,
    update: MaintenanceRequest,
    request: RequestId,
) {
    if let Err(reason) = feature_level::require(step, 2, "scheduling maintenance") {
        return step.effects.answer(request, Answer::FailedPrecondition(reason));
    }
    if cluster.maintenance.change_pending {
        return cluster.maintenance.waiting.push_back((request, update));
    }
    match apply_request(&step.registry.maintenance, update) {
        Ok(plan) if plan == step.registry.maintenance => step.effects.answer(request, Answer::Accepted),
        Ok(maintenance) => {
            cluster.maintenance.change_pending = true;
            let change = wire::SetMaintenance { maintenance };
            propose(
                cluster,
                step,
                Body::SetMaintenance(change),
                Proposal::SetMaintenance(request),
            );
        }
        Err(rejection) => step.effects.answer(request, Answer::Rejected(rejection)),
    }
}

/// Returns the maintenance state after a request.
fn apply_request(plan: &wire::Maintenance, update: MaintenanceRequest) -> Result<wire::Maintenance, Rejection> {
    let mut plan = plan.clone();
    match update {
        MaintenanceRequest::Update(schedule) => {
            check(&schedule).map_err(|rejection| rejection.within("update_maintenance_schedule.schedule"))?;
            if let Some(down) = plan.down.iter().find(|down| !is_scheduled(&schedule, down)) {
                let problem = format!("omits {}, which is down", machines::display_name(down));
                let accepted = "a schedule with every machine that is down; use STOP_MAINTENANCE to remove one";
                let field = "update_maintenance_schedule.schedule";
                return Err(Rejection::new(field, problem, accepted));
            }
            plan.schedule = (!schedule.windows.is_empty()).then_some(schedule);
        }
        MaintenanceRequest::Start(machine_list) => {
            let is_planned = |machine: &MachineId| {
                plan.schedule
                    .as_ref()
                    .is_some_and(|schedule| is_scheduled(schedule, machine))
            };
            let (problem, accepted) = ("is not in the schedule", "a machine of the maintenance schedule");
            check_each(&machine_list, "start_maintenance", is_planned, problem, accepted)?;
            for machine in machine_list {
                if !plan.down.contains(&machine) {
                    plan.down.push(machine);
                }
            }
        }
        MaintenanceRequest::Stop(machine_list) => {
            let is_down = |machine: &MachineId| plan.down.contains(machine);
            let accepted = "a machine that START_MAINTENANCE took down";
            check_each(&machine_list, "stop_maintenance", is_down, "is not down", accepted)?;
            plan.down.retain(|down| !machine_list.contains(down));
            let mut windows = plan.schedule.take().unwrap_or_default().windows;
            for window in &mut windows {
                window.machine_ids.retain(|machine| !machine_list.contains(machine));
            }
            windows.retain(|window| !window.machine_ids.is_empty());
            plan.schedule = (!windows.is_empty()).then_some(Schedule { windows });
        }
    }
    Ok(plan)
}

/// Rejects the `machines` of a call if there are none, or if one is not valid.
fn check_each(
    machine_list: &[MachineId],
    call: &str,
    is_valid: impl Fn(&MachineId) -> bool,
    problem: &str,
    accepted: &str,
) -> Result<(), Rejection> {
    let field = format!("{call}.machines");
    if machine_list.is_empty() {
        return Err(Rejection::new(field, "is empty", "one machine or more"));
    }
    let Some(index) = machine_list.iter().position(|machine| !is_valid(machine)) else {
        return Ok(());
    };
    let problem = format!("is {}, which {problem}", machines::display_name(&machine_list[index]));
    Err(Rejection::new(format!("{field}[{index}]"), problem, accepted))
}

fn is_scheduled(schedule: &Schedule, machine: &MachineId) -> bool {
    let mut windows = schedule.windows.iter();
    windows.any(|window| window.machine_ids.contains(machine))
}

fn check(schedule: &Schedule) -> Result<(), Rejection> {
    let mut seen = Vec::new();
    for (index, window) in schedule.windows.iter().enumerate() {
        check_window(window, &mut seen).map_err(|rejection| rejection.within(format!("windows[{index}]")))?;
    }
    Ok(())
}

fn check_window<'a>(window: &'a Window, seen: &mut Vec<&'a MachineId>) -> Result<(), Rejection> {
    if window.machine_ids.is_empty() {
        return Err(Rejection::new("machine_ids", "is empty", "one machine or more"));
    }
    for (index, machine) in window.machine_ids.iter().enumerate() {
        let field = format!("machine_ids[{index}]");
        machines::check(machine, &field)?;
        if seen.contains(&machine) {
            let problem = format!("is {}, which is in the schedule twice", machines::display_name(machine));
            return Err(Rejection::new(field, problem, "each machine once"));
        }
        seen.push(machine);
    }
    let duration = window.unavailability.duration.as_ref();
    if let Some(duration) = duration.filter(|duration| duration.nanoseconds < 0) {
        let problem = format!("is {}", duration.nanoseconds);
        return Err(Rejection::new(
            "unavailability.duration.nanoseconds",
            problem,
            "0 or more",
        ));
    }
    Ok(())
}

/// Returns the maintenance window of an agent's machine.
pub(super) fn window_of(plan: &wire::Maintenance, hostname: &str, address: &str) -> Option<v1::Unavailability> {
    let mut windows = plan.schedule.as_ref()?.windows.iter();
    let window = windows.find(|window| {
        let mut machine_ids = window.machine_ids.iter();
        machine_ids.any(|machine| machines::matches(machine, hostname, address))
    });
    window.map(|window| window.unavailability)
}

pub(crate) fn on_committed(cluster: &mut Cluster, step: &mut Step<'_>, request: RequestId) {
    step.effects.answer(request, Answer::Accepted);
    apply_to_all_agents(cluster, step);
    run_deferred(cluster, step);
}

pub(crate) fn run_deferred(cluster: &mut Cluster, step: &mut Step<'_>) {
    cluster.maintenance.change_pending = false;
    while let Some((request, waiting)) = cluster.maintenance.pop_ready() {
        handle_request(cluster, step, waiting, request);
    }
}

/// Returns the status of the scheduled machines: the remaining tasks and the frameworks' responses.
pub(crate) fn status(allocation: &Allocation, plan: &wire::Maintenance) -> ClusterStatus {
    let windows = plan.schedule.iter().flat_map(|schedule| &schedule.windows);
    let draining = windows
        .flat_map(|window| &window.machine_ids)
        .filter(|machine| !plan.down.contains(machine));
    let machine_status = |machine: &MachineId| {
        let agents = allocation
            .agents
            .keys_where(|agent| machines::matches(machine, &agent.info.hostname, &agent.address));
        let running = |slot: &AgentSlot| {
            let agent = &allocation.agents[*slot];
            let tasks = allocation.tasks_on(*slot).map(|task| task.state());
            let tasks = tasks.filter(|state| !state.is_terminal()).count();
            tasks + agent.executors.len() + agent.orphans.len()
        };
        DrainingMachine {
            id: machine.clone(),
            statuses: inverse_offers::statuses(allocation, |slot| agents.contains(&slot)),
            agents: Some(agents.len() as u32),
            running: Some(agents.iter().map(running).sum::<usize>() as u32),
        }
    };
    ClusterStatus {
        draining_machines: draining.map(machine_status).collect(),
        down_machines: plan.down.clone(),
    }
}
