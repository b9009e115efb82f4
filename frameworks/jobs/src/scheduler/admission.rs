//! The part of admission that runs in the event loop: permissions, names and shares.
//!
//! The masters see only the scheduler's credential when it launches a task. So the scheduler checks that the caller,
//! the API client, may use the job's role and Unix users. An administrator acts on behalf of a job's owner: the job keeps
//! its owner, and gets no Unix user that the owner may not use.

use std::sync::Arc;

use proffer_proto::access::Right;
use proffer_sdk::internal::RequestError;
use proffer_sdk::{Caller, Context, Roles};

use super::owners::is_administrator;
use super::{Jobs, Request};
use crate::queue::Target;
use crate::spec::JobSpec;

impl Jobs {
    pub(crate) fn require_master(context: &Context<Request>) -> Result<(), RequestError> {
        context.is_connected().then_some(()).ok_or_else(no_master)
    }

    /// Finds a schedule for a request that lets it launch tasks.
    pub(super) async fn find_to_launch(
        &mut self,
        context: &mut Context<Request>,
        caller: &Caller,
        id: &str,
    ) -> Result<Target, RequestError> {
        let target = self.find_to_change(caller, id)?;
        let spec = self.queue.scheduled_spec(&target)?;
        self.authorize_launch(context, caller, &spec).await?;
        Ok(target)
    }

    pub(super) fn find_to_change(&self, caller: &Caller, id: &str) -> Result<Target, RequestError> {
        let target = self.queue.find(caller, id)?;
        caller.record_change(&target.spec.name, target.spec.role());
        caller.require(Right::Run, target.spec.role())?;
        Ok(target)
    }

    /// The framework's Unix user, which a step without `user` inherits.
    pub(super) async fn default_user(&mut self, context: &mut Context<Request>) -> Result<String, RequestError> {
        self.roles.user(context).await.map_err(|_| no_master())
    }

    /// Fills in the role of a submission, and authorizes it. Returns the schedule that it would replace.
    pub(crate) fn resolve_role(
        &self,
        caller: &Caller,
        spec: &mut JobSpec,
    ) -> Result<Option<Arc<JobSpec>>, RequestError> {
        let role = match spec.role.take() {
            Some(role) => Some(role),
            None => self.queue.previous_role(caller, &spec.name)?,
        };
        let role = role.unwrap_or_else(|| caller.default_role(self.roles.own()).to_owned());
        caller.record_change(&spec.name, &role);
        caller.require(Right::Run, &role)?;
        spec.role = Some(role);

        self.queue.check(spec)?;
        let existing = self.queue.find(caller, &spec.job_id().to_string());
        Ok(existing.and_then(|target| self.queue.scheduled_spec(&target)).ok())
    }

    /// Fills in the users, and checks them against the caller's permissions and the scheduler's. Returns the job's owner.
    pub(super) async fn admit(
        &mut self,
        context: &mut Context<Request>,
        caller: &Caller,
        spec: &mut JobSpec,
    ) -> Result<Option<String>, RequestError> {
        let role = spec.role().to_owned();
        let job = spec.job_id();
        let owner = self.queue.owner(&job).map(str::to_owned);
        let previous = self.queue.current_spec(&job).cloned();
        let previous = previous.filter(|previous| previous.role() == role && acts_for(caller, owner.as_deref()));
        let represented = previous.as_deref().zip(owner.as_deref());
        if let Some((previous, _)) = represented {
            spec.inherit_users(previous);
        }
        // The users of an image are not those of the host.
        for step in spec.steps.iter_mut().filter(|step| step.task.image.is_none()) {
            let default = self.default_user(context).await?;
            step.task.user = caller.run_as(&role, step.task.user.as_deref(), Some(&default))?.user;
        }
        if let Some((previous, owner)) = represented {
            self.check_added_users(context, owner, (previous, spec)).await?;
        }
        self.check_credential(spec).await?;
        spec.steps.iter().try_for_each(|step| step.task.check_references())?;
        self.queue.check(spec)?;
        self.queue.check_growth(spec, is_administrator(caller))?;
        // A run that a restore has lost continues, and a schedule may find room by the time of its next run.
        let is_new_run = !spec.has_schedule() && self.queue.lost_run_number(spec).is_none();
        if is_new_run && spec.output_task_count() > 0 {
            self.require_room(caller, &role, None).await?;
        }
        Ok(if previous.is_some() {
            owner
        } else {
            caller.name().map(str::to_owned)
        })
    }

    /// Checks a request that launches tasks of a stored job. They keep their users, so the caller needs all of them.
    pub(super) async fn authorize_launch(
        &mut self,
        context: &mut Context<Request>,
        caller: &Caller,
        spec: &JobSpec,
    ) -> Result<(), RequestError> {
        for step in spec.host_steps() {
            let default = self.default_user(context).await?;
            caller.run_as(
                spec.role(),
                Some(step.task.user.as_deref().unwrap_or(&default)),
                Some(&default),
            )?;
        }
        self.check_credential(spec).await?;
        self.check_upload(spec)
    }

    async fn check_credential(&mut self, spec: &JobSpec) -> Result<(), RequestError> {
        let users = spec
            .steps
            .iter()
            .map(|step| step.task.user.as_deref().filter(|_| step.task.image.is_none()));
        for user in users.collect::<std::collections::BTreeSet<_>>() {
            let authorized = self.roles.authorize(spec.role(), user).await;
            authorized.map_err(|forbidden| RequestError::Forbidden(Roles::describe(&forbidden)))?;
        }
        Ok(())
    }
}

/// Returns true if the caller is an administrator who changes the job of another owner.
pub(super) fn acts_for(caller: &Caller, owner: Option<&str>) -> bool {
    is_administrator(caller) && caller.name() != owner
}

fn no_master() -> RequestError {
    RequestError::unavailable("the scheduler is not connected to a leading master; try again")
}
