//! An in-process master that answers SUBSCRIBE automatically and is otherwise scripted by the test.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::{Stream, StreamExt as _};
use proffer_proto::api::operator_server::{Operator, OperatorServer};
use proffer_proto::api::scheduler_server::{Scheduler, SchedulerServer};
use proffer_proto::api::state_server::{self, StateServer};
use proffer_proto::v1::scheduler::{Call, Event, Response as CallResponse, call, event};
use proffer_proto::v1::{
    AgentId, FrameworkId, MasterInfo, Offer, OfferId, OperationStatus, TaskId, TaskState, TaskStatus, master,
    task_status,
};
use proffer_proto::{calls, state as wire};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status, Streaming};

use super::fake_state::{FakeState, InjectedFault};
use super::fake_tasks::FakeTasks;
use super::fault::Fault;
use super::mailbox::Mailbox;
use crate::calls::STREAM_ID_METADATA;
use crate::masters::{LEADER_METADATA, Masters};
use crate::offer_gate::PROBE_PREFIX;

type EventSender = mpsc::UnboundedSender<Result<Event, Status>>;

/// A scripted master on an ephemeral port. It starts as the leader. Dropping it stops it.
///
/// Methods that wait for a call panic after 20 seconds, and list the calls that arrived instead.
///
/// ```
/// # tokio::runtime::Runtime::new().unwrap().block_on(async {
/// use proffer_sdk::tokio;
/// use proffer_sdk::proto::v1::{TaskState, scheduler::call};
/// use proffer_sdk::testing::{self, FakeMaster};
/// use proffer_sdk::{Context, Framework, Offers, Options, Scheduler, Task, offers::Matcher, run};
///
/// struct Once;
/// impl Scheduler for Once {
///     type Message = ();
///     async fn offers(&mut self, context: &mut Context<()>, offers: Offers) {
///         let task = Task::command("once", "true").cpus(0.1).mem(16.0);
///         let place = Matcher::new(&offers).place(task.shape()).unwrap();
///         context.launch(place, task);
///     }
///     async fn update(&mut self, context: &mut Context<()>, _: proffer_sdk::proto::v1::TaskStatus) {
///         context.teardown();
///     }
/// }
///
/// let mut master = FakeMaster::start().await;
/// let running = tokio::spawn(run(Once, Options::new(master.masters(), Framework::new("once"))));
/// master.subscribe().await;
/// master.offers(vec![testing::offer("o1", "agent1", 1.0, 64.0, 31000..=31000)]);
/// let accept = master.accept().await;
/// let task = &accept.operations[0].launch.as_ref().unwrap().task_infos[0];
/// master.update(testing::status(&task.task_id, "agent1", TaskState::TaskFinished));
/// master.acknowledge().await;
/// master.call(call::Type::Teardown).await;
/// running.await.unwrap().unwrap();
/// # });
/// ```
#[derive(Debug)]
pub struct FakeMaster {
    address: SocketAddr,
    state: Shared,
    calls: Mailbox<Call>,
    server: tokio::task::AbortHandle,
}

#[derive(Debug, Clone)]
struct Shared(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    /// Set while this master is a follower, with the leader that it redirects to.
    redirect_to: Option<Option<String>>,
    heartbeat_interval: Duration,
    version: String,
    stream: Option<(String, EventSender)>,
    frameworks: usize,
    received: mpsc::UnboundedSender<Call>,
    /// Errors to return for the next calls of each type.
    injected_errors: Vec<(call::Type, Status)>,
    operator_answers: HashMap<i32, master::Response>,
    state_store: FakeState,
    /// True if `SubmitMany`, which streams calls, is disabled, as on an older master.
    lacks_call_streams: bool,
    /// True while agents are still reregistering, so that no task is reported as unknown.
    is_recovering: bool,
    tasks: FakeTasks,
    /// True from the first fault on. Until then, the test scripts reconciliation.
    reports_tasks: bool,
}

