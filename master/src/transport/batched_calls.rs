//! The request loop that all batched call streams share.
//!
//! A batched call stream is a gRPC stream on which a client sends many numbered calls in each message. A `Ticket` is
//! the reply handle of one call.

use proffer_proto::metadata::LEADER;
use proffer_proto::state::Refusal;
use tonic::{Status, Streaming};

use crate::driver::{Handle, Request};
use crate::reply_queue::{CALLS_MAX, CallAdmission, Ticket};

/// A message of a batched call stream.
pub(super) trait Message: Send + 'static {
    /// A single call.
    type Call: Send;

    /// Returns the calls with their numbers.
    ///
    /// # Errors
    /// A call is not allowed on a stream.
    fn calls(self) -> Result<Vec<(u64, Self::Call)>, Status>;
}

/// Forwards calls to the master's event loop until the client closes the stream or stops reading replies.
pub(super) async fn forward_calls<M: Message>(
    handle: Handle,
    incoming: tonic::Request<Streaming<M>>,
    admission: CallAdmission,
    request: impl Fn(Vec<(Ticket, M::Call)>) -> Request,
) {
    let (_, extensions, mut incoming) = incoming.into_parts();
    let mut revoked = std::pin::pin!(super::revocation::revoked(&extensions));
    loop {
        let message = tokio::select! {
            biased;
            () = handle.stopped() => return,
            refusal = &mut revoked => Err(refusal),
            message = incoming.message() => message,
        };
        let calls = match message {
            Ok(Some(message)) => message.calls().and_then(check),
            Ok(None) => return,
            Err(status) => Err(status),
        };
        let calls = match calls {
            Ok(calls) if calls.is_empty() => continue,
            Ok(calls) => calls,
            Err(status) => return admission.fail(status),
        };
        if !admission.wait(calls.len() as u32).await {
            return;
        }
        let tickets = admission.tickets(calls.iter().map(|(number, _)| *number));
        let calls = tickets.into_iter().zip(calls.into_iter().map(|(_, call)| call));
        if handle.send(request(calls.collect())).await.is_err() {
            return;
        }
    }
}

/// Limits the number of calls in a message, because the event loop handles all of them without interruption.
fn check<C>(calls: Vec<(u64, C)>) -> Result<Vec<(u64, C)>, Status> {
    if calls.len() > CALLS_MAX as usize {
        return Err(Status::invalid_argument(format!(
            "calls: too many in one batch ({}); send at most {CALLS_MAX}",
            calls.len()
        )));
    }
    Ok(calls)
}

/// Converts the status of a single call to its batched form.
pub(super) fn refusal(status: &Status) -> Refusal {
    let leader = status.metadata().get(LEADER).and_then(|leader| leader.to_str().ok());
    Refusal {
        code: status.code().into(),
        message: status.message().to_owned(),
        leader: leader.map(str::to_owned),
    }
}
