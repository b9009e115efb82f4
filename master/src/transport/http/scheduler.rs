//! The calls: SUBSCRIBE is answered by a stream of events, every other call by a status.

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use proffer_http::{Encoding, body};
use proffer_master_core::access::{RequiredPermission, WITHOUT_CREDENTIAL};
use proffer_master_core::{Answer, Dialect};
use proffer_proto::Rejection;
use proffer_proto::v1::FrameworkId;
use proffer_proto::v1::scheduler::call::{Subscribe, Type};
use proffer_proto::v1::scheduler::{Call, Event, event};
use tokio::sync::oneshot;

use super::answers::{refuse, refused, stopping};
use super::older::Forms;
use super::records::{self, Records};
use super::subscriptions::Subscription;
use super::{Api, Cut};
use crate::driver::{self, ClosedStream};
use crate::stream_queue::outbox;
use crate::transport::{CALL_BYTES_MAX, STREAM_ID, identify};

/// Schedulers compare this text to learn that they must forget their id.
const REMOVED: &str = "Framework has been removed";

/// Any request to the API.
pub(super) async fn call(State(api): State<Api>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    match api.take(&head, body).await {
        Ok(response) | Err(response) => response,
    }
}

impl Api {
    async fn take(&self, head: &Parts, body: Body) -> Result<Response, Response> {
        // Many clients read no answer before they have written their call, so it is read in any case.
        let body = body::read(body, CALL_BYTES_MAX).await;
        if let Some(elsewhere) = self.elsewhere(&head.uri) {
            return Err(elsewhere);
        }
        if head.method != Method::POST {
            let text = "calls are sent with the method POST";
            let allow = [(header::ALLOW, "POST")];
            return Err((StatusCode::METHOD_NOT_ALLOWED, allow, text).into_response());
        }
        identify::check(
            &self.handle,
            &identify::caller(&head.extensions),
            RequiredPermission::Run,
        )
        .map_err(refused)?;
        let encoding = Encoding::of_body(&head.headers).map_err(refused)?;
        let call: Call = encoding.decode(body.map_err(refused)?).map_err(refused)?;
        if call.r#type() == Type::Subscribe {
            self.subscribe(head, call).await
        } else {
            self.submit(head, call).await
        }
    }

    async fn submit(&self, head: &Parts, call: Call) -> Result<Response, Response> {
        let kind = call.r#type();
        let stream_id = stream_id(&head.headers);
        let described = call
            .update_framework
            .as_ref()
            .map(|update| update.framework_info.clone());
        let (reply, answered) = oneshot::channel();
        let request = driver::Request::SchedulerCall {
            caller: identify::caller(&head.extensions),
            stream: stream_id.clone(),
            call: Box::new(call),
            reply,
        };
        let answer = self.ask(request, answered).await?;
        if let (Answer::Accepted, Some(info), Some(stream_id)) = (&answer, described, stream_id) {
            self.subscriptions.update(&stream_id, &info);
        }
        Ok(self.submitted(answer, kind, &head.uri))
    }

    async fn subscribe(&self, head: &Parts, call: Call) -> Result<Response, Response> {
        if head.headers.contains_key(STREAM_ID) {
            let text = "SUBSCRIBE opens a stream of its own; send no `Mesos-Stream-Id` with it";
            return Err(refuse(StatusCode::BAD_REQUEST, text));
        }
        let encoding = Encoding::of_answer(&head.headers).map_err(refused)?;
        let subscribe =
            well_formed(&call).map_err(|rejection| refuse(StatusCode::BAD_REQUEST, rejection.to_string()))?;
        let forms = Forms::of(&subscribe.framework_info);
        let stream = self.handle.new_stream();
        let text = uuid::Uuid::new_v4().to_string();
        let (handle, subscriptions, own) = (self.handle.clone(), self.subscriptions.clone(), text.clone());
        let (outbox, reader) = outbox(self.bounds, move || {
            subscriptions.remove(&own);
            handle.end(ClosedStream::Scheduler(stream));
        });
        self.subscriptions.put(&text, forms.clone());
        Cut::with(head, &outbox);
        let subscriber = Subscription { outbox, forms };
        let (reply, answered) = oneshot::channel();
        let request = driver::Request::Subscribe {
            caller: identify::caller(&head.extensions),
            stream,
            text: text.clone(),
            dialect: Dialect::Mesos,
            call: Box::new(call),
            subscriber: Box::new(subscriber),
            reply,
        };
        let body = match self.ask(request, answered).await? {
            Answer::Accepted => Body::from_stream(Records::new(reader, encoding)),
            Answer::NotLeader => return Err(self.not_leader(&head.uri)),
            Answer::Exhausted(reason) => return Err(refuse(StatusCode::SERVICE_UNAVAILABLE, reason)),
            Answer::Unidentified => return Err(refuse(StatusCode::UNAUTHORIZED, WITHOUT_CREDENTIAL)),
            Answer::Forbidden(reason) => return Err(refuse(StatusCode::FORBIDDEN, reason)),
            refusal => Body::from_stream(only(error(refusal), encoding)),
        };
        let headers = [
            (header::CONTENT_TYPE.as_str(), encoding.media_type()),
            (STREAM_ID, &text),
        ];
        Ok((headers, body).into_response())
    }

    async fn ask(&self, request: driver::Request, answered: oneshot::Receiver<Answer>) -> Result<Answer, Response> {
        self.handle.send(request).await.map_err(|_| stopping())?;
        answered.await.map_err(|_| stopping())
    }
}

/// The subscription that the caller says it has.
fn stream_id(headers: &HeaderMap) -> Option<String> {
    let text = headers.get(STREAM_ID)?.to_str().ok()?;
    Some(text.to_owned())
}

/// Checks what makes a SUBSCRIBE one at all. What is wrong beyond that is told in the stream.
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

/// A stream of one event.
fn only(
    event: Event,
    encoding: Encoding,
) -> impl futures_util::Stream<Item = Result<axum::body::Bytes, std::convert::Infallible>> {
    futures_util::stream::iter([Ok(records::of(&event, encoding))])
}

/// Why a SUBSCRIBE is refused.
fn error(refusal: Answer) -> Event {
    let message = match refusal {
        Answer::Removed(_) => REMOVED.to_owned(),
        Answer::Rejected(rejection) => rejection.to_string(),
        Answer::NotSubscribed(reason) | Answer::WrongStream(reason) | Answer::Refused(reason) => reason,
        _ => "the master cannot take this subscription".to_owned(),
    };
    Event {
        r#type: Some(event::Type::Error as i32),
        error: Some(event::Error { message }),
        ..Event::default()
    }
}
