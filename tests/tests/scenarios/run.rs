//! `proffer run`, used interactively and from scripts.

mod output;
mod placement;

use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::ensure;
use proffer::local::AgentOptions;
use proffer_tests::cluster::built;
use proffer_tests::credential::environment;
use proffer_tests::{Cluster, DEADLINE, require_isolation};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStderr, ChildStdout, Command};

use crate::{proffer, until};

/// How long a command may outlive its `proffer run` process.
const OUTLIVES_MAX: Duration = Duration::from_secs(10);

/// A `proffer run` whose output is read line by line.
struct Running {
    child: Child,
    output: Lines<BufReader<ChildStdout>>,
    errors: Lines<BufReader<ChildStderr>>,
}

impl Running {
    fn start(masters: &str, cpus: &str, command: &[&str]) -> anyhow::Result<Self> {
        Self::with(masters, &[&["--cpus", cpus, "--"], command].concat())
    }

    fn with(masters: &str, arguments: &[&str]) -> anyhow::Result<Self> {
        let mut child = Command::new(built("proffer-under-test")?)
            .args(["run", "--mem", "32MiB"])
            .args(arguments)
            .envs(environment(masters))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let output = BufReader::new(child.stdout.take().expect("piped")).lines();
        let errors = BufReader::new(child.stderr.take().expect("piped")).lines();
        Ok(Running { child, output, errors })
    }

    async fn line(&mut self) -> anyhow::Result<String> {
        let line = tokio::time::timeout(DEADLINE, self.output.next_line()).await??;
        Ok(line.unwrap_or_default())
    }

    async fn error_with(&mut self, text: &str) -> anyhow::Result<String> {
        let look = async {
            while let Some(line) = self.errors.next_line().await? {
                if line.contains(text) {
                    return Ok(line);
                }
            }
            anyhow::bail!("nothing said `{text}`")
        };
        tokio::time::timeout(DEADLINE, look).await?
    }

    fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        let pid = self.child.id().expect("it runs").cast_signed();
        Ok(kill_process(Pid::from_raw(pid).expect("a pid"), signal)?)
    }

    async fn code(&mut self) -> anyhow::Result<Option<i32>> {
        Ok(tokio::time::timeout(DEADLINE, self.child.wait()).await??.code())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_is_as_if_it_ran_here() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("run").start().await?;
    let master = cluster.masters().to_string();
    let small = ["run", "--cpus", "0.1", "--mem", "32MiB"];

    // Both outputs, in order, and the exit code.
    let script = "for n in 1 2 3 4 5; do echo $n; done; echo problem >&2; exit 42";
    let output = proffer(&master, &[&small[..], &["--", "sh", "-c", script]].concat()).await?;
    ensure!(output.stdout == b"1\n2\n3\n4\n5\n", "{output:?}");
    ensure!(
        output.stderr == b"problem\n" && output.status.code() == Some(42),
        "{output:?}"
    );

    // No shell interprets the arguments, and later flags belong to the command.
    let arguments = [
        "--env",
        "COLOUR=green",
        "--",
        "printf",
        "%s|",
        "$HOME",
        "a  b",
        "--cpus",
        "*",
    ];
    let output = proffer(&master, &[&small[..], &arguments].concat()).await?;
    ensure!(output.stdout == b"$HOME|a  b|--cpus|*|", "{output:?}");
    let output = proffer(
        &master,
        &[&small[..], &["-e", "COLOUR=green", "--", "sh", "-c", "echo $COLOUR"]].concat(),
    )
    .await?;
    ensure!(output.stdout == b"green\n", "{output:?}");

    // Output larger than any pipe buffer arrives complete.
    let output = proffer(&master, &[&small[..], &["--", "seq", "200000"]].concat()).await?;
    ensure!(output.stdout.len() == 1_288_895, "{}", output.stdout.len());

    let cases: [(&[&str], i32, &str); 5] = [
        (&["--", "sh", "-c", "kill -9 $$"], 137, ""),
        (&["--", "/no/such/program"], 1, "execute /no/such/program"),
        (&["--fetch", "/no/such/file", "--", "true"], 1, "/no/such/file"),
        (&["--user", "no-such-user", "--", "true"], 1, "no-such-user"),
        (&["--time-limit", "1s", "--", "sleep", "1000"], 143, "completion"),
    ];
    for (arguments, code, text) in cases {
        let output = proffer(&master, &[&small[..], arguments].concat()).await?;
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        ensure!(
            output.status.code() == Some(code) && said.contains(text),
            "{arguments:?}: {said} {:?}",
            output.status
        );
    }
    let frameworks = proffer(&master, &["frameworks", "-o", "json"]).await?;
    ensure!(frameworks.stdout == b"[]\n", "{frameworks:?}");
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standard_input_is_forwarded_where_it_is_asked_for() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("run_input").start().await?;
    let master = cluster.masters().to_string();
    for (flags, expected) in [(&["-i"][..], "typed\n"), (&[], "")] {
        let mut child = Command::new(built("proffer-under-test")?)
            .args([&["run", "--cpus", "0.1", "--mem", "32MiB"], flags, &["--", "cat"]].concat())
            .envs(environment(&master))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let mut input = child.stdin.take().expect("piped");
        // Without the flag, the command may have exited already.
        let _ = input.write_all(b"typed\n").await;
        drop(input);
        let output = tokio::time::timeout(DEADLINE, child.wait_with_output()).await??;
        ensure!(output.status.success(), "{output:?}");
        ensure!(output.stdout == expected.as_bytes(), "{flags:?}: {output:?}");
    }
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupt_asks_the_command_to_end_and_another_one_kills_it() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("run_interrupt").start().await?;
    let master = cluster.masters().to_string();

    let script = "trap 'echo asked; exit 7' TERM; echo ready; while :; do sleep 0.05; done";
    let mut polite = Running::start(&master, "0.1", &["sh", "-c", script])?;
    ensure!(polite.line().await? == "ready");
    polite.signal(Signal::INT)?;
    ensure!(polite.line().await? == "asked");
    ensure!(polite.code().await? == Some(7));

    let script = "trap 'echo no' TERM; echo ready; while :; do sleep 0.05; done";
    let mut stubborn = Running::start(&master, "0.1", &["sh", "-c", script])?;
    ensure!(stubborn.line().await? == "ready");
    stubborn.signal(Signal::INT)?;
    ensure!(stubborn.line().await? == "no");
    stubborn.signal(Signal::INT)?;
    ensure!(stubborn.code().await? == Some(137));
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run agent"]
async fn a_command_ends_soon_after_the_process_that_asked_for_it() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("run_killed").start().await?;
    let master = cluster.masters().to_string();
    // It ignores SIGTERM, which is the slowest case.
    let script = "trap '' TERM; echo ready; while :; do sleep 0.0543; done";
    let mut running = Running::start(&master, "0.1", &["sh", "-c", script])?;
    ensure!(running.line().await? == "ready");
    running.signal(Signal::KILL)?;
    let killed = Instant::now();
    until("the end of the command", async || {
        Ok(!crate::kill::command_lines().iter().any(|line| line.contains("0.0543")))
    })
    .await?;
    ensure!(killed.elapsed() < OUTLIVES_MAX, "it took {:?}", killed.elapsed());
    until("the end of its framework", async || {
        Ok(proffer(&master, &["frameworks", "-o", "json"]).await?.stdout == b"[]\n")
    })
    .await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run agent"]
async fn a_command_says_what_it_waits_for() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("run_waiting").cpus(1.0).start().await?;
    let master = cluster.masters().to_string();
    let mut waiting = Running::start(&master, "3", &["echo", "at last"])?;
    let said = waiting.error_with("waiting for").await?;
    ensure!(said.contains("less than 3 cpus free (largest 1)"), "{said}");
    let mut interrupted = Running::start(&master, "3", &["true"])?;
    interrupted.error_with("waiting for").await?;
    interrupted.signal(Signal::INT)?;
    ensure!(interrupted.code().await? == Some(130));

    let larger = AgentOptions {
        resources: Some("cpus:4;mem:256".to_owned()),
        args: vec!["--allow-root-tasks".to_owned()],
        ..AgentOptions::default()
    };
    cluster.local().add_agent(larger).await?;
    ensure!(waiting.line().await? == "at last");
    ensure!(waiting.code().await? == Some(0));
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_cluster_a_command_fails_at_once() -> anyhow::Result<()> {
    let output = proffer("127.0.0.1:1", &["run", "--timeout", "1", "--", "true"]).await?;
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(
        output.status.code() == Some(3) && said.contains("no leading master answered at 127.0.0.1:1"),
        "{said}"
    );
    Ok(())
}
