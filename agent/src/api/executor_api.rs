//! The executor API: the gRPC service `Executor` and HTTP at `/api/v1/executor`, on the agent's port and on a Unix
//! socket.
//!
//! An executor sends the token from its environment as `authorization: Bearer`. Executors written for Mesos may send no
//! token. The agent then asks the kernel whether the client runs in the executor's container. If the cluster requires
//! authentication, a client with a token must also run in a container, so a leaked token is useless elsewhere.
//!
//! The response to SUBSCRIBE is an event stream, framed as RecordIO over HTTP. Any other call is answered only after
//! the agent has written the call's effects to its journal.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{Extensions, HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures_util::{Stream, StreamExt};
use proffer_http::Encoding;
use proffer_http::internal::stream_queue::Reader;
use proffer_network::Networks;
use proffer_proto::api::Accepted;
use proffer_proto::api::executor_server::{Executor, ExecutorServer, SERVICE_NAME};
use proffer_proto::recordio;
use proffer_proto::v1::executor::call::Type;
use proffer_proto::v1::executor::event::Type::Heartbeat;
use proffer_proto::v1::executor::{Call, Event};
use tokio::sync::{mpsc, oneshot};
use tonic::Status;

use crate::auth::access::Access;
use crate::auth::caller::Caller;
use crate::container::containerizer::Containerizer;
use crate::core::Rejection;
use crate::core::executors::RejectionKind;
use crate::event;
use crate::spec::ContainerId;

/// The heartbeat interval of an idle stream.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(30);

/// The size limit of a call. It is large because a resubscribing executor sends all of its tasks.
const BODY_BYTES_MAX: usize = 16 << 20;

/// The request handler, which forwards calls to the agent's event loop through `inbox`.
#[derive(Clone)]
struct Api {
    inbox: mpsc::Sender<event::Event>,
    containerizer: Containerizer,
    networks: Networks,
    access: Access,
}

/// The identity of a caller.
struct Credentials {
    /// The bearer token; empty if the caller sent none.
    token: String,
    /// The container in which the caller runs. It is looked up only if the caller sent no token or the cluster requires
    /// authentication.
    container: Option<ContainerId>,
}

const OUTSIDE_CONTAINER: &str =
    "this cluster requires authentication, so executors may call only from their own containers";
const PATH: &str = "/api/v1/executor";

/// Returns true if the path belongs to this API.
pub(crate) fn serves_path(path: &str) -> bool {
    let service = path.strip_prefix('/').and_then(|path| path.strip_prefix(SERVICE_NAME));
    path == PATH || service.is_some_and(|method| method.starts_with('/'))
}

pub(crate) fn router(
    inbox: mpsc::Sender<event::Event>,
    containerizer: Containerizer,
    networks: Networks,
    access: Access,
) -> axum::Router {
    let api = Api {
        inbox,
        containerizer,
        networks,
        access,
    };
    let grpc = tonic::service::Routes::new(ExecutorServer::new(api.clone()).max_decoding_message_size(BODY_BYTES_MAX));
    // The agent's main router, into which this one is merged, provides the fallback.
    axum::Router::new()
        .route(PATH, axum::routing::post(handle_http).with_state(api))
        .merge(grpc.into_axum_router().reset_fallback())
}

impl Api {
    fn caller(&self, headers: &HeaderMap, extensions: &Extensions) -> Result<Credentials, CallError> {
        let (token, requires_authentication) = (bearer_token(headers), self.access.requires_authentication());
        let caller = extensions.get::<ConnectInfo<Caller>>();
        let caller = caller.filter(|_| token.is_empty() || requires_authentication);
        let Some(ConnectInfo(caller)) = caller else {
            return Ok(Credentials { token, container: None });
        };
        let hierarchy = self.containerizer.hierarchy();
        if requires_authentication && !caller.may_be_in_container(hierarchy, &self.networks) {
            return Err(CallError::OutsideContainer);
        }
        let container = caller.container(hierarchy, &self.networks);
        Ok(Credentials { token, container })
    }

    async fn call(
        &self,
        caller: Credentials,
        call: Call,
        events: Option<event::ExecutorStream>,
    ) -> Result<(), CallError> {
        let (reply, response) = oneshot::channel();
        let event = event::Event::Executor {
            token: caller.token,
            container: caller.container,
            call: Box::new(call),
            reply,
            events,
        };
        self.inbox.send(event).await.map_err(|_| CallError::Stopping)?;
        response
            .await
            .map_err(|_| CallError::Stopping)?
            .map_err(CallError::Rejected)
    }

    async fn subscribe(&self, caller: Credentials, call: Call) -> Result<impl Stream<Item = Event> + use<>, CallError> {
        let (events, receiver) = event::ExecutorStream::new();
        self.call(caller, call, Some(events)).await?;
        Ok(with_heartbeats(receiver))
    }
}

