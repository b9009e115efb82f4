//! Tests of the host that has a job's state.

use super::*;
use crate::report::{UNREADABLE_SNAPSHOT, UNSHARED_STORE, WorkerError};
use crate::scheduler::STORE;

/// Launches an attempt on the agents with these numbers.
fn launch(job: &mut Job, agents: &[usize]) {
    let entry = job.next_commit_entry(job.commit_entry()).unwrap();
    let worker = |agent: &usize| Worker {
        task_id: format!("t{agent}"),
        agent_id: format!("a{agent}"),
        host: format!("a{agent}"),
        port: 7,
    };
    let attempt = Attempt {
        number: entry.attempt,
        program_version: 1,
        at_ms: 0,
        workers: agents.iter().map(worker).collect(),
        token: String::new(),
        over: false,
    };
    job.on_launched(
        0,
        job.record_with_attempt(attempt),
        entry,
        agents.iter().copied().map(place).collect(),
    );
}

fn commit(job: &mut Job, store: &str) {
    let mut entry = job.commit_entry().clone();
    entry.epoch += 1;
    entry.manifest = Some(format!("job/attempt-{}/{}.json", entry.attempt, entry.epoch));
    job.on_commit(0, entry, &mut Vec::new());
    job.track_state_host(store, &mut Vec::new());
}

fn lose(job: &mut Job, task_id: &str, fault: Fault) {
    job.on_task_event(
        0,
        task_id,
        TaskEvent::Lost(Failure::new(fault, "lost")),
        &mut Vec::new(),
    );
}

fn report(job: &mut Job, text: &str) {
    let error = WorkerError {
        attempt: job.commit_entry().attempt,
        worker: 0,
        code: 65,
        text: text.to_owned(),
        at_ms: 0,
    };
    job.on_worker_error(0, &error, &mut Vec::new());
}

fn after_losing_its_host(store: &str) -> Job {
    let mut job = Script::new("").job;
    launch(&mut job, &[0]);
    commit(&mut job, store);
    lose(&mut job, "t0", Fault::Agent);
    job
}

#[test]
fn a_job_that_misses_its_snapshot_elsewhere_waits_for_its_host() {
    for exits_first in [false, true] {
        let mut job = after_losing_its_host("/srv/streams");
        assert_eq!(job.required_host(0), None);
        launch(&mut job, &[1]);
        if exits_first {
            lose(&mut job, "t1", Fault::PERMANENT);
        }
        report(&mut job, UNREADABLE_SNAPSHOT);
        assert_eq!(job.phase(), JobPhase::Waiting);
        assert_eq!(job.required_host(3_600_000), Some("a0"));

        // A snapshot that is missing there too is lost.
        launch(&mut job, &[0]);
        report(&mut job, UNREADABLE_SNAPSHOT);
        assert!(job.has_ended());
    }
}

#[test]
fn the_default_store_is_local_until_another_host_has_read_it() {
    let mut job = after_losing_its_host(STORE);
    let warning = |job: &Job| job.rollout().state_host.as_ref()?.warning();
    assert!(warning(&job).unwrap().contains("stays on a0"));
    assert_eq!(job.required_host(1_000), Some("a0"));
    assert_eq!(job.required_host(60_000), None);

    launch(&mut job, &[1]);
    commit(&mut job, STORE);
    assert_eq!(job.required_host(0), None);
    assert_eq!(warning(&job), None);
}

#[test]
fn workers_that_cannot_see_their_peers_files_move_to_one_host() {
    let mut job = Script::new("workers: 2").job;
    job.record.begin = Some(StartPoint::WITHOUT_STATE);
    job.propose_state_host("/srv/streams", "a0");
    launch(&mut job, &[0, 1]);
    report(&mut job, UNSHARED_STORE);
    assert_eq!(job.phase(), JobPhase::Waiting);
    assert_eq!(job.required_host(60_000), Some("a0"));
}
