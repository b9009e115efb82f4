//! Tests of the deadlines of changes, and of the effects of a job's state on its size.

use proffer_control_api::changes::ChangeState;
use serde_json::json;

use super::*;
use crate::scheduler::draft::Draft;
use crate::scheduler::request::{Action, Request};
use crate::scheduler::script::Plans;

const MIB: u64 = 1 << 20;

impl Script {
    /// A job that has published a snapshot.
    fn working(fields: &str) -> Self {
        let mut script = Self::new(fields);
        script.happens(0, "places 0");
        script.job.commit_entry.manifest = Some("job/attempt-1/1.json".to_owned());
        script.publishes(0, 0);
        script
    }

    pub(super) fn publishes(&mut self, now: Millis, state_bytes: u64) {
        let need = 2 * state_bytes / self.job.placements().len() as u64;
        let diagnostics =
            json!({"readiness": {"has_published": true, "is_working": true}, "memory_need": {"bytes": need}});
        self.job
            .on_diagnostics(self.attempt(), serde_json::from_value(diagnostics).unwrap());
        let mut status = status(self.attempt());
        status.vertices.push(Vertex {
            state_bytes,
            ..Vertex::default()
        });
        self.job.record_status(now, status, &mut Vec::new());
    }

    fn requests(&mut self, now: Millis, action: Action) {
        let current = self.job.before_change(now);
        let draft = Draft::new(Some(&current), &Request::new("job", action), &mut Plans::default(), now).unwrap();
        self.job.replace(now, draft.job, draft.facts, false, &mut Vec::new());
    }

    fn is_rolled_back_at(&mut self, now: Millis) -> bool {
        self.job.judge(now, &mut Vec::new());
        let Some((reason, trial, fallback)) = self.job.due_rollback() else {
            return false;
        };
        let mut stored = self.job.stored();
        stored.restore(fallback, &reason, now);
        let is_fenced = self.attempt() > trial.after_attempt;
        self.job
            .on_rolled_back(now, stored, ScriptFacts::default(), is_fenced, &mut Vec::new());
        true
    }
}

#[test]
fn a_blocked_change_has_a_deadline_and_a_slow_one_has_none() {
    for (event, is_blocked) in [
        ("restores", true),
        ("starts 1", true),
        ("starts 2", false),
        ("rebuilds", false),
    ] {
        let mut script = Script::working("workers: 1");
        script.requests(0, Action::Restart(None));
        script.happens(0, "stopped");
        script.happens(0, event);
        assert!(!script.is_rolled_back_at(0) && !script.is_rolled_back_at(29_999));
        assert_eq!(
            script.is_rolled_back_at(if is_blocked { 30_000 } else { 86_400_000 }),
            is_blocked,
            "{event}"
        );
    }
}

#[test]
fn a_change_has_no_deadline_while_its_job_is_held() {
    let mut script = Script::working("workers: 1");
    script.requests(0, Action::Restart(None));
    script.happens(0, "stopped");
    script.job.is_held = true;
    assert!(!script.is_rolled_back_at(0) && !script.is_rolled_back_at(60_000));
    script.job.is_held = false;
    assert!(!script.is_rolled_back_at(60_000) && script.is_rolled_back_at(90_000));
}

#[test]
fn an_update_without_room_is_withdrawn_while_the_old_workers_run() {
    let mut script = Script::working("cpus: 1");
    let larger = JobSpec {
        cpus: 2.0,
        ..script.job.record.spec().clone()
    };
    script.requests(0, Action::Update(Box::new(larger.into())));
    for now in [0, 5_000, 599_999, 600_000] {
        script.publishes(now, 0);
        assert_eq!(script.is_rolled_back_at(now), now == 600_000);
        assert_eq!((script.job.phase(), script.attempt()), (JobPhase::Running, 1));
    }
    assert_eq!(
        (script.job.record.spec().cpus, script.job.verdict().state),
        (1.0, ChangeState::Done)
    );
}

