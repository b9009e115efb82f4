//! The state with which a run continues after `job retry`.
//!
//! A step that depends on an unfinished step has no results. So if a task runs again, all steps downstream of it start
//! over, and their conditions are evaluated again. The earlier outputs of each task stay until it has succeeded again.

use std::collections::BTreeSet;

use proffer_sdk::internal::RequestError;

use crate::agent_failures::AgentFailures;
use crate::indices::Indices;
use crate::run::{Run, state_by_dependencies};
use crate::selection::{MESSAGE_RANGES_MAX, RetryOptions};
use crate::status::{RunState, StepState};

/// Returns the run after a retry. `lost` has the ids of the attempts whose outputs are gone.
pub(crate) fn retry(finished: &Run, options: &RetryOptions, lost: &BTreeSet<String>) -> Result<Run, RequestError> {
    let (mut run, spec) = (finished.clone(), &finished.spec);
    let selected = spec.selected_step(&options.tasks)?;
    (run.record.finished, run.record.is_cancelled) = (None, false);
    run.record.agent_failures = AgentFailures::default();
    run.record.earlier_failures.clear();
    run.record.lost_retries.clear();
    let (mut first_steps, mut is_restricted) = (Vec::new(), false);
    let inputs = BTreeSet::from_iter((0..spec.steps.len()).flat_map(|step| spec.inputs_of(step)));
    for (step, step_spec) in spec.steps.iter().enumerate() {
        let state = state_by_dependencies(&step_spec.dependencies.resolved, &run.step_states());
        let (progress, all) = (&mut run.steps[step], step_spec.indices());
        let mut unsuccessful = Indices::default();
        let mut required = Indices::default();
        match (selected, &options.tasks.indices) {
            _ if state == StepState::Blocked => required = all.clone(),
            (Some(other), _) if other != step => {}
            (_, Some(indices)) => required = indices.clone(),
            (_, None) => unsuccessful = all.without(&progress.succeeded),
        }
        if inputs.contains(&step) || options.tasks.indices.is_none() && selected.is_none_or(|other| other == step) {
            let is_deleted = |index| finished.record.is_cleaned || progress.discarded.contains_key(&index);
            let gone = finished
                .stored_outputs(step)
                .filter(|(index, id, _)| is_deleted(*index) || lost.contains(id));
            required.add(&gone.map(|(index, ..)| index).collect());
        }
        if step_spec.at_most_once && !options.force {
            let protected = progress.may_have_run();
            let repeated = required.intersection(&protected);
            if !repeated.is_empty() {
                return Err(RequestError::conflict(format!(
                    "the retry must repeat the tasks {} of the step {}, which has `at_most_once`; --force allows that",
                    repeated.abridged(MESSAGE_RANGES_MAX),
                    step_spec.name
                )));
            }
            is_restricted |= !unsuccessful.intersection(&protected).is_empty();
            unsuccessful.remove(&protected);
        }
        required.add(&unsuccessful);
        if step_spec.gang.is_some() && !required.is_empty() {
            required = all.clone();
        }
        if finished.record.is_cleaned {
            progress.discard_all(step_spec);
        }
        progress.repeat(&required);
        progress.start_problem = None;
        if state == StepState::Waiting {
            // Unstarted tasks that are not selected must not start.
            progress.cancel(step_spec, &all.without(&required));
            first_steps.extend((!required.is_empty()).then_some(step));
        }
        let left = progress.failure_count();
        run.record.earlier_failures.extend((left > 0).then_some((step, left)));
    }
    if first_steps.is_empty() {
        // Only steps had been cancelled that are now skipped.
        if finished.state() != RunState::Succeeded && run.result() == Some(RunState::Succeeded) {
            run.record.finished = finished.record.finished.map(|(_, time)| (RunState::Succeeded, time));
            return Ok(run);
        }
        return Err(nothing_to_retry(finished, selected, is_restricted));
    }
    run.remove_stale_examples();
    run.record.is_cleaned = false;
    run.is_retried = true;
    let has_results = |step: usize| !run.steps[step].succeeded.is_empty();
    let changed = spec.changed(options, &first_steps, has_results)?;
    run.set_spec(changed);
    Ok(run)
}

/// Returns a waiting run with the changes of a retry. No task is repeated.
pub(crate) fn change_waiting(waiting: &Run, options: &RetryOptions) -> Result<Run, RequestError> {
    let states = waiting.step_states();
    let steps = match waiting.spec.selected_step(&options.tasks)? {
        Some(step) => vec![step],
        None => (0..states.len())
            .filter(|step| states[*step] == StepState::Waiting)
            .collect(),
    };
    let has_results = |step: usize| !waiting.steps[step].succeeded.is_empty();
    let mut run = waiting.clone();
    run.set_spec(waiting.spec.changed(options, &steps, has_results)?);

    // A lower `max_failures` may leave nothing to run.
    if run.result().is_some() || steps.iter().any(|step| states[*step].is_final()) {
        return Err(RequestError::conflict(format!(
            "the change applies to no task of `{}` that can still start; cancel the run, and then retry it",
            run.id()
        )));
    }
    Ok(run)
}

fn nothing_to_retry(run: &Run, selected: Option<usize>, is_restricted: bool) -> RequestError {
    let id = run.id();
    let step = &run.spec.steps[selected.unwrap_or(0)];
    let remedy = format!(
        "`--step {} --index {}` runs that step again and replaces its results",
        step.name,
        step.indices().abridged(MESSAGE_RANGES_MAX)
    );
    RequestError::conflict(match selected {
        _ if is_restricted => format!("the failed tasks of `{id}` have `at_most_once`; --force repeats them"),
        Some(step) if run.step_states()[step] == StepState::Succeeded => {
            let name = &run.spec.steps[step].name;
            format!("the step {name} of `{id}` has succeeded, so there is nothing to retry; {remedy}")
        }
        Some(step) => {
            let name = &run.spec.steps[step].name;
            format!("the conditions of the step {name} of `{id}` are not met; retry the steps before it")
        }
        None if run.state() == RunState::Succeeded => {
            format!("the run `{id}` has succeeded, so there is nothing to retry; {remedy}")
        }
        None => format!("no task of `{id}` can run again, because the conditions of its steps are not met"),
    })
}
