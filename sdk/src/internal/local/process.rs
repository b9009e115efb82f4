//! Lifecycle of one process of a local cluster: start, readiness, signals, restart and stop.

use std::fs::{File, OpenOptions};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use proffer_files::modes;
use proffer_files::platform::OpenOptionsExt as _;

use super::platform::{Signal, set_own_process_group, signal_group, signal_process};

/// An error of a local cluster or one of its processes.
#[derive(Debug, thiserror::Error)]
pub enum LocalError {
    #[error("cannot start {name} ({program})")]
    Start {
        name: String,
        program: String,
        source: std::io::Error,
    },
    #[error("{name} exited ({status}) before it was ready; the end of its log {log}:\n{tail}")]
    ExitedEarly {
        name: String,
        status: ExitStatus,
        log: String,
        tail: String,
    },
    #[error("{name} is not ready after {waited:?}; the end of its log {log}:\n{tail}")]
    NotReady {
        name: String,
        waited: Duration,
        log: String,
        tail: String,
    },
    #[error("no leader was elected within {waited:?}; the end of the first master's log {log}:\n{tail}")]
    NoLeader {
        waited: Duration,
        log: String,
        tail: String,
    },
    #[error(
        "{directory} contains a cluster with {existing} masters, not {wanted}; start it with {existing} masters, or \
         use another directory"
    )]
    MasterCountMismatch {
        directory: String,
        /// The existing number of masters.
        existing: usize,
        wanted: usize,
    },
    #[error("cannot reserve the address {address}")]
    Port { address: String, source: std::io::Error },
    #[error("cannot {action} {path}")]
    File {
        action: &'static str,
        path: String,
        source: std::io::Error,
    },
}

impl LocalError {
    pub fn file(action: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Self {
        let path = path.display().to_string();
        move |source| LocalError::File { action, path, source }
    }
}

/// The command line and environment of a process, kept for restarts.
#[derive(Debug, Clone)]
pub struct ProcessSpec {
    /// The process's name in the cluster, for example `agent-1`.
    pub name: String,
    pub program: PathBuf,
    /// The arguments, without `--address-file`, which is added at each start. The process writes its address to that
    /// file once it accepts requests.
    pub args: Vec<String>,
    pub environment: Vec<(String, String)>,
    /// The directory for its state, log and address file.
    pub directory: PathBuf,
}

/// A running or exited process of a local cluster.
#[derive(Debug)]
pub struct LocalProcess {
    spec: ProcessSpec,
    /// True if it has its own process group, so that Ctrl-C in a terminal does not reach it.
    own_process_group: bool,
    /// The command of a program that is not Proffer's. It replaces the arguments and variables of `spec`.
    custom_command: Option<Command>,
    child: Option<Child>,
    exit_status: Option<ExitStatus>,
}

impl LocalProcess {
    /// Starts the process; it appends to `log` in its directory.
    pub fn start(spec: ProcessSpec) -> Result<Self, LocalError> {
        let own_process_group = false;
        Self::start_with_process_group(spec, own_process_group)
    }

    /// Like [`Self::start`], optionally in its own process group, where Ctrl-C in a terminal does not reach it.
    pub fn start_with_process_group(spec: ProcessSpec, own_process_group: bool) -> Result<Self, LocalError> {
        Self::create(spec, own_process_group, None)
    }

    /// Starts any program, without `--address-file`. Signals go to its process group, because it may be a wrapper script.
    pub(crate) fn start_custom(name: String, directory: PathBuf, command: Command) -> Result<Self, LocalError> {
        let spec = ProcessSpec {
            name,
            program: command.get_program().into(),
            args: Vec::new(),
            environment: Vec::new(),
            directory,
        };
        let own_process_group = true;
        Self::create(spec, own_process_group, Some(command))
    }

    fn create(spec: ProcessSpec, own_process_group: bool, custom_command: Option<Command>) -> Result<Self, LocalError> {
        // The directory must be public, because the sandboxes of tasks are below it.
        modes::create_directory(&spec.directory, modes::PUBLIC_DIRECTORY)
            .map_err(LocalError::file("create", &spec.directory))?;
        let mut process = LocalProcess {
            spec,
            own_process_group,
            custom_command,
            child: None,
            exit_status: None,
        };
        process.restart()?;
        Ok(process)
    }

