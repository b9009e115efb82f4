use super::MasterFailure::{SessionLost, TimedOut, Unreachable};
use super::*;

const NO_LEADER: MasterFailure = MasterFailure::NotLeader(None);
const POLICIES: [SearchPolicy; 2] = [SearchPolicy::LOW_LATENCY, SearchPolicy::LOW_LOAD];

fn search(masters: &str, policy: SearchPolicy) -> LeaderSearch {
    LeaderSearch {
        random: || 0.5,
        ..LeaderSearch::new(masters.split(',').map(str::to_owned).collect(), policy)
    }
}

fn redirect(leader: &str) -> MasterFailure {
    MasterFailure::NotLeader(Some(leader.into()))
}

/// Checks that `master` is tried next, lets it fail, and returns the delay.
#[track_caller]
fn attempt(search: &mut LeaderSearch, master: &str, failure: MasterFailure) -> Duration {
    assert_eq!(search.next_candidate(), master);
    search.failed(failure)
}

#[test]
fn unreachable_masters_are_skipped_without_delay() {
    for policy in POLICIES {
        let mut search = search("a,b,c", policy);
        assert!(attempt(&mut search, "a", Unreachable).is_zero());
        assert!(attempt(&mut search, "b", Unreachable).is_zero());
        assert_eq!(attempt(&mut search, "c", Unreachable), policy.backoff_min.mul_f64(0.75));
        assert_eq!(search.connect_timeout(), CONNECT_TIMEOUT_MIN * 2);
        assert_eq!(search.next_candidate(), "b", "the next round starts elsewhere");
    }
}

#[test]
fn low_latency_tries_every_master_before_backing_off() {
    let mut search = search("a,b,c", SearchPolicy::LOW_LATENCY);
    assert!(attempt(&mut search, "a", NO_LEADER).is_zero());
    assert!(attempt(&mut search, "b", NO_LEADER).is_zero());
    assert_eq!(attempt(&mut search, "c", Unreachable), Duration::from_millis(75));
    assert_eq!(search.next_candidate(), "b");
}

#[test]
fn low_load_polls_one_master_with_growing_delays() {
    let mut search = search("a,b", SearchPolicy::LOW_LOAD);
    let delays = ["a", "a", "a", "b", "b", "b", "a"].map(|master| attempt(&mut search, master, NO_LEADER));
    assert_eq!(delays[0], Duration::from_millis(150));
    assert!(delays.is_sorted() && delays[6] > Duration::from_secs(1), "{delays:?}");
    for _ in 0..10 {
        search.next_candidate();
        assert!(search.failed(NO_LEADER) <= Duration::from_secs(5));
    }
}

#[test]
fn a_redirect_is_followed_immediately_but_not_in_a_cycle() {
    for policy in POLICIES {
        let mut search = search("a,b,c", policy);
        assert!(attempt(&mut search, "a", redirect("c")).is_zero());
        assert!(attempt(&mut search, "c", redirect("b")).is_zero());
        assert!(!attempt(&mut search, "b", redirect("a")).is_zero());
        assert_eq!(search.next_candidate(), "a", "it may be the leader by now");
    }
}

#[test]
fn a_dead_redirect_target_leads_back_to_the_list() {
    for policy in POLICIES {
        let mut search = search("a,b", policy);
        assert!(attempt(&mut search, "a", redirect("c")).is_zero());
        assert!(attempt(&mut search, "c", Unreachable).is_zero());
        assert!(
            !attempt(&mut search, "b", redirect("b")).is_zero(),
            "it redirects to itself"
        );
    }
}

#[test]
fn stale_redirects_are_retried_quickly_a_few_times() {
    for policy in POLICIES {
        let mut search = search("a", policy);
        for _ in 0..2 {
            let delays = [(); 4].map(|()| {
                assert!(attempt(&mut search, "a", redirect("dead")).is_zero());
                attempt(&mut search, "dead", Unreachable)
            });
            assert_eq!(delays[..3], [FAST_RETRY_DELAY; 3]);
            assert_eq!(delays[3], policy.backoff_min.mul_f64(0.75));
            search.found("a");
        }
    }
}

