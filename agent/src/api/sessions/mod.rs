//! Exec sessions: programs that operators run inside containers, with their input and output.
//!
//! ```text
//! LAUNCH_NESTED_CONTAINER_SESSION starts a session and streams its output -> ATTACH_CONTAINER_INPUT feeds it ->
//! WAIT_CONTAINER returns its exit status -> REMOVE_CONTAINER removes it, unless it is no longer kept
//! ```
//!
//! A session is killed when its output stream closes. If the client reads slowly, the program blocks, as on a full
//! pipe. Beyond `EXITED_MAX` exited sessions, the oldest of the team with the most is dropped.

pub(crate) mod agent_token;
mod follow;
mod input;
mod output;
mod task_input;
mod wire;

use std::collections::{HashMap, VecDeque};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use parking_lot::Mutex;
use proffer_proto::internal::shares::Tenant;
use proffer_proto::v1;
use proffer_proto::v1::agent::{ProcessIo, call};
use tokio::sync::mpsc;
use tonic::Status;

use crate::container::channel::Channel;
use crate::container::containerizer::{ExecProcess, Streams};
use crate::core::{ExecutorName, ResourceShare};
use crate::launch::launcher::{Launcher, SpecRequest};
use crate::shares::{Permit, remove_from_largest};
use crate::spec::{ContainerId, ContainerSpec, Exit};

pub(crate) use follow::follow;
pub(crate) use input::{Input, TerminalEof};
pub(crate) use task_input::TaskInputs;
pub(crate) use wire::{SessionId, split_container_id};

/// The number of exited sessions that are kept for WAIT_CONTAINER.
const EXITED_MAX: usize = 256;
/// The maximum number of queued messages in an output stream.
pub(crate) const OUTPUT_QUEUE_MAX: usize = 4;

/// The stream of a program's output to a client. The sending Tokio task detects when the client drops it. An `Err` item
/// ends the stream.
pub(crate) type OutputStream = mpsc::Receiver<Result<ProcessIo, Status>>;
/// The other end of [`OutputStream`].
type Sender = mpsc::Sender<Result<ProcessIo, Status>>;

/// The running container that an exec or attach call refers to.
pub(crate) struct Target {
    pub(crate) container: ContainerId,
    /// The executor or command task that a scoped token must cover.
    pub(crate) owner: ExecutorName,
    pub(crate) framework: v1::FrameworkInfo,
    /// The container's task. For an executor's container, a synthetic task with the executor's command.
    pub(crate) task: v1::TaskInfo,
    /// For an executor's container: the resources of the executor and of each of its tasks.
    pub(crate) shares: Option<Vec<ResourceShare>>,
}

impl Target {
    /// Rebuilds the container's spec.
    pub(crate) fn container_spec(&self, launcher: &Launcher) -> Result<ContainerSpec, Status> {
        let spec = launcher.container_spec(SpecRequest {
            executor_resources: self.shares.as_deref(),
            ..SpecRequest::task(&self.container, &self.framework, &self.task)
        });
        spec.map_err(|failure| Status::failed_precondition(failure.message))
    }
}

#[derive(Debug, Default)]
pub(crate) struct Sessions {
    table: Mutex<SessionTable>,
}

#[derive(Debug, Default)]
struct SessionTable {
    sessions: HashMap<SessionId, Arc<Session>>,
    /// The sessions that have exited, oldest first.
    exited: VecDeque<(Tenant, SessionId)>,
}

#[derive(Debug)]
pub(crate) struct Session {
    program: ExecProcess,
    /// The owner of the session's container. A client may ask for the exit status after that container is gone.
    pub(crate) owner: ExecutorName,
    has_terminal: bool,
    /// The program's standard input. The mutex is held while a client is attached. `None` after the input was closed.
    input: Arc<tokio::sync::Mutex<Option<Channel>>>,
}

impl Session {
    pub(crate) async fn wait(&self) -> Exit {
        self.program.wait().await
    }

