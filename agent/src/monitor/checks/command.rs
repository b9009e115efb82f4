//! The command probe of a health check.

use proffer_proto::v1;

use super::{Output, Result};
use crate::core::checks::{CheckRequest, ProbeOutcome};
use crate::launch::launcher::{Launcher, SpecRequest};
use crate::monitor::commands;

pub(super) async fn probe(
    launcher: &Launcher,
    request: &CheckRequest,
    command: &v1::CommandInfo,
    output: &Output,
) -> Result {
    let task = SpecRequest::task(&request.container, &request.framework, &request.task);
    let exit = commands::execute(launcher, task, command, &|bytes: &[u8]| output.push(bytes)).await?;
    match (exit.code, exit.signal) {
        (Some(0), _) => Ok((ProbeOutcome::ExitCode(0), String::new())),
        (Some(code), _) => Ok((ProbeOutcome::ExitCode(code), format!("exited with code {code}"))),
        (None, Some(signal)) => Err(format!("the check command was terminated by signal {signal}")),
        (None, None) => Err("the check command was terminated with its container".into()),
    }
}