impl FakeMaster {
    /// Starts a master on the loopback interface.
    pub async fn start() -> Self {
        Self::start_with(FakeState::default()).await
    }

    /// Starts another master of the same cluster. Both share one [`State`](crate::State).
    pub async fn start_beside(&self) -> Self {
        let state_store = self.state.lock().state_store.clone();
        Self::start_with(state_store).await
    }

    async fn start_with(state_store: FakeState) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("a bound listener has an address");
        let (received, calls) = mpsc::unbounded_channel();
        let state = Shared(Arc::new(Mutex::new(State {
            redirect_to: None,
            heartbeat_interval: Duration::from_secs(15),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            stream: None,
            frameworks: 0,
            received,
            injected_errors: Vec::new(),
            operator_answers: HashMap::new(),
            state_store,
            lacks_call_streams: false,
            is_recovering: false,
            tasks: FakeTasks::default(),
            reports_tasks: false,
        })));
        let server = tonic::transport::Server::builder()
            .add_service(SchedulerServer::new(state.clone()))
            .add_service(OperatorServer::new(state.clone()))
            .add_service(StateServer::new(state.clone()))
            .serve_with_incoming(TcpIncoming::from(listener));
        let server = tokio::spawn(server).abort_handle();
        FakeMaster {
            address,
            state,
            calls: Mailbox::new(calls),
            server,
        }
    }

    /// Returns the listening address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns a master list with only this master.
    pub fn masters(&self) -> Masters {
        self.address.into()
    }

    /// Becomes a follower: breaks all streams and rejects every call, with a redirect to `leader` if given.
    pub fn follow(&self, leader: Option<SocketAddr>) {
        let mut state = self.state.lock();
        state.redirect_to = Some(leader.map(|leader| leader.to_string()));
        state.stream = None;
        state.state_store.break_watches();
    }

    /// Becomes the leader again.
    pub fn lead(&self) {
        self.state.lock().redirect_to = None;
    }

    /// Sets the heartbeat interval announced to later subscriptions. No heartbeats are sent automatically.
    pub fn set_heartbeat_interval(&self, interval: Duration) {
        self.state.lock().heartbeat_interval = interval;
    }

    /// Sets the version that later subscriptions report, to imitate an older master.
    pub fn set_version(&self, version: &str) {
        version.clone_into(&mut self.state.lock().version);
    }

    /// Rejects the next call of this type. Repeated uses queue up.
    pub fn refuse(&self, kind: call::Type, status: Status) {
        self.state.lock().injected_errors.push((kind, status));
    }

    /// Rejects the next [`State`](crate::State) call. Repeated uses queue up.
    pub fn refuse_state(&self, status: Status) {
        self.state
            .lock()
            .state_store
            .inject_fault(InjectedFault::Refused(status));
    }

    /// Applies the next [`State`](crate::State) write, but responds as if the master had failed.
    pub fn lose_state_answer(&self) {
        self.state.lock().state_store.inject_fault(InjectedFault::ResponseLost);
    }

    /// Disables call streams for schedulers and for the [`State`](crate::State), like an older master.
    pub fn disable_call_streams(&self) {
        self.state.lock().lacks_call_streams = true;
    }

    /// Simulates a new leader whose agents have not all reregistered. With `true`, a scheduler that failed over does
    /// not become [reconciled](crate::Context::is_reconciled). With `false`, the scheduler becomes reconciled as soon
    /// as it asks, so send the updates of its tasks first.
    pub fn recover(&self, is_recovering: bool) {
        self.state.lock().is_recovering = is_recovering;
    }

    /// Ends every [`State`](crate::State) watch.
    pub fn break_watches(&self) {
        self.state.lock().state_store.break_watches();
    }

    /// Sets the response for operator calls of this type.
    pub fn answer_operator(&self, kind: master::call::Type, answer: master::Response) {
        self.state.lock().operator_answers.insert(kind.into(), answer);
    }

    /// Sends any event. Does nothing if no framework is subscribed.
    pub fn send(&self, event: Event) {
        let mut state = self.state.lock();
        state.tasks.record_event(&event);
        state.send(event);
    }

    /// Sends what real masters send in a fault. `agent` is the id of the agent that is restarted, lost or drained; the
    /// other faults ignore it. After a kill or a takeover, the test starts the next scheduler.
    ///
    /// From the first fault on, this master answers RECONCILE, and repeats unacknowledged updates to a new subscription.
    /// It knows the tasks from the scheduler's launches and the test's updates.
    pub fn inject(&self, fault: Fault, agent: &str) {
        self.state.lock().inject(fault, &agent.into());
    }

    /// Brings an agent back after [`Fault::LostAgent`], with its tasks.
    pub fn return_agent(&self, agent: &str) {
        let mut state = self.state.lock();
        let updates = state.tasks.return_agent(&agent.into());
        state.send_updates(updates);
    }

    /// Sends offers.
    pub fn offers(&self, offers: Vec<Offer>) {
        self.send(Event {
            offers: Some(event::Offers { offers }),
            ..event_of(event::Type::Offers)
        });
    }

    /// Rescinds an offer.
    pub fn rescind(&self, offer_id: &str) {
        self.send(rescind_event(offer_id.into()));
    }

    /// Sends a status update.
    pub fn update(&self, status: TaskStatus) {
        self.send(update_event(status));
    }

    /// Sends an operation status update.
    pub fn operation(&self, status: OperationStatus) {
        self.send(Event {
            update_operation_status: Some(event::UpdateOperationStatus { status }),
            ..event_of(event::Type::UpdateOperationStatus)
        });
    }

    /// Sends an ERROR event.
    pub fn error(&self, message: &str) {
        self.send(error_event(message));
    }

    /// Breaks the stream. Calls with its stream id are rejected from then on.
    pub fn break_stream(&self) {
        self.state.lock().stream = None;
    }

    /// Waits for a call of this type. Other calls are kept for later.
    pub async fn call(&mut self, kind: call::Type) -> Call {
        self.calls.next(kind.as_str_name(), |call| call.r#type() == kind).await
    }

    /// Takes all received calls of this type, without waiting.
    pub fn calls_so_far(&mut self, kind: call::Type) -> Vec<Call> {
        self.calls.take_received(|call| call.r#type() == kind)
    }

    /// Waits for a SUBSCRIBE, which is answered automatically.
    pub async fn subscribe(&mut self) -> call::Subscribe {
        let call = self.call(call::Type::Subscribe).await;
        *call.subscribe.expect("checked on receipt")
    }

    /// Waits for an ACCEPT.
    pub async fn accept(&mut self) -> call::Accept {
        self.call(call::Type::Accept)
            .await
            .accept
            .expect("an ACCEPT has its field")
    }

    /// Waits for a DECLINE.
    pub async fn decline(&mut self) -> call::Decline {
        self.call(call::Type::Decline)
            .await
            .decline
            .expect("a DECLINE has its field")
    }

    /// Waits for an ACKNOWLEDGE.
    pub async fn acknowledge(&mut self) -> call::Acknowledge {
        let call = self.call(call::Type::Acknowledge).await;
        call.acknowledge.expect("an ACKNOWLEDGE has its field")
    }

    /// Waits for a RECONCILE.
    pub async fn reconcile(&mut self) -> call::Reconcile {
        self.call(call::Type::Reconcile)
            .await
            .reconcile
            .expect("a RECONCILE has its field")
    }

    /// Waits for an ACKNOWLEDGE_OPERATION_STATUS.
    pub async fn acknowledge_operation(&mut self) -> call::AcknowledgeOperationStatus {
        let call = self.call(call::Type::AcknowledgeOperationStatus).await;
        call.acknowledge_operation_status
            .expect("an ACKNOWLEDGE_OPERATION_STATUS has its field")
    }

    /// Waits for a RECONCILE_OPERATIONS.
    pub async fn reconcile_operations(&mut self) -> call::ReconcileOperations {
        let call = self.call(call::Type::ReconcileOperations).await;
        call.reconcile_operations.expect("a RECONCILE_OPERATIONS has its field")
    }

    /// Waits for a KILL.
    pub async fn kill(&mut self) -> call::Kill {
        self.call(call::Type::Kill).await.kill.expect("a KILL has its field")
    }
}

impl Drop for FakeMaster {
    fn drop(&mut self) {
        self.server.abort();
        self.break_stream();
    }
}

fn event_of(kind: event::Type) -> Event {
    Event {
        r#type: Some(kind.into()),
        ..Default::default()
    }
}

fn rescind_event(offer_id: OfferId) -> Event {
    Event {
        rescind: Some(event::Rescind { offer_id }),
        ..event_of(event::Type::Rescind)
    }
}

fn error_event(message: &str) -> Event {
    let message = message.to_owned();
    Event {
        error: Some(event::Error { message }),
        ..event_of(event::Type::Error)
    }
}

fn update_event(status: TaskStatus) -> Event {
    Event {
        update: Some(event::Update { status }),
        ..event_of(event::Type::Update)
    }
}

/// Returns the probe's task id, if the call is the driver's reconciliation probe.
fn probe_task_id(call: &Call) -> Option<&TaskId> {
    let [task] = call.reconcile.as_ref()?.tasks.as_slice() else {
        return None;
    };
    Some(&task.task_id).filter(|id| id.value.starts_with(PROBE_PREFIX))
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }
}

