//! The calls that a subscribed framework makes to the master, with one method for each type of call.

use std::sync::Arc;

use proffer_proto::api::scheduler_client::SchedulerClient;
use proffer_proto::calls as wire;
use proffer_proto::state::Refusal;
use proffer_proto::v1::scheduler::{Call, OfferConstraints, call};
use proffer_proto::v1::{
    AgentId, ExecutorId, Filters, FrameworkId, FrameworkInfo, KillPolicy, OfferId, OperationId, Request, TaskId, offer,
};
use prost::Message as _;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Request as GrpcRequest, Status, Streaming};

use crate::batched_calls::{BatchError, CALL_BYTES_MAX, CallProtocol, CallStream, Outgoing, ResponseFuture};
use crate::call_backlog::CallBacklog;
use crate::cluster_channel::MasterChannel;
use crate::masters::leader_of;

/// The gRPC metadata key that carries the subscription's stream id.
pub const STREAM_ID_METADATA: &str = "mesos-stream-id";

/// The failure of a call.
#[derive(Debug, Clone, thiserror::Error)]
pub enum CallError {
    /// The master rejected the call, and retrying will not help. The text names the field and the accepted values.
    #[error("call rejected: {0}")]
    Rejected(String),
    /// The master no longer knows this subscription, or is no longer the leader. Subscribe again.
    #[error("not subscribed: {0}")]
    NotSubscribed(String),
    /// The master or agent did not respond, so the call may or may not have arrived. A scheduler subscribes again and
    /// reconciles.
    #[error("disconnected: {0}")]
    Disconnected(String),
}

impl CallError {
    pub(crate) fn from_status(status: &tonic::Status) -> Self {
        use tonic::Code;
        let text = status.message().to_owned();
        match status.code() {
            Code::InvalidArgument
            | Code::NotFound
            | Code::PermissionDenied
            | Code::Unauthenticated
            | Code::AlreadyExists
            | Code::OutOfRange
            | Code::Unimplemented => CallError::Rejected(text),
            Code::FailedPrecondition => CallError::NotSubscribed(text),
            Code::Unavailable if leader_of(status).is_some() => CallError::NotSubscribed(text),
            code => CallError::Disconnected(format!("{code:?}: {text}")),
        }
    }

    /// Returns true if retrying the call cannot succeed.
    pub fn is_rejection(&self) -> bool {
        matches!(self, CallError::Rejected(_))
    }
}

/// Classifies the status with which a stream has failed.
impl From<Status> for CallError {
    fn from(status: Status) -> Self {
        Self::from_status(&status)
    }
}

/// Returns true if the status is an authentication or authorization failure.
pub(crate) fn is_denial(status: &Status) -> bool {
    matches!(
        status.code(),
        tonic::Code::Unauthenticated | tonic::Code::PermissionDenied
    )
}

/// Makes calls within one subscription. Cheap to clone.
///
/// `Ok` means that the master accepted the call. Events report the outcome. Concurrent calls are batched, so many of
/// them cost the master little more than a few.
#[derive(Debug, Clone)]
pub struct Calls {
    subscription: Subscription,
    stream: Arc<CallStream<Subscription>>,
    framework_id: FrameworkId,
}

/// A queued call whose response can be awaited later.
#[derive(Debug)]
pub(crate) struct PendingCall {
    response: Result<ResponseFuture<()>, BatchError>,
    /// A copy of the call, in case it cannot be batched and has to be sent as a separate request.
    unbatched_copy: Option<Box<Call>>,
}

#[derive(Debug, Clone)]
struct Subscription {
    client: SchedulerClient<MasterChannel>,
    stream_id: MetadataValue<Ascii>,
}

impl Subscription {
    fn with_stream_id<T>(&self, message: T) -> GrpcRequest<T> {
        let mut request = GrpcRequest::new(message);
        let stream_id = self.stream_id.clone();
        request.metadata_mut().insert(STREAM_ID_METADATA, stream_id);
        request
    }

