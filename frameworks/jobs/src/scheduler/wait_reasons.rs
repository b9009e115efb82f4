//! The reasons why steps wait, for `job plan`, `job show` and `--wait`.

use proffer_proto::v1::AgentId;
use proffer_sdk::offers::TaskShape;
use proffer_sdk::unschedulable::Obstacle;
use proffer_sdk::wait_reason::{ClusterSnapshot, WaitCause, WaitingTasks};
use proffer_sdk::{Caller, Context};
use proffer_task_spec::agent_metadata::AgentMetadata;
use proffer_task_spec::constraints::first_violated;

use super::{Jobs, Request, demand, now};
use crate::queue::RunKey;
use crate::spec::{JobSpec, StepSpec};
use crate::status::{JobStatus, StepState};

impl Jobs {
    /// Adds the reasons why the waiting steps of a run cannot launch a task. Without a run, it explains every step.
    pub(super) async fn explain(
        &mut self,
        context: &mut Context<Request>,
        caller: &Caller,
        (spec, run): (&JobSpec, Option<RunKey>),
        status: &mut JobStatus,
    ) {
        let obstacle = self.store_error.clone().or(self.roles.missing_permission(spec.role()));
        for (position, (step, step_spec)) in status.steps.iter_mut().zip(&spec.steps).enumerate() {
            if step.tasks.waiting > 0
                && !step_spec.outputs.is_empty()
                && run.is_none_or(|key| self.queue.run(key).adds_outputs(position))
                && let Some(reason) = self.explain_room(caller, spec.role()).await
            {
                step.reason = Some(reason);
            }
            if let Some(reason) = run.and_then(|key| self.queue.unavailable_inputs.get(&(key, position))) {
                step.reason = Some(reason.clone());
            }
            if let (None, Some(key), StepState::Running) = (&step.reason, run, step.state) {
                step.reason = self.launch_progress.of(self.queue.run(key), position);
            }
            if step.reason.is_some() || run.is_some() && step.state != StepState::Waiting {
                continue;
            }
            if obstacle.is_some() {
                step.reason.clone_from(&obstacle);
                continue;
            }
            let launchable = run.and_then(|key| self.queue.launchable_step(now(), key, position));
            if let (Some(_), Err(reason)) = (&launchable, self.service_values.of(spec.role(), &step_spec.task)) {
                step.reason = Some(reason);
                continue;
            }
            let agents = self.cluster.cached_agents();
            let avoid = launchable.map(|step| self.avoidance.request_exclusions(now(), &step, agents));
            if let Some(snapshot) = self.cluster.snapshot(context.framework_id()).await {
                step.reason = reason(snapshot, caller, spec.role(), step_spec, avoid.unwrap_or_default());
            }
        }
    }
}

/// Returns `None` if the step fits, and only waits for an offer.
fn reason(
    snapshot: &ClusterSnapshot,
    caller: &Caller,
    role: &str,
    spec: &StepSpec,
    avoid: Vec<AgentId>,
) -> Option<String> {
    let shape = demand::shape(spec);
    let reason = snapshot.explain(&waiting_tasks(caller, role, spec, &shape, avoid));
    (reason.cause != WaitCause::Offer).then(|| reason.describe())
}

pub(super) fn waiting_tasks<'a>(
    caller: &'a Caller,
    role: &'a str,
    spec: &'a StepSpec,
    shape: &'a TaskShape,
    avoid: Vec<AgentId>,
) -> WaitingTasks<'a> {
    let mut options = demand::options(spec);
    options.avoid = avoid;
    let violated = first_violated(&spec.task.constraints);
    WaitingTasks::new(role, shape)
        .request(spec.gang.unwrap_or(1), &options)
        .noun(if spec.gang.is_some() { "member" } else { "task" })
        .hide_quota(|role| !caller.lists_in(role))
        .rule(move |agent| {
            let Some(constraint) = violated(&AgentMetadata::from_agent_info(&agent.agent_info)) else {
                return spec.task.container.obstacle(Some(role), &agent.agent_info.attributes);
            };
            Some(Obstacle::Rule {
                singular: format!("does not meet {constraint}"),
                plural: format!("do not meet {constraint}"),
            })
        })
}
