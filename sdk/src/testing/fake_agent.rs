//! An in-process agent that sends scripted events to an executor and records its calls.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use proffer_proto::api::Accepted;
use proffer_proto::api::executor_server::{Executor, ExecutorServer};
use proffer_proto::v1::executor::{Call, Event, call, event};
use proffer_proto::v1::{
    AgentInfo, ExecutorInfo, FrameworkInfo, KillPolicy, TaskGroupInfo, TaskId, TaskInfo, TaskStatus,
};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};

use super::mailbox::Mailbox;
use crate::executor::Options;

const TOKEN: &str = "the executor's token";

/// A scripted agent for one executor, on an ephemeral port. Dropping it stops it.
///
/// Methods that wait for a call panic after 20 seconds, and list the calls that arrived instead.
///
/// ```
/// # tokio::runtime::Runtime::new().unwrap().block_on(async {
/// use proffer_sdk::testing::FakeAgent;
///
/// let agent = FakeAgent::start().await;
/// assert_eq!(agent.options().executor_id.value, "executor-1");
/// # });
/// ```
#[derive(Debug)]
pub struct FakeAgent {
    address: SocketAddr,
    state: Shared,
    calls: Mailbox<Call>,
    server: tokio::task::AbortHandle,
}

#[derive(Debug, Clone)]
struct Shared(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    stream: Option<mpsc::UnboundedSender<Result<Event, Status>>>,
    /// If set, SUBSCRIBE fails with this status.
    subscribe_error: Option<Status>,
    received: mpsc::UnboundedSender<Call>,
}

impl FakeAgent {
    /// Starts an agent on the loopback interface.
    pub async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("a bound listener has an address");
        let (received, calls) = mpsc::unbounded_channel();
        let state = Shared(Arc::new(Mutex::new(State {
            stream: None,
            subscribe_error: None,
            received,
        })));
        let server = tonic::transport::Server::builder()
            .add_service(ExecutorServer::new(state.clone()))
            .serve_with_incoming(TcpIncoming::from(listener));
        let server = tokio::spawn(server).abort_handle();
        FakeAgent {
            address,
            state,
            calls: Mailbox::new(calls),
            server,
        }
    }

    /// Returns the options that connect an executor to this agent.
    pub fn options(&self) -> Options {
        let variable = |name| match name {
            "MESOS_FRAMEWORK_ID" => Some("framework-1".into()),
            "MESOS_EXECUTOR_ID" => Some("executor-1".into()),
            "MESOS_AGENT_ENDPOINT" => Some(self.address.to_string()),
            "MESOS_EXECUTOR_AUTHENTICATION_TOKEN" => Some(TOKEN.into()),
            _ => None,
        };
        Options::from_variables(variable).expect("all required executor variables are set")
    }

    /// Breaks the stream, and rejects SUBSCRIBE with this status until [`FakeAgent::go_online`].
    pub fn go_offline(&self, status: Status) {
        let mut state = self.state.lock();
        state.subscribe_error = Some(status);
        state.stream = None;
    }

    /// Accepts subscriptions again.
    pub fn go_online(&self) {
        self.state.lock().subscribe_error = None;
    }

    /// Sends any event. Does nothing if no executor is subscribed.
    pub fn send(&self, event: Event) {
        if let Some(stream) = &self.state.lock().stream {
            // The executor may have disconnected.
            let _ = stream.send(Ok(event));
        }
    }

    /// Sends LAUNCH.
    pub fn launch(&self, task: TaskInfo) {
        self.send(Event {
            launch: Some(event::Launch { task }),
            ..event_of(event::Type::Launch)
        });
    }

    /// Sends LAUNCH_GROUP.
    pub fn launch_group(&self, tasks: Vec<TaskInfo>) {
        let task_group = TaskGroupInfo { tasks };
        self.send(Event {
            launch_group: Some(event::LaunchGroup { task_group }),
            ..event_of(event::Type::LaunchGroup)
        });
    }

    /// Sends KILL.
    pub fn kill(&self, task_id: &str, kill_policy: Option<KillPolicy>) {
        let task_id = TaskId { value: task_id.into() };
        self.send(Event {
            kill: Some(event::Kill { task_id, kill_policy }),
            ..event_of(event::Type::Kill)
        });
    }

    /// Sends a framework message.
    pub fn message(&self, data: impl Into<Vec<u8>>) {
        let data = data.into();
        self.send(Event {
            message: Some(event::Message { data }),
            ..event_of(event::Type::Message)
        });
    }

    /// Acknowledges an update.
    pub fn acknowledge(&self, status: &TaskStatus) {
        let (task_id, uuid) = (status.task_id.clone(), status.uuid.clone().unwrap_or_default());
        self.send(Event {
            acknowledged: Some(event::Acknowledged { task_id, uuid }),
            ..event_of(event::Type::Acknowledged)
        });
    }

    /// Sends SHUTDOWN.
    pub fn shut_down(&self) {
        self.send(event_of(event::Type::Shutdown));
    }

    /// Waits for a call of this type. Other calls are kept for later.
    pub async fn call(&mut self, kind: call::Type) -> Call {
        self.calls.next(kind.as_str_name(), |call| call.r#type() == kind).await
    }

    /// Waits for a SUBSCRIBE, which is answered automatically.
    pub async fn subscribed(&mut self) -> call::Subscribe {
        self.call(call::Type::Subscribe).await.subscribe.unwrap_or_default()
    }

    /// Waits for an UPDATE call.
    pub async fn update(&mut self) -> TaskStatus {
        let call = self.call(call::Type::Update).await;
        call.update.expect("an UPDATE has its field").status
    }

    /// Waits for a message to the framework.
    pub async fn data(&mut self) -> Vec<u8> {
        let call = self.call(call::Type::Message).await;
        call.message.expect("a MESSAGE has its field").data
    }
}

