//! The scheduler API over gRPC.
//!
//! `SubmitMany` is a stream of batches of numbered calls.

use std::pin::Pin;

use proffer_master_core::Dialect;
use proffer_proto::api::scheduler_server::Scheduler;
use proffer_proto::calls::{Answers, Calls, NumberedAnswer, NumberedCall};
use proffer_proto::v1::scheduler::{Call, Event, Response as CallResponse};
use tokio_stream::{Stream, StreamExt as _};
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Request, Response, Status, Streaming};

use super::encoded_stream::{self, Placeholder};
use super::{STREAM_ID, authentication, batched_calls, status};
use crate::driver::{self, ClosedStream, Handle};
use crate::reply_queue::{NumberedReply, reply_queue};
use proffer_http::internal::stream_queue::{QueueLimits, outbox};

#[derive(Debug)]
pub(super) struct Service {
    handle: Handle,
    limits: QueueLimits,
}

impl Service {
    pub(super) fn new(handle: Handle, limits: QueueLimits) -> Self {
        Self { handle, limits }
    }
}

#[tonic::async_trait]
impl Scheduler for Service {
    type SubscribeStream = Placeholder<Event>;
    type SubmitManyStream = Pin<Box<dyn Stream<Item = Result<Answers, Status>> + Send>>;

    async fn subscribe(&self, request: Request<Call>) -> Result<Response<Placeholder<Event>>, Status> {
        let stream = self.handle.new_stream();
        let handle = self.handle.clone();
        let (outbox, reader) = outbox(self.limits, move || {
            handle.report_closed(ClosedStream::Scheduler(stream))
        });
        let stream_id = uuid::Uuid::new_v4().to_string();
        let metadata = MetadataValue::try_from(stream_id.as_str())
            .map_err(|_| Status::internal("failed to encode the stream id as metadata"))?;
        let subscribe = |reply| driver::Request::Subscribe {
            caller: authentication::caller(request.extensions()),
            stream,
            stream_id,
            dialect: Dialect::Proffer,
            call: Box::new(request.into_inner()),
            subscriber: Box::new(outbox),
            reply,
        };
        status::send_checked(&self.handle, subscribe).await?;
        let mut response = encoded_stream::response(reader);
        response.metadata_mut().insert(STREAM_ID, metadata);
        Ok(response)
    }

    async fn submit(&self, request: Request<Call>) -> Result<Response<CallResponse>, Status> {
        let stream = stream_id(request.metadata());
        let call = |reply| driver::Request::SchedulerCall {
            caller: authentication::caller(request.extensions()),
            stream,
            call: Box::new(request.into_inner()),
            reply,
        };
        status::send_checked(&self.handle, call).await?;
        Ok(Response::new(CallResponse::default()))
    }

    async fn submit_many(
        &self,
        request: Request<Streaming<Calls>>,
    ) -> Result<Response<Self::SubmitManyStream>, Status> {
        let stream = stream_id(request.metadata());
        let caller = authentication::caller(request.extensions());
        let (admission, reply_stream) = reply_queue();
        let forwarder = batched_calls::forward_calls(self.handle.clone(), request, admission, move |calls| {
            let (caller, stream) = (caller.clone(), stream.clone());
            driver::Request::SchedulerCalls { caller, stream, calls }
        });
        tokio::spawn(forwarder);
        let handle = self.handle.clone();
        let answers = reply_stream.map(move |replies| {
            let answers = replies?.into_iter().map(|replies| to_wire(&handle, replies));
            let answers = answers.collect();
            Ok(Answers { answers })
        });
        Ok(Response::new(Box::pin(answers)))
    }
}

/// Returns the stream id in the call's metadata.
fn stream_id(metadata: &MetadataMap) -> Option<String> {
    let text = metadata.get(STREAM_ID)?.to_str().ok()?;
    Some(text.to_owned())
}

impl batched_calls::Message for Calls {
    type Call = Box<Call>;

    fn calls(self) -> Result<Vec<(u64, Box<Call>)>, Status> {
        let boxed = |call: NumberedCall| (call.number, Box::new(call.call));
        Ok(self.calls.into_iter().map(boxed).collect())
    }
}

fn to_wire(handle: &Handle, (number, answer): NumberedReply) -> NumberedAnswer {
    let accepted = match answer {
        Some(answer) => status::into_result(handle, answer),
        None => Err(status::stopping()),
    };
    NumberedAnswer {
        number,
        refusal: accepted.err().map(|status| batched_calls::refusal(&status)),
    }
}
