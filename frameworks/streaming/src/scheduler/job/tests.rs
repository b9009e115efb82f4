//! Transcript tests of the job state machine. Each script line is a time in milliseconds and an event.

mod changes;
mod locality;

use std::fmt::Write as _;

use super::*;
use crate::assignment::{Ended, Savepoint};
use crate::report::{Phase, Vertex, WorkerProblem};
use crate::scheduler::record::StartPoint;
use crate::scheduler::record::Worker;
use crate::scheduler::spec::JobSpec;

/// The delay before worker 0 is reported as unresponsive.
const TIME_TO_TELL: Millis = 2_000;

/// A job with one worker on each of the agents `a0`, `a1` and so on.
struct Script {
    job: Job,
    told: String,
}

fn place(index: usize) -> Placement {
    Placement {
        offer_ids: Vec::new(),
        agent_id: format!("a{index}").as_str().into(),
        hostname: format!("a{index}"),
        resources: Vec::new(),
        ports: vec![7],
    }
}

fn status(attempt: u64) -> Box<Status> {
    Box::new(Status {
        job: "job".to_owned(),
        attempt,
        index: 0,
        phase: Phase::Running,
        workers: 1,
        alive: 1,
        epoch: 1,
        committed: 0,
        committed_age_ms: 0,
        snapshot: None,
        savepoints: Vec::new(),
        vertices: Vec::new(),
        troubles: Vec::new(),
        memory_bytes: 0,
    })
}

impl Script {
    fn new(more: &str) -> Self {
        let spec = JobSpec::from_yaml(&format!("{{name: job, program: [x], {more}}}")).unwrap();
        Self {
            job: Job::new(Record::new(spec, 1, 0), 0),
            told: String::new(),
        }
    }

    fn attempt(&self) -> u64 {
        self.job.record().attempt.as_ref().map_or(0, |attempt| attempt.number)
    }

    /// Applies an event.
    fn happens(&mut self, now: Millis, event: &str) {
        let mut effects = Vec::new();
        let words: Vec<&str> = event.split(' ').collect();
        let task = |index: &str, attempt: u64| format!("t{index}.{attempt}");
        let attempt = self.attempt();
        let job = &mut self.job;
        let mut current = CommitEntry {
            attempt,
            ..job.commit_entry().clone()
        };
        match words[..] {
            ["runs"] => job.on_status(now, status(attempt), &mut effects),
            ["publishes"] => self.publishes(now, 0),
            ["starts", alive] => {
                let mut status = status(attempt);
                let alive = alive.parse().unwrap();
                (status.phase, status.workers, status.alive) = (Phase::Starting, 2, alive);
                job.on_status(now, status, &mut effects);
            }
            ["restores"] => {
                let mut status = status(attempt);
                status.phase = Phase::Starting;
                status.troubles.push(WorkerProblem {
                    worker: 0,
                    place: "restore".to_owned(),
                    text: String::new(),
                    since_ms: 0,
                });
                job.on_status(now, status, &mut effects);
            }
            ["busy"] | ["rebuilds"] => {
                let mut status = status(attempt);
                status.vertices.push(Vertex {
                    busy: 1.0,
                    ..Vertex::default()
                });
                let progress = (event == "rebuilds").then(|| WorkerProblem {
                    worker: 0,
                    place: String::new(),
                    text: String::new(),
                    since_ms: 0,
                });
                if let Some(active) = job.active_mut(attempt) {
                    active.progress = progress.into_iter().collect();
                }
                job.on_status(now, status, &mut effects);
            }
            ["paused", pause] => job.extend_timeouts(now, pause.parse().unwrap()),
            ["task", index] => job.on_task_event(now, &task(index, attempt), TaskEvent::Running, &mut effects),
            ["failed", index, code] => {
                let failure = Failure::exited(code.parse().unwrap(), code);
                job.on_task_event(now, &task(index, attempt), TaskEvent::Lost(failure), &mut effects);
            }
            ["lost", index] => {
                let failure = Failure::new(Fault::Agent, "lost");
                job.on_task_event(now, &task(index, attempt), TaskEvent::Lost(failure), &mut effects);
            }
            ["no-room", index] => job.on_task_event(now, &task(index, attempt), TaskEvent::NOT_LAUNCHED, &mut effects),
            ["done", index] => job.on_task_event(now, &task(index, attempt), TaskEvent::Done, &mut effects),
            ["host", index, answer] => {
                let probe = match answer {
                    "answers" => ProbeResult::Answered,
                    "silent" => ProbeResult::Silent,
                    why => ProbeResult::Impossible(why.to_owned()),
                };
                job.on_probe(attempt, index.parse().unwrap(), probe);
            }
            ["leaves", agent] => job.set_draining(now, agent, true, &mut effects),
            ["commits"] => {
                current.epoch += 1;
                job.on_commit(now, current, &mut effects);
            }
            ["stopped"] => {
                current.ended = Some(Ended::Savepoint);
                job.on_commit(now, current, &mut effects);
            }
            ["finished"] => {
                current.ended = Some(Ended::Finished);
                job.on_commit(now, current, &mut effects);
            }
            ["workers", workers] => {
                let mut record = job.record().clone();
                record.workers = workers.parse().unwrap();
                job.changed(now, record, &mut effects);
            }
            ["restart"] => {
                let mut record = job.record().clone();
                record.versions.program_version += 1;
                job.changed(now, record, &mut effects);
            }
            ["drain"] => {
                let mut record = job.record().clone();
                record.set_desired_state(DesiredState::Drain);
                job.changed(now, record, &mut effects);
            }
            ["tick"] => job.tick(now, &mut effects),
            // One placement for each worker, each on a new agent.
            ["places", first] => {
                let first: usize = first.parse().unwrap();
                match job.placement_need(now) {
                    PlacementNeed::More { kept, missing } => {
                        let places = kept.into_iter().chain((first..first + missing).map(place)).collect();
                        job.move_to(now, places, &mut effects);
                    }
                    PlacementNeed::Places { most, .. } => self.launch(now, (first..first + most).map(place).collect()),
                    other => panic!("it needs {other:?}"),
                }
            }
            _ => panic!("{event}"),
        }
        for effect in effects {
            let _ = match effect {
                Effect::SAVE_RECORD => continue,
                Effect::Kill(tasks) => write!(self.told, " kill({})", tasks.join(" ")),
                Effect::Silent(agents) => write!(self.told, " silent({})", agents.join(" ")),
                Effect::Stop(mode) => write!(self.told, " stop({mode:?})"),
            };
        }
        if let PlacementNeed::These(places) = self.job.placement_need(now) {
            self.launch(now, places);
        }
    }