/// Adds a heartbeat after each idle interval. An overflow of the queue ends the stream.
fn with_heartbeats(receiver: Reader<Event>) -> impl Stream<Item = Event> {
    futures_util::stream::unfold(receiver, async |mut receiver| {
        let event = match tokio::time::timeout(HEARTBEAT_INTERVAL, receiver.next()).await {
            Ok(event) => event?.ok()?,
            Err(_elapsed) => Event {
                r#type: Some(Heartbeat.into()),
                ..Event::default()
            },
        };
        Some((event, receiver))
    })
}

enum CallError {
    Rejected(Rejection),
    /// The caller is in no container.
    OutsideContainer,
    Stopping,
}

impl From<CallError> for Status {
    fn from(failure: CallError) -> Self {
        match failure {
            CallError::Rejected(Rejection { kind, message }) => match kind {
                RejectionKind::Unauthenticated => Status::unauthenticated(message),
                RejectionKind::NotSubscribed => Status::failed_precondition(message),
                RejectionKind::Invalid => Status::invalid_argument(message),
            },
            CallError::OutsideContainer => Status::permission_denied(OUTSIDE_CONTAINER),
            CallError::Stopping => Status::unavailable("the agent is stopping"),
        }
    }
}

impl IntoResponse for CallError {
    fn into_response(self) -> Response {
        let (status, message) = match self {
            CallError::Rejected(Rejection { kind, message }) => match kind {
                RejectionKind::Unauthenticated => (StatusCode::UNAUTHORIZED, message),
                RejectionKind::NotSubscribed => (StatusCode::FORBIDDEN, message),
                RejectionKind::Invalid => (StatusCode::BAD_REQUEST, message),
            },
            CallError::OutsideContainer => (StatusCode::FORBIDDEN, OUTSIDE_CONTAINER.into()),
            CallError::Stopping => (StatusCode::SERVICE_UNAVAILABLE, "the agent is stopping".into()),
        };
        (status, message).into_response()
    }
}

#[tonic::async_trait]
impl Executor for Api {
    type SubscribeStream = std::pin::Pin<Box<dyn Stream<Item = Result<Event, Status>> + Send>>;

    async fn subscribe(&self, request: tonic::Request<Call>) -> Result<tonic::Response<Self::SubscribeStream>, Status> {
        let caller = self.caller(request.metadata().as_ref(), request.extensions())?;
        let call = request.into_inner();
        if call.r#type() != Type::Subscribe {
            return Err(Status::invalid_argument(
                "type: must be SUBSCRIBE in a call to Executor.Subscribe",
            ));
        }
        let events = Api::subscribe(self, caller, call).await?;
        Ok(tonic::Response::new(Box::pin(events.map(Ok))))
    }

    async fn submit(&self, request: tonic::Request<Call>) -> Result<tonic::Response<Accepted>, Status> {
        let caller = self.caller(request.metadata().as_ref(), request.extensions())?;
        self.call(caller, request.into_inner(), None).await?;
        Ok(tonic::Response::new(Accepted {}))
    }
}

/// Returns the bearer token, or an empty string.
fn bearer_token(headers: &HeaderMap) -> String {
    let authorization = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
    let token = authorization.and_then(|authorization| authorization.split_once(' '));
    match token {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => token.trim().to_owned(),
        _ => String::new(),
    }
}

async fn handle_http(State(api): State<Api>, request: Request) -> Result<Response, Response> {
    let to_response = |rejection: proffer_http::HttpError| (rejection.status, rejection.text).into_response();
    let (head, body) = request.into_parts();
    let encoding = Encoding::from_content_type(&head.headers).map_err(to_response)?;
    let caller = api.caller(&head.headers, &head.extensions);
    let caller = caller.map_err(IntoResponse::into_response)?;
    let body = proffer_http::body::read(body, BODY_BYTES_MAX)
        .await
        .map_err(to_response)?;
    let call: Call = encoding.decode(body).map_err(to_response)?;
    if call.r#type() != Type::Subscribe {
        api.call(caller, call, None)
            .await
            .map_err(IntoResponse::into_response)?;
        return Ok(StatusCode::ACCEPTED.into_response());
    }
    let encoding = Encoding::from_accept(&head.headers).map_err(to_response)?;
    let events = api.subscribe(caller, call).await.map_err(IntoResponse::into_response)?;
    // One HTTP chunk per record, because some clients assume that.
    let records = events.map(move |event| Ok::<_, Infallible>(recordio::encode(&encoding.encode(&event))));
    let kind = [(header::CONTENT_TYPE, encoding.media_type())];
    Ok((kind, Body::from_stream(records)).into_response())
}