    /// Restarts the process after it has exited.
    ///
    /// # Panics
    /// If it is still running.
    pub fn restart(&mut self) -> Result<(), LocalError> {
        assert!(!self.is_running(), "{} is still running", self.spec.name);
        let address_file = self.address_file();
        if let Err(source) = std::fs::remove_file(&address_file)
            && source.kind() != std::io::ErrorKind::NotFound
        {
            return Err(LocalError::file("remove", &address_file)(source));
        }
        let log = self.open_log()?;
        let errors = log.try_clone().map_err(LocalError::file("open", &self.log_file()))?;
        let mut standard_command = Command::new(&self.spec.program);
        standard_command
            .args(&self.spec.args)
            .arg("--address-file")
            .arg(&address_file)
            .envs(self.spec.environment.iter().cloned());
        let command = self.custom_command.as_mut().unwrap_or(&mut standard_command);
        if self.own_process_group {
            set_own_process_group(command);
        }
        let child = command
            .stdin(Stdio::null())
            .stdout(log)
            .stderr(errors)
            .spawn()
            .map_err(|source| LocalError::Start {
                name: self.spec.name.clone(),
                program: self.spec.program.display().to_string(),
                source,
            })?;
        self.child = Some(child);
        self.exit_status = None;
        Ok(())
    }

    /// Waits until the process has written its address file, and returns the `host:port`.
    ///
    /// # Errors
    /// It exited first, or `timeout` passed.
    pub async fn address(&mut self, timeout: Duration) -> Result<String, LocalError> {
        let started = Instant::now();
        loop {
            if let Ok(text) = std::fs::read_to_string(self.address_file())
                && !text.trim().is_empty()
            {
                return Ok(text.trim().to_owned());
            }
            if let Some(status) = self.try_wait() {
                return Err(LocalError::ExitedEarly {
                    name: self.spec.name.clone(),
                    status,
                    log: self.log_file().display().to_string(),
                    tail: self.log_tail(),
                });
            }
            if started.elapsed() > timeout {
                return Err(LocalError::NotReady {
                    name: self.spec.name.clone(),
                    waited: timeout,
                    log: self.log_file().display().to_string(),
                    tail: self.log_tail(),
                });
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }

    /// The process id, while it runs.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    pub fn spec(&self) -> &ProcessSpec {
        &self.spec
    }

    /// The specification for its next start.
    pub fn spec_mut(&mut self) -> &mut ProcessSpec {
        &mut self.spec
    }

    pub fn log_file(&self) -> PathBuf {
        self.spec.directory.join("log")
    }

    pub fn is_running(&mut self) -> bool {
        self.child.is_some() && self.try_wait().is_none()
    }

    /// Sends a signal, unless the process has exited.
    pub fn signal(&mut self, signal: Signal) {
        if self.is_running()
            && let Some(child) = &mut self.child
        {
            // It may exit between the check and the signal, but the pid of an unreaped child cannot be reused.
            if self.custom_command.is_some() {
                signal_group(child, signal);
            } else {
                signal_process(child, signal);
            }
        }
    }

    /// Returns the exit status, or `None` while the process runs.
    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.try_wait();
        self.exit_status
    }

    /// Waits for the process to exit, and kills it after `timeout`.
    pub async fn wait(&mut self, timeout: Duration) -> Option<ExitStatus> {
        let started = Instant::now();
        while started.elapsed() < timeout {
            self.child.as_ref()?;
            if let Some(status) = self.try_wait() {
                return Some(status);
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        self.kill()
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self) -> Option<ExitStatus> {
        self.signal(Signal::KILL);
        self.exit_status = self.child.take()?.wait().ok();
        self.exit_status
    }

    pub fn log_tail(&self) -> String {
        let text = std::fs::read(self.log_file()).unwrap_or_default();
        let text = String::from_utf8_lossy(&text).into_owned();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(20)..].join("\n")
    }

    fn address_file(&self) -> PathBuf {
        self.spec.directory.join("address")
    }

    fn open_log(&self) -> Result<File, LocalError> {
        let path = self.log_file();
        OpenOptions::new()
            .create(true)
            .append(true)
            .mode(modes::PRIVATE_FILE)
            .open(&path)
            .and_then(|log| modes::set(&path, modes::PRIVATE_FILE).map(|()| log))
            .map_err(LocalError::file("open", &path))
    }

    /// Returns the exit status once, if the process has exited.
    pub fn try_wait(&mut self) -> Option<ExitStatus> {
        let status = self.child.as_mut()?.try_wait().ok().flatten()?;
        self.child = None;
        self.exit_status = Some(status);
        Some(status)
    }
}

impl Drop for LocalProcess {
    fn drop(&mut self) {
        self.kill();
    }
}
