//! Starts and stops the monitors of each job's current attempt (execution): status polling, TCP probes of the workers'
//! hosts, and the check that the job's snapshots are visible on the scheduler's host.

use proffer_sdk::Context;
use proffer_sdk::proto::v1::TaskState;

use super::event_loop::{Message, Streaming};
use super::job::Job;
use super::monitors::{self, Monitor};
use super::record::{Millis, Worker};
use super::worker::WorkerClient;

/// If a task is still running this long after it was killed, its agent is considered unresponsive.
const KILL_TIMEOUT_MS: Millis = 1_000;

#[derive(Debug)]
pub(super) struct AttemptMonitors {
    attempt: u64,
    _status: Monitor,
    hosts: Option<Monitor>,
    snapshot: Option<Monitor>,
    savepoint: Option<Monitor>,
}

impl Streaming {
    /// Starts or stops a job's monitors to match its current attempt, and schedules the placement of waiting jobs.
    pub(super) fn update_monitors(&mut self, context: &mut Context<Message>, name: &str) {
        let now = self.now();
        let Some(job) = self.jobs.get(name) else { return };
        let Some((attempt, client)) = job.attempt().zip(self.coordinator_client(name)) else {
            self.monitors.remove(name);
            return self.schedule_placement(context);
        };
        let (number, sender) = (attempt.number, context.sender());
        let existing = self.monitors.remove(name).filter(|existing| existing.attempt == number);
        let mut monitors = existing.unwrap_or_else(|| AttemptMonitors {
            attempt: number,
            _status: monitors::poll_status(name.to_owned(), client.clone(), sender.clone()),
            hosts: None,
            snapshot: None,
            savepoint: None,
        });
        if monitors.savepoint.is_none() && job.needs_savepoint_as_proof() {
            // After a failure, the change is proven at the end of the epoch.
            monitors.savepoint = Some(Monitor::from_iter([async move { drop(client.savepoint().await) }]));
        }
        if !job.needs_probes(now) {
            monitors.hosts = None;
        } else if monitors.hosts.is_none() {
            let addresses = attempt.workers.iter().map(Worker::address).collect();
            monitors.hosts = Some(monitors::probe_hosts(
                name.to_owned(),
                number,
                addresses,
                sender.clone(),
            ));
        }
        if monitors.snapshot.is_none() && job.snapshot_of_one_host().is_some() {
            let store = job.record().spec().store.as_ref().unwrap_or(&self.config.store);
            let id = self.store.id(name);
            monitors.snapshot = Some(monitors::check_snapshot_visible(
                name.to_owned(),
                number,
                store,
                id,
                attempt.workers[0].address(),
                sender,
            ));
        }
        self.monitors.insert(name.to_owned(), monitors);
        self.schedule_placement(context);
    }

    pub(super) fn coordinator_client(&self, name: &str) -> Option<WorkerClient> {
        let attempt = self.jobs.get(name)?.attempt()?;
        Some(WorkerClient {
            address: attempt.workers.first()?.address(),
            token: attempt.token.clone(),
        })
    }

    /// Called when the resources for an attempt did not become free. Temporarily excludes the agents on which tasks of
    /// an earlier attempt have not terminated.
    pub(super) fn exclude_stuck_agents(&mut self, context: &Context<Message>, name: &str) {
        let now = self.now();
        let Some(attempt) = self.jobs.get(name).and_then(Job::attempt) else {
            return;
        };
        if now.saturating_sub(attempt.at_ms) < KILL_TIMEOUT_MS {
            return;
        }
        let is_current = |task_id: &str| attempt.workers.iter().any(|worker| worker.task_id == task_id);
        let belongs_to_job = |task_id: &str| task_id.split('.').next() == Some(name);
        let tasks = context.tasks().iter();
        // The master does not know a `TASK_UNKNOWN` task, so there is no termination to wait for.
        let stuck = tasks.filter(|task| task.state != TaskState::TaskUnknown);
        let stuck = stuck.filter(|task| belongs_to_job(&task.task_id.value) && !is_current(&task.task_id.value));
        for agent_id in stuck.filter_map(|task| task.agent_id.as_ref()) {
            let agent_id = &agent_id.value;
            tracing::warn!(
                job = name,
                agent_id,
                "agent has not carried out a kill request; temporarily placing jobs on other agents"
            );
            self.avoidance.record_unresponsive(now, agent_id);
        }
    }
}
