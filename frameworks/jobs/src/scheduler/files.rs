//! Delivery of uploads (the archives of `--upload`) and inputs to agents, and the API requests that locate the tasks'
//! output files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use proffer_proto::access::Right;
use proffer_proto::v1::{TaskId, TaskStatus};
use proffer_sdk::internal::RequestError;
use proffer_sdk::upload::{Destination, UploadError};
use proffer_sdk::{Caller, Context};
use tokio::task::JoinSet;

use super::{Jobs, Request, now};
use crate::cause::{Cause, StartProblem};
use crate::indices::Indices;
use crate::outputs::inputs::{DeliveryError, Inputs, Source};
use crate::outputs::{KnownAgent, Sandbox, StepOutputs};
use crate::progress::OutputLocation;
use crate::run::Run;
use crate::spec::{JobSpec, StepSpec};
use crate::status::{RunState, StepState};
use crate::task_id::AttemptId;
use crate::uploads::Uploads;

/// The transfers of uploads and inputs to agents, at most one for each task.
#[derive(Debug)]
pub(super) struct UploadTransfers {
    uploads: Arc<Uploads>,
    transfers: JoinSet<(TaskId, Result<(), DeliveryError>)>,
    /// By task id, while its transfer runs: true if the agent has asked again. It may have moved on to the inputs.
    is_requested: BTreeMap<String, Weak<AtomicBool>>,
    /// The latest failure of a delivery, by the id of an active attempt.
    pub(super) errors: BTreeMap<String, String>,
}

impl UploadTransfers {
    pub(super) fn new(uploads: Arc<Uploads>) -> Self {
        Self {
            uploads,
            transfers: JoinSet::new(),
            is_requested: BTreeMap::new(),
            errors: BTreeMap::new(),
        }
    }
}

/// The possible reasons for a task's wait.
struct Transfer {
    upload: Option<(Destination, PathBuf)>,
    inputs: Option<Inputs>,
    agent_id: String,
    address: String,
}

impl Transfer {
    async fn run(mut self, task_id: &str, is_requested: &AtomicBool) -> Result<(), DeliveryError> {
        while is_requested.swap(false, Relaxed) {
            if let Some((destination, archive)) = &self.upload {
                destination.send(archive).await.map_err(|error| match error {
                    UploadError::Archive(error) => DeliveryError::Permanent(format!(
                        "the scheduler has lost the upload ({error}); `proffer job retry ID --upload DIR` sends it again"
                    )),
                    UploadError::Rejected(_) => DeliveryError::Permanent(error.to_string()),
                    _ => DeliveryError::Transient(error.to_string()),
                })?;
            }
            if let Some(inputs) = &mut self.inputs {
                inputs.deliver((&self.agent_id, &self.address), task_id).await?;
            }
        }
        Ok(())
    }
}

fn is_indexed(step: &StepSpec) -> bool {
    step.array.is_some() || step.gang.is_some()
}

/// The tasks whose outputs a step gets.
fn sources(run: &Run, step: usize) -> Vec<Source> {
    let of_step = |input: usize| {
        let (spec, manifests) = (&run.spec.steps[input], &run.steps[input].manifests);
        run.stored_outputs(input).map(move |(index, task_id, agent_id)| Source {
            step: spec.name.clone(),
            index,
            is_indexed: is_indexed(spec),
            task_id,
            agent_id: agent_id.to_owned(),
            manifest: manifests.get(&index).cloned(),
        })
    };
    run.spec.inputs_of(step).flat_map(of_step).collect()
}

impl Jobs {
    /// Answers the `TASK_STARTING` update with which an agent requests an upload or inputs.
    pub(super) async fn deliver_files(&mut self, context: &mut Context<Request>, status: &TaskStatus) -> Option<()> {
        let (agent_id, task_id) = (status.agent_id.as_ref()?, status.task_id.clone());
        let running = self.upload_transfers.is_requested.get(&task_id.value);
        if let Some(is_requested) = running.and_then(Weak::upgrade) {
            is_requested.store(true, Relaxed);
            return Some(());
        }
        let (key, step, _) = self.queue.find_attempt(&task_id.value)?;
        let run = self.queue.run(key);
        let (upload_id, has_inputs) = (run.spec.upload_id(), !run.spec.steps[step].inputs.is_empty());
        if upload_id.is_none() && !has_inputs {
            return None;
        }
        let (address, framework_id) = (self.cluster.address(&agent_id.value).await?, context.framework_id()?);
        if has_inputs {
            // An input may be on an agent with a new id.
            self.results.request_round_soon();
        }
        let masters = self.cluster.masters();
        let upload = upload_id.map(|id| {
            let destination = Destination::new(masters, &address, agent_id, framework_id, &task_id);
            (destination, self.upload_transfers.uploads.path(&id))
        });
        let inputs = has_inputs.then(|| {
            let sources = sources(run, step);
            let agent_ids: BTreeSet<&String> = sources.iter().map(|source| &source.agent_id).collect();
            let agents = self.cluster.cached_agents().iter().map(KnownAgent::from);
            let agents = agents.filter(|agent| agent_ids.contains(&agent.id));
            Inputs {
                masters: masters.clone(),
                framework_id: framework_id.value.clone(),
                run_id: self.queue.run_argument(run),
                agents: agents.map(|agent| (agent.id.clone(), agent)).collect(),
                sources,
            }
        });
        let transfer = Transfer {
            upload,
            inputs,
            agent_id: agent_id.value.clone(),
            address,
        };
        let (transfers, is_requested) = (&mut self.upload_transfers, Arc::new(AtomicBool::new(true)));
        transfers
            .is_requested
            .insert(task_id.value.clone(), Arc::downgrade(&is_requested));
        transfers.transfers.spawn(async move {
            let result = transfer.run(&task_id.value, &is_requested).await;
            (task_id, result)
        });
        Some(())
    }

