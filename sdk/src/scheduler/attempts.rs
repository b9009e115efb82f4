//! The methods of [`Context`] for [attempts](crate::attempts).

use proffer_proto::v1::TaskId;

use super::Context;
use crate::attempts::{Attempt, Attempts, TASK_ID_SUFFIX};
use crate::offers::Placement;
use crate::task::Task;

impl<M> Context<M> {
    /// Launches a task as the [attempt](crate::attempts) of the work named `key`, which has at most 1,000 bytes.
    /// [`Scheduler::attempt_ended`](super::Scheduler::attempt_ended) gets the result.
    ///
    /// The task gets a new id, which is returned. If the key already has an attempt, nothing is launched, and the
    /// result is `None`.
    ///
    /// # Panics
    /// The driver was created without [`Driver::with_attempts`](crate::Driver::with_attempts).
    pub fn launch_attempt(
        &mut self,
        key: impl Into<String>,
        placement: Placement,
        task: impl Into<Task>,
    ) -> Option<TaskId> {
        let key = key.into();
        if self.attempt(&key).is_some() {
            return None;
        }
        let task = task.into().with_id_suffix(TASK_ID_SUFFIX);
        let task_id = task.id().clone();
        let attempt = Attempt {
            key,
            task_id: task_id.clone(),
            agent_id: placement.agent_id.clone(),
        };
        if self.attempts_mut().begin(attempt) {
            self.launch(placement, task);
        }
        Some(task_id)
    }

    /// Returns the current attempt of a key. An earlier process may have launched it.
    pub fn attempt(&self, key: &str) -> Option<&Attempt> {
        self.attempts.as_ref()?.get(key)
    }

    /// Returns the current attempt that a task belongs to, for example in [`Scheduler::update`](super::Scheduler::update).
    pub fn attempt_of_task(&self, task_id: &TaskId) -> Option<&Attempt> {
        self.attempts.as_ref()?.of_task(task_id)
    }

    /// Iterates over the current attempts, in the order of their keys.
    pub fn attempts(&self) -> impl Iterator<Item = &Attempt> {
        self.attempts.iter().flat_map(Attempts::iter)
    }

    pub(crate) fn attempts_mut(&mut self) -> &mut Attempts {
        let attempts = self.attempts.as_mut();
        attempts.expect("attempts are not enabled: create the driver with `Driver::with_attempts`")
    }
}
