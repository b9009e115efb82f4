//! Status messages that explain why the stop or start of an instance, or an `after_ready` step, is still pending.
//!
//! If a service's specification sets `members`, its instances (*members*) start and stop in order, as in a StatefulSet.
//! A *gate* is a pre-stop check: a command that must succeed before a member is stopped.

use super::Services;
use super::task_commands::Command;
use crate::catalogue::{ActionKind, PendingAction};
use crate::plan::{InstanceId, Service, StopBlocker, StopCause};

impl Services {
    pub(super) fn pending_actions(&self, id: &str) -> Vec<PendingAction> {
        let Some(service) = self.plan.services().get(id) else {
            return Vec::new();
        };
        let members = service.slots.keys().take_while(|_| service.spec.members.is_some());
        let members = members.filter_map(|index| {
            let stop = self.pending_stop(service, *index);
            stop.or_else(|| self.pending_start(service, *index))
        });
        members
            .chain(evacuations(service))
            .chain(pending_successor(service))
            .chain(self.pending_step(service))
            .collect()
    }

    fn pending_stop(&self, service: &Service, index: u32) -> Option<PendingAction> {
        let (cause, blocker) = service.pending_stop(index)?;
        let id = &service.spec.id;
        let gate = self.commands.gates.get(id).filter(|_| blocker == StopBlocker::Gate);
        let condition = match blocker {
            // The instance's own reason explains the hold.
            StopBlocker::Held => return None,
            StopBlocker::Agent => "when its agent responds".to_owned(),
            StopBlocker::Rollout if !service.rollout.is_rolling() => "when the paused update resumes".to_owned(),
            StopBlocker::Rollout => "when the updated members have stayed ready".to_owned(),
            StopBlocker::Successor => successor_condition(service).to_owned(),
            StopBlocker::Stopping(other) => format!("when {id}.{other} has stopped"),
            StopBlocker::NotReady(other) => format!("when {id}.{other} is ready"),
            StopBlocker::After(other) => format!("after {id}.{other}"),
            StopBlocker::Gate => format!("when its gate succeeds{}", failures(gate)),
        };
        Some(PendingAction {
            index: Some(index),
            kind: ActionKind::Stop(cause),
            reason: format!("it stops {} {condition}", purpose(cause)),
            output: output(gate),
        })
    }

    fn pending_start(&self, service: &Service, index: u32) -> Option<PendingAction> {
        let id = &service.spec.id;
        // A stateful member without volumes is waiting for placement, and not for the previous member.
        let is_placed =
            || !service.spec.is_stateful() || self.plan.volume_sets().of(&InstanceId::new(id, index)).is_some();
        (service.waits_to_start(index) && is_placed()).then(|| PendingAction {
            index: Some(index),
            kind: ActionKind::Start,
            reason: format!("it starts when {id}.{} is ready", index - 1),
            output: None,
        })
    }

    fn pending_step(&self, service: &Service) -> Option<PendingAction> {
        let name = &self.next_step(service).filter(|_| service.desired() > 0)?.name;
        let command = self.commands.steps.get(&service.spec.id);
        let index = self.step_target(service).map(|launch| launch.instance.index);
        let state = match index {
            Some(_) => "has not succeeded yet",
            None if service.spec.reports_primary() => "runs when the primary is ready",
            None => "runs when all instances are ready",
        };
        Some(PendingAction {
            index,
            kind: ActionKind::AfterReady,
            reason: format!("the after_ready step `{name}` {state}{}", failures(command)),
            output: output(command),
        })
    }
}

/// The instances that wait for a replacement before they leave their agents.
fn evacuations(service: &Service) -> impl Iterator<Item = PendingAction> {
    let slots = service.slots.iter().take_while(|_| service.is_evacuating());
    slots
        .filter(|(_, slot)| !slot.is_terminating())
        .filter_map(|(index, slot)| {
            let cause = service.evacuation_cause(slot)?;
            let condition = "when enough other instances are ready for `minimum_healthy`";
            Some(PendingAction {
                index: Some(*index),
                kind: ActionKind::Stop(cause),
                reason: format!("it stops {} {condition}", purpose(cause)),
                output: None,
            })
        })
}

/// The instance that waits for its successor, in a service without members.
fn pending_successor(service: &Service) -> Option<PendingAction> {
    let index = service.awaited_room().map(|task| task.instance.index);
    let waits = index.is_some() || service.awaits_address() && service.outdated() > 0;
    (waits && service.spec.members.is_none()).then(|| PendingAction {
        index,
        kind: ActionKind::Stop(StopCause::Update),
        reason: format!("it stops for the update {}", successor_condition(service)),
        output: None,
    })
}

fn successor_condition(service: &Service) -> &'static str {
    if service.awaits_address() {
        return "when the services that the new version refers to are ready";
    }
    "when the agents and the quota have room for its successor"
}

fn purpose(cause: StopCause) -> &'static str {
    match cause {
        StopCause::Drain => "for the drain of its agent",
        StopCause::Move => "for its move",
        StopCause::Maintenance => "for the maintenance of its agent",
        StopCause::Replace => "to be replaced",
        StopCause::Restart => "to be restarted",
        StopCause::ScaleDown => "for the scale-down",
        StopCause::Update => "for the update",
    }
}

/// Describes the failed attempts of a command, as a suffix for a message.
fn failures<T>(command: Option<&Command<T>>) -> String {
    match command.and_then(|command| Some((command.failures, &command.last_failure.as_ref()?.error))) {
        None => String::new(),
        Some((1, error)) => format!("; it failed: {error}"),
        Some((count, error)) => format!("; it failed {count} times, most recently: {error}"),
    }
}

fn output<T>(command: Option<&Command<T>>) -> Option<String> {
    let output = &command?.last_failure.as_ref()?.output;
    (!output.is_empty()).then(|| output.clone())
}
