//! `logs`, `tasks` and the workloads' `logs` commands, as a colleague with an ordinary token uses them.

mod shipping;

use std::time::SystemTime;

use anyhow::{Context as _, ensure};
use proffer_proto::v1::TaskState;
use proffer_tests::{Caller, Cluster, Teams, require_isolation, until};
use serde_json::json;

use crate::shell;

/// Starts a cluster whose tasks can mount [`Teams::data`].
async fn start(name: &str) -> anyhow::Result<Teams> {
    Teams::start(Cluster::builder(name).agent_arg("--host-volumes=/var/tmp")).await
}

/// Writes the specification of a service or job whose command finds [`Teams::data`] at `data`.
fn spec(teams: &Teams, name_field: &str, name: &str, command: &str) -> anyhow::Result<String> {
    let volumes = json!([{ "host": teams.data, "path": "data", "mode": "rw" }]);
    let spec = json!({ name_field: name, "command": command, "cpus": 0.1, "mem": 32, "volumes": volumes });
    teams.file(&format!("{name}.json"), &spec.to_string())
}

/// Runs a command whose arguments are separated by spaces. Returns its standard output and standard error.
async fn expect(caller: &Caller, line: &str, code: i32) -> anyhow::Result<(String, String)> {
    let output = caller.run(&Vec::from_iter(line.split(' '))).await?;
    ensure!(output.code == code, "{line}: {output:?}");
    Ok((output.stdout, output.stderr))
}

async fn until_prints(caller: &Caller, line: &str, text: &str) -> anyhow::Result<()> {
    let arguments = Vec::from_iter(line.split(' '));
    let prints = async || Ok(caller.run(&arguments).await?.text().contains(text));
    until(&format!("`{line}` to print {text:?}"), prints).await
}

