//! The requests that change nothing.

use std::sync::Arc;

use proffer_proto::access::Right;
use proffer_sdk::internal::RequestError;
use proffer_sdk::{Caller, Context};
use serde_json::{Map, Value};

use super::{Jobs, Request, Retry, now};
use crate::metrics;
use crate::spec::JobSpec;
use crate::status::{JobStatus, StepTasks};

/// The outputs that a retry must check.
#[derive(Debug)]
pub(crate) struct StoredOutputs {
    pub(crate) run_id: String,
    pub(crate) framework_id: String,
    /// The id, the agent and the manifest's checksum of each attempt.
    pub(crate) tasks: Vec<(String, String, Option<String>)>,
}

impl Jobs {
    pub(crate) fn list(&self, caller: &Caller) -> Result<Vec<JobStatus>, RequestError> {
        let statuses = self.queue.list(|role| caller.lists_in(role)).into_iter();
        Ok(statuses.map(|status| self.queue.qualify(caller, status)).collect())
    }

    pub(crate) fn runs(&self, caller: &Caller, id: &str) -> Result<Vec<JobStatus>, RequestError> {
        let statuses = self.queue.history(&self.queue.find(caller, id)?.job).into_iter();
        Ok(statuses.map(|status| self.queue.qualify(caller, status)).collect())
    }

    pub(crate) async fn show(
        &mut self,
        context: &mut Context<Request>,
        caller: Caller,
        id: String,
    ) -> Result<JobStatus, RequestError> {
        let target = self.queue.find(&caller, &id)?;
        let mut status = self.describe(&caller, &id)?;
        if context.is_connected() && target.run.is_some() {
            self.explain(context, &caller, (&target.spec, target.run), &mut status)
                .await;
        }
        Ok(self.queue.with_verdicts(&target.job, status))
    }

    /// The name of a job selects its latest run, if it has one.
    pub(super) fn describe(&self, caller: &Caller, id: &str) -> Result<JobStatus, RequestError> {
        let target = self.queue.find(caller, id)?;
        let status = self.queue.describe(now(), &target, caller.reads_in(target.spec.role()));
        Ok(self.queue.qualify(caller, status))
    }

    /// The name of a job selects its schedule, if it has one.
    pub(super) fn describe_exactly(&self, caller: &Caller, id: &str) -> Result<JobStatus, RequestError> {
        let mut target = self.queue.find(caller, id)?;
        if self.queue.scheduled_spec(&target).is_ok() {
            target.run = None;
        }
        let status = self.queue.describe(now(), &target, caller.reads_in(target.spec.role()));
        Ok(self.queue.qualify(caller, status))
    }

    pub(crate) fn tasks(&self, caller: &Caller, id: &str) -> Result<Vec<StepTasks>, RequestError> {
        let target = self.queue.find(caller, id)?;
        Ok(self.queue.tasks(target.run_key()?, caller.reads_in(target.spec.role())))
    }

    pub(crate) fn spec(&self, caller: &Caller, id: &str) -> Result<Map<String, Value>, RequestError> {
        let target = self.queue.find(caller, id)?;
        if !caller.reads_in(target.spec.role()) {
            caller.require(Right::Read, target.spec.role())?;
        }
        Ok(self.queue.scheduled_spec(&target).unwrap_or(target.spec).to_file())
    }

    pub(crate) fn metrics(&self, caller: &Caller) -> Result<String, RequestError> {
        let jobs = self.queue.overviews(now()).filter(|job| caller.lists_in(job.role));
        Ok(metrics::page(self.is_connected.load(std::sync::atomic::Ordering::Relaxed), jobs).into())
    }

    pub(crate) async fn plan(
        &mut self,
        context: &mut Context<Request>,
        caller: Caller,
        mut spec: JobSpec,
    ) -> Result<JobStatus, RequestError> {
        let owner = self.admit(context, &caller, &mut spec).await?;
        let spec = Arc::new(spec);
        let mut status = self.queue.preview(now(), &spec, owner.as_deref());
        self.explain(context, &caller, (&spec, None), &mut status).await;
        Ok(self.queue.qualify(&caller, status))
    }

    pub(crate) fn stored_outputs(
        &self,
        context: &Context<Request>,
        caller: &Caller,
        id: &str,
    ) -> Result<StoredOutputs, RequestError> {
        let run = self.queue.run(self.find_to_change(caller, id)?.run_key()?);
        let mut tasks = Vec::new();
        for (step, progress) in run.steps.iter().enumerate().filter(|_| run.is_finished()) {
            for (index, task_id, agent_id) in run.stored_outputs(step) {
                tasks.push((task_id, agent_id.to_owned(), progress.manifests.get(&index).cloned()));
            }
        }
        Ok(StoredOutputs {
            run_id: format!("{}.{}", run.spec.job_id(), run.record.number),
            framework_id: context.framework_id().map(|id| id.value.clone()).unwrap_or_default(),
            tasks,
        })
    }

    /// The specification that a run would have after a retry.
    pub(crate) fn retried_spec(&self, caller: &Caller, retry: &Retry) -> Result<Arc<JobSpec>, RequestError> {
        let key = self.find_to_change(caller, &retry.run_id)?.run_key()?;
        Ok(self.queue.prepare_retry(key, &retry.options, &retry.lost)?.spec)
    }
}
