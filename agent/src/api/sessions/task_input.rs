//! Attaching to the standard input of tasks that were launched with a terminal or with `stdin`. Only one client may be
//! attached to a task at a time.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tonic::Status;

use super::input::{Input, InputTarget};
use crate::container::channel::Channel;
use crate::container::containerizer::{Console, Containerizer};
use crate::spec::{ContainerId, WindowSize};

type InputSlot = tokio::sync::Mutex<Option<Channel>>;

/// The tasks that have a client attached to their input. An entry expires when the client detaches.
#[derive(Debug, Default)]
pub(crate) struct TaskInputs {
    slots: Mutex<HashMap<ContainerId, Weak<InputSlot>>>,
}

impl TaskInputs {
    /// Attaches to a task's input.
    pub(crate) fn open_input(&self, containerizer: &Containerizer, container: &ContainerId) -> Result<Input, Status> {
        let not_found =
            |error: crate::container::containerizer::Error| Status::not_found(format!("container_id: {error}"));
        let console = containerizer.console(container).map_err(not_found)?;
        let console = console.ok_or_else(|| {
            Status::failed_precondition(
                "container_id: the container has no input to attach to; a task has one when \
                 `container.tty_info` or `container.stdin` is set",
            )
        })?;
        let open_error = |error: io::Error| Status::internal(format!("failed to open the task's input: {error}"));
        let channel = Channel::new(console.input.try_clone().map_err(open_error)?).map_err(open_error)?;
        let slot = {
            let mut slots = self.slots.lock();
            slots.retain(|_, slot| slot.strong_count() > 0);
            if slots.contains_key(container) {
                return Err(Status::aborted(
                    "container_id: another client is attached to the container's input",
                ));
            }
            let slot = Arc::new(InputSlot::new(Some(channel)));
            slots.insert(container.clone(), Arc::downgrade(&slot));
            slot
        };
        let task = TaskInput {
            has_terminal: console.terminal,
            console: Mutex::new(Some(console)),
            containerizer: containerizer.clone(),
            container: container.clone(),
        };
        Input::new(InputTarget::Task(task), slot)
    }
}

/// The attached input of one task.
#[derive(Debug)]
pub(super) struct TaskInput {
    pub(super) has_terminal: bool,
    console: Mutex<Option<Console>>,
    containerizer: Containerizer,
    container: ContainerId,
}

impl TaskInput {
    pub(super) async fn exited(&self) {
        let _ = self.containerizer.wait(&self.container).await;
    }

    pub(super) fn resize(&self, size: WindowSize) -> io::Result<()> {
        let console = self.console.lock();
        console.as_ref().map_or(Ok(()), |console| console.resize(size))
    }

    /// Closes the input so that the task reads EOF. The agent and the container's supervisor process each hold a
    /// descriptor of it, and both are closed.
    pub(super) fn close(&self) {
        drop(self.console.lock().take());
        if let Err(error) = self.containerizer.close_input(&self.container) {
            tracing::debug!(container_id = %self.container, %error, "failed to close the task's input");
        }
    }
}
