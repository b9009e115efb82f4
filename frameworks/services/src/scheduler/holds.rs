//! Status messages for instances that the scheduler holds in order to protect data. Each names the remedies.

use super::Services;
use crate::catalogue::{Instance, ServiceStatus, State};
use crate::inventory::{AgentState, Location};
use crate::plan::volume_sets::VolumeSet;
use crate::plan::{InstanceId, Service, StartHold};

/// The maximum number of members that a message lists.
const LISTED_MAX: usize = 5;

impl Services {
    pub(super) fn explain_holds(&self, status: &mut ServiceStatus) {
        let service = self.plan.services().get(&status.spec.id);
        if service.is_some_and(Service::is_frozen) {
            status.hold_reason = Some("the service is held after a restore; see `proffer status`".to_owned());
            for instance in status
                .instances
                .iter_mut()
                .filter(|instance| instance.state == State::Missing)
            {
                instance.pending_reason.clone_from(&status.hold_reason);
            }
            return;
        }
        let Some(service) = service.filter(|service| service.spec.is_stateful() && !service.removed) else {
            return;
        };
        for instance in &mut status.instances {
            let id = InstanceId::new(&service.spec.id, instance.index);
            let is_down = instance.silent || matches!(instance.state, State::Missing | State::Unreachable);
            let is_majority = is_down && service.start_hold(id.index) == Some(StartHold::Majority);
            if is_majority || service.has_held_replacement(self.stepped_at, id.index, self.plan.volume_sets()) {
                instance.held = Some(self.majority_reason(service, &id));
            } else if is_down {
                instance.held = self.location_reason(service, &id);
                let reason = instance.pending_reason.take();
                instance.pending_reason = reason.or_else(|| self.wait_reason(service, &id, instance));
            }
            instance.pending_reason = instance.held.clone().or(instance.pending_reason.take());
        }
    }

    fn majority_reason(&self, service: &Service, id: &InstanceId) -> String {
        let voters = service.voters(self.plan.volume_sets());
        let joining = voters.empty.iter().filter(|index| **index != id.index);
        let joining = joining.filter(|index| service.start_hold(**index) != Some(StartHold::Majority));
        let joining = names(&id.service, joining);
        let survivors = names(&id.service, voters.with_data.iter().filter(|index| **index != id.index));
        let force = format!("`proffer service replace {id} --destroy-volumes --force`");
        let remedy = match () {
            () if survivors.is_empty() => "no other voter has data, so bring this one back".to_owned(),
            () if joining.is_empty() => "it continues when the other replacements have joined".to_owned(),
            () if service.checks_membership() => {
                format!("the service recovers from {survivors}, and continues once {joining} has joined and is ready")
            }
            () => format!(
                "it continues once {joining} and all members with data are ready; the readiness check cannot show a \
                 quorum, so to recover from {survivors} alone, verify that {joining} has the data and run {force}"
            ),
        };
        format!(
            "it is held, because members without data would be a majority and could erase the data; {remedy}; to \
             destroy all data and start over, run `proffer service replace {} --all --destroy-volumes`",
            id.service
        )
    }

    fn location_reason(&self, service: &Service, id: &InstanceId) -> Option<String> {
        let record = self.plan.volume_sets().of(id);
        let replace = format!("`proffer service replace {id} --destroy-volumes`");
        Some(match self.locate(service, id.index)? {
            Location::AsRecorded | Location::Found(_) => return None,
            Location::Ambiguous(mut candidates) => {
                candidates.sort_by_key(|copy| copy.generation());
                let destroy: Vec<String> = candidates.into_iter().map(destroy_command).collect();
                format!(
                    "several copies of its volumes exist, and any may have the current data; check in `proffer \
                     status` that the one to keep is not lost, and destroy the others, listed oldest first: {}",
                    destroy.join(" or ")
                )
            }
            Location::Clone(other) => format!(
                "its volumes are on {}, which does not offer them; agent {} on {} has a copy, which may be stale; if \
                 that is the current data, run `proffer agents gone {}`",
                record?.agent.hostname, other.agent.agent_id, other.agent.hostname, record?.agent.agent_id
            ),
            // The inventory may predate volumes that were just created.
            Location::Lost if record?.placed_at_ms.is_some() => return None,
            Location::Lost => format!(
                "its volumes were on {}, and no agent has them now; start an agent with that work directory, or run \
                 {replace} to start without the data",
                record?.agent.hostname
            ),
        })
    }

    /// Explains a wait that is part of a planned change.
    fn wait_reason(&self, service: &Service, id: &InstanceId, instance: &Instance) -> Option<String> {
        let inventory = self.inventory.as_ref()?;
        match (service.start_hold(id.index), &instance.volumes) {
            (Some(StartHold::Reset), _) => Some("it starts when all instances have lost their old volumes".to_owned()),
            (Some(StartHold::Survivor(other)), _) => Some(format!(
                "it starts when {}.{other} has restarted with the new member list",
                id.service
            )),
            (_, Some(volumes)) if inventory.state(&volumes.agent_id) == Some(AgentState::Deactivated) => Some(format!(
                "its volumes are on {}, which is drained or deactivated; run `proffer agents reactivate {}`, or \
                 `proffer service move {id} --to AGENT`",
                volumes.host, volumes.agent_id
            )),
            (_, None) if !inventory.is_complete() => {
                Some("it waits until the masters know the volumes of all agents, which may include its own".to_owned())
            }
            _ => None,
        }
    }
}

fn destroy_command(volume_set: &VolumeSet) -> String {
    let (agent_id, role) = (&volume_set.agent.agent_id, volume_set.role_or("*"));
    let commands = volume_set.volumes.iter();
    let commands = commands.map(|volume| format!("`proffer volumes destroy {agent_id} {} --role {role}`", volume.id));
    format!(
        "{} (on {})",
        commands.collect::<Vec<_>>().join(" and "),
        volume_set.agent.hostname
    )
}

fn names<'a>(service: &str, indices: impl Iterator<Item = &'a u32>) -> String {
    let names = indices.take(LISTED_MAX).map(|index| format!("{service}.{index}"));
    names.collect::<Vec<_>>().join(", ")
}
