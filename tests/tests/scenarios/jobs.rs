//! Batch jobs, as a colleague with an ordinary token uses them.

mod changes;
mod chaos;
mod failover;
mod files;
mod placement;
pub(crate) mod python;
mod results;
mod results_model;
mod scale;
mod starts;
mod sweep;
mod unconfirmed;

use anyhow::{Context as _, ensure};
use proffer_tests::cluster::Builder;
use proffer_tests::{Cluster, Teams, require_isolation, until};
use serde_json::{Value, json};

/// A cluster with a scheduler of batch jobs. Tasks can write to [`Teams::data`] as `data`.
async fn start(builder: Builder) -> anyhow::Result<Teams> {
    let mut teams = Teams::start(builder.agent_arg("--host-volumes=/var/tmp")).await?;
    teams.start_jobs().await?;
    Ok(teams)
}

/// Writes a job with one small step, and returns its path.
fn job(teams: &Teams, name: &str, fields: Value) -> anyhow::Result<String> {
    let volumes = json!([{ "host": teams.data, "path": "data", "mode": "rw" }]);
    let mut job = json!({ "name": name, "cpus": 0.1, "mem": 32, "volumes": volumes });
    let map = job.as_object_mut().context("a map")?;
    map.extend(fields.as_object().context("a map")?.clone());
    teams.file(&format!("{name}.json"), &job.to_string())
}

