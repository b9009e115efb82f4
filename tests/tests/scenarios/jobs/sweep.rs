//! A parameter sweep from its submission to its merged result, on three hosts that share no files.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context as _, ensure};
use proffer::local::AgentOptions;
use proffer_tests::{Cluster, DEADLINE, Teams, require_isolation, until};
use serde_json::Value;

const JOB: &str = "
name: sweep
upload: code
cpus: 0.5
steps:
  - {name: square, array: {lines: numbers}, mem: 16MiB, command: sh square.sh, outputs: result}
  - {name: merge, always_after: square, inputs: square, mem: 64MiB, command: sh merge.sh, outputs: all}
";

/// Multiples of 50 need 32 MiB.
const SQUARE: &str = "test $((JOB_ITEM % 50)) != 0 || dd if=/dev/zero of=/dev/null bs=32M count=1 || exit
echo $JOB_ITEM $((JOB_ITEM * JOB_ITEM)) > result";

const BUG: &str = "test $((JOB_ITEM % 7)) != 1 || exit 3";

/// The cause of a task's first failure, and its number of attempts in the end.
fn expected(number: u64) -> (Option<&'static str>, u64) {
    match (number % 7, number % 50) {
        (1, _) => (Some("exit code 3"), 2),
        (_, 0) => (Some("out of memory"), 2),
        _ => (None, 1),
    }
}

/// Runs a command that handles all tasks, and returns its exit code and its standard error.
async fn run(teams: &Teams, args: &[&str]) -> anyhow::Result<(Option<i32>, String)> {
    let output = tokio::time::timeout(4 * DEADLINE, teams.a.command(args).output()).await??;
    Ok((output.status.code(), String::from_utf8(output.stderr)?))
}

/// The tasks of the array, as soon as all agents have reported theirs.
async fn tasks(teams: &Teams) -> anyhow::Result<Vec<Value>> {
    let mut rows = Vec::new();
    until("a host for every task", async || {
        rows = serde_json::from_value::<Vec<Value>>(teams.a.json(&["job", "tasks", "sweep", "--step=square"]).await?)?;
        Ok(rows.iter().all(|row| row["host"].is_string()))
    })
    .await?;
    Ok(rows)
}

#[tokio::test]
#[ignore = "run by .ci/run jobs"]
async fn a_sweep_with_bugs_is_finished_and_merged_after_an_election() -> anyhow::Result<()> {
    require_isolation!();
    let mut teams = Teams::start(Cluster::builder("jobs-sweep").masters(3).agents(0)).await?;
    for host in 11..14 {
        let options = AgentOptions {
            address: Some([127, 0, 0, host].into()),
            resources: Some("cpus:2;mem:1024;disk:1024".to_owned()),
            ..AgentOptions::default()
        };
        teams.cluster.local().add_agent(options).await?;
    }
    teams.start_jobs().await?;
    let numbers = 1001..=1300_u64;
    fs::create_dir(teams.data.join("code"))?;
    teams.file(
        "numbers",
        &String::from_iter(numbers.clone().map(|number| format!("{number}\n"))),
    )?;
    teams.file("code/square.sh", &format!("{BUG}\n{SQUARE}"))?;
    teams.file("code/merge.sh", "sort -n inputs/square/*/result > all")?;
    let file = teams.file("sweep.yaml", JOB)?;
    let (code, report) = run(&teams, &["job", "run", &file, "--wait"]).await?;
    ensure!(
        code == Some(1) && report.contains("253 succeeded, 48 failed"),
        "{report}"
    );
    let remedy = "`proffer job tasks sweep.1 --state failed,unknown`";
    ensure!(report.contains(remedy), "{report}");

    teams.cluster.kill_leader().await?;
    let failed = ["job", "tasks", "sweep.1", "--state", "failed,unknown"];
    assert_eq!(teams.a.retry(&failed).await?.lines().count(), 1 + 48);
    let rows = tasks(&teams).await?;
    for (row, number) in rows.iter().zip(numbers.clone()) {
        let item = number.to_string();
        let is_expected = row["item"] == item && row["description"].as_str() == expected(number).0;
        ensure!(is_expected && row["attempts"] == 1, "{row}");
    }
    let hosts = BTreeSet::from_iter(rows.iter().map(|row| row["host"].as_str()));
    assert_eq!((rows.len(), hosts.len()), (300, 3));
    ensure!(teams.lister.json(&["job", "tasks", "sweep"]).await?[0]["item"].is_null());

    teams.file("code/square.sh", SQUARE)?;
    let upload = format!("--upload={}", teams.data.join("code").display());
    let (code, report) = run(&teams, &["job", "retry", "sweep", &upload, "--mem=128MiB", "--wait"]).await?;
    ensure!(code == Some(0), "{report}");
    for (row, number) in tasks(&teams).await?.iter().zip(numbers.clone()) {
        ensure!(
            row["state"] == "succeeded" && row["attempts"] == expected(number).1,
            "{row}"
        );
        let peak = row["memory_peak_bytes"].as_u64().with_context(|| format!("{row}"))?;
        ensure!(
            (peak > 32 << 20) == (number % 50 == 0) && row["elapsed_seconds"].is_number(),
            "{row}"
        );
    }

    let results = tempfile::tempdir()?;
    let to = format!("--to={}", results.path().display());
    let (code, report) = run(&teams, &["job", "download", "sweep", &to]).await?;
    ensure!(code == Some(0), "{report}");
    let local = Vec::from_iter(numbers.map(|number| format!("{number} {}\n", number * number)));
    assert_eq!(fs::read_to_string(results.path().join("merge/all"))?, local.concat());
    for (index, line) in local.iter().enumerate() {
        assert_eq!(
            fs::read_to_string(results.path().join(format!("square/{index}/result")))?,
            *line
        );
    }
    teams.stop().await
}
