//! The problems that keep attempts from starting.

use super::Queue;
use crate::cause::StartProblem;

impl Queue {
    /// Records why an active attempt does not start, for its retry and for the status of its step.
    pub(crate) fn report_start_problem(&mut self, task_id: &str, problem: StartProblem, message: &str) {
        if let Some((key, step, index)) = self.find_attempt(task_id) {
            let run = self.run_mut(key);
            run.steps[step].report_start_problem(&run.spec.steps[step], index, problem, message.to_owned());
        }
    }

    /// Forgets the problem of a task that now runs.
    pub(crate) fn report_started(&mut self, task_id: &str) {
        if let Some((key, step, index)) = self.find_attempt(task_id)
            && matches!(self.run(key).steps[step].start_problem, Some((affected, _)) if affected == index)
        {
            self.run_mut(key).steps[step].start_problem = None;
        }
    }
}
