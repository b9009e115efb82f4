//! The test's handle of the [guard](guard_protocol), which removes the cluster when the test finishes or dies.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use proffer_errors::with_causes;

use super::{LocalClusterError, TIMEOUT};
use crate::internal::local::{ClusterOptions, guard_protocol, set_own_process_group};

/// A running guard. Dropping it blocks until the cluster is removed.
#[derive(Debug)]
pub(super) struct Guard {
    child: Child,
    directory: PathBuf,
    pub(super) is_rootless: bool,
    pub(super) keeps_directory: bool,
}

impl Guard {
    /// Starts the guard, and waits until it has created the cluster's directory.
    pub(super) async fn start(options: &ClusterOptions) -> Result<Self, LocalClusterError> {
        let program = options.program.clone();
        let mut child = command(options)
            .spawn()
            .map_err(|source| LocalClusterError::Program { program, source })?;
        let output = BufReader::new(child.stdout.take().expect("the output is piped"));
        let mut guard = Guard {
            child,
            directory: options.directory.clone(),
            is_rootless: false,
            keeps_directory: false,
        };

        // A wrapper script may print lines of its own.
        let is_ready = |line: &String| line.starts_with(guard_protocol::READY);
        let read = tokio::task::spawn_blocking(move || output.lines().map_while(Result::ok).find(is_ready));
        match tokio::time::timeout(TIMEOUT, read).await {
            Ok(Ok(Some(line))) => {
                guard.is_rootless = line == guard_protocol::READY_ROOTLESS;
                return Ok(guard);
            }
            Ok(_) => {}
            Err(_) => drop(guard.child.kill()),
        }
        let output = guard.read_errors();
        let status = guard
            .child
            .wait()
            .map_or_else(|error| with_causes(&error), |status| status.to_string());
        let reason = format!(
            "{} exited ({status}); the cluster needs `proffer` 0.1.4 or later",
            options.program.display()
        );
        Err(LocalClusterError::NotReady { reason, output })
    }

    /// Closes the guard's input, and reads its standard error to the end.
    fn read_errors(&mut self) -> String {
        drop(self.child.stdin.take());
        let errors = self.child.stderr.take();
        errors
            .and_then(|errors| io::read_to_string(errors).ok())
            .unwrap_or_default()
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        if let Some(input) = &mut self.child.stdin
            && (self.keeps_directory || std::thread::panicking())
        {
            // A dead guard removes nothing either.
            let _ = writeln!(input, "{}", guard_protocol::KEEP);
            eprintln!("the files of the local cluster are in {}", self.directory.display());
        }
        let errors = self.read_errors();
        if self.child.wait().is_ok_and(|status| !status.success()) && !errors.is_empty() {
            eprintln!(
                "failed to remove the local cluster in {}: {errors}",
                self.directory.display()
            );
        }
    }
}

fn command(options: &ClusterOptions) -> Command {
    let mut command = Command::new(&options.program);
    command.args(["guard-cluster", "--dir"]).arg(&options.directory);
    command.arg(format!("--masters={}", options.masters));
    for agent in &options.agents {
        command.arg(format!("--agent-flags={}", serde_json::json!(agent.args)));
    }
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    // Ctrl-C and test runners signal the test's whole group.
    set_own_process_group(&mut command);
    command
}