#[test]
fn the_repair_of_a_failing_job_is_not_undone() {
    let mut script = Script::working("workers: 1");
    script.happens(0, "failed 0 71");
    script.job.commit_entry.manifest = Some("job/attempt-1/1.json".to_owned());
    script.requests(0, Action::Restart(None));
    assert!(script.job.rollout.fallback().is_none());
}

#[test]
fn only_a_published_snapshot_resets_the_failures_and_the_age_of_the_snapshot() {
    let mut script = Script::working("restart: {failures_max: 3}");
    script.happens(60_000, "failed 0 71");
    assert!(!script.job.wants_early_snapshot());
    script.happens(61_000, "runs");
    assert_eq!(script.job.status().unwrap().committed_age_ms, 61_000);

    script.happens(120_000, "failed 0 71");
    script.happens(121_000, "places 0");
    script.happens(121_000, "runs");
    assert_eq!(script.job.unresolved_failures(), 2);
    script.publishes(122_000, 0);
    assert_eq!(script.job.status().unwrap().committed_age_ms, 0);
    script.happens(180_000, "failed 0 71");
    assert_eq!(script.job.unresolved_failures(), 1);
}

/// The autoscaler's first decision for a quiet job within ten minutes.
fn decision(script: &mut Script, start: Millis, state_bytes: u64) -> Option<usize> {
    (start..start + 600_000).step_by(1_000).find_map(|now| {
        script.publishes(now, state_bytes);
        script.job.autoscale(now)
    })
}

#[test]
fn the_state_sets_the_fewest_workers_of_a_quiet_job() {
    for (mebibytes, expected) in [(0, Some(1)), (96, Some(3)), (150, None), (210, Some(6)), (900, Some(8))] {
        let mut script = Script::working("mem: 128, workers: 4, workers_min: 1, workers_max: 8");
        assert_eq!(decision(&mut script, 0, mebibytes * MIB), expected, "{mebibytes} MiB");
    }
}

#[test]
fn an_automatic_rescale_that_fails_is_undone_and_not_repeated_soon() {
    let mut script = Script::working("workers: 2, workers_min: 1");
    script.requests(0, Action::Autoscale(1));
    script.happens(0, "stopped");
    script.happens(0, "failed 0 65");
    assert!(script.is_rolled_back_at(0));
    assert_eq!((script.job.record.workers, script.job.record.versions.version), (2, 1));

    script.happens(0, "places 0");
    assert_eq!(decision(&mut script, 0, 0), None);
    assert_eq!(decision(&mut script, 3_600_000, 0), Some(1));
}

#[test]
fn a_blocked_drain_fails_with_its_cause_and_a_stop_interrupts_it() {
    let mut script = Script::working("workers: 1");
    script.requests(0, Action::Drain);
    let mut verdict_at = |now, rows_in_per_s| {
        let mut status = status(1);
        status.vertices.push(Vertex {
            rows_in_per_s,
            ..Vertex::default()
        });
        status.troubles.push(WorkerProblem {
            worker: 0,
            place: "s".to_owned(),
            text: "no partition".to_owned(),
            since_ms: 0,
        });
        script.job.record_status(now, status, &mut Vec::new());
        script.job.judge(now, &mut Vec::new());
        script.job.rollout.changes.iter().next_back().unwrap().verdict.clone()
    };
    assert!(verdict_at(0, 1.0).is_pending() && verdict_at(60_000, 0.0).is_pending());
    let verdict = verdict_at(90_000, 0.0);
    assert!(
        verdict.state == ChangeState::Failed && verdict.reason.contains("s: no partition"),
        "{verdict:?}"
    );

    script.requests(90_000, Action::Stop);
    script.publishes(100_000, 0);
    script.job.tick(100_000, &mut Vec::new());
    assert_eq!(script.job.record.outcome, Some(Outcome::Stopped));
}
