//! The steps that wait because the agent of an input is down. Their tasks would only occupy resources, and then fail.

use std::collections::BTreeSet;

use super::Jobs;
use crate::outputs::KnownAgent;
use crate::run::{Run, RunKey};

impl Jobs {
    pub(super) async fn update_unavailable_inputs(&mut self) {
        // Steps that still wait for others are included, because they can become launchable before the next tick.
        let mut steps: Vec<(RunKey, usize)> = Vec::new();
        for (key, run) in self.queue.unfinished() {
            if run.output_count() > 0 {
                let with_inputs = run
                    .steps_to_start()
                    .into_iter()
                    .filter(|&step| !run.spec.steps[step].inputs.is_empty());
                steps.extend(with_inputs.map(|step| (key, step)));
            }
        }
        self.queue.unavailable_inputs.clear();
        if steps.is_empty() {
            return;
        }

        self.cluster.refresh_agents().await;
        let agents = self.cluster.cached_agents().iter().map(KnownAgent::from);
        let up = BTreeSet::from_iter(agents.filter(|agent| agent.may_be_up).map(|agent| agent.id));
        for (key, step) in steps {
            let run = self.queue.run(key);
            let Some(problem) = unavailable_input(run, step, &up) else {
                continue;
            };
            let id = self.queue.run_argument(run);
            let reason = format!(
                "{problem}. If it does not return, `proffer job cancel {id}` and then `proffer job retry {id}` write \
                 them again"
            );
            self.queue.unavailable_inputs.insert((key, step), reason);
            // A round finds the outputs if the agent has returned under a new id.
            self.results.request_round_soon();
        }
    }
}

/// Describes the first input of a step whose agent is not `up`.
fn unavailable_input(run: &Run, step: usize, up: &BTreeSet<String>) -> Option<String> {
    for input in run.spec.inputs_of(step) {
        for (index, (_, agent_id)) in &run.steps[input].sandboxes {
            if !up.contains(agent_id) {
                let name = &run.spec.steps[input].name;
                return Some(format!(
                    "the outputs of {name}.{index} are on the agent {agent_id}, which is down or was removed"
                ));
            }
        }
    }
    None
}
