//! A mock agent that the test controls. It automatically acknowledges resource layouts and answers pings.

use anyhow::Context as _;
use proffer_master::Server;
use proffer_proto::internal::link::agent_message::Body;
use proffer_proto::internal::link::{self, AgentMessage, MasterMessage, Register, master_message};
use proffer_proto::v1;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::common::{PATIENCE, link};

#[derive(Debug)]
pub(super) struct Agent {
    pub(super) id: String,
    to_master: mpsc::Sender<AgentMessage>,
    messages: Streaming<MasterMessage>,
}

impl Agent {
    /// Registers with 4 cpus, 1024 MiB of memory and two ports.
    pub(super) async fn start(server: &Server, hostname: &str) -> anyhow::Result<Self> {
        let resources = r#"[
            {"name": "cpus", "type": "SCALAR", "scalar": {"value": 4}},
            {"name": "mem", "type": "SCALAR", "scalar": {"value": 1024}},
            {"name": "ports", "type": "RANGES", "ranges": {"range": [{"begin": 31000, "end": 31001}]}}
        ]"#;
        let register = Register {
            protocol: 1,
            agent: v1::AgentInfo {
                hostname: hostname.to_owned(),
                resources: proffer_proto::json::from_slice(resources.as_bytes())?,
                ..v1::AgentInfo::default()
            },
            version: "0.1.0".to_owned(),
            capabilities: vec![v1::agent_info::Capability {
                r#type: Some(v1::agent_info::capability::Type::AgentOperationFeedback as i32),
            }],
            ..Register::default()
        };
        let (to_master, outgoing) = mpsc::channel(8);
        let attach = link(server).await?.attach(ReceiverStream::new(outgoing)).await?;
        let mut agent = Self {
            id: String::new(),
            to_master,
            messages: attach.into_inner(),
        };
        agent.say(Body::Register(register)).await?;
        let master_message::Body::Registered(registered) = agent.heard().await? else {
            anyhow::bail!("the agent is not registered");
        };
        agent.id = registered.agent_id.value;
        Ok(agent)
    }

    pub(super) async fn say(&self, body: Body) -> anyhow::Result<()> {
        let message = AgentMessage { body: Some(body) };
        self.to_master.send(message).await.context("the stream is open")
    }

    /// Returns the next message that was not handled automatically.
    pub(super) async fn heard(&mut self) -> anyhow::Result<master_message::Body> {
        loop {
            let message = tokio::time::timeout(PATIENCE, self.messages.message()).await??;
            match message.and_then(|message| message.body).context("the stream goes on")? {
                master_message::Body::Ping(link::Ping { sequence, .. }) => {
                    self.say(Body::Pong(link::Pong { sequence, usage: None })).await?;
                }
                master_message::Body::Layout(link::Layout { lineage, version, .. }) => {
                    let applied = link::LayoutApplied {
                        lineage,
                        version,
                        ..link::LayoutApplied::default()
                    };
                    self.say(Body::LayoutApplied(applied)).await?;
                }
                body => return Ok(body),
            }
        }
    }

    /// Returns the tasks of the next launch, skipping other messages.
    pub(super) async fn launched(&mut self) -> anyhow::Result<Vec<v1::TaskInfo>> {
        loop {
            if let master_message::Body::Launch(launch) = self.heard().await? {
                return Ok(launch.tasks);
            }
        }
    }

    /// Sends a status update whose uuid is one repeated byte.
    pub(super) async fn update(
        &self,
        framework_id: &str,
        task_id: &str,
        state: v1::TaskState,
        uuid: u8,
    ) -> anyhow::Result<()> {
        let status = v1::TaskStatus {
            task_id: task_id.into(),
            state: state as i32,
            agent_id: Some(self.id.as_str().into()),
            uuid: Some(vec![uuid; 16]),
            ..v1::TaskStatus::default()
        };
        let update = link::StatusUpdate {
            framework_id: framework_id.into(),
            status,
            latest_state: state as i32,
        };
        self.say(Body::StatusUpdate(update)).await
    }
}
