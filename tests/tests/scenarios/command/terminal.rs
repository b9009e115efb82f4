//! Lists on a terminal of 80 columns, and the verbs that all groups of workload commands share.

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use proffer_tests::streams::{generator, totals};
use proffer_tests::{Cluster, Teams, require_isolation};
use tokio::process::Command;

const NAME: &str = "payment-reconciliation-europe-west";
const ROLE: &str = "a/payments-and-invoicing/production";

const PACKAGE: &str = "name: store\nconnect: ''\noptions: {mem: {type: integer, default: 32}}\n\
    description: A store with a description that is far too long for one line of a narrow terminal, like most";
const SERVICES: &str = "{id: '${{ name }}', command: 'echo serving; exec sleep 1000', instances: 2, mem: ${{ mem }}, \
    ports: [{name: client}, {name: replication}], generated: {password: password}, update: {min_ready_seconds: 0}, \
    kill_grace_seconds: 1, volumes: [{path: data, persistent: {size: 16}}]}\n---\n\
    {id: '${{ name }}-tools', command: 'echo helping; exec sleep 1000', mem: 32, kill_grace_seconds: 1, \
    update: {min_ready_seconds: 0}}";

/// The lists that need an argument or lack `--watch`. The others are found in the command tree.
const OTHER_LISTS: &str = "service show NAME, service versions NAME, service generated NAME, service plan DATA/web.yaml, \
    package show NAME, package plan NAME --set=mem=40, package show kafka, job show NAME, job tasks NAME, stream show NAME, \
    stream savepoints NAME, why NAME-waiting, why services, state ls services, tasks --all, \
    --help, service --help, service run --help, job run --help";

