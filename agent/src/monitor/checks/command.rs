//! The command probe of a health check: runs a command in the task's container. The command's processes are killed when
//! the check finishes or times out.

use std::os::fd::OwnedFd;

use proffer_proto::v1;

use super::{Output, Result};
use crate::container::channel::Channel;
use crate::container::containerizer::Streams;
use crate::container::shell;
use crate::core::checks::{CheckRequest, ProbeOutcome};
use crate::launch::launcher::{Launcher, SpecRequest};
use crate::launch::task_environment;

pub(super) async fn probe(
    launcher: &Launcher,
    request: &CheckRequest,
    command: &v1::CommandInfo,
    output: &Output,
) -> Result {
    let spec = launcher.container_spec(SpecRequest::task(&request.container, &request.framework, &request.task));
    let mut container = spec.map_err(|failure| failure.message)?;
    task_environment::override_variables(&mut container.environment, command);
    container.argv = shell::argv_in(&container, command)?;
    let spawned = launcher.containerizer.enter(&container, Streams::Pipes).await;
    let mut program = spawned.map_err(|error| format!("failed to {}: {}", error.stage, error.reason))?;
    drop(program.input.take());
    // Drain both streams, or the program could block on a full pipe.
    let [stdout, stderr] = [program.output.take(), program.errors.take()].map(|stream| read(stream, output));
    let exit = tokio::join!(stdout, stderr, program.wait()).2;
    match (exit.code, exit.signal) {
        (Some(0), _) => Ok((ProbeOutcome::ExitCode(0), String::new())),
        (Some(code), _) => Ok((ProbeOutcome::ExitCode(code), format!("exited with code {code}"))),
        (None, Some(signal)) => Err(format!("ended by signal {signal}")),
        (None, None) => Err("the check command was terminated with its container".into()),
    }
}

async fn read(stream: Option<OwnedFd>, output: &Output) {
    let Some(Ok(channel)) = stream.map(Channel::new) else {
        return;
    };
    let mut buffer = [0; 4096];
    while let Ok(length @ 1..) = channel.read(&mut buffer).await {
        output.push(&buffer[..length]);
    }
}
