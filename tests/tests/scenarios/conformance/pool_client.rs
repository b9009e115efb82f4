//! A client of `proffer pool` that keeps one worker running, as the pool's manual advises.

use std::process::Stdio;

use anyhow::{Context as _, ensure};
use proffer_tests::credential::environment;
use proffer_tests::{Cluster, DEADLINE};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

pub(super) struct PoolClient {
    specs: mpsc::UnboundedSender<Option<Value>>,
    last_event: watch::Receiver<String>,
    task: JoinHandle<anyhow::Result<()>>,
}

impl PoolClient {
    pub(super) async fn start(cluster: &mut Cluster, role: &str) -> anyhow::Result<Self> {
        let mut command = Command::new(cluster.program());
        command.args(["pool", "--name", role, "--role", role]);
        command.envs(environment(&cluster.addresses())).kill_on_drop(true);
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let ((specs, received), (events, mut last_event)) = (mpsc::unbounded_channel(), watch::channel(String::new()));
        let task = tokio::spawn(supervise(child, received, events));
        tokio::time::timeout(DEADLINE, last_event.changed()).await??;
        Ok(Self {
            specs,
            last_event,
            task,
        })
    }

    /// Starts a worker with these fields, or with `None` stops it.
    pub(super) fn keep_running(&self, spec: Option<Value>) -> anyhow::Result<()> {
        self.specs.send(spec).context("the pool has exited")
    }

    pub(super) fn last_event(&self) -> String {
        self.last_event.borrow().clone()
    }

    pub(super) async fn stop(self) -> anyhow::Result<()> {
        drop(self.specs);
        tokio::time::timeout(DEADLINE, self.task).await??
    }
}

async fn supervise(
    mut child: Child,
    mut specs: mpsc::UnboundedReceiver<Option<Value>>,
    events: watch::Sender<String>,
) -> anyhow::Result<()> {
    let mut input = child.stdin.take().context("a pipe")?;
    let mut lines = BufReader::new(child.stdout.take().context("a pipe")?).lines();
    let (mut wanted, mut current, mut leaving) = (None::<Value>, 0, None);
    loop {
        let (starts, ends) = tokio::select! {
            spec = specs.recv() => {
                let Some(spec) = spec else { break };
                wanted = spec;
                (true, Some(current))
            }
            line = lines.next_line() => {
                let line = line?.context("the pool has exited")?;
                let event: Value = serde_json::from_str(&line)?;
                events.send_replace(line);
                match event["type"].as_str().filter(|_| event["id"] == *current.to_string()) {
                    Some("ended") => (event["reason"] != "rejected", None),
                    Some("leave") => (leaving.replace(current).is_none(), None),
                    Some("running") => (false, leaving.take()),
                    _ => (false, None),
                }
            }
        };
        let mut requests = Vec::from_iter(ends.map(|id| json!({"type": "end", "id": id.to_string()})));
        if let Some(mut start) = wanted.clone().filter(|_| starts) {
            current += 1;
            (start["type"], start["id"]) = ("start".into(), current.to_string().into());
            requests.push(start);
        }
        for request in requests {
            input.write_all(format!("{request}\n").as_bytes()).await?;
        }
    }
    drop(input);
    ensure!(child.wait().await?.success());
    Ok(())
}
