//! Failover without timeouts: the masters' raft clocks are stopped, so only the leader's exit can start an election.

use proffer_faults::Failpoint;
use proffer_master::faults::RAFT_TICK;
use proffer_sdk::state::State;
use proffer_tests::load::{Fleet, FleetOptions};
use proffer_tests::{Cluster, DEADLINE, faults};

use crate::failover::SchedulerHandle;
use crate::{shell, until};

pub(super) const FAILPOINTS: &[Failpoint] = &[RAFT_TICK];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn a_killed_leader_is_replaced_without_an_election_timeout() -> anyhow::Result<()> {
    let builder = Cluster::builder("early-election").masters(3).agents(0);
    let mut cluster = builder.faults().start().await?;
    let fleet = Fleet::start(&FleetOptions::new(cluster.masters(), 2))?;
    let mut scheduler = SchedulerHandle::start(cluster.masters(), "early").await?;
    let state = State::of(cluster.masters(), "early").timeout(DEADLINE);
    state.put("before", "1").await?;
    fleet.all_attached(DEADLINE).await?;
    cluster.caught_up().await?;
    for index in 0..3 {
        faults::arm(cluster.local().master_at(index), &format!("{}=error(11)", RAFT_TICK.0))?;
    }
    let skipped = format!("fault: error 11 at {}", RAFT_TICK.0);
    for index in 0..3 {
        let log = cluster.local().master_at(index).log_file();
        until("a skipped tick", async || {
            Ok(std::fs::read_to_string(&log)?.contains(&skipped))
        })
        .await?;
    }

    let killed = cluster.kill_leader().await?;
    state.put("after", "2").await?;
    assert!(state.get("before").await?.is_some());
    assert_ne!(cluster.leader().await?, killed);
    scheduler.launch(shell("wait")).await?;

    // The last master has no quorum. It must say so, rather than hold calls until their callers give up.
    cluster.kill_leader().await?;
    until("the last master to report that there is no leader", async || {
        let mut operator = cluster.operator().timeout(std::time::Duration::from_secs(1));
        let error = operator.get_tasks().await.err();
        Ok(error.is_some_and(|error| error.to_string().contains("there is no leader")))
    })
    .await?;
    cluster.stop().await
}
