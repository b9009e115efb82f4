//! The benchmark's use of the fake master: it sends tasks to one agent, and acknowledges updates.

use std::time::Duration;

use anyhow::Context;
use proffer_proto::internal::link::{self, agent_message, master_message};
use proffer_proto::v1;
use proffer_tests::bench::Stamp;
use tokio::sync::mpsc;

use crate::fake_master::{AGENT, FakeMaster, Handler, Stream, scalar};

const DEADLINE: Duration = Duration::from_secs(120);
const FRAMEWORK: &str = "bench";
/// The resources of each task.
const CPUS: f64 = 0.1;
const MEM_MIB: f64 = 16.0;
const DISK_MIB: f64 = 64.0;

/// A master that waits for its agent.
pub(crate) struct Master {
    pub(crate) address: String,
    streams: mpsc::UnboundedReceiver<Stream>,
    ended: mpsc::UnboundedReceiver<()>,
}

impl Master {
    pub(crate) async fn start() -> anyhow::Result<Self> {
        let (registered, streams) = mpsc::unbounded_channel();
        let (terminated, ended) = mpsc::unbounded_channel();
        let address = FakeMaster::serve(Events { registered, terminated }).await?.address;
        Ok(Master {
            address,
            streams,
            ended,
        })
    }

    pub(crate) async fn attached(mut self) -> anyhow::Result<Link> {
        let stream = tokio::time::timeout(DEADLINE, self.streams.recv()).await;
        let stream = stream.ok().flatten().context("the agent did not register in time")?;
        Ok(Link {
            stream,
            ended: self.ended,
        })
    }
}

/// The stream of a registered agent.
pub(crate) struct Link {
    stream: Stream,
    /// One item for each terminal update.
    ended: mpsc::UnboundedReceiver<()>,
}

impl Link {
    /// Sends the payload as a task.
    pub(crate) fn launch(&self, stamp: &Stamp, id: &str, stay_seconds: u64) -> anyhow::Result<()> {
        let program = stamp.program.display().to_string();
        let mut arguments = vec![program.clone()];
        arguments.extend(stamp.arguments(id, stay_seconds));
        let command = v1::CommandInfo {
            shell: Some(false),
            value: Some(program),
            arguments,
            ..Default::default()
        };
        let info = v1::TaskInfo {
            name: id.to_owned(),
            task_id: v1::TaskId { value: id.to_owned() },
            agent_id: v1::AgentId {
                value: AGENT.to_owned(),
            },
            resources: vec![scalar("cpus", CPUS), scalar("mem", MEM_MIB), scalar("disk", DISK_MIB)],
            command: Some(command),
            ..Default::default()
        };
        let framework = v1::FrameworkInfo {
            user: "nobody".to_owned(),
            name: FRAMEWORK.to_owned(),
            id: Some(framework_id()),
            ..Default::default()
        };
        self.stream.send(master_message::Body::Launch(link::Launch {
            framework,
            tasks: vec![info],
            ..Default::default()
        }))
    }

    pub(crate) fn kill(&self, id: &str) -> anyhow::Result<()> {
        self.stream.send(master_message::Body::Kill(link::Kill {
            framework_id: framework_id(),
            task_id: v1::TaskId { value: id.to_owned() },
            ..link::Kill::default()
        }))
    }

    /// Waits until this many more tasks have terminated.
    pub(crate) async fn ended(&mut self, tasks: usize) -> anyhow::Result<()> {
        for _ in 0..tasks {
            let ended = tokio::time::timeout(DEADLINE, self.ended.recv()).await;
            ended.ok().flatten().context("a task did not end in time")?;
        }
        Ok(())
    }
}

/// Forwards registrations and terminal updates through channels, so that the measurement needs no polling.
struct Events {
    registered: mpsc::UnboundedSender<Stream>,
    terminated: mpsc::UnboundedSender<()>,
}

impl Handler for Events {
    fn registered(&mut self, _: link::Register, stream: Stream) {
        let _ = self.registered.send(stream);
    }

    fn received(&mut self, message: agent_message::Body, stream: &Stream) {
        let agent_message::Body::StatusUpdate(update) = message else {
            return;
        };
        if proffer_sdk::is_terminal(update.status.state()) {
            let _ = self.terminated.send(());
        }
        stream.acknowledge(&update);
    }
}

fn framework_id() -> v1::FrameworkId {
    v1::FrameworkId {
        value: FRAMEWORK.to_owned(),
    }
}
