//! The scheduler call handler. SUBSCRIBE returns an event stream; every other call returns an HTTP status.

use std::time::Instant;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use proffer_http::{Encoding, body};
use proffer_master_core::access::{Permissions, RequiredPermission, WITHOUT_CREDENTIAL};
use proffer_master_core::{Answer, Dialect};
use proffer_proto::Rejection;
use proffer_proto::compiled::Compiled as _;
use proffer_proto::permissions::ALL;
use proffer_proto::v1::FrameworkId;
use proffer_proto::v1::scheduler::call::{Subscribe, Type};
use proffer_proto::v1::scheduler::{Call, Event, event};

use super::event_stream::{self, Records};
use super::legacy_resources::ResourceFormats;
use super::responses::{reject, rejected, stopping};
use super::subscriptions::Subscription;
use super::{Api, ConnectionCloser};
use crate::driver::{self, ClosedStream};
use crate::transport::{CALL_BYTES_MAX, STREAM_ID, authentication};
use proffer_http::internal::stream_queue::outbox;

/// Mesos schedulers compare this text to learn that they must discard their framework id.
const REMOVED: &str = "Framework has been removed";
/// The length to which a field's path is truncated in the log.
const LOGGED_FIELD_BYTES_MAX: usize = 256;

/// Handles a request to the scheduler API.
pub(super) async fn call(State(api): State<Api>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    match api.dispatch(&head, body).await {
        Ok(response) | Err(response) => response,
    }
}

impl Api {
    async fn dispatch(&self, head: &Parts, body: Body) -> Result<Response, Response> {
        // Always read the body: many clients read no response until they have sent all of it.
        let body = body::read(body, CALL_BYTES_MAX).await;
        if let Some(redirect) = self.redirect_if_follower(&head.uri) {
            return Err(redirect);
        }
        if head.method != Method::POST {
            let text = "calls must use the POST method";
            let allow = [(header::ALLOW, "POST")];
            return Err((StatusCode::METHOD_NOT_ALLOWED, allow, text).into_response());
        }
        authentication::check(
            &self.handle,
            &authentication::caller(&head.extensions),
            RequiredPermission::Run,
        )
        .map_err(rejected)?;
        let encoding = Encoding::from_content_type(&head.headers).map_err(rejected)?;
        let body = body.map_err(rejected)?;
        let decoded = match encoding {
            Encoding::Json => Call::decode_json(&body),
            Encoding::Protobuf => Call::decode_checked(&body),
        };
        let mut call = decoded.map_err(|rejection| {
            self.warn_rejected(head, &rejection);
            reject(StatusCode::BAD_REQUEST, rejection.to_string())
        })?;
        self.clear_ungranted_root(head, &mut call);
        if call.r#type() == Type::Subscribe {
            self.subscribe(head, call).await
        } else {
            self.submit(head, call).await
        }
    }

    /// Replaces the framework's user `root` by the principal's default user, unless root is granted. Many Mesos clients
    /// always send `root`. A task that names root itself is still rejected.
    fn clear_ungranted_root(&self, head: &Parts, call: &mut Call) {
        let subscribed = call.subscribe.as_mut().map(|subscribe| &mut subscribe.framework_info);
        let updated = call.update_framework.as_mut().map(|update| &mut update.framework_info);
        for info in subscribed.into_iter().chain(updated).filter(|info| info.user == "root") {
            let (access, caller) = (self.handle.access(), authentication::caller(&head.extensions));
            if let Permissions::Of(principal) = Permissions::of(&access, &caller)
                && !principal.grants.may_run_as(&info.user)
            {
                tracing::info!(
                    principal = caller.name(),
                    "root is not granted; the framework gets the default user"
                );
                info.user.clear();
            }
        }
    }

    /// Logs a rejected call of a subscribed scheduler. Many clients ignore the HTTP status, and then wait forever for
    /// the tasks of an ACCEPT. The rejected value is not logged, because it may be a secret.
    fn warn_rejected(&self, head: &Parts, rejection: &Rejection) {
        let stream_id = stream_id(&head.headers).unwrap_or_default();
        if let Some(framework) = self.subscriptions.claim_warning(&stream_id, Instant::now()) {
            let field = &rejection.field[..rejection.field.floor_char_boundary(LOGGED_FIELD_BYTES_MAX)];
            tracing::warn!(?framework, ?field, accepted = ?rejection.accepted, "rejected an invalid call of a scheduler");
        }
    }

    fn is_strict(&self, head: &Parts) -> bool {
        let caller = authentication::caller(&head.extensions);
        self.strict_json.iter().any(|name| name == ALL || name == caller.name())
    }

    async fn submit(&self, head: &Parts, call: Call) -> Result<Response, Response> {
        let kind = call.r#type();
        let stream_id = stream_id(&head.headers);
        let new_info = call
            .update_framework
            .as_ref()
            .map(|update| update.framework_info.clone());
        let request = |reply| driver::Request::SchedulerCall {
            caller: authentication::caller(&head.extensions),
            stream: stream_id.clone(),
            call: Box::new(call),
            reply,
        };
        let answer = self.handle.call(request).await.map_err(|_| stopping())?;
        if let (Answer::Accepted, Some(info), Some(stream_id)) = (&answer, new_info, stream_id) {
            self.subscriptions.update(&stream_id, &info);
        }
        if let Answer::Rejected(rejection) = &answer {
            self.warn_rejected(head, rejection);
        }
        Ok(self.call_response(answer, kind, &head.uri))
    }

    async fn subscribe(&self, head: &Parts, call: Call) -> Result<Response, Response> {
        if head.headers.contains_key(STREAM_ID) {
            let message = "SUBSCRIBE opens a new stream and must not have a `Mesos-Stream-Id` header";
            return Err(reject(StatusCode::BAD_REQUEST, message));
        }
        let encoding = Encoding::from_accept(&head.headers).map_err(rejected)?;
        let subscribe =
            well_formed(&call).map_err(|rejection| reject(StatusCode::BAD_REQUEST, rejection.to_string()))?;
        let formats = ResourceFormats::of(&subscribe.framework_info);
        let stream = self.handle.new_stream();
        let stream_id = uuid::Uuid::new_v4().to_string();
        let (handle, subscriptions, closed_id) = (self.handle.clone(), self.subscriptions.clone(), stream_id.clone());
        let (outbox, reader) = outbox(self.limits, move || {
            subscriptions.remove(&closed_id);
            handle.report_closed(ClosedStream::Scheduler(stream));
        });
        let framework_name = subscribe.framework_info.name.clone();
        self.subscriptions.put(&stream_id, framework_name, formats.clone());
        ConnectionCloser::close_on_overflow(head, &outbox);
        let subscriber = Subscription { outbox, formats };
        let request = |reply| driver::Request::Subscribe {
            caller: authentication::caller(&head.extensions),
            stream,
            stream_id: stream_id.clone(),
            dialect: Dialect::Mesos,
            call: Box::new(call),
            subscriber: Box::new(subscriber),
            reply,
        };
        let body = match self.handle.call(request).await.map_err(|_| stopping())? {
            Answer::Accepted => Body::from_stream(Records::new(reader, encoding, self.is_strict(head))),
            Answer::NotLeader => return Err(self.not_leader(&head.uri)),
            Answer::Exhausted(reason) => return Err(reject(StatusCode::SERVICE_UNAVAILABLE, reason)),
            Answer::Unauthenticated => return Err(reject(StatusCode::UNAUTHORIZED, WITHOUT_CREDENTIAL)),
            Answer::Forbidden(reason) => return Err(reject(StatusCode::FORBIDDEN, reason)),
            answer => {
                let record = event_stream::encode(&error_event(answer), encoding);
                Body::from_stream(futures_util::stream::iter([Ok::<_, std::convert::Infallible>(record)]))
            }
        };
        let headers = [
            (header::CONTENT_TYPE.as_str(), encoding.media_type()),
            (STREAM_ID, &stream_id),
        ];
        Ok((headers, body).into_response())
    }
}

