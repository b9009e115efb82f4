//! Streaming of large unary gRPC responses. This bypasses tonic, which would build and encode the whole message in
//! memory.
//!
//! The handler takes over the route of `Operator.Submit`. It serves the calls whose responses grow with the cluster,
//! such as GET_STATE, and passes all others to tonic.

use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::response::Response;
use bytes::{BufMut as _, Bytes, BytesMut};
use futures_util::StreamExt as _;
use futures_util::future::ready;
use futures_util::stream::{iter, once};
use http::{HeaderMap, HeaderValue, header};
use http_body_util::StreamBody;
use hyper::body::Frame;
use proffer_http::Encoding;
use proffer_proto::api::operator_server::OperatorServer;
use proffer_proto::compiled::Compiled as _;
use proffer_proto::v1::master::Call;
use proffer_proto::v1::master::call::Type;
use tonic::Status;
use tower::ServiceExt as _;

use super::encoded_stream::PREFIX_BYTES;
use super::operator::Service;
use super::operator_http::Context;
use super::{CALL_BYTES_MAX, authentication, status};
use crate::view::{SharedResponse, is_streamed};

/// The path of `Operator.Submit`.
pub(super) const PATH: &str = "/proffer.api.v1.Operator/Submit";

/// The size limit for decoding a call here. Calls with large responses are only a few bytes long, so a longer call goes
/// straight to tonic.
const READ_CALL_BYTES_MAX: usize = 4096;

/// The state of the `Operator.Submit` handler.
#[derive(Debug, Clone)]
pub(super) struct SubmitState {
    pub(super) context: Context,
    /// The tonic service, which handles all other calls.
    pub(super) operator: OperatorServer<Service>,
}

/// Handles `Operator.Submit`.
pub(super) async fn submit(State(submit): State<SubmitState>, request: Request) -> Response {
    let SubmitState { context, operator } = submit;
    let (head, body) = request.into_parts();
    let context = context.with_caller(authentication::caller(&head.extensions));
    let body = match to_bytes(body, CALL_BYTES_MAX + PREFIX_BYTES).await {
        Ok(body) => body,
        Err(error) => {
            let text = format!("failed to read the call: {error}; the limit is {CALL_BYTES_MAX} bytes");
            return Status::out_of_range(text).into_http();
        }
    };
    if let Some(kind) = kind(&body).filter(|kind| is_streamed(*kind)) {
        if !context.is_leader() {
            return status::not_leader(context.handle.leader()).into_http();
        }
        if let Err(rejection) = context.permit(kind) {
            return status::from_http_error(&rejection).into_http();
        }
        return match context
            .readers
            .call(kind, Encoding::Protobuf, (context.tenant(), context.visibility()))
            .await
        {
            Ok(answer) => grpc_response(answer),
            Err(rejection) => status::from_http_error(&rejection).into_http(),
        };
    }
    let request = Request::from_parts(head, Body::from(body));
    match operator.oneshot(request).await {
        Ok(response) => response.map(Body::new),
        Err(never) => match never {},
    }
}

/// Returns the call's type, if the call is small and can be decoded.
fn kind(body: &Bytes) -> Option<Type> {
    let message = body.get(PREFIX_BYTES..)?;
    let message = Some(message).filter(|_| body[0] == 0 && message.len() <= READ_CALL_BYTES_MAX)?;
    Some(Call::decode_from(message).ok()?.r#type())
}

fn grpc_response(answer: std::sync::Arc<SharedResponse>) -> Response {
    let length = answer.length().and_then(|length| u32::try_from(length).ok());
    let Some(length) = length else {
        return Status::internal("the response exceeds the gRPC size limit").into_http();
    };
    let mut head = BytesMut::with_capacity(PREFIX_BYTES);
    head.put_u8(0);
    head.put_u32(length);
    let chunks = once(ready(Ok(head.freeze()))).chain(answer.read());
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    let frames = chunks.map(|chunk| chunk.map(Frame::data));
    let frames = frames.chain(iter([Ok(Frame::trailers(trailers))]));
    let mut response = Response::new(Body::new(StreamBody::new(frames)));
    let media_type = HeaderValue::from_static("application/grpc");
    response.headers_mut().insert(header::CONTENT_TYPE, media_type);
    response
}
