//! The workloads that the scheduler publishes to the masters, for the web UI and `proffer status`.
//!
//! A workload (`Subject` in the protocol) is a summary of one job. It omits the details that need the permission
//! `read`; the job's page gets those from the scheduler's API.

use std::time::{Duration, Instant};

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use proffer_proto::internal::workload_secrets;
use proffer_proto::v1::TimeInfo;
use proffer_proto::v1::scheduler::Subject;
use proffer_proto::v1::scheduler::subject::{Condition, Figure};
use proffer_sdk::Publisher;

use crate::Millis;
use crate::queue::{Failure, Overview, Queue};
use crate::status::{JobStatus, RunState};

const KIND: &str = "batch";

/// The minimum interval between publications.
const INTERVAL: Duration = Duration::from_secs(1);

/// The interval if the queue has not changed. Publishing is still needed, because old failures expire.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);

/// Publications take at most one part in this many of the event loop's time, however many jobs there are.
const PAUSE_FACTOR: u32 = 20;

#[derive(Debug, Default)]
pub(crate) struct WebUi {
    published: Option<Instant>,
    /// The time that the last publication took.
    cost: Duration,
    /// True if the queue has changed since the last publication.
    pub(crate) is_stale: bool,
}

impl WebUi {
    /// Publishes all jobs, if that is due.
    pub(crate) fn publish(&mut self, now: Millis, queue: &Queue, publisher: &Publisher) {
        let interval = if self.is_stale { INTERVAL } else { IDLE_INTERVAL };
        if self
            .published
            .is_none_or(|at| at.elapsed() >= interval.max(self.cost * PAUSE_FACTOR).min(IDLE_INTERVAL))
        {
            let started = Instant::now();
            publisher.publish_all(KIND, queue.overviews(now).map(|job| workload(&job)));
            self.cost = started.elapsed();
            self.published = Some(Instant::now());
            self.is_stale = false;
        }
    }
}

pub(crate) fn workload(job: &Overview<'_>) -> Subject {
    let (mut name, mut segment, run) = (job.id.name.clone(), job.id.name.clone(), job.run.as_ref());
    // The name and the path must select the job for every viewer.
    if job.is_name_shared {
        name = job.id.to_string();
        segment = format!("{}%2F{segment}", utf8_percent_encode(&job.id.team, NON_ALPHANUMERIC));
    }
    let id = |run: &JobStatus| format!("{name}.{}", run.run.unwrap_or(0));
    let state = run.map_or(RunState::Scheduled, |run| run.state);
    let (condition, phrase) = match state {
        RunState::Scheduled => (Condition::Good, "is scheduled"),
        RunState::Waiting => (Condition::Changing, "is waiting"),
        RunState::Running => (Condition::Changing, "is running"),
        RunState::Cancelling => (Condition::Changing, "is being cancelled"),
        RunState::Succeeded => (Condition::Good, "has succeeded"),
        RunState::Failed => (Condition::Away, "has failed"),
        RunState::Cancelled => (Condition::Away, "was cancelled"),
    };
    let pause = if job.is_paused { " The schedule is paused." } else { "" };
    let summary = Subject {
        kind: KIND.to_owned(),
        name: name.clone(),
        role: Some(job.role.to_owned()),
        condition: Some(condition.into()),
        state: Some(state.to_string()),
        text: Some(format!("{} {phrase}.{pause}", run.map_or_else(|| name.clone(), id))),
        since: run.and_then(|run| run.finished_ms).map(time),
        figures: metrics(job),
        path: Some(format!("/v1/jobs/{segment}")),
        ..Subject::default()
    };
    let summary = workload_secrets::declare(summary, job.secrets.iter().copied());
    if let Some(reason) = job.stop_reason {
        return Subject {
            condition: Some(Condition::Troubled.into()),
            text: Some(format!("The schedule {name} is stopped.")),
            since: None,
            finding: Some("batch-stopped".to_owned()),
            reason: Some(format!("Its owner may no longer run it: {reason}.")),
            ..summary
        };
    }
    match &job.failure {
        Some(failure) => Subject {
            condition: Some(Condition::Troubled.into()),
            text: Some(format!("{} has failed.", id(&failure.run))),
            since: failure.run.finished_ms.map(time),
            finding: Some("batch-failed".to_owned()),
            reason: reason(failure),
            ..summary
        },
        None if job.is_waiting() => Subject {
            finding: Some("batch-waiting".to_owned()),
            reason: Some("None of its tasks is running.".to_owned()),
            ..summary
        },
        None => summary,
    }
}

fn reason(failure: &Failure<'_>) -> Option<String> {
    let (step, cause, count) = failure.largest_group?;
    let plural = if count == 1 { "" } else { "s" };
    Some(format!("{count} task{plural} of the step {step}: {cause}."))
}

fn metrics(job: &Overview<'_>) -> Vec<Figure> {
    let of_run = job.run.iter().flat_map(|run| {
        [
            ("tasks", run.tasks.total),
            ("done", run.tasks.done()),
            ("running", run.tasks.running),
            ("failed", run.tasks.failed + run.tasks.unknown),
            ("run", run.run.unwrap_or(0)),
        ]
    });
    let of_schedule = [
        ("scheduled", job.has_schedule.then_some(1)),
        ("next-run-ms", job.next_ms.map(Millis::cast_unsigned)),
        ("failed-run", job.failure.as_ref().and_then(|failure| failure.run.run)),
    ];
    let of_schedule = of_schedule.into_iter().filter_map(|(name, value)| Some((name, value?)));
    let metric = |(name, value): (&str, u64)| Figure {
        name: name.to_owned(),
        value: value as f64,
        unit: None,
    };
    of_run.chain(of_schedule).map(metric).collect()
}

fn time(time: Millis) -> TimeInfo {
    TimeInfo {
        nanoseconds: time.saturating_mul(1_000_000),
    }
}
