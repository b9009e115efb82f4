//! A test cluster: a master, a mock agent, and a framework with one running task.

use std::net::SocketAddr;

use proffer_master::Server;
use proffer_proto::internal::link::agent_message::Body;
use proffer_proto::internal::link::{AgentMessage, MasterMessage, StatusUpdate, master_message};
use proffer_proto::v1::scheduler::{Call, call, event};
use proffer_proto::v1::{self, CommandInfo, Offer, TaskInfo, TaskState, TaskStatus, offer};
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::agent_link::{heard, register, scalar};
use crate::common::{Subscribed, framework, link, master, next, on_stream, scheduler, subscribed};

/// A secret that must not appear in any response.
pub(crate) const SECRET: &str = "hunter2";

pub(crate) struct Cluster {
    pub(crate) server: Server,
    pub(crate) framework: Subscribed,
    pub(crate) agent_id: String,
    /// The agent's end of the link.
    to_master: mpsc::Sender<AgentMessage>,
    messages: Streaming<MasterMessage>,
    _directory: TempDir,
}

impl Cluster {
    /// Starts the cluster, and waits until the master sees the task running.
    pub(crate) async fn start() -> anyhow::Result<Self> {
        let directory = tempfile::tempdir()?;
        let server = master(directory.path()).await?;
        let framework = subscribed(&mut scheduler(&server).await?, framework("first", 60.0)).await?;
        let (to_master, outgoing) = mpsc::channel(8);
        let link = link(&server).await?.attach(ReceiverStream::new(outgoing)).await?;
        let mut messages = link.into_inner();
        to_master.send(register(None)).await?;
        let master_message::Body::Registered(registered) = heard(&mut messages).await? else {
            anyhow::bail!("not registered");
        };
        let mut cluster = Self {
            server,
            framework,
            agent_id: registered.agent_id.value,
            to_master,
            messages,
            _directory: directory,
        };
        cluster.launch("t1").await?;
        cluster.update("t1", TaskState::TaskRunning).await?;
        Ok(cluster)
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.server.address()
    }

    /// Launches a task on the next offer, and waits until the agent has received it.
    pub(crate) async fn launch(&mut self, id: &str) -> anyhow::Result<()> {
        self.launch_all(&[id.to_owned()], (1.0, 64.0)).await
    }

    /// Like [`Cluster::launch`], for many tasks with the given cpus and memory each.
    pub(crate) async fn launch_all(&mut self, ids: &[String], (cpus, mem): (f64, f64)) -> anyhow::Result<()> {
        let offer = self.offer().await?;
        let variable = v1::environment::Variable {
            name: "PASSWORD".to_owned(),
            value: Some(SECRET.to_owned()),
            ..v1::environment::Variable::default()
        };
        let task = |id: &String| TaskInfo {
            name: format!("{id} of first"),
            task_id: id.as_str().into(),
            agent_id: offer.agent_id.clone(),
            resources: vec![scalar("cpus", cpus), scalar("mem", mem)],
            command: Some(CommandInfo {
                value: Some("sleep 1000".to_owned()),
                environment: Some(v1::Environment {
                    variables: vec![variable.clone()],
                }),
                ..CommandInfo::default()
            }),
            ..TaskInfo::default()
        };
        let launch = offer::Operation {
            r#type: Some(offer::operation::Type::Launch as i32),
            launch: Some(offer::operation::Launch {
                task_infos: ids.iter().map(task).collect(),
            }),
            ..offer::Operation::default()
        };
        let accept = Call {
            framework_id: Some(self.framework.id.clone()),
            r#type: Some(call::Type::Accept as i32),
            accept: Some(call::Accept {
                offer_ids: vec![offer.id],
                operations: vec![launch],
                ..call::Accept::default()
            }),
            ..Call::default()
        };
        let mut client = scheduler(&self.server).await?;
        client.submit(on_stream(&self.framework.stream_id, accept)).await?;
        let mut launched = 0;
        while launched < ids.len() {
            if let master_message::Body::Launch(launch) = heard(&mut self.messages).await? {
                launched += launch.tasks.len();
            }
        }
        Ok(())
    }

    /// Sends a status update from the agent, and waits until the framework has received it.
    pub(crate) async fn update(&mut self, id: &str, state: TaskState) -> anyhow::Result<()> {
        let status = TaskStatus {
            task_id: id.into(),
            state: state as i32,
            uuid: Some(vec![state as u8; 16]),
            ..TaskStatus::default()
        };
        self.tell(status).await
    }

    /// Like [`Cluster::update`], with a full status.
    pub(crate) async fn tell(&mut self, status: TaskStatus) -> anyhow::Result<()> {
        let sent = (status.task_id.clone(), status.state, status.uuid.clone());
        let update = StatusUpdate {
            framework_id: self.framework.id.clone(),
            latest_state: status.state,
            status: TaskStatus {
                agent_id: Some(v1::AgentId::from(self.agent_id.as_str())),
                timestamp: Some(1.0),
                ..status
            },
        };
        let body = Some(Body::StatusUpdate(update));
        self.to_master.send(AgentMessage { body }).await?;
        // The master repeats earlier updates, because this framework acknowledges none.
        loop {
            let status = self.event(event::Type::Update).await?.update.unwrap_or_default().status;
            if (status.task_id, status.state, status.uuid) == sent {
                return Ok(());
            }
        }
    }

    async fn offer(&mut self) -> anyhow::Result<Offer> {
        let event = self.event(event::Type::Offers).await?;
        Ok(event.offers.unwrap_or_default().offers.remove(0))
    }

    async fn event(&mut self, kind: event::Type) -> anyhow::Result<v1::scheduler::Event> {
        loop {
            let event = next(&mut self.framework.events).await?;
            let event = event.ok_or_else(|| anyhow::anyhow!("the stream ended"))?;
            if event.r#type() == kind {
                return Ok(event);
            }
        }
    }

    pub(crate) async fn stop(self) -> anyhow::Result<()> {
        self.server.stop().await
    }
}