impl State {
    fn send(&self, event: Event) {
        if let Some((_, stream)) = &self.stream {
            // The framework may have disconnected.
            let _ = stream.send(Ok(event));
        }
    }

    fn send_updates(&self, updates: Vec<TaskStatus>) {
        for status in updates {
            self.send(update_event(status));
        }
    }

    fn inject(&mut self, fault: Fault, agent: &AgentId) {
        self.reports_tasks = true;
        match fault {
            Fault::SchedulerKill => self.stream = None,
            Fault::Takeover => {
                self.send(error_event("Framework failed over"));
                self.stream = None;
            }
            Fault::Election => {
                self.stream = None;
                self.state_store.break_watches();
            }
            Fault::AgentRestart => self.rescind_offers(agent),
            Fault::LostAgent => {
                self.rescind_offers(agent);
                let updates = self.tasks.lose_agent(agent);
                self.send_updates(updates);
                let mut failure = event_of(event::Type::Failure);
                failure.failure.get_or_insert_default().agent_id = Some(agent.clone());
                self.send(failure);
            }
            Fault::Drain => {
                self.rescind_offers(agent);
                let updates = self.tasks.drain(agent);
                self.send_updates(updates);
            }
        }
    }

    fn rescind_offers(&mut self, agent: &AgentId) {
        for offer_id in self.tasks.take_offers(agent) {
            self.send(rescind_event(offer_id));
        }
    }

