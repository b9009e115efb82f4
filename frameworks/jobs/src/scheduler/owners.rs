//! The checks of owners' permissions at the masters: periodically for all schedules, and for single requests.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_proto::permissions::ALL;
use proffer_sdk::internal::RequestError;
use proffer_sdk::operator::{OperatorClient, OwnerCheck, OwnerVerdict};
use proffer_sdk::{CallError, Caller, Context};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::{Jobs, Request, now};
use crate::queue::Target;
use crate::spec::JobSpec;

const ROUND_INTERVAL: Duration = Duration::from_secs(2);
/// Schedules with an owner wait while the last answer of the masters is older than this.
const VERDICTS_TTL: Duration = Duration::from_secs(8);

type Verdicts = BTreeMap<OwnerCheck, OwnerVerdict>;

#[derive(Debug, Default)]
pub(super) struct OwnerChecks {
    /// At most one round. It returns its client and the framework's Unix user.
    round: JoinSet<(OperatorClient, String, Result<Verdicts, CallError>)>,
    /// The client of the last round, with its connection.
    operator: Option<OperatorClient>,
    started_at: Option<Instant>,
    answered_at: Option<Instant>,
    /// The last logged problem.
    problem: Option<String>,
}

/// Returns true for a caller who may run in every role. Such a caller acts on behalf of a job's owner.
pub(super) fn is_administrator(caller: &Caller) -> bool {
    caller.runs_in(ALL)
}

async fn ask(operator: &mut OperatorClient, checks: Vec<OwnerCheck>) -> Result<Verdicts, CallError> {
    let verdicts = operator.check_owners(&checks).await?;
    Ok(checks.into_iter().zip(verdicts).collect())
}

impl Jobs {
    /// Applies the last round of checks, and starts the next one when it is due.
    pub(super) async fn check_owners(&mut self, context: &mut Context<Request>) {
        let checks = &mut self.owner_checks;
        if let Some(joined) = checks.round.try_join_next() {
            let (operator, default_user, verdicts) =
                joined.expect("a round is never aborted, and a panic in it is a bug");
            checks.operator = Some(operator);
            let problem = match verdicts {
                Ok(verdicts) => {
                    self.queue.apply_verdicts(now(), &default_user, &verdicts);
                    checks.answered_at = Some(Instant::now());
                    let is_unsupported = verdicts.values().any(|verdict| *verdict == OwnerVerdict::Unsupported);
                    is_unsupported.then(|| "the leading master is too old; schedules run unchecked".to_owned())
                }
                Err(error) => Some(format!("{error}; their runs wait")),
            };
            if let Some(problem) = problem.as_ref().filter(|_| problem != checks.problem) {
                tracing::warn!(problem, "failed to check the permissions of the owners of schedules");
            }
            checks.problem = problem;
        }
        self.queue.are_owners_unchecked = checks.answered_at.is_none_or(|at| at.elapsed() > VERDICTS_TTL);
        let is_due = checks.started_at.is_none_or(|at| at.elapsed() >= ROUND_INTERVAL);
        if !is_due || !checks.round.is_empty() || !self.queue.has_owners() {
            return;
        }
        checks.started_at = Some(Instant::now());
        let Ok(default_user) = self.roles.user(context).await else {
            return;
        };
        let new_client = || OperatorClient::new(self.cluster.masters().clone());
        let mut operator = checks.operator.take().unwrap_or_else(new_client);
        let questions = self.queue.owner_checks(&default_user);
        checks.round.spawn(async move {
            let verdicts = ask(&mut operator, questions).await;
            (operator, default_user, verdicts)
        });
    }

    /// Checks the owner of one schedule now, so that a request sees a change of permissions that has preceded it.
    pub(super) async fn recheck_owner(
        &mut self,
        context: &mut Context<Request>,
        target: &Target,
    ) -> Result<(), RequestError> {
        let spec = self.queue.scheduled_spec(target)?;
        if let Some(owner) = self.queue.owner(&target.job).map(str::to_owned) {
            let default_user = self.default_user(context).await?;
            let verdicts = self.ask_now(spec.owner_check(&owner, &default_user)).await?;
            self.queue.apply_verdicts(now(), &default_user, &verdicts);
        }
        Ok(())
    }

    /// Checks that an administrator's change adds no Unix user to a job that its owner may not use.
    pub(super) async fn check_added_users(
        &mut self,
        context: &mut Context<Request>,
        owner: &str,
        (old, new): (&JobSpec, &JobSpec),
    ) -> Result<(), RequestError> {
        let default_user = self.default_user(context).await?;
        let (mut check, old_users) = (new.owner_check(owner, &default_user), old.users(&default_user));
        check.users.retain(|user| !old_users.contains(user.as_str()));
        let Some(user) = check.users.first().cloned() else {
            return Ok(());
        };
        let reason = match self.ask_now(check).await?.into_values().next() {
            Some(OwnerVerdict::Allowed) => return Ok(()),
            Some(OwnerVerdict::Refused(reason)) => reason,
            _ => format!("the masters cannot confirm that {owner} may run as the Unix user {user}"),
        };
        Err(RequestError::Forbidden(format!(
            "the job `{}` belongs to {owner}, and {reason}; keep its `user`, or submit it under another name",
            new.name
        )))
    }

    async fn ask_now(&mut self, check: OwnerCheck) -> Result<Verdicts, RequestError> {
        let verdicts = ask(self.cluster.operator(), vec![check]).await;
        verdicts
            .map_err(|error| RequestError::unavailable(format!("failed to check the job's owner: {error}; try again")))
    }
}
