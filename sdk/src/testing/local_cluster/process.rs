//! A test's handle of one process of its cluster.

use std::path::PathBuf;
use std::process::ExitStatus;

use proffer_errors::with_causes;

use super::{LocalCluster, LocalClusterError, TIMEOUT, Wait};
use crate::internal::local::{LocalProcess, Signal};

/// A master, an agent or a scheduler of a [`LocalCluster`]. Its methods panic if the cluster has no such process.
///
/// The tasks of an agent keep running while it is dead or paused.
#[derive(Debug)]
pub struct Process<'a> {
    pub(super) cluster: &'a mut LocalCluster,
    pub(super) id: ProcessId,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum ProcessId {
    Master(usize),
    Agent(usize),
    Scheduler(usize),
}

impl Process<'_> {
    /// Kills the process with SIGKILL, and waits until it has exited.
    pub fn kill(&mut self) {
        self.process().kill();
    }

    /// Pauses the process with SIGSTOP. Its connections stay open but silent, as in a network partition.
    pub fn pause(&mut self) {
        self.process().signal(Signal::STOP);
    }

    /// Resumes a paused process.
    pub fn resume(&mut self) {
        self.process().signal(Signal::CONT);
    }

    /// Kills the process if it runs, and starts it again. A master or agent keeps its address and state, and is
    /// listening when this returns.
    ///
    /// # Errors
    /// The process does not start.
    pub async fn restart(&mut self) -> Result<(), LocalClusterError> {
        self.kill();
        let mut result = self.process().restart();
        if result.is_ok() && !matches!(self.id, ProcessId::Scheduler(_)) {
            result = self.process().address(TIMEOUT).await.map(drop);
        }
        result.map_err(|error| self.cluster.failure(with_causes(&error)))
    }

    /// Returns the exit status, or `None` while the process runs.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.process().exit_status()
    }

    /// Waits until the process has exited.
    ///
    /// # Errors
    /// It still runs after 60 s.
    pub async fn wait(&mut self) -> Result<ExitStatus, LocalClusterError> {
        let what = format!("{} to exit", self.process().spec().name);
        let wait = Wait::new(&what, TIMEOUT);
        loop {
            if let Some(status) = self.exit_status() {
                return Ok(status);
            }
            wait.tick(self.cluster).await?;
        }
    }

    /// Returns the file with its standard output and standard error. A restart appends to it.
    pub fn log_file(&mut self) -> PathBuf {
        self.process().log_file()
    }

    pub(in crate::testing) fn log_tail(&mut self) -> String {
        self.process().log_tail()
    }

    fn process(&mut self) -> &mut LocalProcess {
        match self.id {
            ProcessId::Master(index) => self.cluster.processes.master_at(index),
            ProcessId::Agent(index) => self.cluster.processes.agent(index),
            ProcessId::Scheduler(index) => &mut self.cluster.schedulers[index],
        }
    }
}
