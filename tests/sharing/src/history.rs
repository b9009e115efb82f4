//! The result of a simulation: what the model agents and frameworks observed.

use std::ops::Range;
use std::time::Duration;

use crate::scenario::Job;

/// The end of a period that has not ended.
pub const OPEN: u64 = u64::MAX;

/// One task on an agent.
#[derive(Debug, Clone)]
pub struct TaskRun {
    pub job: usize,
    pub agent: usize,
    pub period: Range<u64>,
}

/// A period in which a job waited. It ends when an agent starts the job.
#[derive(Debug, Clone)]
pub struct Wait {
    pub job: usize,
    pub period: Range<u64>,
}

#[derive(Debug, Clone)]
pub struct AgentLife {
    pub cpus: u32,
    pub period: Range<u64>,
}

#[derive(Debug, Clone, Default)]
pub struct History {
    /// The tasks, in the order of their starts.
    pub runs: Vec<TaskRun>,
    pub waits: Vec<Wait>,
    pub agents: Vec<AgentLife>,
    pub end_ms: u64,
    /// The number of inputs that the master handled.
    pub steps: u64,
    /// The real time that the master took for them, and for the slowest.
    pub master_time: Duration,
    pub slowest_step: Duration,
}

impl History {
    /// Returns the first start of each job.
    pub fn starts(&self, jobs: &[Job]) -> Vec<Option<u64>> {
        let mut starts = vec![None; jobs.len()];
        for run in &self.runs {
            starts[run.job].get_or_insert(run.period.start);
        }
        starts
    }
}
