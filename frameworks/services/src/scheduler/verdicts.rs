//! The verdicts on changes. Each is a function of one service's status, and is stored before it is published.

use proffer_control_api::changes::{ChangeState, Verdict, Verdicts};
use proffer_sdk::Context;
use serde::de::DeserializeOwned;

use super::{Message, Request, RequestError, Services};
use crate::catalogue::{Instance, ServiceStatus, State};
use crate::plan::Millis;
use crate::versions::Subject;

/// The pause after a verdict could not be stored.
const RETRY_DELAY: Millis = 1_000;

impl Services {
    /// Returns the response to an earlier request with the same id.
    pub(super) fn earlier_response<T: DeserializeOwned>(&self, request: &Request) -> Result<Option<T>, RequestError> {
        let (Some(request_id), Some(stored)) = (&request.request_id, self.versions.get(&request.id)) else {
            return Ok(None);
        };
        let Some((change, receipt)) = stored
            .changes
            .find(&request_id.id)
            .zip(stored.receipts.get(&request_id.id))
        else {
            return Ok(None);
        };
        self.require_run(&request.caller, &request.id)?;
        request_id.check_repeats(change.checksum)?;
        T::deserialize(&receipt.response)
            .map(Some)
            .map_err(RequestError::unavailable)
    }

    /// Adds the verdicts to an otherwise complete status.
    pub(super) fn attach_verdicts(&self, status: &mut ServiceStatus) {
        let mut verdicts = Verdicts {
            verdict: Some(self.judge(status, Subject::Version)),
            ..Verdicts::default()
        };
        if let Some(stored) = self.versions.get(&status.spec.id) {
            verdicts.changes.clone_from(&stored.changes);
            for change in verdicts.changes.iter_mut().filter(|change| change.verdict.is_pending()) {
                change.verdict.reason = self.judge(status, stored.subject_of(&change.id)).reason;
            }
        }
        status.verdicts = verdicts;
    }

    fn judge(&self, status: &ServiceStatus, subject: Subject) -> Verdict {
        let id = &status.spec.id;
        let must_stop = |instance: &Instance| {
            let mut requests = self
                .plan
                .services()
                .get(id)
                .into_iter()
                .flat_map(|service| service.stop_requests());
            requests.any(|request| request.index == instance.index)
        };
        let of_instance = |index| status.judge_instance(id, index, must_stop);
        let is_not_done = |verdict: &Verdict| verdict.state != ChangeState::Done;
        match subject {
            Subject::Version if self.due_reverts.contains(id) => {
                Verdict::new(ChangeState::Pending, "it is being rolled back")
            }
            Subject::Version => status.judge(id),
            Subject::Instance(index) => of_instance(index),
            Subject::Member(index) => Some(of_instance(index))
                .filter(is_not_done)
                .unwrap_or_else(|| status.judge(id)),
            Subject::AllInstances => {
                let mut all = status.instances.iter().map(|instance| of_instance(instance.index));
                all.find(is_not_done)
                    .unwrap_or_else(|| Verdict::new(ChangeState::Done, "all instances are ready"))
            }
        }
    }

    /// Stores the verdicts that the published statuses call for.
    pub(super) async fn decide_changes(&mut self, context: &mut Context<Message>) {
        if self.undecided.is_empty() || !context.is_connected() || self.clock.now() < self.decide_after {
            return;
        }
        self.undecided
            .retain(|id| self.versions.get(id).is_some_and(|stored| stored.changes.has_pending()));
        let due: Vec<String> = self
            .undecided
            .iter()
            .filter(|id| self.has_final_verdict(id))
            .cloned()
            .collect();
        for id in due {
            // Publication is throttled, so the status may predate the latest event.
            self.publish(context);
            let mut decided = self.versions[&id].clone();
            if let Some(status) = self.catalogue.borrow().services.get(&id) {
                decided.decide_changes(|subject| {
                    Some(self.judge(status, subject)).filter(|verdict| !verdict.is_pending())
                });
            }
            // A change that restarts nothing has no update, whose completion would do this.
            if decided.is_stable() {
                decided = decided.marked_stable();
            }
            // A record that is too large for its verdict must not hold up others. The next scheduler decides again.
            if let Err(RequestError::Unavailable(error)) = self.store_versions(&decided).await {
                tracing::warn!(service = id, %error, "failed to store the verdict on a change; retrying");
                self.decide_after = self.clock.now() + RETRY_DELAY;
                return;
            }
            self.versions.insert(id, decided);
            self.publish(context);
        }
    }

    fn has_final_verdict(&self, id: &str) -> bool {
        let stored = &self.versions[id];
        let mut pending = stored.changes.iter().filter(|change| change.verdict.is_pending());
        self.catalogue
            .borrow()
            .services
            .get(id)
            .is_some_and(|status| pending.any(|change| !self.judge(status, stored.subject_of(&change.id)).is_pending()))
    }

    /// Describes what a failed update waited for, as a suffix for its reason. The rollback will erase that evidence.
    pub(super) fn describe_obstacle(&self, id: &str) -> Option<String> {
        let catalogue = self.catalogue.borrow();
        let mut unready = catalogue
            .services
            .get(id)?
            .instances
            .iter()
            .filter(|instance| !instance.ready);
        unready.find_map(|instance| {
            let obstacle = match instance.state {
                State::Starting if instance.failures == 0 => {
                    let progress = instance
                        .progress
                        .as_deref()
                        .unwrap_or("it may be fetching its image or its artifacts");
                    format!("it has not started on {} ({progress})", instance.host)
                }
                State::Running => format!("its checks have not passed ({})", instance.check_error.as_ref()?),
                _ => instance.pending_reason.clone()?,
            };
            Some(format!("; instance {}: {obstacle}", instance.index))
        })
    }
}
