//! Execution of commands in a task's container: command checks, before-stop commands and the requests of schedulers. A
//! command's processes are killed when it exits or times out.

use std::os::fd::OwnedFd;
use std::sync::Arc;

use parking_lot::Mutex;
use proffer_proto::lifecycle::STOP_REASON_VARIABLE;
use proffer_proto::v1;
use proffer_units::format_duration;
use tokio::sync::mpsc;

use crate::container::channel::Channel;
use crate::container::containerizer::Streams;
use crate::container::shell;
use crate::core::{CommandKind, CommandRequest, CommandResult, Input};
use crate::event::Event;
use crate::launch::launcher::{Launcher, SpecRequest};
use crate::launch::task_environment;
use crate::spec::Exit;

/// The size limit of a command's output. Only the last bytes are kept.
const OUTPUT_BYTES_MAX: usize = 2048;

/// Runs a command in the background and reports the result to the agent's event loop.
pub(crate) fn run(launcher: &Arc<Launcher>, request: Box<CommandRequest>, events: &mpsc::Sender<Event>) {
    let (launcher, events) = (Arc::clone(launcher), events.clone());
    tokio::spawn(async move {
        let result = run_with_timeout(&launcher, &request).await;
        let finished = Input::CommandFinished(request.container, request.kind, result);
        let _ = events.send(Event::Input(finished)).await;
    });
}

async fn run_with_timeout(launcher: &Launcher, request: &CommandRequest) -> CommandResult {
    let tail = Mutex::new(Vec::new());
    let keep_tail = |bytes: &[u8]| {
        let mut tail = tail.lock();
        tail.extend_from_slice(bytes);
        let excess = tail.len().saturating_sub(OUTPUT_BYTES_MAX);
        tail.drain(..excess);
    };
    let command = command_info(request);
    let task = SpecRequest::task(&request.container, &request.framework, &request.task);
    let exit = proffer_http::timeout(request.timeout, execute(launcher, task, &command, &keep_tail)).await;
    let mut result = match exit.map(|exit| exit.map(|exit| (exit.code, exit.signal))) {
        Ok(Ok((Some(0), _))) => CommandResult::default(),
        Ok(Ok((Some(code), _))) => CommandResult::failed(format!("exited with code {code}")),
        Ok(Ok((None, Some(signal)))) => CommandResult::failed(format!("ended by signal {signal}")),
        Ok(Ok((None, None))) => CommandResult {
            has_container_exited: true,
            ..CommandResult::failed("was terminated with its container")
        },
        Ok(Err(error)) => CommandResult::failed(error),
        Err(_) => CommandResult::failed(format!("timed out after {}", format_duration(request.timeout))),
    };
    result.output = String::from_utf8_lossy(&tail.into_inner()).trim().to_owned();
    result
}

fn command_info(request: &CommandRequest) -> v1::CommandInfo {
    let environment = match request.kind {
        CommandKind::BeforeStop(reason) => Some(v1::Environment {
            variables: vec![v1::environment::Variable {
                name: STOP_REASON_VARIABLE.into(),
                value: Some(reason.as_str().into()),
                ..Default::default()
            }],
        }),
        CommandKind::Requested(_) => None,
    };
    v1::CommandInfo {
        shell: Some(true),
        value: Some(request.command.clone()),
        environment,
        ..Default::default()
    }
}

/// Runs a command as the task's user and with its environment, and passes stdout and stderr to `on_output`. Dropping
/// the future kills the command.
pub(super) async fn execute(
    launcher: &Launcher,
    task: SpecRequest<'_>,
    command: &v1::CommandInfo,
    on_output: &(impl Fn(&[u8]) + Sync),
) -> Result<Exit, String> {
    let mut container = launcher.container_spec(task).map_err(|failure| failure.message)?;
    task_environment::override_variables(&mut container.environment, command);
    container.argv = shell::argv_in(&container, command)?;
    let spawned = launcher.containerizer.exec(&container, Streams::Pipes).await;
    let mut program = spawned.map_err(|error| format!("failed to {}: {}", error.stage, error.reason))?;
    drop(program.input.take());
    // Drain both streams, or the program could block on a full pipe.
    let [stdout, stderr] = [program.output.take(), program.errors.take()].map(|stream| read(stream, on_output));
    Ok(tokio::join!(stdout, stderr, program.wait()).2)
}

async fn read(stream: Option<OwnedFd>, on_output: &(impl Fn(&[u8]) + Sync)) {
    let Some(Ok(channel)) = stream.map(Channel::new) else {
        return;
    };
    let mut buffer = [0; 4096];
    while let Ok(length @ 1..) = channel.read(&mut buffer).await {
        on_output(&buffer[..length]);
    }
}
