//! Batching of calls to the masters' key-value store on one gRPC stream. `List` calls use separate requests, because
//! their large responses would delay the others.

use proffer_proto::api::state_client::StateClient;
use proffer_proto::state::{Answers, Call, Calls, NumberedCall, Refusal, answer, call, numbered_answer};
use tonic::{Status, Streaming};

use crate::batched_calls::{CallProtocol, Outgoing};
use crate::cluster_channel::MasterChannel;
use crate::connection::MESSAGE_BYTES_MAX;

#[derive(Debug)]
pub(crate) struct StateCalls(pub(crate) MasterChannel);

impl CallProtocol for StateCalls {
    type Call = Call;
    /// `None` for a response type that this version does not know.
    type Response = Option<answer::Body>;
    type CallBatch = Calls;
    type ResponseBatch = Answers;

    fn size(call: &Call) -> usize {
        let body = match &call.body {
            Some(call::Body::Put(put)) => put.key.len() + put.value.len(),
            Some(call::Body::Get(get)) => get.key.len(),
            Some(call::Body::Delete(delete)) => delete.key.len(),
            Some(call::Body::List(_)) | None => 0,
        };
        call.namespace.len() + body + 64
    }

    fn is_unbatched(call: &Call) -> bool {
        matches!(call.body, Some(call::Body::List(_)))
    }

    fn pack_calls(calls: Vec<(u64, Call)>) -> Calls {
        let calls = calls.into_iter().map(|(number, call)| NumberedCall { number, call });
        Calls { calls: calls.collect() }
    }

    fn unpack_responses(message: Answers) -> Vec<(u64, Result<Self::Response, Refusal>)> {
        let answers = message.answers.into_iter().map(|answer| {
            let body = match answer.body {
                Some(numbered_answer::Body::Answer(answer)) => Ok(answer.body),
                Some(numbered_answer::Body::Refusal(refusal)) => Err(refusal),
                None => Ok(None),
            };
            (answer.number, body)
        });
        answers.collect()
    }

    async fn open(&self, outgoing: Outgoing<Self>) -> Result<Streaming<Answers>, Status> {
        let mut client = StateClient::new(self.0.clone())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        Ok(client.submit_many(outgoing).await?.into_inner())
    }
}
