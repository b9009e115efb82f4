//! The v1 operator API over HTTP: one call in each request, as JSON or protobuf.
//!
//! SUBSCRIBE opens the event stream. Calls that need no cluster state are handled locally, reads use a snapshot of the
//! cluster, and all other calls go to the master's state machine (the core).

use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use http::StatusCode;
use proffer_http::{Encoding, HttpError, body};
use proffer_master_core::Answer;
use proffer_proto::v1::master;
use proffer_proto::v1::master::Call;
use proffer_proto::v1::master::call::Type;
use prost::Message as _;

use super::{Context, core_requests, events, local_calls, responses};
use crate::driver::audit_events;
use crate::transport::{CALL_BYTES_MAX, error_responses};
use crate::view::{is_streamed, reader_permit};

pub(super) async fn handle(context: Context, request: Request) -> Response {
    let answer = dispatch(&context, request).await;
    answer.unwrap_or_else(|rejection| error_responses::rejected(&rejection))
}

async fn dispatch(context: &Context, request: Request) -> Result<Response, HttpError> {
    let (head, body) = request.into_parts();
    let request_encoding = Encoding::from_content_type(&head.headers)?;
    let response_encoding = Encoding::from_accept(&head.headers)?;
    let call: Call = request_encoding.decode(body::read(body, CALL_BYTES_MAX).await?)?;
    let kind = call.r#type();
    context.permit(kind).inspect_err(|_| audit_events::record_call(&call))?;
    if kind == Type::Subscribe {
        return events::stream(context, &head, response_encoding).await;
    }
    if let Some(answer) = local_calls::answer(context, &call).await {
        return match answer? {
            Some(response) => encoded(response_encoding, response).await,
            None => Ok(StatusCode::OK.into_response()),
        };
    }
    if is_streamed(kind) {
        let answer = context
            .readers
            .call(kind, response_encoding, (context.tenant(), context.visibility()))
            .await?;
        return Ok(responses::streamed(response_encoding, answer));
    }
    if let Some(response) = context.read(&call).await {
        return encoded(response_encoding, response?).await;
    }
    match core_requests::call(context, call).await? {
        Answer::Response(response) => encoded(response_encoding, *response).await,
        _ => Ok(success_status(kind).into_response()),
    }
}

async fn encoded(encoding: Encoding, response: master::Response) -> Result<Response, HttpError> {
    let body = if response.encoded_len() <= responses::SMALL_BYTES {
        encoding.encode(&response)
    } else {
        reader_permit().await.run(move || encoding.encode(&response)).await?
    };
    Ok(responses::with_body(encoding.media_type(), body))
}

/// Returns the success status. Resource operations get 202, because the agent applies them later.
fn success_status(kind: Type) -> StatusCode {
    match kind {
        Type::ReserveResources
        | Type::UnreserveResources
        | Type::CreateVolumes
        | Type::DestroyVolumes
        | Type::GrowVolume
        | Type::ShrinkVolume => StatusCode::ACCEPTED,
        _ => StatusCode::OK,
    }
}
