//! A cluster of two agents with the team `shop`, and another team's endless batch tasks.

use std::collections::BTreeSet;
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use proffer::local::LocalProcess;
use proffer_proto::resources::Resources;
use proffer_proto::v1::{Task, TaskState};
use proffer_tests::credential::environment;
use proffer_tests::{Cluster, cluster, http, scheduler, until};
use serde_json::Value;
use tokio::process::{Child, Command};

use crate::{administer, succeed, successful};

const AGENT_CPUS: f64 = 2.0;

pub(super) struct Site {
    pub(super) cluster: Cluster,
    pub(super) masters: String,
    /// The scheduler under test. It keeps the address of its control port over restarts.
    pub(super) scheduler: LocalProcess,
    pub(super) control: String,
    backlog: Option<LocalProcess>,
}

impl Site {
    /// Starts the scheduler `proffer PROGRAM`, and stores the secret `shop/key`.
    pub(super) async fn start(name: &str, program: &str) -> anyhow::Result<Self> {
        let builder = Cluster::builder(name).agents(2).cpus(AGENT_CPUS).mem(4096).disk(512);
        let mut cluster = builder
            .role("shop")
            .role("backlog")
            .agent_arg("--host-volumes=/var/tmp")
            .default_offer_patience()
            .start()
            .await?;
        let masters = cluster.addresses();
        administer(&masters, &words("quota set shop --limit mem:3000 --mem-limit-max 8000")).await?;
        let (scheduler, control) = start_scheduler(&mut cluster, program, program, "shop").await?;
        let mut site = Self {
            cluster,
            masters,
            scheduler,
            control,
            backlog: None,
        };
        site.put_secret("secret put shop/key").await?;
        Ok(site)
    }

    /// Runs a command that reads the value of a secret.
    pub(super) async fn put_secret(&mut self, line: &str) -> anyhow::Result<()> {
        let value = std::fs::File::open(self.write("secret", "sesame")?)?;
        successful(&[line], self.command(line)?.stdin(value).output().await?).map(drop)
    }

    /// Gives all free CPUs to batch tasks of 0.5 CPUs, with more waiting.
    pub(super) async fn fill(&mut self) -> anyhow::Result<()> {
        self.backlog = Some(
            start_scheduler(&mut self.cluster, "jobs", "backlog", "backlog")
                .await?
                .0,
        );
        let job = "{name: backlog, role: backlog, command: exec sleep 9999, cpus: 0.5, mem: 32, array: 1-500, time_limit: 8h}";
        let file = self.write("backlog.yaml", job)?;
        self.run(&format!("job run {file} --framework backlog")).await?;
        until("a full cluster", async || {
            let mut used = Resources::new();
            for task in self.running().await? {
                used += Resources::from_wire(&task.resources)?;
            }
            Ok(used.cpus().as_f64() > 2.0 * AGENT_CPUS - 0.5)
        })
        .await
    }

    /// Writes a file, and returns its path.
    pub(super) fn write(&mut self, name: &str, text: &str) -> anyhow::Result<String> {
        let path = self.cluster.local().directory().join(name);
        std::fs::create_dir_all(path.parent().context("a directory")?)?;
        std::fs::write(&path, text)?;
        Ok(path.display().to_string())
    }

    /// Runs a command that must succeed, and returns its standard output.
    pub(super) async fn run(&self, line: &str) -> anyhow::Result<String> {
        Ok(succeed(&self.masters, &words(line)).await?.0)
    }

    /// Runs a command that must exit with this code, and returns its standard error.
    pub(super) async fn exits(&self, code: i32, line: &str) -> anyhow::Result<String> {
        let output = self.spawn(line)?.wait_with_output().await?;
        ensure!(output.status.code() == Some(code), "{line}: {output:?}");
        Ok(String::from_utf8(output.stderr)?)
    }

    pub(super) fn spawn(&self, line: &str) -> anyhow::Result<Child> {
        Ok(self
            .command(line)?
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?)
    }

    fn command(&self, line: &str) -> anyhow::Result<Command> {
        let mut command = Command::new(cluster::built("proffer-under-test")?);
        command
            .args(words(line))
            .envs(environment(&self.masters))
            .kill_on_drop(true);
        Ok(command)
    }

    pub(super) async fn get(&self, path: &str) -> anyhow::Result<Value> {
        // The scheduler responds with 503 while busy masters do not identify the caller.
        let mut response = (0, Value::Null);
        until("an available scheduler", async || {
            response = http::ask(&self.masters, &self.control, "GET", path, "").await?;
            Ok(response.0 != 503)
        })
        .await?;
        let (status, body) = response;
        anyhow::ensure!(status == 200, "{path}: {status} {body}");
        Ok(body)
    }

    pub(super) async fn running(&mut self) -> anyhow::Result<Vec<Task>> {
        let mut tasks = self.cluster.operator().get_tasks().await?.tasks;
        tasks.retain(|task| task.state() == TaskState::TaskRunning);
        Ok(tasks)
    }

    /// The ids of the running tasks of the workload `shop`.
    pub(super) async fn tasks(&mut self) -> anyhow::Result<BTreeSet<String>> {
        let ids = self.running().await?.into_iter().map(|task| task.task_id.value);
        Ok(ids.filter(|id| id.starts_with("shop")).collect())
    }

    /// Kills the scheduler, and waits until its successor is active.
    pub(super) async fn replace_scheduler(&mut self) -> anyhow::Result<()> {
        self.scheduler.kill();
        self.scheduler.restart()?;
        until_active(&self.control).await
    }

    pub(super) async fn stop(mut self) -> anyhow::Result<()> {
        self.scheduler.kill();
        if let Some(backlog) = &mut self.backlog {
            backlog.kill();
        }
        self.cluster.stop().await
    }
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

async fn start_scheduler(
    cluster: &mut Cluster,
    program: &str,
    name: &str,
    role: &str,
) -> anyhow::Result<(LocalProcess, String)> {
    let files = cluster
        .local()
        .directory()
        .join(format!("{name}-files"))
        .display()
        .to_string();
    let mut args = vec![program, "--name", name, "--role", role];
    match program {
        "jobs" => args.extend(["--work-dir", &files]),
        "streaming" => args.extend(["--store", &files]),
        _ => {}
    }
    let masters = cluster.addresses();
    let mut spec = scheduler::spec(cluster, &masters, name, &args);
    spec.args.retain(|arg| !arg.starts_with("--control="));
    spec.args.push(format!("--control={}", cluster::reserved_address()?));
    let (process, control) = scheduler::start(spec).await?;
    until_active(&control).await?;
    Ok((process, control))
}

async fn until_active(control: &str) -> anyhow::Result<()> {
    until("an active scheduler", async || {
        Ok(matches!(
            http::request(control, "GET", "/health", "").await,
            Ok((200, _))
        ))
    })
    .await
}

/// Adds fields in YAML's flow style to a specification. Maps are merged one level deep.
pub(super) fn edited(spec: &Value, fields: &str) -> anyhow::Result<Value> {
    let mut spec = spec.clone();
    let fields: serde_json::Map<String, Value> = proffer_sdk::yaml::from_str(&format!("{{{fields}}}"))?;
    for (name, value) in fields {
        match (&mut spec[name], value) {
            (Value::Object(old), Value::Object(new)) => old.extend(new),
            (old, new) => *old = new,
        }
    }
    Ok(spec)
}