/// Runs a command line on a pseudo-terminal.
async fn on_terminal(teams: &Teams, line: &str, no_color: &str) -> anyhow::Result<String> {
    let proffer = teams.admin.command(&[]).into_std();
    let script = format!("stty cols 80; {} {line}", proffer.get_program().display());
    let mut command = Command::new("script");
    command.args(["--quiet", "--return", "--command", &script, "/dev/null"]);
    command.envs(proffer.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let output = command.env("TERM", "xterm").env("NO_COLOR", no_color).output().await?;
    let text = String::from_utf8(output.stdout)?;
    // `status` exits with its own code for a cluster with findings.
    ensure!(output.status.success() || line == "status", "{line}: {text}");
    Ok(text)
}

/// Adds the commands that have `--watch` and need no argument.
fn find_lists(path: &str, command: &clap::Command, lists: &mut BTreeSet<String>) {
    let is_list = command.get_arguments().any(|flag| flag.get_id() == "watch");
    let changes_nothing = !path.contains(' ') || ["ls", "status", "show"].contains(&command.get_name());
    if is_list && changes_nothing && !command.get_arguments().any(clap::Arg::is_required_set) {
        lists.insert(path.to_owned());
    }
    for below in command.get_subcommands() {
        find_lists(format!("{path} {}", below.get_name()).trim(), below, lists);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run frameworks"]
async fn every_list_fits_80_columns_and_the_groups_share_their_verbs() -> anyhow::Result<()> {
    require_isolation!();
    let mut teams = Teams::start(Cluster::builder("terminal").agents(1).cpus(8.0).mem(4096)).await?;
    teams.start_services().await?;
    teams.start_jobs().await?;
    teams.start_streaming().await?;
    std::fs::create_dir(teams.data.join("store-package"))?;
    teams.file("store-package/package.yaml", PACKAGE)?;
    teams.file("store-package/services.yaml", SERVICES)?;
    std::fs::create_dir(teams.data.join("reworded"))?;
    teams.file("reworded/package.yaml", &PACKAGE.replace("A store", "A shop"))?;
    teams.file("reworded/services.yaml", SERVICES)?;
    teams.file(
        "web.yaml",
        &format!("{{id: {NAME}-waiting, command: x, cpus: 512, role: {ROLE}}}"),
    )?;
    teams.file("job.sql", &totals(&generator(None, 10), &teams.data.join("out")))?;
    let data = teams.data.display().to_string();
    let fill = |line: &str| line.replace("NAME", NAME).replace("ROLE", ROLE).replace("DATA", &data);
    let expect = async |line: &str, code: i32, text: &str| {
        let output = teams.admin.run(&Vec::from_iter(fill(line).split(' '))).await?;
        ensure!(
            output.code == code && output.text().contains(&fill(text)),
            "{line}: {output:?}"
        );
        Ok(())
    };
    let plan = "package plan DATA/store-package --name=NAME --role=ROLE --detailed-exitcode";
    let stream = "DATA/job.sql --name=NAME --role=ROLE --cpus=0.2";
    for (line, code, text) in [
        (plan, 8, "NAME-tools is new"),
        ("package install DATA/store-package --name=NAME --role=ROLE", 0, ""),
        ("package wait NAME --within=1m", 0, "NAME: 2 of 2 ready"),
        (plan, 0, "unchanged"),
        (
            "package plan NAME --from=DATA/reworded --detailed-exitcode",
            8,
            "records the options and templates",
        ),
        (
            "package plan DATA/store-package --role=a --set=secrets.KEY=a/key --detailed-exitcode",
            9,
            "there is no secret `a/key`",
        ),
        (
            "package plan NAME --set=mem=40 -o json --detailed-exitcode",
            8,
            "\"replaces\": 2",
        ),
        (
            "package plan NAME --set=secrets.KEY=ROLE/key --allow-new-privileges --detailed-exitcode",
            9,
            "there is no secret",
        ),
        ("package logs NAME --index=0", 0, "NAME-tools.0 | helping"),
        ("package ls --role=a", 0, "NAME"),
        ("service run DATA/web.yaml", 0, ""),
        (
            "job run --name=NAME --role=ROLE --array=1-2 --cpus=0.1 --wait=1m -- true",
            0,
            "",
        ),
        (&format!("stream plan {stream} --detailed-exitcode"), 8, ""),
        (&format!("stream run {stream} --wait=1m"), 0, "1 workers"),
        (
            &format!("stream plan {stream} --detailed-exitcode"),
            0,
            "It changes nothing",
        ),
        (&format!("stream update {stream}"), 0, "NAME: version 1, unchanged"),
        ("stream wait NAME", 0, "1 workers"),
        ("stream savepoint NAME", 0, ""),
        ("quota set ROLE --limit=cpus:600;mem:100000", 0, ""),
        ("maintenance schedule 127.0.0.1 --in=2d", 0, ""),
    ] {
        expect(line, code, text).await?;
    }

    let mut lists = BTreeSet::from_iter(OTHER_LISTS.split(", ").map(fill));
    find_lists("", &proffer::command(), &mut lists);
    ensure!(lists.contains("agents") && lists.contains("package ls"), "{lists:?}");
    let mut too_wide = String::new();
    for line in &lists {
        let text = on_terminal(&teams, line, "1").await?;
        println!("$ proffer {line}\n{text}");
        if text.lines().any(|line| line.chars().count() > 80) || text.contains('\x1b') {
            too_wide += &format!("$ proffer {line}\n{text}");
        }
    }
    ensure!(too_wide.is_empty(), "{too_wide}");
    let agents = on_terminal(&teams, "agents", "").await?;
    ensure!(
        agents.starts_with("HOST") && agents.contains("/8 ") && agents.contains("\x1b[32mactive"),
        "{agents}"
    );
    let (wide, piped) = (
        on_terminal(&teams, "service ls -o wide", "").await?,
        teams.admin.succeed(&["service", "ls"]).await?,
    );
    assert_eq!(wide.replace('\r', ""), piped);
    ensure!(piped.lines().next().context("a header")?.contains("WANTED  RUNNING"));

    for group in ["package", "job", "stream"] {
        expect(&format!("{group} rm NAME --wait"), 0, "").await?;
        expect(&format!("{group} wait NAME"), 4, "").await?;
    }
    ensure!(teams.admin.json(&["tasks"]).await? == serde_json::json!([]));
    teams.stop().await
}