    /// Records the effect of an accepted call on the tasks, and reports them if the call asks for that.
    fn apply_to_tasks(&mut self, call: &Call) {
        self.tasks.record_call(call);
        if !self.reports_tasks || self.is_recovering {
            return;
        }
        if call.subscribe.is_some() {
            self.send_updates(self.tasks.unacknowledged());
        }
        if let Some(reconcile) = &call.reconcile {
            self.send_updates(self.tasks.reconcile(reconcile));
        }
    }

    fn check_is_leader(&self) -> Result<(), Status> {
        let Some(leader) = &self.redirect_to else { return Ok(()) };
        let mut status = Status::unavailable("this master does not lead");
        if let Some(leader) = leader {
            let leader = leader.parse().expect("an address is ASCII");
            status.metadata_mut().insert(LEADER_METADATA, leader);
        }
        Err(status)
    }

    fn take_injected_error(&mut self, kind: call::Type) -> Result<(), Status> {
        match self.injected_errors.iter().position(|(refused, _)| *refused == kind) {
            Some(index) => Err(self.injected_errors.remove(index).1),
            None => Ok(()),
        }
    }

    /// Handles any call except SUBSCRIBE.
    fn handle_call(&mut self, stream_id: Option<&str>, call: Call) -> Result<(), Status> {
        self.check_is_leader()?;
        let open = self.stream.as_ref().filter(|(_, events)| !events.is_closed());
        let current = open.map(|(id, _)| id.as_str());
        if current.is_none() || stream_id != current {
            return Err(Status::failed_precondition(format!(
                "`{STREAM_ID_METADATA}` does not match the current subscription"
            )));
        }
        if let Some(probe_task_id) = probe_task_id(&call) {
            self.answer_probe(probe_task_id);
            return Ok(());
        }
        let refused = self.take_injected_error(call.r#type());
        if refused.is_ok() {
            self.apply_to_tasks(&call);
        }
        self.record_call(call);
        refused
    }

    /// Answers the driver's reconciliation probe.
    fn answer_probe(&self, probe_task_id: &TaskId) {
        if let Some((_, events)) = self.stream.as_ref().filter(|_| !self.is_recovering) {
            let status = TaskStatus {
                task_id: probe_task_id.clone(),
                state: TaskState::TaskUnknown.into(),
                reason: Some(task_status::Reason::Reconciliation.into()),
                ..Default::default()
            };
            // The framework may have disconnected.
            let _ = events.send(Ok(update_event(status)));
        }
    }

    fn record_call(&self, call: Call) {
        // The test may have ended.
        let _ = self.received.send(call);
    }
}

#[tonic::async_trait]
impl Scheduler for Shared {
    type SubscribeStream = Pin<Box<dyn Stream<Item = Result<Event, Status>> + Send>>;
    type SubmitManyStream = Pin<Box<dyn Stream<Item = Result<calls::Answers, Status>> + Send>>;