/// Returns the stream id header.
fn stream_id(headers: &HeaderMap) -> Option<String> {
    let text = headers.get(STREAM_ID)?.to_str().ok()?;
    Some(text.to_owned())
}

/// Checks the basic structure of a SUBSCRIBE. Other errors are reported in the stream.
fn well_formed(call: &Call) -> Result<&Subscribe, Rejection> {
    let subscribe = call.subscribe.as_deref();
    let subscribe = subscribe.ok_or_else(|| Rejection::missing("subscribe"))?;
    let id = |id: &Option<FrameworkId>| id.clone().filter(|id| !id.value.is_empty());
    if id(&call.framework_id) != id(&subscribe.framework_info.id) {
        let problem = "differs from `subscribe.framework_info.id`";
        return Err(Rejection::new(
            "framework_id",
            problem,
            "the same id in both, or none in both",
        ));
    }
    Ok(subscribe)
}

/// Returns the ERROR event for a rejected SUBSCRIBE.
fn error_event(answer: Answer) -> Event {
    let message = match answer {
        Answer::Removed(_) => REMOVED.to_owned(),
        Answer::Rejected(rejection) => rejection.to_string(),
        Answer::NotSubscribed(reason) | Answer::WrongStream(reason) | Answer::FailedPrecondition(reason) => reason,
        _ => "the master cannot accept this subscription".to_owned(),
    };
    Event {
        r#type: Some(event::Type::Error as i32),
        error: Some(event::Error { message }),
        ..Event::default()
    }
}
