//! The gRPC `State` service: the replicated key-value store for frameworks.
//!
//! `SubmitMany` is a stream of batches of numbered calls.

use std::sync::Arc;

use proffer_identity::Authority;
use proffer_master_core::Answer;
use proffer_proto::api::state_server::State;
use proffer_proto::state::{self, Call, Calls, Event, NumberedAnswer, Watch, call, numbered_answer};
use tokio_stream::StreamExt as _;
use tonic::{Request, Response, Status, Streaming};

use super::{authentication, batched_calls, status};
use crate::driver::{self, ClosedStream, Handle};
use crate::reply_queue::{NumberedReply, reply_queue};
use crate::secrets;
use proffer_http::internal::stream_queue::{QueueLimits, Reader, outbox};

type Answers = std::pin::Pin<Box<dyn tokio_stream::Stream<Item = Result<state::Answers, Status>> + Send>>;

#[derive(Debug)]
pub(super) struct Service {
    pub(super) handle: Handle,
    pub(super) limits: QueueLimits,
    /// The key that encrypts secrets.
    pub(super) authority: Option<Arc<Authority>>,
}

#[tonic::async_trait]
impl State for Service {
    type WatchStream = Reader<Event>;
    type SubmitManyStream = Answers;

    async fn submit(&self, request: Request<Call>) -> Result<Response<state::Answer>, Status> {
        let caller = authentication::caller(request.extensions());
        let mut call = Box::new(request.into_inner());
        secrets::seal(self.authority.as_deref(), &mut call);
        match status::send_checked(&self.handle, |reply| driver::Request::State { caller, call, reply }).await? {
            Answer::State(answer) => Ok(Response::new(*answer)),
            _ => Err(status::unexpected()),
        }
    }

    async fn submit_many(&self, request: Request<Streaming<Calls>>) -> Result<Response<Answers>, Status> {
        let caller = authentication::caller(request.extensions());
        let (admission, reply_stream) = reply_queue();
        let authority = self.authority.clone();
        let forwarder = batched_calls::forward_calls(self.handle.clone(), request, admission, move |mut calls| {
            let all = calls.iter_mut().map(|(_, call)| call);
            all.for_each(|call| secrets::seal(authority.as_deref(), call));
            let caller = caller.clone();
            driver::Request::StateCalls { caller, calls }
        });
        tokio::spawn(forwarder);
        let handle = self.handle.clone();
        let answers = reply_stream.map(move |replies| {
            let answers = replies?.into_iter().map(|replies| to_wire(&handle, replies));
            let answers = answers.collect();
            Ok(state::Answers { answers })
        });
        Ok(Response::new(Box::pin(answers)))
    }

    async fn watch(&self, request: Request<Watch>) -> Result<Response<Reader<Event>>, Status> {
        let stream = self.handle.new_stream();
        let handle = self.handle.clone();
        let (outbox, reader) = outbox(self.limits, move || handle.report_closed(ClosedStream::Watch(stream)));
        let watch = |reply| driver::Request::Watch {
            caller: authentication::caller(request.extensions()),
            stream,
            watch: Box::new(request.into_inner()),
            outbox,
            reply,
        };
        status::send_checked(&self.handle, watch).await?;
        Ok(Response::new(reader))
    }
}

impl batched_calls::Message for Calls {
    type Call = Call;

    fn calls(self) -> Result<Vec<(u64, Call)>, Status> {
        let is_list = |call: &Call| matches!(call.body, Some(call::Body::List(_)));
        match self.calls.iter().position(|call| is_list(&call.call)) {
            Some(index) => Err(Status::invalid_argument(format!(
                "calls[{index}].call.list: a list call cannot be batched; send it with the Submit RPC"
            ))),
            None => Ok(self.calls.into_iter().map(|call| (call.number, call.call)).collect()),
        }
    }
}

fn to_wire(handle: &Handle, (number, answer): NumberedReply) -> NumberedAnswer {
    let accepted = match answer {
        Some(answer) => status::into_result(handle, answer),
        None => Err(status::stopping()),
    };
    let body = match accepted {
        Ok(Answer::State(answer)) => numbered_answer::Body::Answer(*answer),
        Ok(_) => numbered_answer::Body::Refusal(batched_calls::refusal(&status::unexpected())),
        Err(status) => numbered_answer::Body::Refusal(batched_calls::refusal(&status)),
    };
    NumberedAnswer {
        number,
        body: Some(body),
    }
}
