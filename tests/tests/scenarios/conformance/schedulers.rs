//! One interface for the four schedulers: submit a task, read why it waits, and remove it.

use anyhow::{Context as _, ensure};
use proffer::local::LocalProcess;
use proffer_tests::{Cluster, DEADLINE, http, scheduler, until};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::pool_client::PoolClient;

pub(super) const KINDS: [Kind; 4] = [Kind::Services, Kind::Jobs, Kind::Streaming, Kind::Pool];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Services,
    Jobs,
    Streaming,
    Pool,
}

impl Kind {
    /// The scheduler's command, which is also its role and the name of its framework.
    pub(super) fn role(self) -> &'static str {
        match self {
            Self::Services => "services",
            Self::Jobs => "jobs",
            Self::Streaming => "streaming",
            Self::Pool => "pool",
        }
    }

    /// The specification of one task that runs a shell line, and that is retried after a failure.
    fn spec(self, name: &str, line: &str, fields: &Value) -> Value {
        let mut spec = match self {
            Self::Services => json!({
                "id": name, "command": line, "backoff": {"initial_ms": 10}, "update": {"min_ready_seconds": 0},
            }),
            Self::Jobs => {
                json!({"name": name, "command": line, "retries": 9, "retry_delay": "10ms", "time_limit": "1h"})
            }
            // The program never reports as a worker, which the long timeout tolerates.
            Self::Streaming => json!({"name": name, "program": ["/bin/sh", "-c", line], "silence_ms": 60_000}),
            Self::Pool => json!({"command": line}),
        };
        (spec["cpus"], spec["mem"]) = (0.1.into(), 32.into());
        for (field, value) in fields.as_object().into_iter().flatten() {
            spec[field] = value.clone();
        }
        // `null` removes a default.
        if let Some(fields) = spec.as_object_mut() {
            fields.retain(|_, value| !value.is_null());
        }
        spec
    }

    fn path(self, name: &str) -> String {
        match self {
            Self::Services => format!("/v1/services/{name}"),
            _ => format!("/v1/jobs/{name}"),
        }
    }
}

pub(super) struct Scheduler {
    pub(super) kind: Kind,
    pub(super) connection: Connection,
    submissions: u32,
    /// The name of the current workload.
    workload: Option<String>,
}

pub(super) enum Connection {
    Http(Box<Server>),
    Pool(PoolClient),
}

/// A scheduler with a control port.
pub(super) struct Server {
    pub(super) process: LocalProcess,
    kind: Kind,
    masters: String,
    control: String,
}

impl Server {
    /// Starts a scheduler for a role, and waits until it is the active one. Its log is in the directory `name`.
    pub(super) async fn start(cluster: &mut Cluster, kind: Kind, role: &str, name: &str) -> anyhow::Result<Self> {
        let masters = cluster.addresses();
        let directory = cluster.local().directory().join(format!("{role}-files"));
        let mut args = vec![kind.role(), "--name", role, "--role", role];
        match kind {
            Kind::Jobs => args.extend(["--work-dir", directory.to_str().context("a path")?]),
            Kind::Streaming => args.extend(["--store", directory.to_str().context("a path")?]),
            Kind::Services | Kind::Pool => {}
        }
        let (process, control) = scheduler::start(scheduler::spec(cluster, &masters, name, &args)).await?;
        until("the scheduler to subscribe", async || {
            Ok(http::request(&control, "GET", "/health", "").await?.0 == 200)
        })
        .await?;
        Ok(Self {
            process,
            kind,
            masters,
            control,
        })
    }

    pub(super) async fn ask(&self, method: &str, path: &str, body: &str) -> anyhow::Result<Value> {
        let (status, answer) = http::ask(&self.masters, &self.control, method, path, body).await?;
        ensure!((200..300).contains(&status), "{method} {path}: {status} {answer}");
        Ok(answer)
    }

    pub(super) async fn submit(&self, name: &str, line: &str, fields: &Value) -> anyhow::Result<()> {
        let (method, path) = match self.kind {
            Kind::Jobs => ("POST", "/v1/jobs".to_owned()),
            kind => ("PUT", kind.path(name)),
        };
        let spec = self.kind.spec(name, line, fields);
        self.ask(method, &path, &spec.to_string()).await.map(drop)
    }

    /// Submits far more endless batch tasks than fit.
    pub(super) async fn submit_backlog(&self, name: &str, cpus: f64) -> anyhow::Result<()> {
        let fields = json!({"cpus": cpus, "array": "1-5000", "time_limit": "8h", "retries": 0});
        until("the backlog to be accepted", async || {
            Ok(self.submit(name, super::SLEEP, &fields).await.is_ok())
        })
        .await
    }

    pub(super) async fn remove(&self, name: &str) -> anyhow::Result<()> {
        let (method, path) = match self.kind {
            Kind::Jobs => ("POST", format!("/v1/jobs/{name}/cancel")),
            kind => ("DELETE", kind.path(name)),
        };
        self.ask(method, &path, "").await.map(drop)
    }

    pub(super) async fn stop(mut self) -> anyhow::Result<()> {
        self.process.signal(Signal::TERM);
        self.process
            .wait(DEADLINE)
            .await
            .map(drop)
            .context("the scheduler to exit")
    }
}

impl Scheduler {
    pub(super) async fn start(cluster: &mut Cluster, kind: Kind) -> anyhow::Result<Self> {
        let connection = match kind {
            Kind::Pool => Connection::Pool(PoolClient::start(cluster, kind.role()).await?),
            _ => Connection::Http(Box::new(Server::start(cluster, kind, kind.role(), kind.role()).await?)),
        };
        Ok(Self {
            kind,
            connection,
            submissions: 0,
            workload: None,
        })
    }

    pub(super) fn role(&self) -> &'static str {
        self.kind.role()
    }

    /// Submits a new workload of one task. `fields` override those of a small task.
    pub(super) async fn submit(&mut self, line: &str, fields: Value) -> anyhow::Result<()> {
        self.submissions += 1;
        let name = format!("work{}", self.submissions);
        match &self.connection {
            Connection::Http(server) => server.submit(&name, line, &fields).await?,
            Connection::Pool(pool) => pool.keep_running(Some(self.kind.spec(&name, line, &fields)))?,
        }
        self.workload = Some(name);
        Ok(())
    }

    /// A text that includes the reason why the workload waits.
    pub(super) async fn status(&self) -> anyhow::Result<String> {
        let path = self.kind.path(self.workload.as_deref().context("a workload")?);
        Ok(match &self.connection {
            Connection::Http(server) => server.ask("GET", &path, "").await?.to_string(),
            Connection::Pool(pool) => pool.last_event(),
        })
    }

    pub(super) async fn remove(&mut self) -> anyhow::Result<()> {
        match (self.workload.take(), &self.connection) {
            (None, _) => Ok(()),
            (Some(name), Connection::Http(server)) => server.remove(&name).await,
            (Some(_), Connection::Pool(pool)) => pool.keep_running(None),
        }
    }

    pub(super) async fn stop(self) -> anyhow::Result<()> {
        match self.connection {
            Connection::Http(server) => server.stop().await,
            Connection::Pool(pool) => pool.stop().await,
        }
    }
}
