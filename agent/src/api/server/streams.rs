//! Streaming calls, over gRPC and as RecordIO over HTTP.

use std::pin::Pin;

use axum::body::{Body, Bytes};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::IntoResponse;
use futures_util::{Stream, StreamExt};
use proffer_http::{Encoding, HttpError};
use proffer_proto::recordio::{self, Decoder};
use proffer_proto::v1::agent::call::{AttachContainerInput, Type, attach_container_input};
use proffer_proto::v1::agent::{Call, ProcessIo};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::authorization::CallerPermissions;
use super::{Api, Reply, error_response, missing, rejection_response};
use crate::api::sessions::{Input, OutputStream, TerminalEof, split_container_id};

const RECORDIO: &str = "application/recordio";
const RECORD_BYTES_MAX: usize = 1 << 20;

pub(super) type Messages = Pin<Box<dyn Stream<Item = Result<ProcessIo, Status>> + Send>>;

pub(super) fn messages(outbound: OutputStream) -> Messages {
    Box::pin(ReceiverStream::new(outbound))
}

/// Returns a placeholder ATTACH_CONTAINER_INPUT call. It is used to authorize an input stream before the first message
/// names the container.
pub(super) fn input_call() -> Call {
    Call {
        r#type: Some(Type::AttachContainerInput.into()),
        ..Call::default()
    }
}

/// Returns true if the request body is a stream of calls.
pub(super) fn is_streaming_request(headers: &HeaderMap) -> bool {
    let kind = headers.get(header::CONTENT_TYPE);
    kind.is_some_and(|kind| kind.as_bytes() == RECORDIO.as_bytes())
}

/// Returns true if the call's response is a stream.
pub(super) fn has_streaming_response(call: &Call) -> bool {
    matches!(
        call.r#type(),
        Type::LaunchNestedContainerSession | Type::AttachContainerOutput
    )
}

/// Responds with a RecordIO stream. The header `Message-Accept`, or else `Accept`, selects the encoding of the records.
/// The default is JSON.
pub(super) async fn handle_http_output(
    api: &Api,
    permissions: &CallerPermissions,
    headers: &HeaderMap,
    call: Call,
) -> Reply {
    let encoding = encoding_of_messages(headers).map_err(rejection_response)?;
    let outbound = api.stream(permissions, call).await.map_err(error_response)?;
    let frames = ReceiverStream::new(outbound)
        .map(move |message| message.map(|message| recordio::encode(&encoding.encode(&message))));
    let head = [
        (header::CONTENT_TYPE.as_str(), RECORDIO),
        ("message-content-type", encoding.media_type()),
    ];
    Ok((head, Body::from_stream(frames)).into_response())
}

fn encoding_of_messages(headers: &HeaderMap) -> Result<Encoding, HttpError> {
    let inner_type = headers.get("message-accept");
    let body_type = headers
        .get(header::ACCEPT)
        .filter(|value| value.as_bytes() != RECORDIO.as_bytes());
    let accepted = inner_type.or(body_type).cloned();
    Encoding::from_accept(&accepted.into_iter().map(|value| (header::ACCEPT, value)).collect())
}

/// Handles ATTACH_CONTAINER_INPUT as a RecordIO stream.
pub(super) async fn handle_http_input(
    api: &Api,
    permissions: &CallerPermissions,
    headers: &HeaderMap,
    body: Body,
) -> Reply {
    let inner_type = headers.get("message-content-type").cloned();
    let inner_type: HeaderMap = inner_type
        .into_iter()
        .map(|value| (header::CONTENT_TYPE, value))
        .collect();
    let Ok(encoding) = Encoding::from_content_type(&inner_type) else {
        let text = "Message-Content-Type: application/json or application/x-protobuf is accepted";
        return Err((StatusCode::UNSUPPORTED_MEDIA_TYPE, text).into_response());
    };
    let authorized = api.authorize(permissions, &input_call()).await;
    authorized.map_err(error_response)?;
    let calls = records(body.into_data_stream()).map(move |record| {
        let call = encoding.decode::<Call>(record?);
        call.map_err(|rejection| Status::invalid_argument(rejection.text))
    });
    let forwarded = api.forward_input(permissions, Box::pin(calls), TerminalEof::Ignore);
    forwarded.await.map_err(error_response)?;
    Ok(StatusCode::OK.into_response())
}

/// Decodes the RecordIO records of a body.
fn records(body: axum::body::BodyDataStream) -> impl Stream<Item = Result<Bytes, Status>> + Send {
    let state = (body, Decoder::new(RECORD_BYTES_MAX));
    futures_util::stream::try_unfold(state, |(mut body, mut decoder)| async move {
        loop {
            let next = decoder
                .next_record()
                .map_err(|error| Status::invalid_argument(error.to_string()))?;
            if let Some(record) = next {
                return Ok(Some((record, (body, decoder))));
            }
            match body.next().await {
                Some(Ok(chunk)) => decoder.push(&chunk),
                Some(Err(error)) => return Err(Status::cancelled(error.to_string())),
                None => {
                    let complete = decoder.finish();
                    complete.map_err(|error| Status::invalid_argument(error.to_string()))?;
                    return Ok(None);
                }
            }
        }
    })
}

impl Api {
    /// ATTACH_CONTAINER_INPUT: the first call names the container, the others are its input.
    pub(super) async fn forward_input(
        &self,
        permissions: &CallerPermissions,
        mut calls: impl Stream<Item = Result<Call, Status>> + Send + Unpin,
        eof: TerminalEof,
    ) -> Result<(), Status> {
        let mut input: Option<Input> = None;
        while let Some(call) = calls.next().await {
            let call = attach_input(call?)?;
            match (call.r#type(), &mut input) {
                (attach_container_input::Type::ContainerId, None) => {
                    input = Some(self.attach(permissions, call).await?)
                }
                (attach_container_input::Type::ProcessIo, Some(input)) => {
                    let message = call.process_io;
                    let message = message.ok_or_else(|| missing("attach_container_input.process_io"))?;
                    input.forward(message, eof).await?;
                }
                (_, None) => {
                    let text = "attach_container_input.type: must be CONTAINER_ID in the first call";
                    return Err(Status::invalid_argument(text));
                }
                (_, Some(_)) => {
                    let text = "attach_container_input.type: must be PROCESS_IO after the first call";
                    return Err(Status::invalid_argument(text));
                }
            }
        }
        Ok(())
    }

    async fn attach(&self, permissions: &CallerPermissions, call: AttachContainerInput) -> Result<Input, Status> {
        let id = call.container_id;
        let id = id.ok_or_else(|| missing("attach_container_input.container_id"))?;
        self.authorize_input(permissions, &id).await?;
        if let Some(container) = self.pod_task_container(&id) {
            return self.inputs.open_input(&self.launcher.containerizer, &container);
        }
        match split_container_id(&id)? {
            (_, Some(nested)) => self.sessions.find(&nested)?.open_input(),
            (container, None) => self.inputs.open_input(&self.launcher.containerizer, &container),
        }
    }
}

fn attach_input(call: Call) -> Result<AttachContainerInput, Status> {
    if call.r#type() != Type::AttachContainerInput {
        return Err(Status::invalid_argument("type: must be ATTACH_CONTAINER_INPUT"));
    }
    let input = call.attach_container_input;
    input.ok_or_else(|| missing("attach_container_input"))
}
