//! Output of `proffer run` arrives complete, or the command fails with a message.

use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::time::{Duration, Instant};

use anyhow::ensure;
use proffer_proto::v1::{TaskInfo, TaskState};
use proffer_tests::cluster::built;
use proffer_tests::credential::environment;
use proffer_tests::{Cluster, DEADLINE, require_isolation};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, Command};

use crate::{proffer, shell, until};

const RUN: &str = "$P run --cpus 0.1 --mem 32MiB";
/// 30.9 MB, far more than the files, pipes and sockets in between can buffer.
const LINES: u32 = 4_000_000;

/// Starts a shell command in which `$P` is `proffer`.
fn start(cluster: &Cluster, line: &str) -> anyhow::Result<Child> {
    Ok(Command::new("bash")
        .args(["-o", "pipefail", "-c", line])
        .env("P", built("proffer-under-test")?)
        .envs(environment(&cluster.addresses()))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?)
}

async fn finish(child: Child) -> anyhow::Result<Output> {
    Ok(tokio::time::timeout(2 * DEADLINE, child.wait_with_output()).await??)
}

/// Expects an exit code and a message. An empty message means that standard error is empty.
async fn expect(child: Child, code: i32, message: &str) -> anyhow::Result<Vec<u8>> {
    let output = finish(child).await?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.code() == Some(code) && errors.contains(message) && errors.is_empty() == message.is_empty(),
        "expected {code} and {message:?}, got {} and {errors:?}",
        output.status
    );
    Ok(output.stdout)
}

async fn expect_all_lines(child: Child) -> anyhow::Result<()> {
    let got = expect(child, 0, "").await?;
    let all = Command::new("seq").arg(LINES.to_string()).output().await?.stdout;
    ensure!(got == all, "{} of {} bytes", got.len(), all.len());
    Ok(())
}

