//! Authorization and execution of API requests.
//!
//! The masters see only the scheduler's credential when it launches a task. So the scheduler checks that the caller,
//! the API client, may use the job's role and Unix users.

use std::sync::Arc;

use proffer_proto::access::Right;
use proffer_sdk::{Caller, Context, Roles};
use serde_json::{Value, json};

use super::{Jobs, now};
use crate::queue::{SubmissionUndo, Target};
use crate::request::{Action, Request, RequestError};
use crate::spec::JobSpec;
use crate::{metrics, store};

impl Jobs {
    pub(super) async fn handle(
        &mut self,
        context: &mut Context<Request>,
        caller: &Caller,
        action: Action,
    ) -> Result<Value, RequestError> {
        let is_read = matches!(
            action,
            Action::List | Action::Show(_) | Action::Runs(_) | Action::Tasks(_) | Action::Spec(_) | Action::Metrics
        );
        if !context.is_connected() && !is_read {
            return Err(no_master());
        }
        match action {
            Action::List => Ok(json!(self.queue.list(|role| caller.lists_in(role)))),
            Action::Show(id) => {
                let target = self.find(caller, &id)?;
                let mut status = self.queue.describe(now(), &target, caller.reads_in(target.spec.role()));
                if context.is_connected() && target.run.is_some() {
                    self.explain(context, caller, (&target.spec, target.run), &mut status)
                        .await;
                }
                Ok(json!(status))
            }
            Action::Runs(id) => Ok(json!(self.queue.history(&self.find(caller, &id)?.spec.name))),
            Action::Tasks(id) => {
                let target = self.find(caller, &id)?;
                Ok(json!(
                    self.queue.tasks(target.run_key()?, caller.reads_in(target.spec.role()))
                ))
            }
            Action::Spec(id) => {
                let target = self.find(caller, &id)?;
                if !caller.reads_in(target.spec.role()) {
                    caller.require(Right::Read, target.spec.role())?;
                }
                Ok(self.queue.scheduled_spec(&id).unwrap_or(target.spec).to_file().into())
            }
            Action::Metrics => {
                let jobs = self.queue.overviews(now()).filter(|job| caller.lists_in(job.role));
                Ok(String::from(metrics::page(context.is_connected(), jobs)).into())
            }
            Action::Plan(mut spec) => {
                self.admit(context, caller, &mut spec).await?;
                self.queue.check(&spec)?;
                let spec = Arc::from(spec);
                let mut status = self.queue.preview(now(), &spec, caller.name());
                self.explain(context, caller, (&spec, None), &mut status).await;
                Ok(json!(status))
            }
            Action::Submit(mut spec) => {
                self.admit(context, caller, &mut spec).await?;
                self.check_upload(&spec)?;
                let status = self.queue.preview(now(), &Arc::new((*spec).clone()), caller.name());
                let submission = self.queue.submit(now(), *spec, caller.name())?;
                if let Err(error) = self.commit_request(context).await {
                    self.queue.undo(submission);
                    return Err(error);
                }
                tracing::info!(
                    job = status.id,
                    role = status.role,
                    caller = caller.name(),
                    "submitted a job"
                );
                Ok(json!(status))
            }
            Action::PlanRemoval(id) => Ok(json!(self.plan_removal(context, caller, &id)?)),
            Action::Removed(group) => {
                self.refresh_results(&group);
                Ok(Value::Null)
            }
            Action::ListOutputs(id) => Ok(json!(self.list_outputs(caller, &id)?)),
            Action::LocateOutputs(task) => Ok(json!(self.locate_outputs(context, caller, task).await?)),
            Action::Cancel(id) => {
                let target = self.find_to_change(caller, &id)?;
                let cancelled = self.queue.cancel(now(), &target);
                self.commit_request(context).await?;
                tracing::info!(?cancelled, caller = caller.name(), "cancelled a job");
                Ok(json!({ "cancelled": cancelled }))
            }
            Action::CancelTasks(id, selection) => {
                let key = self.find_to_change(caller, &id)?.run_key()?;
                let (job, cancelled) = (
                    self.queue.run(key).id(),
                    self.queue.cancel_tasks(now(), key, &selection)?,
                );
                self.commit_request(context).await?;
                tracing::info!(
                    job,
                    count = cancelled.len(),
                    caller = caller.name(),
                    "cancelled tasks of a job"
                );
                Ok(json!({ "id": job, "cancelled": cancelled }))
            }
            Action::PlanRetry(id) => {
                let run = self.queue.run(self.find_to_change(caller, &id)?.run_key()?);
                let mut tasks = Vec::new();
                for (step, progress) in run.steps.iter().enumerate().filter(|_| run.is_finished()) {
                    let stored = run.stored_outputs(step);
                    tasks.extend(stored.map(|(index, id, agent_id)| (id, agent_id, progress.manifests.get(&index))));
                }
                let framework_id = context.framework_id().map_or("", |id| &id.value);
                Ok(json!((run.id(), framework_id, tasks)))
            }
            Action::Retry(id, options, lost) => {
                let old = self.find_to_change(caller, &id)?.run_key()?;
                let run = self.queue.prepare_retry(old, &options, &lost)?;
                self.authorize_launch(context, caller, &run.spec).await?;
                let new = self.queue.begin_retry(run);
                let committed = self.commit_request(context).await;
                self.queue.finish_retry(old, new, committed.is_ok());
                committed?;
                tracing::info!(job = id, lost = lost.len(), caller = caller.name(), "retried a job");
                self.describe(caller, &id)
            }
            Action::Start(name) => {
                self.find_to_change(caller, &name)?;
                let spec = self.queue.scheduled_spec(&name)?;
                self.authorize_launch(context, caller, &spec).await?;
                let key = self.queue.start_now(now(), &name, caller.name())?;
                if let Err(error) = self.commit_request(context).await {
                    self.queue.undo(SubmissionUndo::Run(key));
                    return Err(error);
                }
                tracing::info!(job = name, caller = caller.name(), "started a run of a schedule");
                self.describe(caller, &name)
            }
            Action::Pause(name) => self.set_paused(context, caller, &name, true).await,
            Action::Resume(name) => self.set_paused(context, caller, &name, false).await,
        }
    }