    async fn subscribe(&self, request: Request<Call>) -> Result<Response<Self::SubscribeStream>, Status> {
        let mut state = self.lock();
        state.check_is_leader()?;
        let call = request.into_inner();
        let subscribe = call.subscribe.as_ref();
        let subscribe = subscribe.ok_or_else(|| Status::invalid_argument("`subscribe` is missing"))?;
        state.take_injected_error(call::Type::Subscribe)?;
        let framework_id = subscribe.framework_info.id.clone().unwrap_or_else(|| {
            state.frameworks += 1;
            FrameworkId {
                value: format!("framework-{}", state.frameworks),
            }
        });
        let stream_id = uuid::Uuid::new_v4().to_string();
        let (sender, events) = mpsc::unbounded_channel();
        let subscribed = event::Subscribed {
            framework_id,
            heartbeat_interval_seconds: Some(state.heartbeat_interval.as_secs_f64()),
            master_info: Some(MasterInfo {
                version: Some(state.version.clone()),
                ..MasterInfo::default()
            }),
        };
        let subscribed = Event {
            subscribed: Some(Box::new(subscribed)),
            ..event_of(event::Type::Subscribed)
        };
        sender.send(Ok(subscribed)).expect("the receiver is here");
        let mut response = Response::new(Box::pin(UnboundedReceiverStream::new(events)) as Self::SubscribeStream);
        let stream_id_value = stream_id.parse().expect("a uuid is ASCII");
        response.metadata_mut().insert(STREAM_ID_METADATA, stream_id_value);
        state.stream = Some((stream_id, sender));
        state.apply_to_tasks(&call);
        state.record_call(call);
        Ok(response)
    }

    async fn submit(&self, request: Request<Call>) -> Result<Response<CallResponse>, Status> {
        let stream_id = stream_id(request.metadata());
        self.lock().handle_call(stream_id.as_deref(), request.into_inner())?;
        Ok(Response::new(CallResponse::default()))
    }

