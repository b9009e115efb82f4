//! The shared limits of an agent.

use std::net::TcpListener;

use anyhow::ensure;
use proffer_tests::{Cluster, Teams, require_isolation, until};

use super::{Check, Row};

const SHARES: &str = "agent/src/shares.rs";
const EVERY_LIMIT: &str = "a_team_at_its_share_of_any_limit_leaves_room_and_is_reported_once";

const fn test(limit: &'static str, file: &'static str, name: &'static str) -> Row {
    let check = Check::Test { file, name };
    Row { limit, check }
}

pub(super) const ROWS: &[Row] = &[
    test(
        "DNS forwarder of an agent",
        "agent/src/dns/forwarder.rs",
        "slow_queries_and_idle_connections_of_one_team_leave_room_for_another",
    ),
    test(
        "[large metadata]",
        "master/core/src/tests/task_bounds.rs",
        "large_metadata_of_one_team_leaves_room_for_another",
    ),
    test("`exec` sessions", SHARES, EVERY_LIMIT),
    test("followed logs and downloads", SHARES, EVERY_LIMIT),
    test("concurrent volume transfers", SHARES, EVERY_LIMIT),
    test("concurrent checks", SHARES, "a_team_does_not_queue_behind_another"),
    test(
        "launches that",
        "tests/tests/scenarios/teams/shares/agents.rs",
        "a_stalled_fetch_delays_only_its_team",
    ),
    test(
        "exited `exec` sessions",
        SHARES,
        "a_full_history_drops_an_entry_of_the_largest_team",
    ),
    test(
        "unacknowledged updates of custom executors",
        "agent/src/core/executors/update_share.rs",
        "unacknowledged_updates_of_one_team_leave_room_for_another",
    ),
    test(
        "cache of artifacts",
        "agent/src/storage/fetcher/cache.rs",
        "a_team_that_fills_the_cache_evicts_its_own_downloads",
    ),
    test(
        "[sandboxes of finished tasks]",
        "agent/src/storage/sandbox/gc.rs",
        "only_a_team_beyond_its_share_loses_sandboxes_early",
    ),
    test(
        "[records of finished tasks]",
        "agent/src/storage/history/tests.rs",
        "a_full_history_drops_the_oldest_records_of_the_largest_team",
    ),
    test(
        "workloads with [metrics]",
        "agent/src/monitor/usage/workloads.rs",
        "workloads_beyond_the_limit_share_a_series_until_others_expire",
    ),
];

#[tokio::test]
#[ignore = "run by .ci/run teams"]
async fn a_stalled_fetch_delays_only_its_team() -> anyhow::Result<()> {
    require_isolation!();
    let builder = Cluster::builder("teams_fetches").agent_arg("--fetch-parallel=2");
    let teams = Teams::start(builder).await?;
    let silent = TcpListener::bind("127.0.0.1:0")?;
    silent.set_nonblocking(true)?;
    let mut stalled = Vec::new();
    for name in ["one", "two", "three"] {
        let fetch = format!("--fetch=http://{}/{name}", silent.local_addr()?);
        let mut command = teams
            .b
            .command(&["run", "--cpus=0.1", "--mem=32", &fetch, "--", "true"]);
        stalled.push(command.kill_on_drop(true).spawn()?);
    }
    let mut connections = Vec::new();
    until("the team's share of downloads", async || {
        connections.extend(silent.accept());
        Ok(connections.len() == 2)
    })
    .await?;
    let fetch = format!("--fetch={}", teams.file("greeting", "hello")?);
    let run = ["run", "--cpus=0.1", "--mem=32", &fetch, "--", "cat", "greeting"];
    ensure!(teams.a.succeed(&run).await? == "hello");
    drop(stalled);
    teams.stop().await
}
