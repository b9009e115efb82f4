//! The replay of a job log on a cluster of equal agents.

use std::collections::BTreeMap;

use crate::metrics::Metrics;
use crate::reference::{self, Policy};
use crate::scenario::{Job, Scenario};
use crate::swf::Record;
use crate::world;

const RUN_MS_MIN: u64 = 500;
/// The least time between a job's end and its time limit, so that a busy machine does not get it killed.
const LIMIT_SLACK_MS: u64 = 2000;

#[derive(Debug, Clone, Copy)]
pub struct Replay {
    pub agents: u32,
    /// The CPUs of each agent.
    pub cpus: u32,
    pub roles: usize,
    /// The seconds of the log in one second of the replay.
    pub compression: u32,
}

impl Default for Replay {
    fn default() -> Self {
        Replay {
            agents: 8,
            cpus: 16,
            roles: 1,
            compression: 1,
        }
    }
}

impl Replay {
    pub fn capacity(&self) -> u32 {
        self.agents * self.cpus
    }

    /// Converts records, which must fit the cluster, to batch jobs. One that is wider than an agent becomes a gang of
    /// equal members. An unknown time limit is taken to be the run time.
    pub fn jobs(&self, records: &[Record]) -> Vec<Job> {
        let roles = self.assign_roles(records);
        let milliseconds = |seconds: f64| (seconds * 1000.0 / f64::from(self.compression)) as u64;
        let job = |record: &Record| {
            let submit_ms = milliseconds(record.submit_seconds - records[0].submit_seconds);
            let run_ms = milliseconds(record.run_seconds).max(RUN_MS_MIN);
            let limit_ms = milliseconds(record.limit_seconds.unwrap_or_default());
            let members = record.cpus.div_ceil(self.cpus);
            let role = format!("r{}", roles[&record.user]);
            Job {
                limit_ms: Some(limit_ms.max(run_ms + LIMIT_SLACK_MS)),
                members,
                ..Job::task(&role, submit_ms, record.cpus.div_ceil(members), run_ms)
            }
        };
        records.iter().map(job).collect()
    }

    /// Gives each user a role, so that the roles have about equal work.
    fn assign_roles(&self, records: &[Record]) -> BTreeMap<Option<u32>, usize> {
        let mut work = BTreeMap::new();
        for record in records {
            *work.entry(record.user).or_default() += record.run_seconds * f64::from(record.cpus);
        }
        let mut users: Vec<(Option<u32>, f64)> = work.into_iter().collect();
        users.sort_by(|a, b| b.1.total_cmp(&a.1));
        let mut loads = vec![0.0f64; self.roles];
        let assign = |(user, work)| {
            let role = (0..self.roles).min_by(|a, b| loads[*a].total_cmp(&loads[*b]));
            let role = role.expect("a role");
            loads[role] += work;
            (user, role)
        };
        users.into_iter().map(assign).collect()
    }

    pub fn reference(&self, policy: Policy, jobs: &[Job]) -> Metrics {
        let starts = reference::schedule(policy, jobs, &self.agent_sizes());
        Metrics::new(jobs, &starts, self.capacity())
    }

    /// Runs the jobs through the master in virtual time.
    ///
    /// # Errors
    /// The simulation failed, or a job had not started by the time that all could have run one after the other.
    pub fn simulate(&self, jobs: &[Job]) -> Result<Metrics, String> {
        let serial_ms: u64 = jobs.iter().map(|job| job.run_ms + 10_000).sum();
        let until_ms = jobs.last().map_or(0, |job| job.submit_ms) + serial_ms;
        let mut scenario = Scenario::new(self.agent_sizes(), jobs.to_vec(), until_ms);
        scenario.skips_idle_time = self.compression == 1;
        let history = world::run(&scenario)?;
        let starts = history.starts(jobs).into_iter().zip(jobs);
        let starts = starts.map(|(start, job)| start.ok_or_else(|| format!("a job never started: {job:?}")));
        let starts = starts.collect::<Result<Vec<u64>, String>>()?;
        Ok(Metrics::new(jobs, &starts, self.capacity()))
    }

    fn agent_sizes(&self) -> Vec<u32> {
        vec![self.cpus; self.agents as usize]
    }
}
