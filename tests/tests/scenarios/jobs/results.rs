//! The results of jobs: how they pass between steps, how long they last, and what happens when they are lost or fill
//! a disk.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use proffer_tests::{Caller, Cluster, Teams, require_isolation, until};
use serde_json::json;

use super::files::fails;
use super::{job, lines, start};

/// The sandboxes of the tasks whose ids start with a prefix, on one agent.
pub(super) fn sandboxes(teams: &mut Teams, agent: usize, prefix: &str) -> Vec<PathBuf> {
    let entries = |directory: PathBuf| {
        fs::read_dir(directory)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path())
    };
    let directory = teams.cluster.local().agent_work_directory(agent);
    let tasks = entries(directory.join("sandboxes")).flat_map(entries);
    let is_wanted = |task: &PathBuf| {
        task.file_name()
            .is_some_and(|name| name.to_string_lossy().starts_with(prefix))
    };
    tasks.filter(is_wanted).flat_map(entries).collect()
}

fn sandbox(teams: &mut Teams, prefix: &str) -> anyhow::Result<PathBuf> {
    let mut all: Vec<PathBuf> = (0..2).flat_map(|agent| sandboxes(teams, agent, prefix)).collect();
    all.sort_by_key(|sandbox| fs::metadata(sandbox).and_then(|metadata| metadata.created()).ok());
    all.pop().with_context(|| format!("a sandbox of {prefix}"))
}

#[tokio::test]
#[ignore = "run by .ci/run jobs"]
async fn inputs_reach_another_agent_and_lost_outputs_are_reported_and_written_again() -> anyhow::Result<()> {
    require_isolation!();
    let builder = Cluster::builder("jobs-inputs").agents(2).cpus(1.0);
    let mut teams = start(builder.agent_arg("--gc-delay=1s")).await?;
    let anna = teams.a.clone();
    let volumes = json!([{ "host": teams.data, "path": "data", "mode": "rw" }]);
    // The first two parts run at the same time, and so on both agents.
    let part = "echo $JOB_INDEX >> data/parts; until [ $(wc -l < data/parts) -ge 2 ]; do sleep 0.02; done
        mkdir out; echo $JOB_INDEX > out/number; seq 200000 > out/many; touch scratch";
    let merge = "cat inputs/part/*/out/number > all; seq 200000 | cmp - inputs/part/2/out/many && inputs/tool/run";
    let steps = json!([
        { "name": "part", "array": "1-3", "command": part, "outputs": ["out"], "volumes": volumes },
        { "name": "tool", "command": "echo '#!/bin/true' > run; chmod +x run", "outputs": ["run"] },
        { "name": "merge", "inputs": ["part", "tool"], "command": merge, "outputs": ["all"] },
    ]);
    fs::create_dir(teams.data.join("code"))?;
    teams.file("code/table", "unused")?;
    let file = teams.file(
        "flow.json",
        &json!({ "name": "flow", "upload": "code", "steps": steps }).to_string(),
    )?;
    anna.succeed(&["job", "run", &file, "--wait"]).await?;
    let (first, merged) = (
        sandbox(&mut teams, "flow.1.part.1.")?,
        sandbox(&mut teams, "flow.1.merge.")?,
    );
    until("only the results to be left", async || {
        Ok(![first.join("scratch"), first.join("table"), merged.join("inputs")]
            .iter()
            .any(|path| path.exists()))
    })
    .await?;
    let directory = tempfile::tempdir()?;
    let download = [
        "job",
        "download",
        "flow",
        &format!("--to={}", directory.path().display()),
    ];
    anna.succeed(&download).await?;
    assert_eq!(fs::read_to_string(directory.path().join("merge/all"))?, "1\n2\n3\n");

    // Damage that keeps the size and the time shows only in the checksum.
    let damage = |sandbox: PathBuf| {
        let path = sandbox.join("out/number");
        fs::write(&path, "9\n")?;
        fs::File::open(path)?.set_modified(std::time::UNIX_EPOCH)
    };
    damage(first)?;
    fails(
        &anna,
        &download,
        1,
        "`proffer job retry flow.1 --step part --index 1` writes it again",
    )
    .await?;
    assert_eq!(fs::read_to_string(directory.path().join("part/1/out/number"))?, "1\n");
    let blocked = format!("--to={}", directory.path().join("merge/all").display());
    let unwritable = ["job", "download", "flow", "--step=merge", &blocked];
    fails(&anna, &unwritable, 1, "the download is incomplete\n").await?;
    let merge_again = ["job", "retry", "flow.1", "--step", "merge", "--index", "0", "--wait"];
    fails(&anna, &merge_again, 1, "are gone: the output `out/number` has changed").await?;
    anna.succeed(&["job", "retry", "flow.1", "--step", "part", "--index", "1", "--wait"])
        .await?;

    fs::remove_dir_all(sandbox(&mut teams, "flow.1.part.3.")?)?;
    fails(
        &anna,
        &download,
        1,
        "`proffer job retry flow.1` repeats the tasks whose outputs are lost",
    )
    .await?;
    anna.succeed(&["job", "retry", "flow.1", "--wait"]).await?;
    assert_eq!(lines(&teams, "parts")[3..], ["1", "3"]);

    let holder = usize::from(sandboxes(&mut teams, 0, "flow.1.part.2.").is_empty());
    teams.cluster.agent(holder).kill();
    anna.retry(&["job", "retry", "flow.1"]).await?;
    anna.succeed(&["job", "wait", "flow.1"]).await?;
    ensure!(lines(&teams, "parts")[5..].contains(&"2".to_owned()));
    anna.succeed(&download).await?;
    teams.cluster.restart_agent(holder).await?;
    teams.stop().await
}