    /// Sends a call as a separate request.
    async fn submit(&self, call: Box<Call>) -> Result<(), CallError> {
        let answer = self.client.clone().submit(self.with_stream_id(*call)).await;
        answer.map(drop).map_err(|status| CallError::from_status(&status))
    }
}

impl CallProtocol for Subscription {
    /// Boxed, because many calls may be queued.
    type Call = Box<Call>;
    type Response = ();
    type CallBatch = wire::Calls;
    type ResponseBatch = wire::Answers;

    fn size(call: &Box<Call>) -> usize {
        call.encoded_len()
    }

    fn is_unbatched(_: &Box<Call>) -> bool {
        false
    }

    fn pack_calls(calls: Vec<(u64, Box<Call>)>) -> wire::Calls {
        let numbered = |(number, call): (u64, Box<Call>)| wire::NumberedCall { number, call: *call };
        let calls = calls.into_iter().map(numbered).collect();
        wire::Calls { calls }
    }

    fn unpack_responses(message: wire::Answers) -> Vec<(u64, Result<(), Refusal>)> {
        let to_result = |answer: wire::NumberedAnswer| (answer.number, answer.refusal.map_or(Ok(()), Err));
        message.answers.into_iter().map(to_result).collect()
    }

    async fn open(&self, outgoing: Outgoing<Self>) -> Result<Streaming<wire::Answers>, Status> {
        let opened = self.client.clone().submit_many(self.with_stream_id(outgoing)).await?;
        Ok(opened.into_inner())
    }
}

impl Calls {
    pub(crate) fn new(
        client: SchedulerClient<MasterChannel>,
        stream_id: MetadataValue<Ascii>,
        framework_id: FrameworkId,
    ) -> Self {
        let subscription = Subscription { client, stream_id };
        Calls {
            stream: Arc::new(CallStream::new(subscription.clone())),
            subscription,
            framework_id,
        }
    }

    /// Returns the id of the subscribed framework.
    pub fn framework_id(&self) -> &FrameworkId {
        &self.framework_id
    }

    /// Sends any call except SUBSCRIBE, and fills in the framework id.
    pub async fn submit(&self, call: Call) -> Result<(), CallError> {
        self.send_call(call).await
    }

    /// Queues the call immediately. The future does not hold the call, because calls are large and many may be pending.
    fn send_call(&self, call: Call) -> impl Future<Output = Result<(), CallError>> + Send {
        let pending = self.enqueue(call);
        self.await_response(pending)
    }

    /// Queues a call after the earlier ones. A call for which [`Calls::may_reorder`] is true is possibly not sent until
    /// [`Calls::await_response`] is awaited.
    pub(crate) fn enqueue(&self, mut call: Call) -> PendingCall {
        call.framework_id = Some(self.framework_id.clone());
        let call = Box::new(call);
        if CallStream::<Subscription>::is_unbatched(&call) {
            return PendingCall {
                response: Err(BatchError::Unbatched),
                unbatched_copy: Some(call),
            };
        }
        let unbatched_copy = (!self.stream.has_responded()).then(|| call.clone());
        PendingCall {
            response: self.stream.submit(call),
            unbatched_copy,
        }
    }

    pub(crate) async fn await_response(&self, pending: PendingCall) -> Result<(), CallError> {
        let response = match pending.response {
            Ok(response) => response.await,
            Err(error) => Err(error),
        };
        let error = match response {
            Ok(()) => return Ok(()),
            Err(error) => error,
        };
        match (error, pending.unbatched_copy) {
            // Boxed, because this case is rare and its future is large.
            (BatchError::Unbatched, Some(call)) => Box::pin(self.subscription.submit(call)).await,
            (BatchError::Rejected(status) | BatchError::Broken(status) | BatchError::Unsent(status), _) => {
                Err(CallError::from_status(&status))
            }
            (BatchError::Unbatched, None) => Err(CallError::Disconnected(
                "the master no longer accepts batched calls".into(),
            )),
        }
    }