    fn launch(&mut self, now: Millis, places: Vec<Placement>) {
        let number = self.attempt() + 1;
        let worker = |(index, place): (usize, &Placement)| Worker {
            task_id: format!("t{index}.{number}"),
            agent_id: place.agent_id.value.clone(),
            host: place.hostname.clone(),
            port: 7,
        };
        let attempt = Attempt {
            number,
            program_version: self.job.record().versions.program_version,
            token: String::new(),
            at_ms: now,
            workers: places.iter().enumerate().map(worker).collect(),
            over: false,
        };
        let agents: Vec<&str> = places.iter().map(|place| place.agent_id.value.as_str()).collect();
        let _ = write!(self.told, " launch({})", agents.join(" "));
        let record = self.job.record_with_attempt(attempt);
        let current = CommitEntry {
            attempt: number,
            ..CommitEntry::default()
        };
        self.job.on_launched(now, record, current, places);
    }
}

/// Runs a script and compares the job's effects after each line.
fn check(spec: &str, script: &str) {
    let mut played = Script::new(spec);
    for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (event, expected) = line.split_once(" =>").unwrap_or((line, ""));
        let (now, event) = event.split_once(' ').unwrap();
        played.told.clear();
        played.happens(now.parse().unwrap(), event.trim());
        let (told, phase) = (played.told.trim(), played.job.phase());
        assert_eq!(told, expected.trim(), "at `{line}`, where it is {phase:?}");
    }
}

#[test]
fn an_external_failure_restarts_at_once_on_the_same_agents() {
    check(
        "workers: 3",
        "0 places 0          => launch(a0 a1 a2)
         10 runs
         500 failed 1 75     => kill(t0.1 t2.1) launch(a0 a1 a2)
         510 runs
         600 failed 1 75     => kill(t0.2 t2.2) launch(a0 a1 a2)
         700 runs
         800 lost 2          => kill(t0.3 t1.3)
         801 places 3        => launch(a3 a4 a5)
         900 no-room 0       => kill(t1.4 t2.4)
         901 places 6        => launch(a6 a7 a8)",
    );
}

#[test]
fn a_job_is_placed_again_if_it_cannot_start_or_fails_twice() {
    check(
        "workers: 1, restart: {backoff_ms: 1, backoff_max_ms: 1}",
        "0 places 0          => launch(a0)
         10 failed 0 71
         20 places 1         => launch(a1)
         30 publishes
         20000 failed 0 71   => launch(a1)
         20010 runs
         20020 failed 0 71
         20030 tick
         20040 places 2      => launch(a2)",
    );
}

