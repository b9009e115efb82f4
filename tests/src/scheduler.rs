//! The bundled schedulers as processes of a test cluster.

use std::time::Duration;

use anyhow::bail;
use proffer::local::{LocalProcess, ProcessSpec};
use proffer_skip::wait::Wait;
use serde_json::Value;
use uuid::Uuid;

use crate::{Cluster, DEADLINE, cluster, credential, http};

/// The timeout for a workload or a scheduler that restarts repeatedly.
pub(crate) const SETTLE_DEADLINE: Duration = Duration::from_secs(180);
pub(crate) const SETTLE: Wait = Wait::up_to(SETTLE_DEADLINE).every_ms(20);
/// The timeout of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Describes `proffer ARGS` as a scheduler for these masters, with the cluster's program, the default token and a free
/// control port. Its files are in the cluster's directory, under `name`.
pub fn spec(cluster: &mut Cluster, masters: &str, name: &str, args: &[&str]) -> ProcessSpec {
    let args = [args, &["--control=127.0.0.1:0", "--master", masters]].concat();
    ProcessSpec {
        name: name.to_owned(),
        program: cluster.program(),
        args: args.into_iter().map(str::to_owned).collect(),
        environment: credential::environment(masters),
        directory: cluster.local().directory().join(name),
    }
}

/// Starts a scheduler, and returns it with the address of its control port. It may not have subscribed yet.
pub async fn start(spec: ProcessSpec) -> anyhow::Result<(LocalProcess, String)> {
    let mut process = LocalProcess::start(spec)?;
    let control = process.address(DEADLINE).await?;
    Ok((process, control))
}

/// The active and standby schedulers of one framework.
#[derive(Debug)]
pub(crate) struct Schedulers {
    masters: String,
    processes: Vec<LocalProcess>,
    controls: Vec<String>,
}

impl Schedulers {
    /// Starts `count` schedulers as `proffer ARGS`.
    pub(crate) async fn start(cluster: &mut Cluster, count: usize, args: &[&str]) -> anyhow::Result<Self> {
        let masters = cluster.addresses();
        let (mut processes, mut controls) = (Vec::new(), Vec::new());
        for number in 0..count {
            let (process, control) = start(spec(cluster, &masters, &format!("{}-{number}", args[0]), args)).await?;
            processes.push(process);
            controls.push(control);
        }
        Ok(Self {
            masters,
            processes,
            controls,
        })
    }

    /// Kills a scheduler with SIGKILL and restarts it.
    pub(crate) async fn restart(&mut self, number: usize) -> anyhow::Result<()> {
        let process = &mut self.processes[number];
        process.kill();
        process.restart()?;
        self.controls[number] = process.address(DEADLINE).await?;
        Ok(())
    }

    /// Stops a scheduler and starts this build instead.
    pub(crate) async fn upgrade(&mut self, number: usize) -> anyhow::Result<()> {
        self.controls[number] = cluster::upgrade(&mut self.processes[number]).await?;
        Ok(())
    }

    /// Sends a request to the active scheduler, and retries until one responds. A status of 4xx fails at once.
    pub(crate) async fn ask(&self, method: &str, path: &str, body: &str) -> anyhow::Result<Value> {
        self.send(method, path, body, |status| (400..500).contains(&status))
            .await
    }

    /// Like [`Self::ask`], but also retries after a status of 4xx.
    pub(crate) async fn retry(&self, method: &str, path: &str, body: &str) -> anyhow::Result<Value> {
        self.send(method, path, body, |_| false).await
    }

    async fn send(&self, method: &str, path: &str, body: &str, is_fatal: fn(u16) -> bool) -> anyhow::Result<Value> {
        // A change whose response was lost may have taken effect. Its id makes it safe to repeat.
        let separator = if path.contains('?') { '&' } else { '?' };
        let path = &match method {
            "GET" => path.to_owned(),
            _ => format!("{path}{separator}request_id={}", Uuid::new_v4()),
        };
        let poll = async || {
            let mut failures = Vec::new();
            for control in &self.controls {
                let response = http::ask(&self.masters, control, method, path, body);
                match tokio::time::timeout(REQUEST_TIMEOUT, response).await {
                    Ok(Ok((200..300, answer))) => return Ok(Ok(answer)),
                    Ok(Ok((status, answer))) if is_fatal(status) => bail!("{method} {path}: status {status}: {answer}"),
                    failure => failures.push(format!("{control}: {failure:?}")),
                }
            }
            Ok(Err(failures.join(", ")))
        };
        let what = format!("a scheduler's response to {method} {path}");
        SETTLE.every_ms(5).until(&what, poll).await
    }

    pub(crate) fn kill(self) {
        for mut process in self.processes {
            process.kill();
        }
    }
}