    pub(crate) fn backlog(&self) -> CallBacklog {
        self.stream.backlog()
    }

    /// Returns true if a call queued now could be executed out of order.
    pub(crate) fn may_reorder(&self, call: &Call) -> bool {
        !self.stream.has_responded() || call.encoded_len() > CALL_BYTES_MAX
    }

    /// Accepts offers from a single agent and applies the operations in order. Unused resources are declined with the
    /// filters.
    pub async fn accept(
        &self,
        offer_ids: Vec<OfferId>,
        operations: Vec<offer::Operation>,
        filters: Option<Filters>,
    ) -> Result<(), CallError> {
        self.send_call(build::accept(offer_ids, operations, filters)).await
    }

    /// Launches a [`Gang`](crate::Gang) on the given offers and on any free resources. The offers may come from any
    /// agents but must belong to one role, and the list may be empty. Unused resources are declined with the filters.
    pub async fn launch_gang(
        &self,
        offer_ids: Vec<OfferId>,
        gang: impl Into<call::accept::Gang>,
        filters: Option<Filters>,
    ) -> Result<(), CallError> {
        self.send_call(build::launch_gang(offer_ids, gang.into(), filters))
            .await
    }

    /// Declines offers. The filters set how long the same resources are withheld.
    pub async fn decline(&self, offer_ids: Vec<OfferId>, filters: Option<Filters>) -> Result<(), CallError> {
        self.send_call(build::decline(offer_ids, filters)).await
    }

    /// Clears all filters and resumes offers for the given roles, or for all roles if the list is empty.
    pub async fn revive(&self, roles: Vec<String>) -> Result<(), CallError> {
        self.send_call(build::revive(roles)).await
    }

    /// Stops offers for the given roles, or for all roles if the list is empty.
    pub async fn suppress(&self, roles: Vec<String>) -> Result<(), CallError> {
        self.send_call(build::suppress(roles)).await
    }

    /// Kills a task.
    pub async fn kill(
        &self,
        task_id: TaskId,
        agent_id: Option<AgentId>,
        policy: Option<KillPolicy>,
    ) -> Result<(), CallError> {
        self.send_call(build::kill(task_id, agent_id, policy)).await
    }

    /// Acknowledges a status update. Only updates with a uuid need this.
    pub async fn acknowledge(&self, agent_id: AgentId, task_id: TaskId, uuid: Vec<u8>) -> Result<(), CallError> {
        self.send_call(build::acknowledge(agent_id, task_id, uuid)).await
    }

    /// Requests the latest state of the given tasks, or of all tasks if the list is empty.
    pub async fn reconcile(&self, tasks: Vec<(TaskId, Option<AgentId>)>) -> Result<(), CallError> {
        self.send_call(build::reconcile(tasks)).await
    }

    /// Acknowledges an operation status update. Only updates with a uuid need this.
    pub async fn acknowledge_operation(
        &self,
        agent_id: Option<AgentId>,
        operation_id: OperationId,
        uuid: Vec<u8>,
    ) -> Result<(), CallError> {
        self.send_call(build::acknowledge_operation(agent_id, operation_id, uuid))
            .await
    }

    /// Requests the latest state of the given operations, or of all operations if the list is empty.
    pub async fn reconcile_operations(&self, operations: Vec<(OperationId, Option<AgentId>)>) -> Result<(), CallError> {
        self.send_call(build::reconcile_operations(operations)).await
    }

    /// Sends data to an executor, at most once.
    pub async fn message(&self, agent_id: AgentId, executor_id: ExecutorId, data: Vec<u8>) -> Result<(), CallError> {
        self.send_call(build::message(agent_id, executor_id, data)).await
    }