    /// Fails the tasks whose upload or inputs cannot be delivered, and protects the uploads in use from deletion.
    pub(super) fn check_uploads(&mut self, context: &mut Context<Request>) {
        self.upload_transfers.uploads.set_in_use(self.queue.uploads());
        self.upload_transfers
            .is_requested
            .retain(|_, flag| flag.strong_count() > 0);
        self.upload_transfers
            .errors
            .retain(|task_id, _| self.queue.is_active(task_id));
        while let Some(joined) = self.upload_transfers.transfers.try_join_next() {
            let (task_id, result) = joined.expect("transfers are never aborted, and a panic in one is a bug");
            let (problem, message) = match result {
                Ok(()) => {
                    self.upload_transfers.errors.remove(&task_id.value);
                    continue;
                }
                Err(DeliveryError::Transient(error)) => {
                    tracing::warn!(
                        %task_id,
                        error,
                        "failed to send a task's upload or inputs to its agent, which will request them again"
                    );
                    let message = format!("the scheduler failed to send its upload or inputs to its agent: {error}");
                    self.queue
                        .report_start_problem(&task_id.value, StartProblem::Unknown, &message);
                    self.upload_transfers.errors.insert(task_id.value, message);
                    continue;
                }
                Err(DeliveryError::Unavailable(message)) => (StartProblem::Aborted, message),
                Err(DeliveryError::Permanent(message)) => (StartProblem::Permanent, message),
            };
            self.queue.report_start_problem(&task_id.value, problem, &message);
            self.queue
                .finish(now(), &task_id.value, Err(Cause::LaunchFailed), &message);
            context.kill(&task_id);
        }
    }

    /// Checks that the job's upload is stored, if it has one.
    pub(super) fn check_upload(&self, spec: &JobSpec) -> Result<(), RequestError> {
        match spec.upload_id() {
            Some(id) if self.upload_transfers.uploads.size(&id).is_none() => Err(RequestError::conflict(format!(
                "the scheduler does not have the upload {} of the role {}; send it with --upload DIR",
                id.checksum, id.role
            ))),
            _ => Ok(()),
        }
    }

    /// Lists the tasks with outputs. `with_superseded` adds those with outputs from before a retry, which are both
    /// `succeeded` and `incomplete`.
    pub(crate) fn list_outputs(
        &self,
        caller: &Caller,
        id: &str,
        with_superseded: bool,
    ) -> Result<Vec<StepOutputs>, RequestError> {
        let run = self.readable_run(caller, id)?;
        let steps = run.spec.steps.iter().zip(&run.steps).zip(run.step_states());
        let steps = steps.filter(|((spec, _), _)| !spec.outputs.is_empty());
        let outputs = steps.map(|((spec, progress), state)| {
            let mut succeeded = progress.succeeded.clone();
            let mut incomplete = Indices::default();
            if state != StepState::Skipped {
                incomplete = spec.indices().without(&succeeded);
            }
            // A run that has succeeded is complete without the steps that its retry has skipped.
            if with_superseded && run.state() != RunState::Succeeded {
                let superseded: Indices = progress.superseded.keys().copied().collect();
                incomplete.add(&superseded.without(&succeeded));
                succeeded.add(&superseded);
            }
            StepOutputs {
                name: spec.name.clone(),
                is_indexed: is_indexed(spec),
                succeeded: succeeded.iter().collect(),
                incomplete: incomplete.iter().collect(),
            }
        });
        Ok(outputs.collect())
    }

    pub(crate) async fn locate_outputs(
        &mut self,
        context: &mut Context<Request>,
        caller: &Caller,
        (id, name, index): (String, String, u32),
    ) -> Result<Sandbox, RequestError> {
        let run = self.readable_run(caller, &id)?;
        if run.record.is_cleaned {
            return Err(RequestError::conflict(
                "they are gone: they have expired, or `job clean` has deleted them",
            ));
        }
        let mut steps = run
            .spec
            .steps
            .iter()
            .zip(&run.steps)
            .filter(|(spec, _)| spec.name == name);
        let found = steps.find_map(|(spec, progress)| Some((spec, progress.output_location(index)?)));
        let (spec, location) = found.ok_or_else(|| {
            RequestError::conflict(format!(
                "the task {name}.{index} has not succeeded, or has no `outputs`"
            ))
        })?;
        let OutputLocation {
            suffix,
            agent_id,
            manifest,
        } = location;
        let task_id = AttemptId {
            job: &run.spec.name,
            run: run.record.number,
            step: &name,
            index,
            suffix: &suffix,
        };
        let task_id = task_id.to_string();
        let outputs = spec.outputs.clone();
        let address = self.cluster.address(&agent_id).await;
        let unavailable = || RequestError::unavailable(format!("the task's agent {agent_id} is not connected"));
        Ok(Sandbox {
            address: address.ok_or_else(unavailable)?,
            framework_id: context.framework_id().cloned().unwrap_or_default().value,
            agent_id,
            task_id,
            outputs,
            manifest,
        })
    }

    fn readable_run(&self, caller: &Caller, id: &str) -> Result<&Run, RequestError> {
        let target = self.queue.find(caller, id)?;
        caller.require(Right::Read, target.spec.role())?;
        Ok(self.queue.run(target.run_key()?))
    }
}