#[tokio::test]
#[ignore = "run by .ci/run frameworks"]
async fn a_crash_can_be_investigated_after_an_update_and_restarts() -> anyhow::Result<()> {
    require_isolation!();
    let mut teams = start("logs-crash").await?;
    teams.start_services().await?;
    let anna = teams.a.clone();
    let command = "if mkdir data/crashed 2>/dev/null; then echo starting; echo Traceback >&2; exit 3; fi
        echo healthy $V; exec sleep 1000";
    let file = spec(&teams, "id", "web", command)?;
    expect(&anna, &format!("service run {file}"), 0).await?;
    until_prints(&anna, "service logs web", "web.0 | healthy").await?;
    let (output, errors) = expect(&anna, "service logs web --previous", 0).await?;
    assert_eq!(output, "web.0 | starting\n");
    ensure!(
        errors.contains("FAILED") && errors.ends_with("web.0 | Traceback\n"),
        "{errors}"
    );
    assert_eq!(expect(&anna, "logs web.0 --previous", 0).await?.0, "starting\n");

    // The update runs a surge instance, web.1.
    let is_ready = async || Ok(anna.json(&["service", "show", "web"]).await?[0]["ready"] == true);
    until("the instance to be ready", is_ready).await?;
    let surge = "--set update.over_capacity=1 --set update.min_ready_seconds=0";
    expect(&anna, &format!("service update web --set env.V=b {surge} --wait 60"), 0).await?;
    assert_eq!(expect(&anna, "service exec web -- printenv V", 0).await?.0, "b\n");
    let is_alone = async || Ok(anna.json(&["tasks"]).await?.as_array().map(Vec::len) == Some(1));
    until("the surge instance to stop", is_alone).await?;
    until_prints(&anna, "service logs web", "healthy b").await?;
    let current = expect(&anna, "service logs web", 0).await?;
    assert_eq!(current, ("web.0 | healthy b\n".to_owned(), String::new()));
    ensure!(expect(&anna, "service logs web.1", 0).await?.1.contains("KILLED"));
    assert_eq!(expect(&anna, "stats web --interval=0", 0).await?.0.lines().count(), 2);

    teams.schedulers.clear();
    teams.cluster.restart_master().await?;
    teams.cluster.restart_agent(0).await?;
    let search = "service logs web --since 1h --timestamps --stderr --grep (?i)^trace";
    until_prints(&anna, search, "Traceback").await?;
    let filters = ["--workload=web", "--role=a", "--state=failed", "--since=1h"];
    let failed = anna.json(&[&["tasks"][..], &filters].concat()).await?;
    let [task] = &failed.as_array().context("a list")?[..] else {
        anyhow::bail!("{failed}");
    };
    let id = task["id"].as_str().context("an id")?;
    let line = expect(&anna, search, 0).await?.0;
    ensure!(
        line.starts_with("20") && line.ends_with(&format!("Z {id} | Traceback\n")),
        "{line}"
    );
    let times = ["started_ms", "ended_ms"].map(|field| task[field].as_u64());
    ensure!(times[0].is_some() && times[0] <= times[1], "{task}");
    ensure!(
        task["message"].to_string().contains('3') && task["sandbox"] == "available",
        "{task}"
    );
    ensure!(
        task["mem_peak_bytes"].is_u64() && task["cpu_seconds"].is_f64(),
        "{task}"
    );
    for other in ["--workload=db", "--role=b", "--until=1h"] {
        assert_eq!(
            anna.json(&["tasks", "--state=failed", other]).await?,
            json!([]),
            "{other}"
        );
    }
    let (output, errors) = expect(&anna, "tasks --all --limit 1", 0).await?;
    ensure!(
        output.lines().count() == 3 && errors.contains("--limit"),
        "{output}{errors}"
    );
    expect(&teams.b, &format!("logs {id}"), 4).await?;

    // The remedy for a removed framework.
    let framework = task["framework_id"].as_str().context("an id")?;
    expect(&teams.admin, &format!("frameworks rm {framework} --yes"), 0).await?;
    let errors = expect(&anna, "service logs web", 4).await?.1;
    let remedy = errors.split("`proffer ").nth(1).and_then(|rest| rest.split('`').next());
    let output = expect(&anna, remedy.context("a remedy")?, 0).await?.0;
    ensure!(output.starts_with(&format!("{id} | starting\n")), "{output}");

    teams.cluster.agent(0).kill();
    until_prints(&anna, "tasks --all", "is down").await?;
    for line in [&format!("logs {id}"), "logs --workload web"] {
        ensure!(expect(&anna, line, 3).await?.1.contains("is down"), "{line}");
    }
    teams.cluster.restart_agent(0).await?;
    teams.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run frameworks"]
async fn the_attempts_of_a_job_are_read_until_their_sandboxes_are_collected() -> anyhow::Result<()> {
    require_isolation!();
    let mut teams = start("logs-job").await?;
    teams.start_jobs().await?;
    let anna = teams.a.clone();
    let command = "echo attempt $JOB_ATTEMPT; test $JOB_INDEX$JOB_ATTEMPT != 11";
    let file = spec(&teams, "name", "sweep", command)?;
    expect(&anna, &format!("job run {file} --array 0-1 --retries 1"), 0).await?;
    let followed = expect(&anna, "job logs sweep --follow", 0).await?.0;
    ensure!(followed.contains("main.1 | attempt 2\n"), "{followed}");

    teams.cluster.restart_master().await?;
    let latest = anna.retry(&["job", "logs", "sweep"]).await?;
    assert_eq!(latest, "main.0 | attempt 1\nmain.1 | attempt 2\n");
    assert_eq!(expect(&anna, "job logs sweep -p", 0).await?.0, "main.1 | attempt 1\n");
    let all = expect(&anna, "job logs sweep --since 1h --grep 1$", 0).await?.0;
    ensure!(all.lines().count() == 2 && all.contains("\nsweep.1.main.1."), "{all}");
    let errors = expect(&anna, "job logs sweep.9", 4).await?.1;
    ensure!(errors.contains("`proffer logs --workload sweep`"), "{errors}");
    assert_eq!(expect(&anna, "logs --workload sweep", 0).await?.0.lines().count(), 3);

    teams.cluster.agent(0).spec_mut().args.push("--gc-delay=1s".to_owned());
    teams.cluster.restart_agent(0).await?;
    until_prints(&anna, "job logs sweep --index 0", "garbage-collected").await?;
    expect(&anna, "job logs sweep", 4).await?;
    until_prints(&anna, "tasks --all", "(sandbox collected)").await?;
    teams.stop().await
}

#[tokio::test]
async fn times_survive_rotation_and_cost_a_silent_stream_nothing() -> anyhow::Result<()> {
    require_isolation!();
    let builder = Cluster::builder("logs-times").agent_arg("--max-log-bytes=64KiB");
    let mut teams = Teams::start(builder).await?;
    let admin = teams.admin.clone();
    let mut framework = teams.cluster.framework("clock").await?;
    let offer = framework.next_offer().await?;
    let script = "until [ -e go ]; do sleep 0.05; done; seq 30000; sleep 0.3; echo old
        until [ -e again ]; do sleep 0.05; done; sleep 0.3; printf 'half '; sleep 0.3; echo new; exec sleep 1000";
    let task = framework.launch(offer, shell(script).with_id("clock")).await?;
    framework.wait_for(&task, TaskState::TaskRunning).await?;
    let indexes = async || expect(&admin, "exec clock -- find . -name *.times", 0).await;
    assert_eq!(indexes().await?.0, "");
    expect(&admin, "exec clock -- touch go", 0).await?;
    until_prints(&admin, "logs clock --tail 1", "old").await?;
    assert_eq!(indexes().await?.0, "./.stdout.times\n");

    teams.cluster.restart_agent(0).await?;
    let before = proffer_units::format_timestamp(SystemTime::UNIX_EPOCH.elapsed()?.as_secs() as i64);
    admin.retry(&["exec", "clock", "--", "touch", "again"]).await?;
    until_prints(&admin, "logs clock --tail 1", "half new").await?;
    let stamped = expect(&admin, "logs clock --timestamps --tail 2", 0).await?.0;
    let lines = Vec::from_iter(stamped.lines().filter_map(|line| line.split_once(' ')));
    let [(old, "old"), (new, "half new")] = lines[..] else {
        anyhow::bail!("{stamped}");
    };
    ensure!(old < new && before[..19] <= new[..19], "{before} {stamped}");
    let since_new = format!("logs clock --since {new}");
    assert_eq!(expect(&admin, &since_new, 0).await?.0, "half new\n");
    let since_old = expect(&admin, &format!("logs clock --since {old}"), 0).await?.0;
    assert_eq!(since_old, "old\nhalf new\n");
    assert_eq!(expect(&admin, "logs clock --since 2999-01-01", 0).await?.0, "");

    // The sandbox of an older agent has no index.
    expect(&admin, "exec clock -- rm .stdout.times", 0).await?;
    let (output, errors) = expect(&admin, &format!("{since_new} --timestamps --tail 2"), 0).await?;
    ensure!(
        output == "- old\n- half new\n" && errors.contains("an older agent"),
        "{output}{errors}"
    );
    teams.stop().await
}