    /// Removes the framework and kills all its tasks.
    pub async fn teardown(&self) -> Result<(), CallError> {
        self.send_call(build::call(call::Type::Teardown)).await
    }

    /// Updates the framework's `FrameworkInfo` and suppressed roles, and clears its offer constraints.
    pub async fn update_framework(
        &self,
        framework_info: FrameworkInfo,
        suppressed_roles: Vec<String>,
    ) -> Result<(), CallError> {
        self.send_call(build::update_framework(framework_info, suppressed_roles, None))
            .await
    }

    /// Like [`update_framework`](Self::update_framework), but replaces the offer constraints.
    pub async fn update_framework_with(
        &self,
        framework_info: FrameworkInfo,
        suppressed_roles: Vec<String>,
        constraints: OfferConstraints,
    ) -> Result<(), CallError> {
        self.send_call(build::update_framework(
            framework_info,
            suppressed_roles,
            Some(constraints),
        ))
        .await
    }

    /// Declares the framework's demand, replacing the previous one. From then on the master only offers agents that fit
    /// one of the requests, and stops once all of them are launched. An empty list withdraws the demand. A new
    /// subscription starts without demand.
    pub async fn request(&self, requests: Vec<Request>) -> Result<(), CallError> {
        self.send_call(build::request(requests)).await
    }
}

/// Constructors for call messages. The framework id is added when a call is sent.
pub(crate) mod build {
    use super::*;

    pub(crate) fn call(kind: call::Type) -> Call {
        Call {
            r#type: Some(kind.into()),
            ..Default::default()
        }
    }

    pub(crate) fn accept(offer_ids: Vec<OfferId>, operations: Vec<offer::Operation>, filters: Option<Filters>) -> Call {
        Call {
            accept: Some(call::Accept {
                offer_ids,
                operations,
                filters,
                gang: None,
            }),
            ..call(call::Type::Accept)
        }
    }

    pub(crate) fn launch_gang(offer_ids: Vec<OfferId>, gang: call::accept::Gang, filters: Option<Filters>) -> Call {
        Call {
            accept: Some(call::Accept {
                offer_ids,
                filters,
                gang: Some(gang),
                ..Default::default()
            }),
            ..call(call::Type::Accept)
        }
    }

    pub(crate) fn decline(offer_ids: Vec<OfferId>, filters: Option<Filters>) -> Call {
        Call {
            decline: Some(call::Decline { offer_ids, filters }),
            ..call(call::Type::Decline)
        }
    }

    pub(crate) fn accept_inverse_offers(inverse_offer_ids: Vec<OfferId>) -> Call {
        Call {
            accept_inverse_offers: Some(call::AcceptInverseOffers {
                inverse_offer_ids,
                filters: None,
            }),
            ..call(call::Type::AcceptInverseOffers)
        }
    }

    pub(crate) fn decline_inverse_offers(inverse_offer_ids: Vec<OfferId>, filters: Option<Filters>) -> Call {
        Call {
            decline_inverse_offers: Some(call::DeclineInverseOffers {
                inverse_offer_ids,
                filters,
            }),
            ..call(call::Type::DeclineInverseOffers)
        }
    }

    pub(crate) fn revive(roles: Vec<String>) -> Call {
        Call {
            revive: Some(call::Revive { roles }),
            ..call(call::Type::Revive)
        }
    }

    pub(crate) fn suppress(roles: Vec<String>) -> Call {
        Call {
            suppress: Some(call::Suppress { roles }),
            ..call(call::Type::Suppress)
        }
    }

    pub(crate) fn kill(task_id: TaskId, agent_id: Option<AgentId>, kill_policy: Option<KillPolicy>) -> Call {
        Call {
            kill: Some(call::Kill {
                task_id,
                agent_id,
                kill_policy,
            }),
            ..call(call::Type::Kill)
        }
    }