    /// Sends a signal to the session's program. `SIGKILL` goes to all processes of the session.
    pub(crate) fn signal(&self, signal: i32) -> Result<(), Status> {
        let sent = self.program.signal(signal);
        sent.map_err(|error| Status::internal(format!("failed to send the signal to the exec session: {error}")))
    }
}

impl Sessions {
    /// Starts a session and returns its output stream, which ends when the session exits.
    pub(crate) async fn launch(
        self: &Arc<Self>,
        launcher: &Launcher,
        target: Target,
        name: SessionId,
        request: call::LaunchNestedContainerSession,
        permit: Permit,
    ) -> Result<OutputStream, Status> {
        let streams = wire::streams(request.container.as_ref())?;
        let spec = spec(launcher, &target, request.command.unwrap_or_default())?;
        if self.table.lock().sessions.contains_key(&name) {
            return Err(name_in_use());
        }
        let team = launcher.shares.team_of(&target.container);
        let spawned = launcher.containerizer.exec(&spec, streams).await;
        let mut program = spawned
            .map_err(|error| Status::failed_precondition(format!("failed to {}: {}", error.stage, error.reason)))?;
        let open = |stream: Option<OwnedFd>| {
            let channel = stream.map(Channel::new).transpose();
            channel.map_err(|error| Status::internal(format!("failed to open the program's streams: {error}")))
        };
        let (output, errors) = (open(program.output.take())?, open(program.errors.take())?);
        let input = open(program.input.take())?;
        let session = Arc::new(Session {
            program,
            owner: target.owner,
            has_terminal: matches!(streams, Streams::Terminal(_)),
            input: Arc::new(tokio::sync::Mutex::new(input)),
        });
        {
            let mut table = self.table.lock();
            if table.sessions.contains_key(&name) {
                return Err(name_in_use());
            }
            table.sessions.insert(name.clone(), Arc::clone(&session));
        }
        let (outbound, stream) = mpsc::channel(OUTPUT_QUEUE_MAX);
        let sessions = Arc::clone(self);
        tokio::spawn(async move {
            output::forward_output(&session, output, errors, outbound.clone()).await;
            // Record the exit first: a client that sees the stream end may remove the session or start another.
            sessions.record_exit(team, name);
            drop((permit, outbound));
        });
        Ok(stream)
    }

    pub(crate) fn find(&self, name: &SessionId) -> Result<Arc<Session>, Status> {
        let found = self.table.lock().sessions.get(name).cloned();
        found.ok_or_else(|| Status::not_found(format!("container_id: no container is named {name}")))
    }

    /// Removes an exited session.
    pub(crate) fn remove(&self, name: &SessionId) -> Result<(), Status> {
        let mut table = self.table.lock();
        if !table.sessions.contains_key(name) {
            return Err(Status::not_found(format!("container_id: no container is named {name}")));
        }
        if table.exited.iter().all(|(_, exited)| exited != name) {
            return Err(Status::failed_precondition(format!(
                "container_id: {name} is still running; kill it first"
            )));
        }
        table.sessions.remove(name);
        table.exited.retain(|(_, exited)| exited != name);
        Ok(())
    }

    fn record_exit(&self, team: Tenant, name: SessionId) {
        let mut table = self.table.lock();
        table.exited.push_back((team, name));
        if table.exited.len() > EXITED_MAX
            && let Some(oldest) = remove_from_largest(&mut table.exited)
        {
            table.sessions.remove(&oldest);
        }
    }
}

fn name_in_use() -> Status {
    Status::already_exists("container_id: the ID is in use by another session; choose another `value`")
}

/// Returns the container's spec with the session's command.
fn spec(launcher: &Launcher, target: &Target, command: v1::CommandInfo) -> Result<ContainerSpec, Status> {
    let mut spec = target.container_spec(launcher)?;
    wire::check_command(&command, &target.task)?;
    crate::launch::task_environment::override_variables(&mut spec.environment, &command);
    spec.argv = crate::container::shell::argv_in(&spec, &command).map_err(Status::invalid_argument)?;
    Ok(spec)
}