#[test]
fn a_job_that_had_to_return_to_a_draining_agent_runs_until_it_can_move() {
    check(
        "workers: 1",
        "0 places 0          => launch(a0)
         10 runs
         20 leaves a0
         3050 runs           => stop(Savepoint)
         3070 stopped        => kill(t0.1)
         5000 places 0       => launch(a0)
         5010 runs
         60000 runs
         60010 places 1      => stop(Savepoint)
         60020 stopped       => kill(t0.2) launch(a1)",
    );
}

#[test]
fn new_workers_are_placed_before_the_job_stops() {
    check(
        "workers: 2",
        "0 places 0          => launch(a0 a1)
         10 runs
         20 workers 4
         8990 runs
         9000 tick
         9001 places 2       => stop(Savepoint)
         10001 tick          => stop(Savepoint)
         10100 stopped       => kill(t0.1 t1.1) launch(a0 a1 a2 a3)
         10200 runs
         10300 workers 1     => stop(Savepoint)
         10400 stopped       => kill(t0.2 t1.2 t2.2 t3.2) launch(a0)",
    );
}

#[test]
fn a_job_leaves_a_draining_agent_after_a_savepoint() {
    check(
        "workers: 2",
        "0 places 0          => launch(a0 a1)
         10 runs
         20 leaves a0
         30 places 2         => stop(Savepoint)
         40 stopped          => kill(t0.1 t1.1) launch(a1 a2)
         50 runs
         60 leaves a1
         3050 runs
         3060 tick           => stop(Savepoint)
         3070 stopped        => kill(t0.2 t1.2)
         3071 places 4       => launch(a4 a5)",
    );
}

#[test]
fn a_job_that_does_not_stop_goes_on_from_its_last_snapshot() {
    check(
        "workers: 1",
        "0 places 0          => launch(a0)
         10 runs
         20 restart          => stop(Savepoint)
         9900 runs
         10020 tick          => kill(t0.1) launch(a0)
         10030 runs
         10040 drain         => stop(Drain)
         10050 failed 0 75   => launch(a0)
         10060 runs          => stop(Drain)
         10070 done 0
         10080 finished",
    );
}

#[test]
fn a_timeout_or_an_unexplained_exit_ends_an_attempt() {
    check(
        "workers: 1, silence_ms: 2000",
        "0 places 0          => launch(a0)
         10 runs
         2009 tick
         2010 tick           => kill(t0.1) launch(a0)
         2020 runs
         2030 done 0
         7029 tick
         7030 tick           => launch(a0)",
    );
}

#[test]
fn workers_that_do_not_connect_are_replaced_with_a_growing_timeout() {
    check(
        "workers: 2, silence_ms: 2000",
        "0 places 0          => launch(a0 a1)
         10 task 0
         5000 tick
         5010 task 1
         7000 starts 1
         7009 tick
         7010 tick           => kill(t0.1 t1.1) launch(a0 a1)
         7020 task 0
         7030 task 1
         10500 starts 1
         11029 tick
         11030 starts 2
         12000 tick
         13029 tick
         13030 tick          => kill(t0.2 t1.2)",
    );
}

#[test]
fn a_slow_connect_extends_later_timeouts() {
    check(
        "workers: 2, silence_ms: 2000",
        "0 places 0          => launch(a0 a1)
         0 task 0
         0 task 1
         1900 starts 2
         2000 runs
         3000 failed 1 75    => kill(t0.1) launch(a0 a1)
         3000 task 0
         3000 task 1
         6799 tick
         6800 tick           => kill(t0.2 t1.2) launch(a0 a1)",
    );
}

#[test]
fn a_job_leaves_the_agent_that_was_lost_and_stays_where_only_a_worker_was_stopped() {
    check(
        "workers: 2",
        "0 places 0          => launch(a0 a1)
         10 runs
         1100 host 0 silent
         1100 host 1 answers
         3009 tick
         3010 tick           => silent(a0) kill(t0.1 t1.1)
         3020 places 2       => launch(a2 a3)
         3100 runs
         4200 host 0 answers
         4200 host 1 answers
         12099 tick
         12100 tick          => kill(t0.2 t1.2) launch(a2 a3)",
    );
}

#[test]
fn a_pause_of_the_scheduler_extends_timeouts() {
    check(
        "workers: 1, silence_ms: 2000",
        "0 places 0          => launch(a0)
         10 task 0
         5000 paused 4900
         6909 tick
         6909 runs
         7000 tick
         60000 paused 52900
         61808 tick
         61809 tick          => kill(t0.1) launch(a0)",
    );
}