    async fn set_paused(
        &mut self,
        context: &mut Context<Request>,
        caller: &Caller,
        name: &str,
        is_paused: bool,
    ) -> Result<Value, RequestError> {
        self.find_to_change(caller, name)?;
        let spec = self.queue.scheduled_spec(name)?;
        if !is_paused {
            self.authorize_launch(context, caller, &spec).await?;
        }
        self.queue.set_paused(now(), name, is_paused)?;
        self.commit_request(context).await?;
        tracing::info!(
            job = name,
            is_paused,
            caller = caller.name(),
            "paused or resumed a schedule"
        );
        self.describe(caller, name)
    }

    fn describe(&self, caller: &Caller, id: &str) -> Result<Value, RequestError> {
        let target = self.find(caller, id)?;
        Ok(json!(self.queue.describe(
            now(),
            &target,
            caller.reads_in(target.spec.role())
        )))
    }

    pub(super) fn find_to_change(&self, caller: &Caller, id: &str) -> Result<Target, RequestError> {
        let target = self.find(caller, id)?;
        caller.require(Right::Run, target.spec.role())?;
        Ok(target)
    }

    /// A job that the caller may not list is reported as unknown.
    pub(super) fn find(&self, caller: &Caller, id: &str) -> Result<Target, RequestError> {
        let target = self.queue.find(id).filter(|target| caller.lists_in(target.spec.role()));
        target.ok_or_else(|| RequestError::NotFound(id.to_owned()))
    }

    async fn commit_request(&mut self, context: &mut Context<Request>) -> Result<(), RequestError> {
        self.commit(context)
            .await
            .map_err(|error| RequestError::Unavailable(store::describe(&error)))?;
        self.update_roles(context).await;
        self.sync(context).await;
        Ok(())
    }

    /// Fills in the role and the users, and checks them against the caller's permissions and the scheduler's.
    async fn admit(
        &mut self,
        context: &mut Context<Request>,
        caller: &Caller,
        spec: &mut JobSpec,
    ) -> Result<(), RequestError> {
        let previous = self
            .find(caller, &spec.name)
            .ok()
            .and_then(|target| target.spec.role.clone());
        let role = spec
            .role
            .take()
            .or(previous)
            .unwrap_or_else(|| caller.default_role(self.roles.own()).to_owned());
        caller.require(Right::Run, &role)?;
        // The users of an image are not those of the host.
        for step in spec.steps.iter_mut().filter(|step| step.task.image.is_none()) {
            let default = self.roles.user(context).await.map_err(|_| no_master())?;
            step.task.user = caller.run_as(&role, step.task.user.as_deref(), Some(&default))?.user;
        }
        spec.role = Some(role);
        self.check_credential(spec).await
    }

    /// Checks a request that launches tasks of a stored job. They keep their users, so the caller needs all of them.
    async fn authorize_launch(
        &mut self,
        context: &mut Context<Request>,
        caller: &Caller,
        spec: &JobSpec,
    ) -> Result<(), RequestError> {
        for step in spec.steps.iter().filter(|step| step.task.image.is_none()) {
            let default = self.roles.user(context).await.map_err(|_| no_master())?;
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

fn no_master() -> RequestError {
    RequestError::Unavailable("the scheduler is not connected to a leading master; try again".to_owned())
}