    pub(crate) fn acknowledge(agent_id: AgentId, task_id: TaskId, uuid: Vec<u8>) -> Call {
        Call {
            acknowledge: Some(call::Acknowledge {
                agent_id,
                task_id,
                uuid,
            }),
            ..call(call::Type::Acknowledge)
        }
    }

    pub(crate) fn reconcile(tasks: Vec<(TaskId, Option<AgentId>)>) -> Call {
        let tasks = tasks
            .into_iter()
            .map(|(task_id, agent_id)| call::reconcile::Task { task_id, agent_id })
            .collect();
        Call {
            reconcile: Some(call::Reconcile { tasks }),
            ..call(call::Type::Reconcile)
        }
    }

    /// Truncates the texts to the master's limits.
    pub(crate) fn report(kind: &str, subject: &str, message: &str) -> Call {
        let truncate = |text: &str, max: usize| text[..text.floor_char_boundary(max)].to_owned();
        Call {
            report: Some(call::Report {
                kind: kind.to_owned(),
                subject: truncate(subject, 255),
                message: (!message.is_empty()).then(|| truncate(message, 1024)),
            }),
            ..call(call::Type::Report)
        }
    }

    pub(crate) fn publish(publish: call::Publish) -> Call {
        Call {
            publish: Some(publish),
            ..call(call::Type::Publish)
        }
    }

    pub(crate) fn answer(answer: call::Answer) -> Call {
        Call {
            answer: Some(answer),
            ..call(call::Type::Answer)
        }
    }

    pub(crate) fn acknowledge_operation(agent_id: Option<AgentId>, operation_id: OperationId, uuid: Vec<u8>) -> Call {
        Call {
            acknowledge_operation_status: Some(call::AcknowledgeOperationStatus {
                agent_id,
                uuid,
                operation_id,
            }),
            ..call(call::Type::AcknowledgeOperationStatus)
        }
    }

    pub(crate) fn reconcile_operations(operations: Vec<(OperationId, Option<AgentId>)>) -> Call {
        let operations = operations
            .into_iter()
            .map(|(operation_id, agent_id)| call::reconcile_operations::Operation { operation_id, agent_id })
            .collect();
        Call {
            reconcile_operations: Some(call::ReconcileOperations { operations }),
            ..call(call::Type::ReconcileOperations)
        }
    }

    pub(crate) fn message(agent_id: AgentId, executor_id: ExecutorId, data: Vec<u8>) -> Call {
        Call {
            message: Some(call::Message {
                agent_id,
                executor_id,
                data,
            }),
            ..call(call::Type::Message)
        }
    }

    pub(crate) fn request(requests: Vec<Request>) -> Call {
        Call {
            request: Some(call::Request { requests }),
            ..call(call::Type::Request)
        }
    }

    pub(crate) fn update_framework(
        framework_info: FrameworkInfo,
        suppressed_roles: Vec<String>,
        offer_constraints: Option<OfferConstraints>,
    ) -> Call {
        Call {
            update_framework: Some(Box::new(call::UpdateFramework {
                framework_info,
                suppressed_roles,
                offer_constraints,
            })),
            ..call(call::Type::UpdateFramework)
        }
    }
}

#[cfg(test)]
mod tests {
    use tonic::transport::Endpoint;

    use super::*;

    /// A busy framework has thousands of these futures.
    #[tokio::test]
    async fn who_waits_for_an_answer_does_not_hold_the_call() {
        let channel = Endpoint::from_static("http://127.0.0.1:1").connect_lazy();
        let client = SchedulerClient::new(MasterChannel::new(channel, Default::default(), None));
        let calls = Calls::new(client, MetadataValue::from_static("s"), "f".into());
        let acknowledge = calls.acknowledge("a".into(), "t".into(), vec![0; 16]);
        let accept = calls.accept(vec!["o".into()], Vec::new(), None);
        let largest = size_of_val(&acknowledge).max(size_of_val(&accept));
        assert!(largest < size_of::<Call>(), "{largest} bytes");
    }
}
