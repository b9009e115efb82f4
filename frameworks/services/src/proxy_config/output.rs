//! Atomic installation of a generated file, with a check command before and a reload command after.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use proffer_files::platform::{OpenOptionsExt as _, permissions};
use tokio::io::AsyncReadExt as _;
use tokio::process::Command;

use crate::platform;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// The amount of a command's output that is kept.
const OUTPUT_BYTES_MAX: usize = 8 * 1024;

/// A generated file and the commands that run when it changes.
#[derive(Clone, Debug)]
pub struct Output {
    pub path: PathBuf,
    /// A shell command that must exit with 0, or the old file is kept. `$FILE` is the path of the new file. A command
    /// that does not mention `FILE` runs with the new file already in place.
    pub check: Option<String>,
    /// A shell command that runs after the file has changed.
    pub reload: Option<String>,
}

/// The result of installing a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Installed {
    /// The content was unchanged.
    Same,
    /// The new content is installed.
    Changed,
}

/// A failure to install a file, or to reload the program that reads it.
#[derive(Debug, thiserror::Error)]
pub enum OutputError {
    #[error("failed to write {}", .path.display())]
    Write { path: PathBuf, source: std::io::Error },
    #[error("failed to run `{command}`")]
    Run { command: String, source: std::io::Error },
    /// The check failed, and the old file was kept.
    #[error("the check `{command}` {status}, so {} was not changed: {output}", .path.display())]
    Check {
        path: PathBuf,
        command: String,
        /// Its exit status or timeout.
        status: String,
        /// The end of its output.
        output: String,
    },
    /// The reload command failed.
    #[error("`{command}` {status}: {output}")]
    Reload {
        command: String,
        /// Its exit status or timeout.
        status: String,
        /// The end of its output.
        output: String,
    },
}

impl Output {
    /// Checks the text and installs it atomically.
    pub async fn install(&self, text: &str) -> Result<Installed, OutputError> {
        self.stage(text, true).await
    }

    /// Checks the text without installing it.
    pub(super) async fn dry_run(&self, text: &str) -> Result<(), OutputError> {
        self.stage(text, false).await.map(drop)
    }

    async fn stage(&self, text: &str, should_install: bool) -> Result<Installed, OutputError> {
        let write_error = |source| OutputError::Write {
            path: self.path.clone(),
            source,
        };
        let previous = match std::fs::read(&self.path) {
            Ok(previous) => Some(previous),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
            Err(error) => return Err(write_error(error)),
        };
        if should_install && previous.as_deref() == Some(text.as_bytes()) {
            return Ok(Installed::Same);
        }
        let new = self.temporary_path("new");
        self.write(&new, text.as_bytes()).map_err(write_error)?;
        let checks_temporary_file = self.check.as_ref().is_some_and(|check| check.contains("FILE"));
        if checks_temporary_file {
            let checked = self.check(&new).await;
            if checked.is_err() || !should_install {
                let _ = std::fs::remove_file(&new);
                return checked.map(|()| Installed::Same);
            }
        }
        std::fs::rename(&new, &self.path).map_err(write_error)?;
        let checked = if checks_temporary_file {
            Ok(())
        } else {
            self.check(&self.path).await
        };
        if checked.is_err() || !should_install {
            match previous {
                Some(previous) => {
                    let old = self.temporary_path("old");
                    self.write(&old, &previous)
                        .and_then(|()| std::fs::rename(&old, &self.path))
                        .map_err(write_error)?;
                }
                None => std::fs::remove_file(&self.path).map_err(write_error)?,
            }
            return checked.map(|()| Installed::Same);
        }
        Ok(Installed::Changed)
    }

    /// Runs the reload command.
    pub async fn reload(&self) -> Result<(), OutputError> {
        let Some(command) = &self.reload else { return Ok(()) };
        match run(command, &self.path).await? {
            None => Ok(()),
            Some((status, output)) => Err(OutputError::Reload {
                command: command.clone(),
                status,
                output,
            }),
        }
    }

    async fn check(&self, file: &Path) -> Result<(), OutputError> {
        let Some(command) = &self.check else { return Ok(()) };
        match run(command, file).await? {
            None => Ok(()),
            Some((status, output)) => Err(OutputError::Check {
                path: self.path.clone(),
                command: command.clone(),
                status,
                output,
            }),
        }
    }

    /// A temporary path in the same directory, which patterns such as `*.conf` do not match.
    fn temporary_path(&self, suffix: &str) -> PathBuf {
        let name = self.path.file_name().unwrap_or_default().to_string_lossy();
        self.path.with_file_name(format!(".{name}.{suffix}"))
    }

    /// Writes and syncs a file, with the mode of the file that it replaces, or 0644.
    fn write(&self, path: &Path, bytes: &[u8]) -> std::io::Result<()> {
        let mut options = std::fs::File::options();
        let mut file = options.write(true).create(true).truncate(true).mode(0o600).open(path)?;
        file.write_all(bytes)?;
        let existing = std::fs::metadata(&self.path).map(|existing| existing.permissions());
        // Windows has no modes.
        if let Ok(wanted) = existing.or_else(|_| permissions(0o644)) {
            file.set_permissions(wanted)?;
        }
        file.sync_all()
    }
}

/// Runs a shell command. On failure, returns its exit status and the end of its output.
async fn run(command: &str, file: &Path) -> Result<Option<(String, String)>, OutputError> {
    let run_error = |source| OutputError::Run {
        command: command.to_owned(),
        source,
    };
    let (writer, mut reader) = platform::shell_pipe().map_err(run_error)?;
    let mut child = Command::new("/bin/sh")
        .args(["-c", command])
        .env("FILE", file)
        .stdin(Stdio::null())
        .stdout(writer.try_clone().map_err(run_error)?)
        .stderr(writer)
        .kill_on_drop(true)
        .spawn()
        .map_err(run_error)?;
    let mut output = Vec::new();
    let status = tokio::time::timeout(COMMAND_TIMEOUT, async {
        // A daemon that the command starts may keep the pipe open, so wait for the exit, not for end of file.
        let mut buffer = [0; 1024];
        let mut open = true;
        loop {
            tokio::select! {
                status = child.wait() => return status,
                read = reader.read(&mut buffer), if open => match read {
                    Ok(0) | Err(_) => open = false,
                    Ok(length) => keep_last(&mut output, &buffer[..length]),
                }
            }
        }
    });
    let status = match status.await {
        Ok(status) => {
            let status = status.map_err(run_error)?;
            if status.success() {
                return Ok(None);
            }
            match status.code() {
                Some(code) => format!("exited with code {code}"),
                None => status.to_string(),
            }
        }
        Err(_) => format!("timed out after {} s", COMMAND_TIMEOUT.as_secs()),
    };
    let mut buffer = [0; 1024];
    while let Ok(length @ 1..) = reader.try_read(&mut buffer) {
        keep_last(&mut output, &buffer[..length]);
    }
    let output = String::from_utf8_lossy(&output).trim().to_owned();
    Ok(Some((status, output)))
}

fn keep_last(output: &mut Vec<u8>, chunk: &[u8]) {
    output.extend_from_slice(chunk);
    let surplus = output.len().saturating_sub(OUTPUT_BYTES_MAX);
    output.drain(..surplus);
}

#[cfg(test)]
mod tests;
