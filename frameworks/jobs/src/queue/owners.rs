//! The owners of jobs. A schedule starts runs only while its owner could submit it.

use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::permissions::shell_word;
use proffer_sdk::internal::RequestError;
use proffer_sdk::operator::{OwnerCheck, OwnerVerdict};

use super::{Key, Queue, Target};
use crate::Millis;
use crate::job_id::JobId;
use crate::schedule::Schedule;
use crate::spec::JobSpec;

impl JobSpec {
    /// The question whether a principal may run this job. `default_user` is that of the framework.
    pub(crate) fn owner_check(&self, principal: &str, default_user: &str) -> OwnerCheck {
        let mut check = OwnerCheck::default();
        (check.principal, check.role) = (principal.to_owned(), self.role().to_owned());
        check.users = self.users(default_user).into_iter().map(str::to_owned).collect();
        check
    }
}

fn check_of(schedule: &Schedule, default_user: &str) -> Option<OwnerCheck> {
    let submitter = schedule.record.submitted_by.as_deref()?;
    Some(schedule.spec.owner_check(submitter, default_user))
}

impl Queue {
    /// The submitter of a job's schedule, or else of its latest run.
    pub(crate) fn owner(&self, job: &JobId) -> Option<&str> {
        match self.schedules.get(job) {
            Some(schedule) => schedule.record.submitted_by.as_deref(),
            None => self.runs[&self.runs_of(job).next_back()?]
                .record
                .submitted_by
                .as_deref(),
        }
    }

    pub(crate) fn has_owners(&self) -> bool {
        let mut schedules = self.schedules.values();
        schedules.any(|schedule| schedule.record.submitted_by.is_some())
    }

    /// The questions for the masters about all schedules.
    pub(crate) fn owner_checks(&self, default_user: &str) -> Vec<OwnerCheck> {
        let checks = self
            .schedules
            .values()
            .filter_map(|schedule| check_of(schedule, default_user));
        BTreeSet::from_iter(checks).into_iter().collect()
    }

    /// Stops and restarts schedules. One that has changed since the question has no verdict, and stays as it is.
    pub(crate) fn apply_verdicts(
        &mut self,
        now: Millis,
        default_user: &str,
        verdicts: &BTreeMap<OwnerCheck, OwnerVerdict>,
    ) {
        for (job, schedule) in &mut self.schedules {
            let reason = match check_of(schedule, default_user).and_then(|check| verdicts.get(&check)) {
                Some(OwnerVerdict::Allowed) => None,
                Some(OwnerVerdict::Refused(reason)) if schedule.record.is_owned => Some(reason.clone()),
                _ => continue,
            };
            if schedule.record.is_owned && reason == schedule.record.stop_reason {
                continue;
            }
            match &reason {
                Some(reason) => tracing::warn!(%job, reason, "stopped a schedule that its owner may no longer run"),
                None => tracing::info!(%job, "the owner of a schedule may run it"),
            }
            schedule.record.is_owned = true;
            schedule.set_stop_reason(now, reason);
            self.dirty.insert(Key::of_schedule(schedule));
        }
    }

    /// Fails if the schedule is stopped.
    pub(crate) fn check_owner(&self, target: &Target) -> Result<(), RequestError> {
        let Some(reason) = &self.schedule(target)?.record.stop_reason else {
            return Ok(());
        };
        Err(RequestError::conflict(format!(
            "the schedule is stopped: {reason}; restore that permission, or run `proffer job take-over {}`",
            shell_word(&self.unique_name(&target.job))
        )))
    }

    /// Makes a principal the owner of a schedule. `None` is the administrator.
    pub(crate) fn take_over(&mut self, now: Millis, target: &Target, owner: Option<&str>) -> Result<(), RequestError> {
        self.change_schedule(target, |schedule| {
            schedule.record.submitted_by = owner.map(str::to_owned);
            schedule.record.is_owned = owner.is_some();
            schedule.set_stop_reason(now, None);
        })
    }
}