/// Waits until the output of `seq` stops growing, and checks that it is blocked before its end.
async fn until_blocked(cluster: &Cluster) -> anyhow::Result<()> {
    let mut last = (Vec::new(), Instant::now());
    until("the command to block", async || {
        let tail = proffer(&cluster.addresses(), &["logs", "--tail=2", "--stdout", "seq"]).await?;
        if tail.stdout != last.0 {
            last = (tail.stdout, Instant::now());
        }
        Ok(!last.0.is_empty() && last.1.elapsed() > Duration::from_millis(500))
    })
    .await?;
    ensure!(!last.0.ends_with(format!("{LINES}\n").as_bytes()), "it did not wait");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run agent"]
async fn a_slow_reader_makes_the_command_wait_also_while_the_agent_restarts() -> anyhow::Result<()> {
    require_isolation!();
    let builder = Cluster::builder("run_slow").agent_arg("--max-log-bytes=2MiB");
    let mut cluster = builder.start().await?;
    let child = start(&cluster, &format!("{RUN} -- seq {LINES}"))?;
    until_blocked(&cluster).await?;
    cluster.restart_agent(0).await?;
    expect_all_lines(child).await?;
    cluster.stop().await
}

/// A small file system that is unmounted on drop.
struct SmallDisk(PathBuf);

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = unmount(&self.0, UnmountFlags::DETACH);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run agent"]
async fn a_small_disk_of_the_agent_loses_nothing_and_a_full_one_is_reported() -> anyhow::Result<()> {
    require_isolation!();
    let builder = Cluster::builder("run_disk").agent_arg("--disk-isolation=du");
    let mut cluster = builder.start().await?;
    let disk = SmallDisk(cluster.local().agent_work_directory(0).join("sandboxes"));
    mount("proffer-test", &disk.0, "tmpfs", MountFlags::empty(), c"size=4m")?;
    let child = start(&cluster, &format!("{RUN} -- seq {LINES}"))?;
    until_blocked(&cluster).await?;
    expect_all_lines(child).await?;

    let fill = format!("{RUN} -- sh -c 'cat /dev/zero >filler 2>/dev/null; echo hi'");
    expect(start(&cluster, &fill)?, 1, "3 bytes of output were lost").await?;
    let mut framework = cluster.framework("unattached").await?;
    let offer = framework.next_offer_of(0.1, 32.0).await?;
    let task = framework.launch(offer, shell("echo hi").with_id("full")).await?;
    let status = framework.wait_for(&task, TaskState::TaskFinished).await?;
    ensure!(status.message().contains("3 bytes of output were lost"), "{status:?}");
    expect(start(&cluster, "$P logs full")?, 1, "3 bytes of output were lost").await?;
    drop(disk);
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run agent"]
async fn a_failure_around_a_command_reaches_the_exit_code() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("run_failures").start().await?;
    let polite = "sh -c 'trap \"exit 0\" TERM; while :; do sleep 0.05; done' 2>&1 | grep proffer >&2";
    for (arguments, code, message) in [
        ("-- seq 20000 >/dev/full", 1, "cannot write to stdout: No space left"),
        ("-- sh -c 'echo problem >&2' 2>/dev/full", 1, ""),
        ("-- yes | head -n 1", 141, ""),
        ("-- sh -c 'rm stdout; echo hi'", 1, "proffer: "),
        (&format!("--time-limit 2s -- {polite}"), 124, "max_completion_time"),
        ("-i -- cat </", 1, "cannot read standard input"),
        ("-i -- true </dev/zero", 0, ""),
    ] {
        let child = start(&cluster, &format!("{RUN} {arguments}"))?;
        expect(child, code, message)
            .await
            .map_err(|error| error.context(arguments.to_owned()))?;
    }

    // After an agent restart, the amount of delivered input is unknown. That is an error only if there was input.
    let mut fed = start(&cluster, &format!("{RUN} -i -- cat"))?;
    let mut idle = start(&cluster, &format!("{RUN} -i -- sh -c 'echo; cat'"))?;
    let mut inputs = [&mut fed, &mut idle].map(|child| child.stdin.take().expect("piped"));
    inputs[0].write_all(b"\n").await?;
    for child in [&mut fed, &mut idle] {
        first_byte(child).await?;
    }
    cluster.restart_agent(0).await?;
    expect(fed, 1, "cannot forward standard input").await?;
    inputs[1].write_all(b"later").await?;
    drop(inputs);
    ensure!(expect(idle, 0, "").await? == b"later");
    cluster.stop().await
}

async fn first_byte(child: &mut Child) -> anyhow::Result<u8> {
    Ok(tokio::time::timeout(DEADLINE, child.stdout.as_mut().expect("piped").read_u8()).await??)
}

/// A request to the first agent for the standard output of a task.
fn curl(cluster: &mut Cluster, framework: &str, task: &TaskInfo, route: &str) -> String {
    let token = cluster.local().agent_work_directory(0).join("token");
    format!(
        "curl -NsS --fail-with-body -H \"Authorization: Bearer $(cat {})\" \
         'http://{}/files/{route}path=/frameworks/{framework}/executors/{}/runs/latest/stdout'",
        token.display(),
        cluster.local().agent_addresses()[0],
        task.task_id
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run agent"]
async fn watchers_do_not_block_a_task_and_report_what_they_miss() -> anyhow::Result<()> {
    require_isolation!();
    let builder = Cluster::builder("run_watchers").agent_arg("--max-log-bytes=1MiB");
    let mut cluster = builder.start().await?;
    let mut framework = cluster.framework("watched").await?;
    let offer = framework.next_offer().await?;
    let script = format!(
        "echo problem >&2; until [ -e go ]; do echo wait; sleep 0.05; done; seq {}",
        3 * LINES
    );
    let task = framework.launch(offer, shell(&script).with_id("watched")).await?;
    framework.wait_for(&task, TaskState::TaskRunning).await?;
    let framework_id = framework.id().value.clone();

    for line in [
        "$P logs -f watched",
        "$P attach --no-stdin watched",
        "$P exec watched -- echo hi",
    ] {
        expect(start(&cluster, &format!("{line} >/dev/full"))?, 1, "No space left").await?;
    }
    expect(
        start(&cluster, "$P exec -i watched -- cat </")?,
        1,
        "cannot read standard input",
    )
    .await?;
    expect(start(&cluster, "$P logs watched")?, 0, "problem").await?;
    expect(start(&cluster, "$P logs --stdout watched")?, 0, "").await?;

    let mut watchers = Vec::new();
    for (line, code, message) in [
        ("$P logs -f watched", 1, "removed before they were read"),
        ("$P attach --no-stdin watched", 3, "removed before they were read"),
        (&curl(&mut cluster, &framework_id, &task, "follow?"), 18, "curl"),
    ] {
        let mut child = start(&cluster, line)?;
        first_byte(&mut child).await?;
        watchers.push((child, code, message));
    }
    // The task may end before `touch` does.
    finish(start(&cluster, "$P exec watched -- touch go")?).await?;
    framework.wait_for(&task, TaskState::TaskFinished).await?;
    for (child, code, message) in watchers {
        expect(child, code, message).await?;
    }

    // Output that was rotated away earlier is normal retention, unless it is requested.
    expect(start(&cluster, "$P logs watched")?, 0, "no longer kept").await?;
    let [all, resumed] =
        ["download?", "download?offset=5&"].map(|route| curl(&mut cluster, &framework_id, &task, route));
    ensure!(expect(start(&cluster, &all)?, 0, "").await?.ends_with(b"\n12000000\n"));
    ensure!(
        expect(start(&cluster, &resumed)?, 22, "410")
            .await?
            .starts_with(b"{\"kept_from\":")
    );
    cluster.stop().await
}