/// The lines that tasks have written to a file.
fn lines(teams: &Teams, name: &str) -> Vec<String> {
    let text = std::fs::read_to_string(teams.data.join(name)).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

async fn until_lines(teams: &Teams, name: &str, count: usize) -> anyhow::Result<()> {
    until(&format!("{count} lines in {name}"), async || {
        Ok(lines(teams, name).len() >= count)
    })
    .await
}

#[tokio::test]
#[ignore = "run by .ci/run jobs"]
async fn the_examples_of_the_manual_run_on_a_local_cluster() -> anyhow::Result<()> {
    require_isolation!();
    let dev = crate::dev::Dev::start("jobs-manual", &["--agents=3"]).await?;
    let (token, _) = crate::administer(&dev.master, &["access", "add", "anna", "--role=a", "--user=nobody"]).await?;
    let anna = proffer_tests::Caller::new("anna", &dev.master, Some(&token))?;
    let directory = tempfile::tempdir()?;
    let pages = [
        include_str!("../../../docs/reference/jobs/README.md"),
        include_str!("../../../docs/reference/jobs/files.md"),
        include_str!("../../../docs/reference/jobs/failures.md"),
        include_str!("../../../docs/reference/jobs/schedules.md"),
    ]
    .concat();
    let blocks = |language: &str| {
        let starts: Vec<&str> = pages.split(&format!("```{language}\n")).collect();
        starts.into_iter().skip(1).filter_map(|rest| rest.split("```").next())
    };
    for example in blocks("yaml") {
        let name = example.lines().next().and_then(|line| line.strip_prefix("# "));
        std::fs::write(directory.path().join(name.context("a file name")?), example)?;
    }
    let template = anna.command(&[]);
    std::os::unix::fs::symlink(template.as_std().get_program(), directory.path().join("proffer"))?;
    let mut shell = tokio::process::Command::new("sh");
    shell.args(["-ec", &format!("PATH=$PWD:$PATH\n{}", blocks("sh").collect::<String>())]);
    shell.envs(
        template
            .as_std()
            .get_envs()
            .filter_map(|(name, value)| Some((name, value?))),
    );
    let output = shell.current_dir(&directory).kill_on_drop(true).output();
    let output = tokio::time::timeout(2 * proffer_tests::DEADLINE, output).await??;
    let stdout = String::from_utf8_lossy(&output.stdout);
    ensure!(
        output.status.success(),
        "{stdout}{}",
        String::from_utf8_lossy(&output.stderr)
    );
    for expected in [
        "squares.1\n144\n",
        "20 succeeded",
        "would run report.1",
        "step alert: skipped",
        "step clean: succeeded",
        "double.1\n6\n",
        "exit code 1",
        "nightly.1\n",
    ] {
        ensure!(stdout.contains(expected), "{expected}: {stdout}");
    }
    let logs = anna.succeed(&["job", "logs", "report"]).await?;
    assert_eq!(
        logs,
        "count.0 | counting north\ncount.1 | counting south\npublish.0 | published\nclean.0 | cleaned\n"
    );
    let logs = anna.succeed(&["job", "logs", "greet"]).await?;
    assert_eq!(logs, "main.1 | hello 1\nmain.3 | hello 3\n");
    // Each member's own port is at its rank in the list of peers.
    let ring = anna.succeed(&["job", "logs", "ring"]).await?;
    ensure!(ring.lines().count() == 3, "{ring}");
    for (rank, line) in ring.lines().enumerate() {
        let (own, peers) = line.split_once("; peers ").context("peers")?;
        let port = peers.split(',').nth(rank).and_then(|peer| peer.rsplit(':').next());
        ensure!(
            own == format!("main.{rank} | rank {rank} of 3 listens on {}", port.context("a port")?),
            "{ring}"
        );
    }
    dev.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run jobs"]
async fn failures_are_retried_grouped_and_run_again_on_request() -> anyhow::Result<()> {
    require_isolation!();
    let teams = start(Cluster::builder("jobs-failures")).await?;
    let anna = &teams.a;
    teams.file(
        "items.txt",
        "\u{feff}good\r\nflaky\r\n\r\nbad $(one)\r\nbad two\r\nslow\r\n",
    )?;
    let command = r#"echo "$JOB_ITEM" >> data/runs; test -e data/fixed && exit
        case $JOB_ITEM in
            flaky) test $JOB_ATTEMPT = 3 || exit 75;;
            bad*) printf 'cannot read \033[31m%s\n' "$JOB_ITEM" >&2; exit 3;;
            slow) exec sleep 1000;;
        esac"#;
    let fields = json!({
        "command": command, "array": { "lines": "items.txt" }, "parallel": 1, "retries": 2, "retry_on": [75],
        "retry_delay": "10ms", "time_limit": "4s",
    });
    let output = anna
        .run(&["job", "run", &job(&teams, "convert", fields)?, "--wait"])
        .await?;
    ensure!(output.code == 1 && output.stdout == "convert.1\n", "{output:?}");
    ensure!(output.stderr.contains("2 succeeded, 3 failed"), "{output:?}");
    let shown = anna.succeed(&["job", "show", "convert"]).await?;
    for expected in [
        "exit code 3: 2 tasks (2-3)",
        "task 2 (bad $(one))",
        "| cannot read ",
        "time limit reached: 1 task (4)",
    ] {
        ensure!(
            shown.contains(expected) && output.stderr.contains(expected),
            "{expected}: {shown}"
        );
    }
    ensure!(!shown.contains('\x1b') && !output.stderr.contains('\x1b'));
    let listed = teams.lister.succeed(&["job", "show", "convert"]).await?;
    ensure!(listed.contains("exit code 3") && !listed.contains("bad"), "{listed}");
    assert_eq!(lines(&teams, "runs").len(), 7);

    teams.file("fixed", "")?;
    anna.succeed(&["job", "retry", "convert", "--wait"]).await?;
    assert_eq!(lines(&teams, "runs")[7..], ["bad $(one)", "bad two", "slow"]);
    assert_eq!(anna.run(&["job", "retry", "convert"]).await?.code, 5);
    assert_eq!(anna.succeed(&["job", "status", "convert"]).await?, "success\n");
    teams.stop().await
}

