//! A secret of team b leaks through no response, log or file.

mod marker;
mod survey;
mod workloads;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use proffer_sdk::Framework;
use proffer_tests::{Caller, Cluster, DEADLINE, Teams, TestFramework, cluster, require_isolation};
use serde_json::json;
use tokio::task::JoinHandle;

use self::marker::MARKER;
use self::survey::{Findings, Targets};

/// The sources in which team b must find its marker. They show that the search would find a leak.
const OWN: [&str; 9] = [
    "GET_TASKS",
    "GET_EXECUTORS",
    "events",
    "control /v1/services/db",
    "control /v1/jobs/posts",
    "agent /files/download",
    "proffer logs unhealthy",
    "proffer service logs db",
    "page /ui/tasks/",
];

/// Writes a script that runs the product under umask 000. A shell writes it: a file that this process has open cannot be executed.
fn without_umask(directory: &Path) -> anyhow::Result<PathBuf> {
    let (script, program) = (directory.join("proffer"), cluster::built("proffer-under-test")?);
    let text = format!("#!/bin/sh\numask 000\nexec '{}' \"$@\"\n", program.display());
    let mut write = Command::new("sh");
    write.args(["-c", "printf %s \"$1\" > \"$0\" && chmod 700 \"$0\""]);
    ensure!(write.arg(&script).arg(text).status()?.success());
    Ok(script)
}

/// Collects a caller's stream of operator events, up to a framework called `the-end`.
async fn follow_events(caller: &Caller, master: &str) -> anyhow::Result<JoinHandle<anyhow::Result<Vec<u8>>>> {
    let request = caller
        .request("POST", master, "/api/v1")
        .json(&json!({"type": "SUBSCRIBE"}));
    let mut stream = request.open().await?;
    ensure!(stream.status == 200, "{} cannot subscribe", caller.name);
    Ok(tokio::spawn(async move {
        let mut all = Vec::new();
        while !String::from_utf8_lossy(&all).contains("the-end") {
            all.extend(stream.next().await?.context("the stream ended")?);
        }
        Ok(all)
    }))
}

fn find(directory: &Path, tests: &[&str]) -> anyhow::Result<String> {
    Ok(String::from_utf8(
        Command::new("find").arg(directory).args(tests).output()?.stdout,
    )?)
}

/// The files of the master that others can use, and those of the agent that they can change.
fn open_state(directory: &Path) -> anyhow::Result<String> {
    let of_master = find(
        directory,
        &["-path", "*/master*/work*", "!", "-type", "l", "-perm", "/077"],
    )?;
    let of_agent = [
        "-path",
        "*/agent*/*",
        "!",
        "-type",
        "l,s",
        "!",
        "-perm",
        "-1000",
        "-perm",
        "/022",
    ];
    Ok(of_master + &find(directory, &of_agent)?)
}

/// The files with the marker that a task of team a can read as this user.
async fn readable_files(teams: &Teams, user: &str, directory: &Path) -> anyhow::Result<BTreeSet<String>> {
    // The brackets keep the patterns from matching the task's own command line.
    let encodings = marker::encodings();
    let patterns = encodings
        .iter()
        .map(|text| format!("-e '[{}]{}'", &text[..1], &text[1..]));
    let patterns = patterns.collect::<Vec<_>>().join(" ");
    // The task is given every path, because it might guess one that it cannot list. Programs are left out for their size.
    let known = teams.file("paths", &find(directory, &["-type", "f", "!", "-name", "proffer*"])?)?;
    let script =
        format!("xargs -d '\\n' -a {known} grep -las {patterns} /proc/[0-9]*/environ /proc/[0-9]*/cmdline; true");
    let found = teams
        .a
        .succeed(&["run", "--role=a", "--user", user, "--", "sh", "-c", &script])
        .await?;
    Ok(found.lines().map(str::to_owned).collect())
}

#[tokio::test]
#[ignore = "run by .ci/run teams"]
async fn a_secret_of_one_team_reaches_nobody_else() -> anyhow::Result<()> {
    require_isolation!();
    let private = tempfile::tempdir()?;
    let audit = private.path().join("audit");
    let builder = Cluster::builder("marker")
        .agents(1)
        .cpus(4.0)
        .mem(4096)
        .program(Some(without_umask(private.path())?))
        .master_arg(format!("--audit-file={}", audit.display()))
        .master_arg("--log-level=info,proffer=debug")
        .agent_arg("--log-level=info,proffer=debug");
    let mut teams = Teams::start(builder).await?;
    let (services, streaming) = (teams.start_services().await?, teams.start_streaming().await?);
    // As with the default user, both teams may run as the same one.
    teams
        .admin
        .succeed(&["access", "grant", "anna", "--user=www-data"])
        .await?;
    let callers = [teams.b.clone(), teams.a.clone(), teams.lister.clone()];
    let mut streams = Vec::new();
    for caller in &callers {
        streams.push(follow_events(caller, &teams.master).await?);
    }

    let server = workloads::start_server().await?;
    workloads::deploy(&teams, server, private.path()).await?;
    let mut framework = workloads::launch_tasks(&teams, server).await?;
    let declining = tokio::spawn(async move {
        while let Ok(offer) = framework.next_offer().await {
            let _ = framework.decline(offer, 3600.0).await;
        }
        // Its tasks end with it.
        std::future::pending::<()>().await;
    });
    let mut targets = Targets {
        master: teams.master.clone(),
        services,
        streaming,
        agent: teams.cluster.agent(0).address(DEADLINE).await?,
        tasks: teams.b.operator().get_tasks().await?.tasks,
        pages: BTreeSet::new(),
    };
    let mut findings = Vec::new();
    for caller in &callers {
        findings.push(survey::run(caller, &mut targets).await?);
    }
    let end = Framework::new("the-end").roles(["a", "b"]).build();
    let end = TestFramework::subscribe(teams.admin.masters(), end).await?;
    for (found, stream) in findings.iter_mut().zip(streams) {
        found.search("events", tokio::time::timeout(DEADLINE, stream).await???);
    }
    end.calls().teardown().await?;

    let directory = teams.cluster.local().directory().to_owned();
    let planted = teams.file("planted", MARKER)?;
    let mut elsewhere = Findings::default();
    for user in ["daemon", "www-data"] {
        let mut files = readable_files(&teams, user, &directory).await?;
        ensure!(files.remove(&planted), "{user} finds nothing");
        for file in files {
            elsewhere.search(format!("{user} reads {file}"), MARKER);
        }
    }
    let logs = directory.read_dir()?.flatten().map(|entry| entry.path().join("log"));
    let logs: Vec<PathBuf> = logs.filter(|log| log.is_file()).chain([audit.clone()]).collect();
    ensure!(
        logs.len() == 5 && std::fs::read_to_string(&audit)?.contains("bert"),
        "{logs:?}"
    );
    for log in logs {
        elsewhere.search(log.display().to_string(), std::fs::read(&log)?);
    }

    let own = findings.remove(0).0;
    let is_missing = |source: &&str| !own.keys().any(|found| found.starts_with(source));
    let missing: Vec<&str> = OWN.into_iter().filter(is_missing).collect();
    let leaks = [
        ("anna", &findings[0].0),
        ("lena", &findings[1].0),
        ("files", &elsewhere.0),
    ];
    ensure!(
        missing.is_empty() && leaks.iter().all(|(_, found)| found.is_empty()),
        "leaks: {leaks:#?}\nbert misses {missing:?} among {:#?}",
        own.keys()
    );
    let open = open_state(&directory)?;
    ensure!(open.is_empty(), "others have access to:\n{open}");
    declining.abort();
    teams.stop().await
}
