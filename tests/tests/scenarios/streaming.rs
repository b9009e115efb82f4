//! Streaming jobs are exactly-once across crashes, rescaling and script updates, and recover quickly.

mod changes;
mod local_stores;

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Instant;

use anyhow::{Context as _, ensure};
use proffer::local::LocalProcess;
use proffer_examples::web::access_log::{AccessLog, Entry};
use proffer_tests::{Cluster, DEADLINE, cluster, require_isolation, scheduler};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::process::Command;

use crate::{proffer, until};

/// The number of splits of the source.
const SPLITS: u64 = 4;

/// The streaming scheduler, and helpers that run commands against it.
pub(crate) struct Jobs {
    process: LocalProcess,
    master: String,
    pub(crate) directory: PathBuf,
}

impl Jobs {
    pub(crate) async fn start(cluster: &mut Cluster) -> anyhow::Result<Self> {
        let directory = cluster.local().directory().to_owned();
        let master = cluster.local().master_address().to_owned();
        let store = directory.join("streams").display().to_string();
        let args = ["streaming", "--store", &store];
        let (process, _) = scheduler::start(scheduler::spec(cluster, &master, "streaming", &args)).await?;
        let jobs = Jobs {
            process,
            master,
            directory,
        };
        let subscribed = async || Ok(jobs.ask(&["ls"]).await.is_ok());
        until("the scheduler to be found", subscribed).await?;
        Ok(jobs)
    }

    pub(crate) async fn stop(mut self) -> anyhow::Result<()> {
        self.process.signal(Signal::TERM);
        ensure!(self.process.wait(DEADLINE).await.is_some_and(|status| status.success()));
        Ok(())
    }

    pub(crate) async fn command(&self, args: &[&str]) -> anyhow::Result<Output> {
        proffer(&self.master, &[&["stream"], args].concat()).await
    }

    /// Runs a command that must succeed, and returns its output.
    pub(crate) async fn ask(&self, args: &[&str]) -> anyhow::Result<String> {
        let output = self.command(args).await?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{args:?} ended with {}: {said}", output.status);
        Ok(String::from_utf8(output.stdout)?)
    }

    async fn show(&self) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(
            &self.ask(&["show", "numbers", "-o", "json"]).await?,
        )?)
    }

    /// Waits until the job runs in an attempt after `attempt`.
    async fn running_after(&self, attempt: u64) -> anyhow::Result<Value> {
        let mut job = Value::Null;
        until(&format!("the job to run after attempt {attempt}"), async || {
            job = self.show().await?;
            ensure!(job["outcome"].is_null(), "{job:#}");
            Ok(job["phase"] == "running" && job["attempt"]["number"].as_u64() > Some(attempt))
        })
        .await?;
        Ok(job)
    }

    /// Waits until more output is committed.
    async fn until_more_is_there(&self) -> anyhow::Result<()> {
        let before = numbers(&self.directory.join("out"))?.len();
        let grows = async || Ok(numbers(&self.directory.join("out"))?.len() > before);
        until("more output", grows).await
    }

    fn script(&self, select: &str) -> anyhow::Result<String> {
        let out = self.directory.join("out").display().to_string();
        let text = format!(
            "CREATE SOURCE source (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rate = 4000, splits = {SPLITS});
             CREATE SINK sink WITH (connector = 'files', path = '{out}', format = 'json');
             INSERT INTO sink SELECT {select} FROM source;"
        );
        let path = self.directory.join("numbers.sql");
        std::fs::write(&path, text)?;
        Ok(path.display().to_string())
    }
}

/// The numbers in all committed files, including duplicates.
fn numbers(directory: &Path) -> anyhow::Result<Vec<u64>> {
    column(directory, "n")
}

/// The values of a column in all committed files.
fn column(directory: &Path, name: &str) -> anyhow::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in std::fs::read_dir(directory).into_iter().flatten() {
        let path = entry?.path();
        if path
            .file_name()
            .is_some_and(|name| !name.to_string_lossy().starts_with('.'))
        {
            for line in std::fs::read_to_string(&path)?.lines() {
                let row: Value = serde_json::from_str(line)?;
                numbers.push(row[name].as_u64().context("every row has a number")?);
            }
        }
    }
    Ok(numbers)
}

