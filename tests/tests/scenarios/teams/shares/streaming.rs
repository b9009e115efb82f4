//! The shared limits of the streaming scheduler.

use anyhow::ensure;
use proffer_tests::{Caller, Cluster, Teams, until};
use serde_json::json;

use super::{Check, Row};

const FILE: &str = "tests/tests/scenarios/teams/shares/streaming.rs";

pub(super) const ROWS: &[Row] = &[
    Row {
        limit: "stored streaming jobs",
        check: Check::Test {
            file: FILE,
            name: "a_team_with_a_full_share_of_streaming_jobs_can_still_change_them",
        },
    },
    Row {
        limit: "roles of streaming jobs",
        check: Check::Test {
            file: FILE,
            name: "a_team_cannot_use_up_the_roles_of_streaming_jobs",
        },
    },
    Row {
        limit: "concurrent changes of streaming jobs",
        check: Check::Test {
            file: "sdk/src/internal/tests.rs",
            name: "a_team_at_its_share_waits_while_others_are_served",
        },
    },
];

/// Submits a job that no agent can run, with a variable of `bytes`.
async fn submit(caller: &Caller, control: &str, name: &str, role: &str, bytes: usize) -> anyhow::Result<(u16, String)> {
    let job = json!({"name": name, "role": role, "program": ["true"], "cpus": 1000, "env": {"X": "x".repeat(bytes)}});
    let path = format!("/v1/jobs/{name}");
    caller.http("PUT", control, &path, &job.to_string()).await
}

/// Submits jobs as the team `b` until one is refused, and checks that the others still can. Returns the refusal.
async fn exhaust(teams: &Teams, control: &str, role: fn(usize) -> String, bytes: usize) -> anyhow::Result<String> {
    for index in 0..200 {
        let (status, text) = submit(&teams.b, control, &format!("b{index}"), &role(index), bytes).await?;
        if status == 200 {
            continue;
        }
        ensure!(status == 400 && index > 2, "job {index}: {status} {text}");
        for (caller, name, role) in [(&teams.a, "of-a", "a"), (&teams.admin, "of-admin", "ops")] {
            let (status, text) = submit(caller, control, name, role, bytes).await?;
            ensure!(status == 200, "{name}: {text}");
        }
        let is_named = async || {
            Ok(teams
                .admin
                .run(&["status"])
                .await?
                .stdout
                .contains("The team b has reached"))
        };
        until("the finding", is_named).await?;
        return Ok(text);
    }
    anyhow::bail!("no job was refused")
}

#[tokio::test]
#[ignore = "run by .ci/run teams"]
async fn a_team_with_a_full_share_of_streaming_jobs_can_still_change_them() -> anyhow::Result<()> {
    let builder = Cluster::builder("teams_stream_bytes").master_arg("--state-bytes-max=4MiB");
    let mut teams = Teams::start(builder).await?;
    let control = teams.start_streaming().await?;
    let refusal = exhaust(&teams, &control, |_| "b".to_owned(), 100_000).await?;
    ensure!(
        refusal.contains("the stored streaming jobs: the team b uses"),
        "{refusal}"
    );

    // The other teams' jobs have lowered the share. Changes that add nothing still work, and keep no more history.
    for _ in 0..5 {
        teams.b.succeed(&["stream", "restart", "b0"]).await?;
    }
    teams.b.succeed(&["stream", "rescale", "b0", "2"]).await?;
    let job = teams.b.json(&["stream", "show", "b0"]).await?;
    ensure!(job["version"] == 7 && job["history"] == json!([]), "{}", job["version"]);
    ensure!(submit(&teams.b, &control, "b0", "b", 120_000).await?.0 == 400);
    ensure!(submit(&teams.b, &control, "b0", "b", 90_000).await?.0 == 200);

    ensure!(refusal.contains("proffer stream rm NAME"), "{refusal}");
    for name in ["b0", "b1", "b2"] {
        teams.b.succeed(&["stream", "rm", name]).await?;
    }
    let (status, text) = submit(&teams.b, &control, "again", "b", 100_000).await?;
    ensure!(status == 200, "{text}");
    teams.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run teams"]
async fn a_team_cannot_use_up_the_roles_of_streaming_jobs() -> anyhow::Result<()> {
    let mut teams = Teams::start(Cluster::builder("teams_stream_roles")).await?;
    let control = teams.start_streaming().await?;
    let refusal = exhaust(&teams, &control, |index| format!("b/{index}"), 0).await?;
    ensure!(refusal.contains("the team b uses 100 of its share of 100"), "{refusal}");
    ensure!(submit(&teams.b, &control, "beside", "b/0", 0).await?.0 == 200);

    // A large job keeps fewer versions, so that its record stays below the limit of a stored value.
    ensure!(submit(&teams.a, &control, "large", "a", 120_000).await?.0 == 200);
    for _ in 0..10 {
        teams.a.succeed(&["stream", "restart", "large"]).await?;
    }
    teams.stop().await
}
