//! Delivery of uploads (the archives of `--upload`) to agents, and the API requests that locate the tasks' output
//! files.

use std::collections::BTreeSet;
use std::sync::Arc;

use proffer_proto::access::Right;
use proffer_proto::v1::{TaskId, TaskStatus};
use proffer_sdk::upload::{Destination, UploadError};
use proffer_sdk::{Caller, Context};
use tokio::task::JoinSet;

use super::{Jobs, now};
use crate::cause::Cause;
use crate::outputs::{Sandbox, StepOutputs};
use crate::request::{Request, RequestError};
use crate::run::Run;
use crate::spec::JobSpec;
use crate::status::StepState;
use crate::task_id::AttemptId;
use crate::uploads::Uploads;

/// The transfers of uploads to agents, at most one for each task.
#[derive(Debug)]
pub(super) struct UploadTransfers {
    uploads: Arc<Uploads>,
    transfers: JoinSet<(TaskId, Result<(), UploadError>)>,
    task_ids: BTreeSet<String>,
}

impl UploadTransfers {
    pub(super) fn new(uploads: Arc<Uploads>) -> Self {
        Self {
            uploads,
            transfers: JoinSet::new(),
            task_ids: BTreeSet::new(),
        }
    }
}

impl Jobs {
    /// Answers the `TASK_STARTING` update with which an agent requests an upload.
    pub(super) async fn deliver_upload(&mut self, context: &mut Context<Request>, status: &TaskStatus) -> Option<()> {
        let attempt = AttemptId::parse(&status.task_id.value)?;
        let target = self.queue.find(&format!("{}.{}", attempt.job, attempt.run))?;
        let archive = self.upload_transfers.uploads.path(&target.spec.upload_id()?);
        let (agent_id, task_id) = (status.agent_id.as_ref()?, status.task_id.clone());
        let address = self.cluster.address(&agent_id.value).await?;
        let destination = Destination::new(
            self.cluster.masters(),
            &address,
            agent_id,
            context.framework_id()?,
            &task_id,
        );
        if self.upload_transfers.task_ids.insert(task_id.value.clone()) {
            let transfer = async move { (task_id, destination.send(&archive).await) };
            self.upload_transfers.transfers.spawn(transfer);
        }
        Some(())
    }

    /// Fails the tasks whose upload cannot be delivered, and protects the uploads in use from deletion.
    pub(super) fn check_uploads(&mut self, context: &mut Context<Request>) {
        self.upload_transfers.uploads.set_in_use(self.queue.uploads());
        while let Some(joined) = self.upload_transfers.transfers.try_join_next() {
            let (task_id, result) = joined.expect("transfers are never aborted, and a panic in one is a bug");
            self.upload_transfers.task_ids.remove(&task_id.value);
            let message = match result {
                Ok(()) => continue,
                Err(UploadError::Archive(error)) => format!(
                    "the scheduler has lost the upload ({error}); `proffer job retry ID --upload DIR` sends it again"
                ),
                Err(error @ UploadError::Rejected(_)) => error.to_string(),
                // The agent repeats its request, and fails the task after a timeout.
                Err(error) => {
                    tracing::warn!(
                        %task_id,
                        %error,
                        "failed to send the job's --upload archive to the agent, which will request it again"
                    );
                    continue;
                }
            };
            self.queue
                .finish(now(), &task_id.value, Err(Cause::LaunchFailed), &message);
            context.kill(&task_id);
        }
    }

    /// Checks that the job's upload is stored, if it has one.
    pub(super) fn check_upload(&self, spec: &JobSpec) -> Result<(), RequestError> {
        match spec.upload_id() {
            Some(id) if self.upload_transfers.uploads.size(&id).is_none() => Err(RequestError::Conflict(format!(
                "the scheduler does not have the upload {} of the role {}; send it with --upload DIR",
                id.checksum, id.role
            ))),
            _ => Ok(()),
        }
    }

    pub(super) fn list_outputs(&self, caller: &Caller, id: &str) -> Result<Vec<StepOutputs>, RequestError> {
        let run = self.readable_run(caller, id)?;
        let steps = run.spec.steps.iter().zip(&run.steps).zip(run.step_states());
        let steps = steps.filter(|((spec, _), _)| !spec.outputs.is_empty());
        let outputs = steps.map(|((spec, progress), state)| {
            let mut incomplete = spec.indices();
            incomplete.remove(&progress.succeeded);
            StepOutputs {
                name: spec.name.clone(),
                is_indexed: spec.array.is_some() || spec.gang.is_some(),
                succeeded: progress.succeeded.iter().collect(),
                incomplete: incomplete.iter().filter(|_| state != StepState::Skipped).collect(),
            }
        });
        Ok(outputs.collect())
    }

    pub(super) async fn locate_outputs(
        &mut self,
        context: &mut Context<Request>,
        caller: &Caller,
        (id, name, index): (String, String, u32),
    ) -> Result<Sandbox, RequestError> {
        let run = self.readable_run(caller, &id)?;
        let mut steps = run
            .spec
            .steps
            .iter()
            .zip(&run.steps)
            .filter(|(spec, _)| spec.name == name);
        let found = steps.find_map(|(spec, progress)| Some((spec, progress.sandboxes.get(&index)?)));
        let (spec, (suffix, agent_id)) = found.ok_or_else(|| {
            RequestError::Conflict(format!(
                "the task {name}.{index} has not succeeded, or has no `outputs`"
            ))
        })?;
        let task_id = AttemptId {
            job: &run.spec.name,
            run: run.record.number,
            step: &name,
            index,
            suffix,
        };
        let (task_id, agent_id, outputs) = (task_id.to_string(), agent_id.clone(), spec.outputs.clone());
        let address = self.cluster.address(&agent_id).await;
        let unavailable = || RequestError::Unavailable(format!("the task's agent {agent_id} is not connected"));
        Ok(Sandbox {
            address: address.ok_or_else(unavailable)?,
            framework_id: context.framework_id().cloned().unwrap_or_default().value,
            agent_id,
            task_id,
            outputs,
        })
    }

    fn readable_run(&self, caller: &Caller, id: &str) -> Result<&Run, RequestError> {
        let target = self.find(caller, id)?;
        caller.require(Right::Read, target.spec.role())?;
        let no_run = || RequestError::Conflict(format!("the job `{id}` has not run yet"));
        Ok(self.queue.run(target.run.ok_or_else(no_run)?))
    }
}