async fn kill_task(cluster: &mut Cluster, task_id: &str) -> anyhow::Result<()> {
    let containers = cluster.agent_client(0).await?.get_containers().await?.containers;
    let found = containers
        .iter()
        .find(|one| one.executor_id.as_ref().is_some_and(|id| id.value == task_id));
    let pid = found.and_then(|one| one.container_status.as_ref()?.executor_pid);
    let pid = pid.and_then(|pid| Pid::from_raw(pid.cast_signed()));
    Ok(kill_process(pid.context("the worker has a process")?, Signal::KILL)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run streaming"]
async fn every_row_is_written_once_whatever_is_killed_and_changed() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("streaming").start().await?;
    let mut jobs = Jobs::start(&mut cluster).await?;
    let script = jobs.script("n")?;
    let began = Instant::now();
    jobs.ask(&["run", &script, "--workers", "2", "--epoch-ms", "200", "--detach"])
        .await?;
    let first = jobs.running_after(0).await?;
    println!("a job runs {} ms after it was wanted", began.elapsed().as_millis());
    jobs.until_more_is_there().await?;

    // A worker is killed.
    let worker = first["attempt"]["workers"][1]["task_id"]
        .as_str()
        .context("there are two")?;
    kill_task(&mut cluster, worker).await?;
    let second = jobs.running_after(1).await?;
    println!("the gap after kill -9 of a worker: {} ms", second["last_gap_ms"]);
    jobs.until_more_is_there().await?;

    // The scheduler is killed, which the workers do not notice.
    jobs.process.kill();
    jobs.until_more_is_there().await?;
    jobs.process.restart()?;
    jobs.process.address(DEADLINE).await?;
    let adopted = async || Ok(jobs.show().await.is_ok_and(|job| job["phase"] == "running"));
    until("the next scheduler to know the job", adopted).await?;
    assert_eq!(jobs.show().await?["attempt"], second["attempt"]);

    // More workers, and another script.
    let told = jobs.ask(&["rescale", "numbers", "3", "--wait", "30"]).await?;
    println!("rescaled: {}", told.trim().replace('\n', "; "));
    jobs.ask(&["savepoint", "numbers"]).await?;
    let savepoints: Value = serde_json::from_str(&jobs.ask(&["savepoints", "numbers", "-o", "json"]).await?)?;
    ensure!(savepoints[0]["epoch"].as_u64() > Some(0), "{savepoints}");
    jobs.until_more_is_there().await?;
    let script = jobs.script("n, n * 2 AS twice")?;
    jobs.ask(&["update", &script, "--workers", "3", "--epoch-ms", "200", "--wait", "30"])
        .await?;
    jobs.until_more_is_there().await?;

    jobs.ask(&["drain", "numbers", "--wait", "30"]).await?;
    let mut splits: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
    for number in numbers(&jobs.directory.join("out"))? {
        splits.entry(number % SPLITS).or_default().push(number / SPLITS);
    }
    ensure!(splits.len() as u64 == SPLITS);
    for (split, mut rows) in splits {
        rows.sort_unstable();
        let wrong = rows.iter().enumerate().find(|(index, row)| *index as u64 != **row);
        ensure!(
            wrong.is_none(),
            "of split {split} something is missing or double: {wrong:?}"
        );
    }
    jobs.stop().await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_program_of_ones_own_runs_as_a_service_beside_the_one_whose_log_it_reads() -> anyhow::Result<()> {
    const REQUESTS: u64 = 1_000;
    require_isolation!();
    let mut cluster = Cluster::builder("streaming_program").start().await?;
    let jobs = Jobs::start(&mut cluster).await?;
    let [log, clicks, specification] =
        ["access.log", "clicks", "clicks.yaml"].map(|name| jobs.directory.join(name).display().to_string());
    // The program provides its own launch command.
    let program = cluster::built("examples/clicks").context("`cargo test --workspace --no-run` builds the examples")?;
    let said = Command::new(program).args([&log, &clicks]).output().await?;
    std::fs::write(&specification, said.stdout)?;
    let run = ["run", &specification, "--workers", "2", "--epoch-ms", "200", "--detach"];
    jobs.ask(&run).await?;
    let running = async || {
        let job: Value = serde_json::from_str(&jobs.ask(&["show", "clicks", "-o", "json"]).await?)?;
        ensure!(job["outcome"].is_null(), "{job:#}");
        Ok(job["phase"] == "running")
    };
    until("the program to run", running).await?;
    let log = AccessLog::open(Path::new(&log), "web.0".to_owned())?;
    for request in 0..REQUESTS {
        log.append(Entry {
            route: if request % 4 == 0 { "/" } else { "/api/orders" },
            method: "GET",
            status: 200,
            latency_us: request,
            id: "",
        })?;
    }
    jobs.ask(&["drain", "clicks", "--wait", "30"]).await?;
    let counted = column(Path::new(&clicks), "requests")?;
    ensure!(counted.iter().sum::<u64>() == REQUESTS, "{counted:?}");
    jobs.stop().await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run streaming"]
async fn workers_run_from_an_image() -> anyhow::Result<()> {
    require_isolation!();
    let images = tempfile::tempdir_in("/var/tmp")?;
    proffer::local::pack(&cluster::built("proffer-under-test")?, &images.path().join("worker"))?;
    let mut cluster = Cluster::builder("streaming_image")
        .agent_arg(format!("--image-dir={}", images.path().display()))
        .agent_arg("--host-volumes=/var/tmp")
        .start()
        .await?;
    let jobs = Jobs::start(&mut cluster).await?;
    let out = jobs.directory.join("out");
    for directory in [&out, &jobs.directory.join("streams")] {
        std::fs::create_dir_all(directory)?;
        std::fs::set_permissions(directory, Permissions::from_mode(0o777))?;
    }
    let script = jobs.directory.join("numbers.sql");
    let text = format!(
        "CREATE SOURCE source (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rows = 1000, splits = {SPLITS});
         CREATE SINK sink WITH (connector = 'files', path = '{}', format = 'json');
         INSERT INTO sink SELECT n FROM source;",
        out.display()
    );
    std::fs::write(&script, text)?;
    let [script, out_text] = [&script, &out].map(|path| path.display().to_string());
    let run = ["run", &script, "--workers", "2", "--image", "worker"];
    // Output inside an image would be lost with its container.
    let lost = jobs.command(&run).await?;
    let said = String::from_utf8_lossy(&[lost.stdout, lost.stderr].concat()).into_owned();
    ensure!(
        !lost.status.success() && said.contains("is in the image of a worker"),
        "{said}"
    );
    jobs.ask(&[&run[..], &["--volume", &out_text]].concat()).await?;
    let mut written = numbers(&out)?;
    written.sort_unstable();
    assert_eq!(written, (0..1000).collect::<Vec<_>>());
    let file = std::fs::read_dir(&out)?.next().context("there are files")??;
    assert_eq!(file.metadata()?.uid(), 700_000_000, "the root of the image wrote it");
    jobs.stop().await?;
    cluster.stop().await
}

#[tokio::test]
async fn scripts_are_planned_and_run_without_a_cluster() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let file = |name: &str, text: &str| -> anyhow::Result<String> {
        let path = directory.path().join(name);
        std::fs::write(&path, text)?;
        Ok(path.display().to_string())
    };
    let out = directory.path().join("out");
    let declared = "CREATE SOURCE source (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rows = 1000);
         CREATE SINK sink WITH (connector = 'files', path = '${out}', format = 'json');";
    let set = format!("--set=out={}", out.display());
    let good = file(
        "good.sql",
        &format!("{declared} INSERT INTO sink SELECT n FROM source;"),
    )?;
    let wrong = file(
        "wrong.sql",
        &format!("{declared}\nINSERT INTO sink SELECT m FROM source;"),
    )?;
    let closed_port = tokio::net::TcpSocket::new_v4()?;
    closed_port.bind(([127, 0, 0, 1], 0).into())?;
    for (args, code, text) in [
        (["plan", good.as_str()], 0, "source"),
        (["plan", &wrong], 5, "line 3, column 25"),
        (["try", &wrong], 5, "line 3, column 25"),
        (["try", &good], 0, ""),
    ] {
        let mut command = Command::new(cluster::built("proffer-under-test")?);
        // `plan` looks for a cluster.
        command.env("PROFFER_MASTER", closed_port.local_addr()?.to_string());
        let output = command.arg("stream").args(args).arg(&set).output().await?;
        let said = [output.stdout, output.stderr].concat();
        let said = String::from_utf8_lossy(&said);
        ensure!(
            output.status.code() == Some(code),
            "{args:?}: {}: {said}",
            output.status
        );
        ensure!(said.contains(text), "{args:?}: {said}");
    }
    let mut written = numbers(&out)?;
    written.sort_unstable();
    assert_eq!(written, (0..1000).collect::<Vec<_>>());
    Ok(())
}
