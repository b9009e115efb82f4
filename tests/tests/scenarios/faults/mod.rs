//! Crash tests: kills masters and agents with SIGKILL at each of their failpoints.

mod agent;
mod early_election;
mod formation;
mod group;
mod key;
mod masters;
mod writes;

use std::path::PathBuf;

use anyhow::ensure;
use proffer_faults::Failpoint;
use proffer_proto::v1::{TaskId, TaskState};
use proffer_sdk::Task;

use crate::failover::SchedulerHandle;
use crate::shell;

#[test]
fn every_place_has_its_scenario() {
    let names = |lists: &[&[Failpoint]]| {
        let mut names: Vec<&str> = lists.concat().iter().map(|place| place.0).collect();
        names.sort_unstable();
        names
    };
    let of_masters = [
        masters::ANYWHERE,
        masters::LEADING,
        masters::VOTING,
        early_election::FAILPOINTS,
        group::PLACES,
        formation::PLACES,
        key::PLACES,
    ];
    assert_eq!(names(&of_masters), names(&[proffer_master::faults::ALL]));
    let of_agents = [agent::RUNNING, agent::STARTING, agent::CLEANING];
    assert_eq!(names(&of_agents), names(&[proffer_agent::faults::ALL]));
}

/// Tasks that record each start, and exit with a known code.
struct Tasks {
    directory: PathBuf,
    begun: Vec<(TaskId, i32)>,
}

impl Tasks {
    fn below(directory: PathBuf) -> Self {
        let begun = Vec::new();
        Self { directory, begun }
    }

    /// A task that exits at once.
    fn short(&mut self) -> Task {
        self.task("")
    }

    /// A task that exits when its gate is opened.
    fn gated(&mut self) -> Task {
        let gate = self.directory.join(format!("gate-{}", self.begun.len()));
        self.task(&format!("while ! [ -e {} ]; do sleep 0.05; done;", gate.display()))
    }

    fn task(&mut self, work: &str) -> Task {
        let (number, code) = (self.begun.len(), self.begun.len() % 4);
        let runs = self.directory.join(format!("runs-{number}"));
        let task = shell(&format!("echo run >> {}; {work} exit {code}", runs.display()));
        let task = task.with_id(format!("task-{number}"));
        self.begun.push((task.id().clone(), code as i32));
        task
    }

    /// Opens the gate of the newest task.
    fn open(&self) -> anyhow::Result<()> {
        let newest = self.begun.len() - 1;
        Ok(std::fs::write(self.directory.join(format!("gate-{newest}")), "")?)
    }

    /// Waits for all tasks to terminate. Each must have started once and reported its real exit code or, with
    /// `may_drop`, be reported as dropped without starting. Returns the number of dropped tasks.
    async fn ended(&self, framework: &mut SchedulerHandle, may_drop: bool) -> anyhow::Result<usize> {
        let has_ended =
            |playing: &SchedulerHandle, task: &TaskId| playing.last(task).is_some_and(proffer_sdk::is_terminal);
        framework
            .until(|playing| self.begun.iter().all(|(task, _)| has_ended(playing, task)))
            .await?;
        let mut dropped = 0;
        for (number, (task, code)) in self.begun.iter().enumerate() {
            let runs = std::fs::read_to_string(self.directory.join(format!("runs-{number}"))).unwrap_or_default();
            let told = framework
                .ends
                .get(task)
                .map(|status| (status.state(), status.message()));
            // A new leader may learn the terminal state from the agent's registration, and report it by reconciliation
            // before the agent retries its update. That report has no message, and the SDK suppresses the second
            // terminal update.
            let reconciled = told.is_none().then(|| framework.last(task)).flatten();
            let is_true = match told {
                _ if reconciled == Some(TaskState::TaskFinished) => *code == 0 && runs == "run\n",
                _ if reconciled == Some(TaskState::TaskFailed) => *code != 0 && runs == "run\n",
                Some((TaskState::TaskFinished, _)) => *code == 0 && runs == "run\n",
                Some((TaskState::TaskFailed, message)) => {
                    runs == "run\n" && message == format!("exited with code {code}")
                }
                _ => {
                    dropped += 1;
                    may_drop && runs.is_empty()
                }
            };
            ensure!(is_true, "{task}: {told:?}, {:?}, {runs:?}", framework.states[task]);
        }
        Ok(dropped)
    }
}