#[test]
fn a_job_that_waits_for_its_store_does_so_until_it_is_changed() {
    check(
        "workers: 1",
        "0 places 0          => launch(a0)
         10 restores
         900000 restores
         900010 tick
         900020 restart      => kill(t0.1)
         900030 places 0     => launch(a0)",
    );
}

#[test]
fn an_unconfirmed_launch_times_out_sooner_on_an_unresponsive_host() {
    check(
        "workers: 2",
        "0 places 0          => launch(a0 a1)
         20 task 0
         1000 host 0 answers
         1000 host 1 silent
         2999 tick
         3000 tick           => silent(a1) kill(t0.1 t1.1)
         3010 places 2       => launch(a2 a3)
         3020 host 0 answers
         3020 host 1 answers
         21009 tick
         21010 tick          => silent(a2 a3) kill(t0.2 t1.2)",
    );
    // A task that is still fetching artifacts is alive.
    check(
        "workers: 1, artifacts: [{uri: 'http://host/program'}]",
        "0 places 0          => launch(a0)
         1000 host 0 answers
         500000 tick
         500010 host 0 silent
         500020 tick         => silent(a0) kill(t0.1)",
    );
}

#[test]
fn an_unreachable_job_keeps_running_and_reports_it() {
    let mut script = Script::new("workers: 1");
    for event in ["places 0", "task 0", "host 0 unknown-name"] {
        script.happens(0, event);
    }
    script.told.clear();
    script.happens(TIME_TO_TELL, "tick");
    let trouble = script.job.problem().unwrap();
    assert_eq!(
        trouble,
        "failed to fetch the job's status from worker 0 at a0:7: unknown-name"
    );
    script.happens(100_000, "tick");
    assert_eq!((script.told.as_str(), script.job.phase()), ("", JobPhase::Starting));
    // Its commits show that it makes progress.
    script.happens(100_001, "commits");
    script.happens(200_000, "tick");
    assert_eq!((script.told.as_str(), script.job.phase()), ("", JobPhase::Running));
    script.happens(200_001, "runs");
    assert_eq!(script.job.problem(), None);
}

#[test]
fn an_attempt_starts_from_the_requested_point() {
    let mut script = Script::new("workers: 1");
    let savepoint = Savepoint {
        epoch: 4,
        manifest: "m4".to_owned(),
        at_ms: 0,
    };
    let current = CommitEntry {
        attempt: 9,
        epoch: 7,
        manifest: Some("m7".to_owned()),
        savepoints: vec![savepoint.clone()],
        ended: Some(Ended::Savepoint),
        totals: Vec::new(),
    };
    let mut begins = |begin: Option<StartPoint>| {
        script.job.record.begin = begin;
        match script.job.next_attempt(&current) {
            NextAttempt::GoesOn(next) => (
                next.attempt,
                next.epoch,
                next.manifest,
                next.savepoints.len(),
                next.ended,
            ),
            NextAttempt::HasEnded => panic!("it goes on"),
        }
    };
    assert_eq!(begins(None), (10, 7, Some("m7".to_owned()), 1, None));
    assert_eq!(begins(Some(StartPoint::WITHOUT_STATE)), (10, 0, None, 2, None));
    assert_eq!(
        begins(Some(StartPoint::Savepoint(savepoint))),
        (10, 4, Some("m4".to_owned()), 1, None)
    );
}

#[test]
fn a_job_is_autoscaled_only_after_its_migration() {
    let mut script = Script::new("workers_max: 4");
    script.happens(0, "places 0");
    let mut wanted_after = |seconds: std::ops::Range<Millis>, event| {
        seconds.for_each(|second| script.happens(second * 1_000, event));
        script.job.record().workers
    };
    assert_eq!(wanted_after(0..600, "rebuilds"), 1);
    assert_eq!(wanted_after(600..630, "busy"), 1);
    assert_eq!(wanted_after(630..640, "busy"), 2);
}

#[test]
fn a_change_interrupts_a_migration_however_long_the_epochs_are() {
    check(
        "epoch_ms: 3600000",
        "0 places 0          => launch(a0)
         600000 rebuilds
         600000 tick
         600000 restart      => stop(Savepoint)
         610000 rebuilds
         610000 tick         => kill(t0.1) launch(a0)",
    );
}

#[test]
fn a_migration_that_keeps_failing_fails_the_job_however_long_it_runs() {
    let mut script = Script::new("restart: {failures_max: 2}");
    script.happens(0, "places 0");
    for start in [0, 100_000] {
        script.happens(start, "rebuilds");
        script.happens(start + 60_000, "failed 0 71");
    }
    assert!(script.job.has_ended());
}