#[tokio::test]
async fn a_task_gets_its_user_secrets_and_files() -> anyhow::Result<()> {
    require_isolation!();
    let teams = start(Cluster::builder("jobs-fields")).await?;
    let mut put = teams.a.command(&["secret", "put", "a/key"]);
    put.stdin(std::fs::File::open(teams.file("key", "hush")?)?);
    ensure!(put.output().await?.status.success());
    teams.file("settings", "{{kept}}")?;
    let fields = json!({
        "command": "echo $(id -un) $KEY $(cat key settings) $(stat -Lc %a key) $EXTRA",
        "env": { "KEY": "{{secret.a/key}}" },
        "files": [{ "path": "key", "secret": "a/key", "mode": "0400" }, { "path": "settings", "source": "settings" }],
    });
    let file = job(&teams, "fields", fields)?;
    teams.a.succeed(&["job", "run", &file, "-e", "EXTRA=1"]).await?;
    let logs = teams.a.succeed(&["job", "logs", "fields", "--follow"]).await?;
    assert_eq!(logs, "daemon hush hush{{kept}} 400 1\n");
    // The other team cannot use the secret.
    let stolen = teams.b.run(&["job", "run", &file, "--name=stolen", "--wait"]).await?;
    ensure!(
        stolen.code == 1 && stolen.stderr.contains("a/key") && !stolen.text().contains("hush"),
        "{stolen:?}"
    );
    teams.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run jobs"]
async fn waiting_jobs_are_explained_ordered_by_priority_and_cancelled() -> anyhow::Result<()> {
    require_isolation!();
    let teams = start(Cluster::builder("jobs-waiting").cpus(2.0)).await?;
    let anna = &teams.a;
    let submit = async |name: &str, fields: Value| anna.succeed(&["job", "run", &job(&teams, name, fields)?]).await;
    let command = "echo $JOB_NAME >> data/order";
    let blocker = json!({ "command": format!("{command}; exec sleep 1000"), "cpus": 2, "array": "1-1000000" });
    submit("blocker", blocker).await?;
    until_lines(&teams, "order", 1).await?;
    submit(
        "elsewhere",
        json!({ "command": command, "constraints": [["rack", "LIKE", "r9"]] }),
    )
    .await?;
    submit("gang", json!({ "command": command, "cpus": 1, "gang": 3 })).await?;
    submit("low", json!({ "command": command, "cpus": 2 })).await?;
    submit("high", json!({ "command": command, "cpus": 2, "priority": 1 })).await?;
    anna.succeed(&["job", "cancel", "blocker", "--index=2-999999"]).await?;
    let left = anna
        .json(&["job", "tasks", "blocker", "--state=running,waiting"])
        .await?;
    let summary = json!([left[0]["state"], left[0]["attempts"], left[1]["index"], left[2]]);
    assert_eq!(summary, json!(["running", 1, 1_000_000, null]));
    anna.succeed(&["job", "cancel", "blocker"]).await?;
    let cancelled = anna.run(&["job", "wait", "blocker"]).await?;
    ensure!(
        cancelled.code == 1 && cancelled.stderr.contains("1000000 cancelled"),
        "{cancelled:?}"
    );
    anna.succeed(&["job", "wait", "low"]).await?;
    assert_eq!(lines(&teams, "order"), ["blocker", "high", "low"]);
    for (name, reason) in [
        ("elsewhere", "does not meet [rack, LIKE, r9]"),
        ("gang", "room for 2 of the 3 members"),
    ] {
        until(reason, async || {
            Ok(anna.succeed(&["job", "show", name]).await?.contains(reason))
        })
        .await?;
    }
    teams.stop().await
}

#[tokio::test]
async fn a_gang_spans_agents_and_is_retried_as_a_whole() -> anyhow::Result<()> {
    require_isolation!();
    let teams = start(Cluster::builder("jobs-gang").agents(2).cpus(1.0)).await?;
    let command = "echo $JOB_ATTEMPT >> data/starts; case $JOB_ATTEMPT.$JOB_INDEX in
        1.0) exec sleep 1000;;
        1.1) until test $(wc -l < data/starts) = 2; do sleep 0.1; done; exit 1;;
    esac";
    let file = job(
        &teams,
        "solve",
        json!({ "command": command, "gang": 2, "cpus": 1, "retries": 1 }),
    )?;
    teams.a.succeed(&["job", "run", &file, "--wait"]).await?;
    assert_eq!(lines(&teams, "starts"), ["1", "1", "2", "2"]);
    teams.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run jobs"]
async fn a_preempted_task_runs_again_without_a_retry() -> anyhow::Result<()> {
    require_isolation!();
    let builder = Cluster::builder("jobs-revocable")
        .cpus(2.0)
        .master_arg("--revocable-grace=1s");
    let teams = start(builder.master_arg("--idle-after=1s")).await?;
    teams
        .admin
        .succeed(&["quota", "set", "b", "--guarantee=cpus:2"])
        .await?;
    let command = "echo $JOB_ATTEMPT >> data/starts; test $(wc -l < data/starts) = 2 || exec sleep 1000";
    let file = job(
        &teams,
        "borrower",
        json!({ "command": command, "cpus": 2, "revocable": true }),
    )?;
    teams.a.succeed(&["job", "run", &file]).await?;
    until_lines(&teams, "starts", 1).await?;
    teams
        .b
        .succeed(&["job", "run", "--cpus=2", "--wait", "--", "true"])
        .await?;
    teams.a.succeed(&["job", "wait", "borrower"]).await?;
    assert_eq!(lines(&teams, "starts"), ["1", "1"]);
    teams.stop().await
}
