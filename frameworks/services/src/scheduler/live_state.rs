//! The recording of a service's live state.
//!
//! The members know best which of them is the primary, so the record follows their readiness checks. That also repairs
//! it after an interrupted promotion, and after a restore of the masters. The record stays while no member reports.

use proffer_control_api::services::{Backup, LiveState, StateChange};
use proffer_proto::Rejection;
use proffer_proto::access::Right;
use proffer_proto::v1::TaskStatus;
use proffer_sdk::restore::Restore;
use proffer_sdk::{Caller, Context};
use proffer_task_spec::values::check_text;
use proffer_units::unix_time;

use super::{Message, RequestError, Services};
use crate::plan::{Input, InstanceId, Service};
use crate::versions::Versions;

/// The exit code of a readiness command that passes in the primary.
const PASSED_AS_PRIMARY: i32 = 197;

const NAME_BYTES_MAX: usize = 128;

impl Services {
    pub(super) fn primary_of(&self, service: &Service) -> Option<u32> {
        self.versions.get(&service.spec.id)?.primary()
    }

    /// Notes whether a task reports itself as the primary, and turns that exit code into an ordinary success.
    pub(super) fn take_primary_report(&mut self, status: &mut TaskStatus) {
        let task_id = &status.task_id.value;
        let slot = InstanceId::from_task_id(task_id).and_then(|instance| self.plan.slot_of(&instance, task_id));
        let can_report = slot
            .and_then(|slot| slot.task.as_ref())
            .is_some_and(|task| task.gates.primary);
        let command = status.check_status.as_mut().and_then(|check| check.command.as_mut());
        let Some(command) = command.filter(|_| can_report) else {
            return;
        };

        if command.exit_code == Some(PASSED_AS_PRIMARY) {
            command.exit_code = Some(0);
            self.primary_tasks.insert(task_id.clone());
        } else {
            self.primary_tasks.remove(task_id);
        }
    }

    /// Stores the states that differ from the members' reports. After a failure, the next heartbeat retries.
    pub(super) async fn follow_primaries(&mut self, context: &mut Context<Message>) {
        let reporting = self.plan.active().filter(|service| service.spec.reports_primary());
        let changed = reporting.filter_map(|service| Some((service.spec.id.clone(), self.observed_change(service)?)));
        let changed = Vec::from_iter(changed);
        for (id, state) in changed {
            if let Err(error) = self.store_live_state(context, &id, state).await {
                tracing::warn!(service = id, %error, "failed to store the service's primary; retrying");
            }
        }
    }

    fn observed_change(&self, service: &Service) -> Option<LiveState> {
        let stored = &self.versions.get(&service.spec.id)?.live_state;
        let ready = Vec::from_iter(service.member_indices().filter(|index| service.is_available(*index)));
        let tasks = ready.iter().filter_map(|index| service.slots[index].task.as_ref());
        let primaries = Vec::from_iter(tasks.filter(|task| self.primary_tasks.contains(&task.task_id)));
        // During a switchover, the old primary's last report is still in place.
        let [primary] = primaries[..] else { return None };

        let mut state = stored.clone();
        state.primary = Some(primary.instance.index);
        if ready.len() == service.desired() as usize {
            state.verified_ms.get_or_insert(self.clock.now());
        }
        (state != *stored).then_some(state)
    }

    /// Marks the states from the masters' backup as unverified, because they may lack a promotion or a detachment.
    pub(super) fn doubt_live_states(&mut self, restore: &Restore) {
        let restored_ms = unix_time::from_system_time(restore.time()).as_millis();
        self.versions.change_some(|versions| {
            let is_stale = versions
                .live_state
                .verified_ms
                .is_some_and(|at| u128::from(at) < restored_ms);
            if is_stale {
                versions.live_state.verified_ms = None;
                self.unsaved_versions.insert(versions.current.spec.id.clone());
            }
            is_stale
        });
    }

    /// Records the report of an action.
    pub(crate) async fn change_live_state(
        &mut self,
        context: &mut Context<Message>,
        caller: &Caller,
        id: &str,
        change: StateChange,
    ) -> Result<(), RequestError> {
        // A backup needs only `exec`.
        let is_about_backup = matches!(change, StateChange::BackedUp(_) | StateChange::Restored(_));
        self.require(caller, if is_about_backup { Right::Exec } else { Right::Run }, id)?;
        if let StateChange::Detached(name) | StateChange::BackedUp(name) | StateChange::Restored(name) = &change {
            check_text("name", name, 1, NAME_BYTES_MAX)?;
        }

        let mut state = self.versions[id].live_state.clone();
        let (kind, text) = match change {
            StateChange::Primary(index) => {
                let service = self
                    .plan
                    .services()
                    .get(id)
                    .filter(|service| service.spec.reports_primary() && service.is_wanted(index));
                let accepted = "the index of an instance of a service with `members.primary`";
                let service = service.ok_or_else(|| Rejection::new("primary", format!("is {index}"), accepted))?;
                // The old primary's last report would undo the change, until the loss of its agent is noticed.
                let tasks = service.slots.values().filter_map(|slot| slot.task.as_ref());
                for task in tasks.filter(|task| task.instance.index != index) {
                    self.primary_tasks.remove(&task.task_id);
                }
                state.primary = Some(index);
                return self.store_live_state(context, id, state).await;
            }
            StateChange::Detached(name) => {
                state.detached = Some(name);
                ("standby-detached", "writes no longer wait for the standby".to_owned())
            }
            StateChange::BackedUp(backup) => {
                state.last_backup = Some(Backup {
                    id: backup.clone(),
                    at_ms: self.clock.now(),
                });
                ("backed-up", backup)
            }
            StateChange::Restored(origin) => ("data-restored", format!("from a backup of {origin}")),
        };
        self.store_live_state(context, id, state).await?;
        context.report(kind, id, &text);
        Ok(())
    }

    async fn store_live_state(
        &mut self,
        context: &mut Context<Message>,
        id: &str,
        live_state: LiveState,
    ) -> Result<(), RequestError> {
        let primaries = self.versions[id].live_state.primary.zip(live_state.primary);
        let updated = Versions {
            live_state,
            ..self.versions[id].clone()
        };
        self.store_versions(&updated).await?;
        self.versions.insert(id.to_owned(), updated);

        if let Some((old, new)) = primaries.filter(|(old, new)| old != new) {
            tracing::info!(service = id, primary = new, "primary changed");
            context.report(
                "promoted",
                id,
                &format!("instance {new} is the primary in place of instance {old}"),
            );
        }
        self.step(context, Input::Tick);
        Ok(())
    }
}
