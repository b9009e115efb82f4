//! The standard input of an exec session or a task. A client that attaches to it sends data, terminal resizes and EOF.

use std::io;
use std::sync::Arc;

use proffer_proto::v1::agent::process_io::{control, data};
use proffer_proto::v1::agent::{ProcessIo, process_io};
use tokio::sync::OwnedMutexGuard;
use tonic::Status;

use super::Session;
use super::task_input::TaskInput;
use crate::container::channel::Channel;
use crate::launch::task_spec::window;
use crate::spec::WindowSize;

/// Ctrl-D, which a terminal treats as EOF at the start of a line.
const END_OF_TRANSMISSION: &[u8] = &[4];

/// The effect of an empty data message on a terminal. On a pipe, such a message always means EOF.
#[derive(Debug, Clone, Copy)]
pub(crate) enum TerminalEof {
    SendCtrlD,
    /// The message is ignored, as in Mesos. Mesos clients send one when they detach, and Ctrl-D would stop the task's
    /// shell.
    Ignore,
}

/// Exclusive access to the input of a session or a task.
#[derive(Debug)]
pub(crate) struct Input {
    target: InputTarget,
    channel: OwnedMutexGuard<Option<Channel>>,
}

/// The program that reads the input.
#[derive(Debug)]
pub(super) enum InputTarget {
    Session(Arc<Session>),
    Task(TaskInput),
}

impl InputTarget {
    fn is_terminal(&self) -> bool {
        match self {
            InputTarget::Session(session) => session.has_terminal,
            InputTarget::Task(task) => task.has_terminal,
        }
    }

    async fn exited(&self) {
        match self {
            InputTarget::Session(session) => drop(session.wait().await),
            InputTarget::Task(task) => task.exited().await,
        }
    }

    fn resize(&self, size: WindowSize) -> io::Result<()> {
        match self {
            InputTarget::Session(session) => session.program.resize(size),
            InputTarget::Task(task) => task.resize(size),
        }
    }

    fn close(&self) {
        if let InputTarget::Task(task) = self {
            task.close();
        }
    }
}

impl Session {
    /// Attaches to the session's input.
    pub(crate) fn open_input(self: Arc<Self>) -> Result<Input, Status> {
        let channel = Arc::clone(&self.input);
        Input::new(InputTarget::Session(self), channel)
    }
}

impl Input {
    pub(super) fn new(target: InputTarget, channel: Arc<tokio::sync::Mutex<Option<Channel>>>) -> Result<Self, Status> {
        let channel = channel.try_lock_owned();
        let channel = channel
            .map_err(|_| Status::aborted("container_id: another client is attached to the container's input"))?;
        Ok(Input { target, channel })
    }

    /// Forwards one message to the program. Blocks while the program's input pipe is full. Data for a program that has
    /// closed its input is discarded without an error.
    pub(crate) async fn forward(&mut self, message: ProcessIo, eof: TerminalEof) -> Result<(), Status> {
        match message.r#type() {
            process_io::Type::Data => self.data(message.data.unwrap_or_default(), eof).await,
            process_io::Type::Control => self.control(message.control.unwrap_or_default()),
            process_io::Type::Unknown => Err(Status::invalid_argument("process_io.type: must be DATA or CONTROL")),
        }
    }

    async fn data(&mut self, data: process_io::Data, eof: TerminalEof) -> Result<(), Status> {
        if data.r#type() != data::Type::Stdin {
            return Err(Status::invalid_argument("process_io.data.type: must be STDIN"));
        }
        let bytes = data.data.unwrap_or_default();
        let Some(channel) = self.channel.as_ref() else {
            return Ok(());
        };
        let (bytes, is_eof) = match (bytes.is_empty(), self.target.is_terminal()) {
            (false, _) => (&bytes[..], false),
            (true, true) => match eof {
                TerminalEof::SendCtrlD => (END_OF_TRANSMISSION, false),
                TerminalEof::Ignore => return Ok(()),
            },
            (true, false) => (&bytes[..], true),
        };
        let written = tokio::select! {
            written = channel.write_all(bytes) => written,
            () = self.target.exited() => Ok(()),
        };
        if is_eof || written.is_err() {
            *self.channel = None;
            self.target.close();
        }
        Ok(())
    }

    fn control(&self, control: process_io::Control) -> Result<(), Status> {
        match control.r#type() {
            control::Type::Heartbeat => Ok(()),
            control::Type::TtyInfo => {
                let size = control.tty_info.and_then(|info| info.window_size);
                let size = size
                    .ok_or_else(|| Status::invalid_argument("process_io.control.tty_info.window_size: must be set"))?;
                let resized = self.target.resize(window(&size));
                resized.map_err(|error| Status::internal(format!("failed to resize the terminal: {error}")))
            }
            control::Type::Unknown => Err(Status::invalid_argument(
                "process_io.control.type: must be TTY_INFO or HEARTBEAT",
            )),
        }
    }
}
