use proffer_proto::v1::{DurationInfo, TimeInfo, Unavailability};

use super::*;
use crate::testing::offer;

fn fail(avoidance: &mut AgentAvoidance, now: u64, agent_id: &str, times: u32) {
    for _ in 0..times {
        avoidance.record_running("w", agent_id);
        avoidance.record_failure(now, "w", agent_id);
    }
}

#[test]
fn a_workload_is_paused_with_backoff_while_it_runs_elsewhere() {
    let mut avoidance = AgentAvoidance::default();
    avoidance.record_running("w", "good");
    fail(&mut avoidance, 0, "bad", 2);
    assert_eq!(avoidance.suitability(0, "w", "bad"), Suitability::LastResort);
    assert_eq!(avoidance.suitability(0, "other", "bad"), Suitability::Preferred);
    assert_eq!(avoidance.recently_failed_agents(0, "w"), ["bad"]);
    assert_eq!(avoidance.next_expiry(0), Some(30_000));
    let mut now = 0;
    for period_ms in [30_000, 60_000, 120_000, 240_000, 480_000, 600_000, 600_000] {
        fail(&mut avoidance, now, "bad", 4);
        now += period_ms;
        assert_eq!(avoidance.paused_agents(now - 1, "w"), ["bad"]);
        assert_ne!(avoidance.suitability(now, "w", "bad"), Suitability::Paused);
    }
    avoidance.record_success("w", "bad");
    assert_eq!(avoidance.suitability(now - 1, "w", "bad"), Suitability::Preferred);
}

#[test]
fn a_workload_that_works_nowhere_is_not_paused() {
    for is_lost in [false, true] {
        let mut avoidance = AgentAvoidance::default();
        avoidance.record_running("w", "b");
        fail(&mut avoidance, 0, "a", 3);
        assert_eq!(avoidance.suitability(0, "w", "a"), Suitability::Paused);
        if is_lost {
            avoidance.forget_agent("b");
        } else {
            fail(&mut avoidance, 0, "b", 1);
        }
        assert_eq!(avoidance.suitability(0, "w", "a"), Suitability::LastResort);
        assert!(avoidance.paused_agents(0, "w").is_empty());
    }
}

#[test]
fn an_unresponsive_agent_is_avoided_with_backoff_until_it_responds() {
    let mut avoidance = AgentAvoidance::default();
    for (now, until) in [(0, 30_000), (10, 30_000), (30_000, 90_000)] {
        avoidance.record_unresponsive(now, "a");
        assert!(avoidance.is_unresponsive(until - 1, "a") && !avoidance.is_unresponsive(until, "a"));
    }
    avoidance.record_responsive("a");
    assert_eq!(avoidance.suitability(30_000, "w", "a"), Suitability::Preferred);
}

#[test]
fn an_agent_is_the_last_resort_if_its_maintenance_overlaps_the_run_time() {
    let mut offer = offer("o", "a", 1.0, 32.0, 1..=1);
    offer.unavailability = Some(Unavailability {
        start: TimeInfo {
            nanoseconds: 10_000_000_000,
        },
        duration: Some(DurationInfo {
            nanoseconds: 5_000_000_000,
        }),
    });
    for (now, seconds, last_resort) in [(0, 9, 0), (0, 10, 1), (12_000, 0, 1), (15_000, 60, 0)] {
        let tiers = AgentAvoidance::default().partition(now, "w", Duration::from_secs(seconds), [&offer]);
        assert_eq!(tiers.map(|offers| offers.len()), [1 - last_resort, last_resort]);
    }
}
