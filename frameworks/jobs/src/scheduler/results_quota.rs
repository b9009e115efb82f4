//! The `disk` limit of a quota, as it applies to the results of runs.
//!
//! At the limit, a request for a new run with outputs is refused. Runs that exist already, and those that a schedule
//! starts, have no client to refuse: their steps with outputs wait, and `proffer status` reports that.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proffer_proto::permissions::shell_word;
use proffer_proto::roles::{is_within, team};
use proffer_sdk::internal::RequestError;
use proffer_sdk::{Caller, Publisher};
use proffer_units::format_bytes;
use tokio::time::Instant;

use super::results::group_of;
use super::{Jobs, now};
use crate::queue::RunKey;

const LIMITS_TTL: Duration = Duration::from_secs(2);

/// The name of this limit in `proffer status`.
pub(super) const RESULTS_DISK: &str = "the disk for results";

/// The number of runs that a remedy names.
const LARGEST_MAX: usize = 3;

/// A cache of the quotas' `disk` limits.
#[derive(Debug, Default)]
pub(super) struct DiskLimits {
    bytes_by_role: BTreeMap<String, u64>,
    requested_at: Option<Instant>,
}

impl Jobs {
    /// Refuses new tasks with outputs if they could not start until results are removed. The results of the run
    /// `replaced` do not count.
    pub(super) async fn require_room(
        &mut self,
        caller: &Caller,
        role: &str,
        replaced: Option<RunKey>,
    ) -> Result<(), RequestError> {
        // The request may directly follow a remedy, so neither a cached limit nor a cleaned run may refuse it.
        self.disk_limits.requested_at = None;
        self.refresh_limits().await;
        for (limited_role, limit) in self.reached_limits(role) {
            let mut runs = self.kept_runs(limited_role);
            runs.retain(|(key, _)| Some(*key) != replaced && !self.may_count_twice(*key));
            if runs.iter().map(|(_, bytes)| bytes).sum::<u64>() >= limit {
                let reason = self.explain_limit(caller, limited_role);
                return Err(RequestError::conflict(format!("the job has outputs, and {reason}")));
            }
        }
        Ok(())
    }

    /// Returns true if agents may still have outputs that a retry has replaced.
    fn may_count_twice(&self, key: RunKey) -> bool {
        let run = self.queue.run(key);
        if !run.is_retried {
            return false;
        }
        let group = group_of(run);
        let revision = self.queue.expectation(now(), &group).revision;
        !self.results.ledger.is_settled(&group, revision)
    }

    /// Finds the roles whose steps with outputs must wait.
    pub(super) async fn update_full_roles(&mut self) {
        let mut roles = BTreeSet::from_iter(self.queue.busy_roles().cloned());
        if !roles.is_empty() {
            self.refresh_limits().await;
        }
        roles.retain(|role| !self.reached_limits(role).is_empty());
        self.queue.full_roles = roles;
    }

    /// Reports the teams with runs that cannot finish until results are removed.
    pub(super) fn report_full_roles(&self, publisher: &Publisher) {
        for role in &self.queue.full_roles {
            let mut runs = self.queue.unfinished().map(|(_, run)| run);
            if let Some(run) = runs.find(|run| run.spec.role() == role && run.needs_room_for_outputs()) {
                let id = self.queue.run_argument(run);
                let text = format!("steps with outputs wait; `proffer job show {id}` names the runs to clean");
                publisher.report_share(team(role), RESULTS_DISK, &text);
            }
        }
    }

    /// The reason why a role's steps with outputs wait, with the remedy.
    pub(super) async fn explain_room(&mut self, caller: &Caller, role: &str) -> Option<String> {
        self.refresh_limits().await;
        let (limited_role, _) = self.reached_limits(role).pop()?;
        Some(self.explain_limit(caller, limited_role))
    }

    fn explain_limit(&self, caller: &Caller, role: &str) -> String {
        let remedy = self.cleaning_remedy(role, |other| caller.lists_in(other));
        format!(
            "the kept results of role {role} have reached the `disk` limit of its quota; {remedy}, or an administrator \
             can raise the limit"
        )
    }

    /// Advice on making room, with the largest runs of the visible roles within `role`.
    pub(super) fn cleaning_remedy(&self, role: &str, is_visible: impl Fn(&str) -> bool) -> String {
        let mut runs: Vec<(u64, String, &str)> = Vec::new();
        for (key, bytes) in self.kept_runs(role) {
            let run = self.queue.run(key);
            if is_visible(run.spec.role()) {
                let note = if run.is_finished() {
                    ""
                } else {
                    " and must be cancelled first"
                };
                runs.push((bytes, self.queue.run_argument(run), note));
            }
        }
        for lost in self.lost_results() {
            if is_within(&lost.role, role) && is_visible(&lost.role) {
                runs.push((lost.bytes, shell_word(&lost.run_id), " and was lost in a restore"));
            }
        }
        runs.sort_by_key(|(bytes, ..)| Reverse(*bytes));
        runs.truncate(LARGEST_MAX);

        let largest = Vec::from_iter(
            runs.iter()
                .map(|(bytes, id, note)| format!("{id} has {}{note}", format_bytes(*bytes))),
        );
        let remedy = "`proffer job clean ID` deletes the results of a finished run";
        if largest.is_empty() {
            return remedy.to_owned();
        }
        format!("{remedy} ({})", largest.join(", "))
    }

    /// The runs within a role that keep results, with the size of those. The ledger also counts cleaned and removed
    /// runs, until their agents have confirmed the deletion.
    fn kept_runs(&self, role: &str) -> Vec<(RunKey, u64)> {
        let groups = self.results.ledger.sizes(role).into_iter();
        let runs = groups.filter_map(|(group, bytes)| Some((self.queue.find_group(group)?, bytes)));
        runs.filter(|(key, _)| !self.queue.run(*key).record.is_cleaned)
            .collect()
    }

    /// Those of a role and its ancestors whose results have reached their limit, each with that limit.
    fn reached_limits(&self, role: &str) -> Vec<(&str, u64)> {
        let mut reached = Vec::new();
        for (limited_role, &limit) in &self.disk_limits.bytes_by_role {
            // A role without results has nothing to clean, even under a limit of zero.
            let limit = limit.max(1);
            if is_within(role, limited_role) && self.results.ledger.bytes(limited_role) >= limit {
                reached.push((limited_role.as_str(), limit));
            }
        }
        reached
    }

    async fn refresh_limits(&mut self) {
        let is_fresh = self
            .disk_limits
            .requested_at
            .is_some_and(|at| at.elapsed() < LIMITS_TTL);
        if is_fresh || self.results.ledger.bytes_by_role().is_empty() {
            return;
        }
        if let Some(limits) = self.cluster.disk_limits().await {
            self.disk_limits.bytes_by_role = limits;
        }
        self.disk_limits.requested_at = Some(Instant::now());
    }
}
