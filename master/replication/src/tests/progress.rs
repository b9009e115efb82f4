//! Members that are alive but make no progress: hung disks, one-way links and lag.

use raft::eraftpb::MessageType;

use super::cluster::Cluster;
use crate::{Member, Progress};

/// Five seconds.
const TRANSFER_TICKS: usize = 100;

fn led_by_one(count: u64) -> Cluster {
    let mut cluster = Cluster::new(count);
    cluster.elect(1);
    cluster.ticks(4);
    cluster
}

fn progress(cluster: &Cluster, id: u64) -> Progress {
    cluster.status(1).progress[id as usize - 1]
}

#[test]
fn a_leader_whose_disk_hangs_transfers_leadership_and_does_not_get_it_back() {
    let mut cluster = led_by_one(3);
    cluster.slow_disk(1);
    assert!(cluster.propose(1, 1, "a"));
    cluster.ticks(TRANSFER_TICKS);
    let leader = cluster.leader().expect("a leader");
    assert_ne!(leader, 1);
    assert!(cluster.propose(leader, 2, "b"));
    cluster.run_until_idle();
    assert_eq!(cluster.data(leader), ["a", "b"]);

    cluster.crash(leader);
    cluster.ticks(200);
    assert_eq!(cluster.leader(), None);
    cluster.restart(leader);
    let leader = cluster.wait_for_leader();
    assert_ne!(leader, 1);
    cluster.fast_disk(1);
    cluster.ticks(40);
    assert_eq!((cluster.leader(), cluster.data(1).len()), (Some(leader), 2));
}

#[test]
fn the_successor_is_a_member_whose_disk_works() {
    let mut cluster = led_by_one(5);
    cluster.slow_disk(1);
    cluster.slow_disk(2);
    assert!(cluster.propose(1, 1, "a"));
    cluster.ticks(TRANSFER_TICKS);
    assert_eq!(cluster.leader(), Some(3));
}

#[test]
fn a_leader_whose_disk_hangs_stays_if_the_others_are_no_majority() {
    for crashes_first in [true, false] {
        let mut cluster = led_by_one(3);
        cluster.slow_disk(1);
        assert!(cluster.propose(1, 1, "a"));
        if !crashes_first {
            cluster.run_until_idle();
        }
        cluster.crash(3);
        cluster.ticks(2 * TRANSFER_TICKS);
        assert_eq!(cluster.leader(), Some(1));
        cluster.restart(3);
        cluster.ticks(20);
        assert!(cluster.leader().is_some_and(|leader| leader != 1));
    }
}

#[test]
fn a_leader_with_a_slow_disk_that_completes_writes_stays() {
    let mut cluster = led_by_one(3);
    cluster.slow_disk(1);
    assert!(cluster.propose(1, 0, "a"));
    for proposal in 1..10 {
        assert!(cluster.propose(1, proposal, "a"));
        cluster.ticks(60);
        while cluster.machine(1).disk.pending.len() > 2 {
            cluster.write_one(1);
        }
    }
    assert_eq!(cluster.leader(), Some(1));
}

#[test]
fn a_member_that_receives_nothing_is_inactive_although_it_requests_votes() {
    let mut cluster = led_by_one(3);
    cluster.cuts.extend([(1, 3), (2, 3)]);
    cluster.ticks(100);
    assert!(cluster.count(3, 1, MessageType::MsgRequestPreVote) > 1);
    assert!(!progress(&cluster, 3).active && progress(&cluster, 2).active);
}

#[test]
fn a_member_that_answers_only_heartbeats_is_behind_until_it_catches_up() {
    let mut cluster = led_by_one(3);
    assert!(cluster.propose(1, 1, "a"));
    for _ in 0..210 {
        while let Some(message) = cluster.messages.pop_front() {
            if (message.to, message.get_msg_type()) != (3, MessageType::MsgAppend) {
                cluster.deliver(message);
            }
        }
        (1..=3).for_each(|id| cluster.with(id, Member::tick));
    }
    assert!(progress(&cluster, 3).active && progress(&cluster, 3).behind_ticks.is_some());
    assert_eq!(progress(&cluster, 2).behind_ticks, None);
    cluster.ticks(5);
    assert_eq!(progress(&cluster, 3).behind_ticks, None);
}

#[test]
fn a_lagging_member_gets_no_message_above_the_size_limit() {
    let mut cluster = Cluster::with_settings(3, |settings| settings.message_bytes_max = 1000);
    cluster.elect(1);
    cluster.crash(3);
    cluster.with(1, |member| member.unreachable(3));
    for proposal in 0..50 {
        let bytes = if proposal == 20 { 2000 } else { 300 };
        assert!(cluster.propose(1, proposal, &"x".repeat(bytes)));
        cluster.run_until_idle();
    }
    cluster.restart(3);
    cluster.with(1, Member::send_heartbeat);
    while let Some(message) = cluster.messages.pop_front() {
        let bytes: usize = message.entries.iter().map(|entry| entry.data.len()).sum();
        assert!(bytes <= 1000 || message.entries.len() == 1, "{bytes} bytes");
        cluster.deliver(message);
    }
    assert_eq!(cluster.data(3).len(), 50);
}

#[test]
fn a_member_that_misses_an_election_lacks_only_the_entries_since() {
    let mut cluster = Cluster::new(3);
    cluster.elect(3);
    cluster.fill(3, 50);
    cluster.crash(3);
    let leader = cluster.wait_for_leader();
    cluster.fill(leader, 5);
    let behind_entries = |cluster: &Cluster| cluster.status(leader).progress[2].behind_entries;
    // A leader starts its term with an empty entry.
    assert_eq!(behind_entries(&cluster), 6);

    cluster.restart(3);
    cluster.ticks(4);
    assert_eq!(behind_entries(&cluster), 0);
}

#[test]
fn compacted_entries_do_not_count_for_a_member_that_has_acknowledged_nothing() {
    let mut cluster = Cluster::without_tails(3);
    cluster.crash(3);
    cluster.elect(1);
    cluster.fill(1, 50);
    cluster.compact(1);
    cluster.run_until_idle();
    assert_eq!(progress(&cluster, 3).behind_entries, 1);
    cluster.fill(1, 5);
    assert_eq!(progress(&cluster, 3).behind_entries, 5);
}