    async fn submit_many(
        &self,
        request: Request<Streaming<calls::Calls>>,
    ) -> Result<Response<Self::SubmitManyStream>, Status> {
        if self.lock().lacks_call_streams {
            return Err(Status::unimplemented("there is no such method"));
        }
        let stream_id = stream_id(request.metadata());
        let state = self.clone();
        let answers = request.into_inner().map(move |calls| {
            let mut state = state.lock();
            let answer = |call: calls::NumberedCall| {
                let result = state.handle_call(stream_id.as_deref(), call.call);
                calls::NumberedAnswer {
                    number: call.number,
                    refusal: result.err().map(|status| refusal(&status)),
                }
            };
            let answers = calls?.calls.into_iter().map(answer).collect();
            Ok(calls::Answers { answers })
        });
        Ok(Response::new(Box::pin(answers)))
    }
}

fn stream_id(metadata: &MetadataMap) -> Option<String> {
    let text = metadata.get(STREAM_ID_METADATA)?.to_str().ok()?;
    Some(text.to_owned())
}

#[tonic::async_trait]
impl Operator for Shared {
    type SubscribeStream = Pin<Box<dyn Stream<Item = Result<master::Event, Status>> + Send>>;

    async fn submit(&self, request: Request<master::Call>) -> Result<Response<master::Response>, Status> {
        let state = self.lock();
        state.check_is_leader()?;
        let kind = request.into_inner().r#type();
        let answer = state.operator_answers.get(&kind.into()).cloned();
        let unknown =
            || Status::invalid_argument(format!("`type`: the test set no response for {}", kind.as_str_name()));
        answer.map(Response::new).ok_or_else(unknown)
    }

    async fn subscribe(&self, _: Request<master::Call>) -> Result<Response<Self::SubscribeStream>, Status> {
        Err(Status::unimplemented("the operator's event stream is not faked"))
    }
}

#[tonic::async_trait]
impl state_server::State for Shared {
    type SubmitManyStream = Pin<Box<dyn Stream<Item = Result<wire::Answers, Status>> + Send>>;
    type WatchStream = Pin<Box<dyn Stream<Item = Result<wire::Event, Status>> + Send>>;

    async fn submit(&self, request: Request<wire::Call>) -> Result<Response<wire::Answer>, Status> {
        let state = self.lock();
        state.check_is_leader()?;
        state.state_store.submit(request.into_inner()).map(Response::new)
    }

    async fn submit_many(
        &self,
        request: Request<Streaming<wire::Calls>>,
    ) -> Result<Response<Self::SubmitManyStream>, Status> {
        if self.lock().lacks_call_streams {
            return Err(Status::unimplemented("there is no such method"));
        }
        let state = self.clone();
        let answers = request.into_inner().map(move |calls| {
            let state = state.lock();
            let answer = |call: wire::NumberedCall| {
                let answered = state
                    .check_is_leader()
                    .and_then(|()| state.state_store.submit(call.call));
                numbered_response(call.number, answered)
            };
            let answers = calls?.calls.into_iter().map(answer).collect();
            Ok(wire::Answers { answers })
        });
        Ok(Response::new(Box::pin(answers)))
    }

    async fn watch(&self, request: Request<wire::Watch>) -> Result<Response<Self::WatchStream>, Status> {
        let state = self.lock();
        state.check_is_leader()?;
        let events = state.state_store.watch(request.into_inner())?;
        Ok(Response::new(Box::pin(UnboundedReceiverStream::new(events))))
    }
}

/// Wraps a response for a call stream.
fn numbered_response(number: u64, answered: Result<wire::Answer, Status>) -> wire::NumberedAnswer {
    let body = match answered {
        Ok(answer) => wire::numbered_answer::Body::Answer(answer),
        Err(status) => wire::numbered_answer::Body::Refusal(refusal(&status)),
    };
    wire::NumberedAnswer {
        number,
        body: Some(body),
    }
}

fn refusal(status: &Status) -> wire::Refusal {
    let leader = status.metadata().get(LEADER_METADATA);
    wire::Refusal {
        code: status.code().into(),
        message: status.message().to_owned(),
        leader: leader.and_then(|leader| leader.to_str().ok()).map(str::to_owned),
    }
}