impl Drop for FakeAgent {
    fn drop(&mut self) {
        self.server.abort();
        self.state.lock().stream = None;
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }
}

fn event_of(kind: event::Type) -> Event {
    Event {
        r#type: Some(kind.into()),
        ..Default::default()
    }
}

fn check_token(metadata: &tonic::metadata::MetadataMap) -> Result<(), Status> {
    let presented = metadata.get("authorization").and_then(|value| value.to_str().ok());
    match presented.and_then(|presented| presented.strip_prefix("Bearer ")) {
        Some(TOKEN) => Ok(()),
        _ => Err(Status::unauthenticated("the token is not this executor's")),
    }
}

#[tonic::async_trait]
impl Executor for Shared {
    type SubscribeStream = UnboundedReceiverStream<Result<Event, Status>>;

    async fn subscribe(&self, request: Request<Call>) -> Result<Response<Self::SubscribeStream>, Status> {
        check_token(request.metadata())?;
        let call = request.into_inner();
        let mut state = self.lock();
        if let Some(status) = &state.subscribe_error {
            return Err(status.clone());
        }
        let (stream, events) = mpsc::unbounded_channel();
        let subscribed = event::Subscribed {
            executor_info: ExecutorInfo {
                executor_id: call.executor_id.clone(),
                ..Default::default()
            },
            framework_info: FrameworkInfo {
                id: Some(call.framework_id.clone()),
                ..Default::default()
            },
            agent_info: AgentInfo::default(),
            container_id: None,
        };
        let _ = stream.send(Ok(Event {
            subscribed: Some(subscribed),
            ..event_of(event::Type::Subscribed)
        }));
        state.stream = Some(stream);
        let _ = state.received.send(call);
        Ok(Response::new(UnboundedReceiverStream::new(events)))
    }

    async fn submit(&self, request: Request<Call>) -> Result<Response<Accepted>, Status> {
        check_token(request.metadata())?;
        let state = self.lock();
        if state.stream.is_none() {
            return Err(Status::failed_precondition("the executor is not subscribed"));
        }
        let _ = state.received.send(request.into_inner());
        Ok(Response::new(Accepted {}))
    }
}
