//! Looks after the workers of jobs: asks how they do, whether their hosts answer, and whether their snapshots can be found.

use proffer_sdk::Context;
use proffer_sdk::proto::v1::TaskState;

use super::follow::{self, Follower};
use super::framework::{Message, Streaming};
use super::job::Job;
use super::record::{Millis, Worker};
use super::worker::Contact;

/// Tasks that were to end so long ago and have not show that their agent does nothing.
const KILL_MS: Millis = 1_000;

/// Who looks after the workers of an attempt.
#[derive(Debug)]
pub(super) struct Attended {
    attempt: u64,
    _status: Follower,
    hosts: Option<Follower>,
    snapshot: Option<Follower>,
}

impl Streaming {
    /// Has the workers of a job looked after, and places looked for.
    pub(super) fn attend(&mut self, context: &mut Context<Message>, name: &str) {
        let now = self.now();
        let Some(job) = self.jobs.get(name) else { return };
        let Some((attempt, contact)) = job.attempt().zip(self.contact(name)) else {
            self.attended.remove(name);
            return self.place_soon(context);
        };
        let (number, sender) = (attempt.number, context.sender());
        let known = self.attended.remove(name).filter(|known| known.attempt == number);
        let mut attended = known.unwrap_or_else(|| Attended {
            attempt: number,
            _status: follow::worker(name.to_owned(), contact, sender.clone()),
            hosts: None,
            snapshot: None,
        });
        if !job.is_doubtful(now) {
            attended.hosts = None;
        } else if attended.hosts.is_none() {
            let addresses = attempt.workers.iter().map(Worker::address).collect();
            attended.hosts = Some(follow::hosts(name.to_owned(), number, addresses, sender.clone()));
        }
        if attended.snapshot.is_none() && job.snapshot_of_one_host().is_some() {
            let store = job.record().spec().store.as_ref().unwrap_or(&self.config.store);
            let id = self.store.id(name);
            attended.snapshot = Some(follow::snapshot(name.to_owned(), number, store, id, sender));
        }
        self.attended.insert(name.to_owned(), attended);
        self.place_soon(context);
    }

    pub(super) fn contact(&self, name: &str) -> Option<Contact> {
        let attempt = self.jobs.get(name)?.attempt()?;
        Some(Contact {
            address: attempt.workers.first()?.address(),
            token: attempt.token.clone(),
        })
    }

    /// There was no room for an attempt. Where that is because tasks of an earlier one do not end, nothing is to go to their agents
    /// for a while.
    pub(super) fn notice_undead(&mut self, context: &Context<Message>, name: &str) {
        let now = self.now();
        let Some(attempt) = self.jobs.get(name).and_then(Job::attempt) else {
            return;
        };
        if now.saturating_sub(attempt.at_ms) < KILL_MS {
            return;
        }
        let present = |task_id: &str| attempt.workers.iter().any(|worker| worker.task_id == task_id);
        let of_job = |task_id: &str| task_id.split('.').next() == Some(name);
        let tasks = context.tasks().iter();
        // Of what is unknown there is nothing left that could end.
        let left = tasks.filter(|task| task.state != TaskState::TaskUnknown);
        let left = left.filter(|task| of_job(&task.task_id.value) && !present(&task.task_id.value));
        for agent_id in left.filter_map(|task| task.agent_id.as_ref()) {
            let agent_id = &agent_id.value;
            tracing::warn!(
                job = name,
                agent_id,
                "agent does not end tasks, so jobs go elsewhere for a while"
            );
            self.silent.notice(now, agent_id);
        }
    }
}
