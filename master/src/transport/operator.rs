//! The operator API over gRPC.
//!
//! A call is served by the first of three layers that supports it: the master process (flags, metrics, logging), a
//! snapshot of the cluster (reads), or the master's state machine (changes).

use std::pin::Pin;

use proffer_master_core::Answer;
use proffer_proto::api::operator_server::Operator;
use proffer_proto::compiled::Compiled as _;
use proffer_proto::v1::master::call::Type;
use proffer_proto::v1::master::{Call, Event, Response as CallResponse};
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Request, Response, Status};

use super::operator_http::{Context, events, local_calls};
use super::{authentication, status};
use crate::driver;
use crate::encoded_event::EncodedEvent;
use crate::view::reader_permit;

#[derive(Debug)]
pub(super) struct Service {
    pub(super) context: Context,
}

impl Service {
    async fn call(&self, request: Request<Call>) -> Result<CallResponse, Status> {
        let context = self.context.with_caller(authentication::caller(request.extensions()));
        let call = request.into_inner();
        if !context.is_leader() {
            return Err(status::not_leader(context.handle.leader()));
        }
        let permitted = context
            .permit(call.r#type())
            .inspect_err(|_| driver::audit_events::record_call(&call));
        permitted.map_err(|rejection| status::from_http_error(&rejection))?;
        if let Some(answer) = local_calls::answer(&context, &call).await {
            let answer = answer.map_err(|rejection| status::from_http_error(&rejection))?;
            return Ok(answer.unwrap_or_default());
        }
        if let Some(response) = context.read(&call).await {
            return response.map_err(|rejection| match context.is_leader() {
                true => status::from_http_error(&rejection),
                false => status::not_leader(context.handle.leader()),
            });
        }
        let call = |reply| driver::Request::Operator {
            caller: context.caller.clone(),
            call: Box::new(call),
            reply,
        };
        match status::send_checked(&context.handle, call).await? {
            Answer::Response(response) => Ok(*response),
            _ => Ok(CallResponse::default()),
        }
    }
}

#[tonic::async_trait]
impl Operator for Service {
    type SubscribeStream = Pin<Box<dyn Stream<Item = Result<Event, Status>> + Send>>;

    async fn submit(&self, request: Request<Call>) -> Result<Response<CallResponse>, Status> {
        Ok(Response::new(self.call(request).await?))
    }

    async fn subscribe(&self, request: Request<Call>) -> Result<Response<Self::SubscribeStream>, Status> {
        if request.get_ref().r#type() != Type::Subscribe {
            return Err(Status::invalid_argument("`type` is not SUBSCRIBE; accepted: SUBSCRIBE"));
        }
        if !self.context.is_leader() {
            return Err(status::not_leader(self.context.handle.leader()));
        }
        let context = self.context.with_caller(authentication::caller(request.extensions()));
        let events = events::subscribe(&context, |_| ()).await;
        let (view, events) = events.map_err(|rejection| status::from_http_error(&rejection))?;
        let build_first = move || events::subscribed_event(&view);
        let first = reader_permit().await.run(build_first).await;
        let first = first.map_err(|rejection| status::from_http_error(&rejection))?;
        let decoded = |event: Result<EncodedEvent, Status>| {
            let event = Event::decode_from(&event?.0);
            event.map_err(|error| Status::internal(error.to_string()))
        };
        let events = tokio_stream::once(Ok(first)).chain(events.into_stream().map(decoded));
        Ok(Response::new(Box::pin(events)))
    }
}