async fn until_reported(caller: &Caller) -> anyhow::Result<()> {
    until("the finding", async || {
        Ok(caller.run(&["status"]).await?.stdout.contains("the disk for results"))
    })
    .await
}

pub(super) async fn until_shown(caller: &Caller, id: &str, expected: &str) -> anyhow::Result<String> {
    let show = async || caller.succeed(&["job", "show", id]).await;
    until(expected, async || Ok(show().await?.contains(expected))).await?;
    show().await
}

#[tokio::test]
#[ignore = "run by .ci/run jobs"]
async fn a_team_that_fills_an_agent_waits_until_it_cleans_up_and_others_run() -> anyhow::Result<()> {
    require_isolation!();
    let teams = start(Cluster::builder("jobs-results-room").disk(20)).await?;
    let (anna, bert) = (&teams.a, &teams.b);
    let writing = |name: &str, size: &str| {
        job(
            &teams,
            name,
            json!({ "command": format!("head -c {size} /dev/zero > out"), "outputs": ["out"] }),
        )
    };
    let too_large = ["job", "run", &writing("huge", "18M")?, "--wait"];
    fails(anna, &too_large, 1, "do not fit into the share of the team `a`").await?;
    anna.succeed(&["job", "run", &writing("big", "12M")?, "--wait"]).await?;
    fails(anna, &["quota", "ls"], 0, "the role a keeps ").await?;
    anna.succeed(&["job", "run", &writing("next", "2M")?]).await?;
    let shown = until_shown(anna, "next", "has filled its share of the agent's disk").await?;
    ensure!(
        shown.contains("`proffer job clean ID`") && shown.contains("big.1 has 12"),
        "{shown}"
    );
    until_reported(anna).await?;
    bert.succeed(&["job", "run", &writing("other", "1M")?, "--wait"])
        .await?;
    let without_outputs = job(&teams, "plain", json!({ "command": "true" }))?;
    anna.succeed(&["job", "run", &without_outputs, "--wait"]).await?;
    fails(anna, &["job", "clean", "next"], 5, "has not finished").await?;
    anna.succeed(&["job", "clean", "big.1"]).await?;
    anna.succeed(&["job", "wait", "next"]).await?;
    let to = format!("--to={}", teams.data.display());
    fails(anna, &["job", "download", "big", &to], 1, "they are gone").await?;
    bert.succeed(&["job", "download", "other", &to]).await?;
    teams.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run jobs"]
async fn at_the_disk_quota_new_runs_are_refused_and_scheduled_ones_wait() -> anyhow::Result<()> {
    const REASON: &str = "the kept results of role a have reached the `disk` limit of its quota";
    require_isolation!();
    let teams = start(Cluster::builder("jobs-results-quota").disk(100)).await?;
    let anna = &teams.a;
    let quota = |limit: &'static str| ["quota", "set", "a", limit, "--disk-default=none"];
    let fields = json!({ "command": "head -c 2M /dev/zero > out", "outputs": "out", "role": "a/sub" });
    let big = job(&teams, "big", fields)?;
    let small = job(&teams, "small", json!({ "command": "echo > out", "outputs": "out" }))?;
    let plain = job(&teams, "plain", json!({ "command": "true" }))?;
    teams.admin.succeed(&quota("--limit=disk:1")).await?;
    for file in [&small, &big, &plain] {
        anna.succeed(&["job", "run", file, "--wait"]).await?;
    }

    fails(anna, &["job", "plan", &small], 5, REASON).await?;
    fails(anna, &["job", "run", &small], 5, "(big.1 has ").await?;
    fails(anna, &["job", "retry", "small", "--index=0"], 5, REASON).await?;
    teams
        .b
        .succeed(&["job", "run", &small, "--name=other", "--wait"])
        .await?;
    let noisy = job(
        &teams,
        "noisy",
        json!({ "command": "yes 0123456789 | head -c 1M; false" }),
    )?;
    fails(anna, &["job", "run", &noisy, "--wait"], 1, "noisy.1 failed").await?;
    // One retry has no outputs, and the other makes its own room.
    for name in ["plain", "big"] {
        anna.succeed(&["job", "retry", name, "--index=0", "--wait"]).await?;
    }

    fails(anna, &["job", "clean", "noisy"], 0, "deleted 0 B").await?;

    // Each remedy takes effect for the very next request.
    anna.succeed(&["job", "clean", "big.1"]).await?;
    anna.succeed(&["job", "run", &big, "--wait"]).await?;
    fails(anna, &["job", "run", &small], 5, "(big.2 has ").await?;
    teams.admin.succeed(&quota("--limit=disk:10")).await?;
    anna.succeed(&["job", "run", &small, "--wait"]).await?;
    teams.admin.succeed(&quota("--limit=disk:1")).await?;
    fails(anna, &["job", "run", &small], 5, REASON).await?;

    let fields = json!({ "command": "echo > out", "outputs": "out", "schedule": "* * * * * *" });
    fails(anna, &["job", "run", &job(&teams, "often", fields)?], 0, REASON).await?;
    fails(anna, &["job", "start", "often"], 5, REASON).await?;
    until_reported(anna).await?;
    until("the first run", async || {
        Ok(anna.run(&["job", "show", "often.1"]).await?.code == 0)
    })
    .await?;
    until_shown(anna, "often.1", "(big.2 has ").await?;
    anna.succeed(&["job", "pause", "often"]).await?;
    anna.succeed(&["job", "clean", "big.2"]).await?;
    anna.succeed(&["job", "wait", "often.1"]).await?;
    teams.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run jobs"]
async fn the_logs_of_a_run_leave_out_discarded_steps_and_name_other_runs() -> anyhow::Result<()> {
    require_isolation!();
    let teams = start(Cluster::builder("jobs-discarded")).await?;
    let steps = json!([
        { "name": "work", "command": "echo $RESULT; test $RESULT = good", "env": { "RESULT": "bad" } },
        { "name": "alert", "command": "echo alarm", "after_failure": ["work"] },
    ]);
    let (anna, file) = (
        &teams.a,
        teams.file("flow.json", &json!({ "name": "flow", "steps": steps }).to_string())?,
    );
    fails(anna, &["job", "run", &file, "--wait"], 1, "flow.1 failed").await?;
    anna.succeed(&["job", "retry", "flow", "--env=RESULT=good", "--wait"])
        .await?;
    assert_eq!(anna.succeed(&["job", "logs", "flow"]).await?, "work.0 | good\n");

    fails(anna, &["job", "run", &file, "--wait"], 1, "flow.2 failed").await?;
    fails(
        anna,
        &["job", "logs", "flow", "--since=1h"],
        0,
        "`proffer logs --workload flow`",
    )
    .await?;
    let all = anna.succeed(&["logs", "--workload", "flow", "--since=1h"]).await?;
    assert_eq!(all.matches("alarm").count(), 2, "{all}");
    teams.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run jobs"]
async fn the_outputs_from_before_a_cancelled_retry_can_be_downloaded() -> anyhow::Result<()> {
    require_isolation!();
    let teams = start(Cluster::builder("jobs-superseded")).await?;
    let anna = &teams.a;
    let fields = json!({ "command": "echo ${WORD:-old} > out", "outputs": "typo", "keep_results": 7200 });
    let file = job(&teams, "word", fields)?;
    fails(anna, &["job", "plan", &file], 0, "results are kept for 2 h").await?;
    fails(anna, &["job", "run", &file, "--wait"], 1, "word.1 failed").await?;
    anna.succeed(&["job", "retry", "word", "--outputs=out", "--wait"])
        .await?;
    fails(
        anna,
        &["job", "download", "word", "--index=9"],
        4,
        "main has outputs for index 0",
    )
    .await?;

    anna.succeed(&["job", "retry", "word", "--index=0", "--cpus=512"])
        .await?;
    anna.succeed(&["job", "cancel", "word"]).await?;
    let download = ["job", "download", "word", &format!("--to={}", teams.data.display())];
    fails(anna, &download, 1, "from before a retry").await?;
    assert_eq!(lines(&teams, "out"), ["old"]);

    anna.succeed(&["job", "retry", "word", "--cpus=0.1", "--env=WORD=new", "--wait"])
        .await?;
    anna.succeed(&download).await?;
    assert_eq!(lines(&teams, "out"), ["new"]);
    teams.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run jobs"]
async fn a_step_waits_without_resources_while_the_agent_of_its_input_is_down() -> anyhow::Result<()> {
    require_isolation!();
    let mut teams = start(Cluster::builder("jobs-input-down").agents(2).cpus(1.0)).await?;
    let anna = teams.a.clone();
    // The second step fits no agent until the first one's is down.
    let steps = json!([
        { "name": "write", "command": "echo > out", "outputs": "out" },
        { "name": "read", "command": "cat inputs/write/out", "inputs": "write", "cpus": 512 },
    ]);
    anna.succeed(&["job", "run", &job(&teams, "flow", json!({ "steps": steps }))?])
        .await?;
    until_shown(&anna, "flow", "step write: succeeded").await?;
    let holder = usize::from(sandboxes(&mut teams, 0, "flow.1.write.").is_empty());
    teams.cluster.agent(holder).kill();
    let remedy = "`proffer job cancel flow.1` and then `proffer job retry flow.1`";
    until_shown(&anna, "flow", remedy).await?;

    anna.succeed(&["job", "retry", "flow.1", "--cpus=1"]).await?;
    let other = job(&teams, "other", json!({ "command": "true", "cpus": 1 }))?;
    anna.succeed(&["job", "run", &other, "--wait"]).await?;
    ensure!(sandboxes(&mut teams, 1 - holder, "flow.1.read.").is_empty());

    anna.succeed(&["job", "cancel", "flow.1"]).await?;
    fails(&anna, &["job", "retry", "flow.1", "--wait"], 0, "count as lost").await?;
    teams.cluster.restart_agent(holder).await?;
    teams.stop().await
}