#[test]
fn endless_redirects_end_the_round() {
    for policy in POLICIES {
        let mut search = search("a", policy);
        let attempts = (1..100).find(|attempt| {
            search.next_candidate();
            !search.failed(redirect(&format!("unconfigured-{attempt}"))).is_zero()
        });
        assert_eq!(attempts, Some(1 + UNCONFIGURED_REDIRECTS_MAX));
    }
}

#[test]
fn the_previous_leader_is_tried_last() {
    let mut search = search("a,b,c", SearchPolicy::LOW_LATENCY);
    search.found("a");
    assert!(search.failed(NO_LEADER).is_zero());
    assert!(attempt(&mut search, "b", NO_LEADER).is_zero());
    assert!(attempt(&mut search, "c", NO_LEADER).is_zero());
    assert!(!attempt(&mut search, "a", NO_LEADER).is_zero());
}

#[test]
fn a_partitioned_follower_does_not_hide_the_previous_leader() {
    let mut search = search("a,b", SearchPolicy::LOW_LOAD);
    attempt(&mut search, "a", SessionLost);
    for _ in 0..3 {
        attempt(&mut search, "b", NO_LEADER);
    }
    assert_eq!(search.next_candidate(), "a");
}

#[test]
fn an_unconfigured_leader_is_remembered() {
    let mut search = search("a", SearchPolicy::LOW_LATENCY);
    search.found("b");
    assert!(attempt(&mut search, "a", Unreachable).is_zero());
    assert_eq!(search.next_candidate(), "b");
}

#[test]
fn only_the_timeout_that_expires_grows() {
    let mut search = search("a,b", SearchPolicy::LOW_LATENCY);
    let mut round = |failures: [MasterFailure; 2]| {
        for failure in failures {
            search.next_candidate();
            search.failed(failure);
        }
        (
            search.connect_timeout().as_millis(),
            search.response_timeout().as_secs(),
        )
    };
    assert_eq!(round([Unreachable, NO_LEADER]), (500, 3), "one master is reachable");
    assert_eq!(round([Unreachable, Unreachable]), (1000, 3));
    assert_eq!(round([Unreachable, Unreachable]), (2000, 3));
    assert_eq!(round([Unreachable, TimedOut]), (500, 6));
    assert_eq!(round([TimedOut, TimedOut]), (500, 15));
    search.found("a");
    assert_eq!(search.response_timeout(), RESPONSE_TIMEOUT_MIN);
}

#[test]
fn a_lost_session_is_followed_by_jitter_and_another_master() {
    let mut three = search("a,b,c", SearchPolicy::LOW_LOAD);
    attempt(&mut three, "a", redirect("b"));
    assert_eq!(attempt(&mut three, "b", SessionLost), RECONNECT_JITTER / 2);
    assert_eq!(three.next_candidate(), "c");
    let mut one = search("a", SearchPolicy::LOW_LOAD);
    assert_eq!(attempt(&mut one, "a", SessionLost), RECONNECT_JITTER / 2);
    assert_eq!(one.next_candidate(), "a");
    assert!(!one.is_leader_only());
}

#[test]
fn the_first_round_after_a_lost_session_is_leader_only() {
    let mut search = search("a,b,c", SearchPolicy::LOW_LOAD);
    assert!(!search.is_leader_only());
    attempt(&mut search, "a", SessionLost);
    for master in ["c", "b", "a"] {
        assert!(search.is_leader_only());
        assert!(attempt(&mut search, master, Unreachable).is_zero());
    }
    assert!(!search.is_leader_only(), "the leader may be unconfigured");
    attempt(&mut search, "c", SessionLost);
    attempt(&mut search, "b", Unreachable);
    attempt(&mut search, "a", NO_LEADER);
    assert!(!search.is_leader_only());
    assert_eq!(search.next_candidate(), "a", "it responds, so it is polled again");
}
