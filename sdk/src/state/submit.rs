//! The retry loop for calls to the masters' key-value store. It tracks whether a write is *in doubt*: an earlier
//! attempt got no response, and so may have taken effect.

use futures_util::future::BoxFuture;
use proffer_http::leader_search::MasterFailure;
use proffer_proto::api::state_client::StateClient;
use proffer_proto::state::{Call, answer, call};
use tonic::{Code, Status};

use super::{State, StateError};
use crate::batched_calls::BatchError;
use crate::calls::is_denial;
use crate::connection::MESSAGE_BYTES_MAX;
use crate::leader_connection::Connection;
use crate::masters::leader_of;

#[derive(Debug)]
pub(super) struct WriteResponse {
    pub(super) body: answer::Body,
    /// True if an earlier attempt got no response and may have been applied.
    pub(super) in_doubt: bool,
}

pub(super) enum Failure {
    Final(StateError),
    /// The master did not serve the call, but may have received it. Try the next master.
    Retry(MasterFailure, String),
    /// The master never received the call. Try the next master.
    Unsent(MasterFailure, String),
    /// The master rejected the caller's credential, for all calls on the stream.
    Denied(String),
}

enum Attempt {
    Answered(answer::Body),
    /// The master may have applied the call.
    Unanswered,
    /// The master never received the call.
    Unsent,
}

impl State {
    // Boxed, so that the future is compiled once in this crate instead of in every crate that awaits it.
    pub(super) fn read(&self, body: call::Body) -> BoxFuture<'_, Result<answer::Body, StateError>> {
        Box::pin(async move {
            let call = self.call(body);
            let reading = async {
                loop {
                    let connection = self.leader.connection().await;
                    if let Attempt::Answered(answer) = self.attempt(&connection, &call).await? {
                        return Ok(answer);
                    }
                }
            };
            match proffer_http::timeout(self.timeout, reading).await {
                Ok(answer) => answer,
                Err(_) => Err(StateError::Unavailable(self.leader.failure_summary().await)),
            }
        })
    }

    /// Sends a write, but only to a master that has already answered a read as the leader.
    ///
    /// A follower rejects a write with the same error as a leader that was deposed in the middle of the write. The
    /// client cannot tell the two apart, so a follower's rejection would leave the write in doubt although it had no
    /// effect. Probing with a read first avoids sending writes to followers.
    pub(super) fn write(&self, body: call::Body) -> BoxFuture<'_, Result<WriteResponse, StateError>> {
        Box::pin(async move {
            let call = self.call(body);
            let probe = self.call(probe(&call));
            let mut in_doubt = false;
            let writing = async {
                loop {
                    let connection = self.leader.connection().await;
                    if !connection.confirmed {
                        self.attempt(&connection, &probe).await?;
                        continue;
                    }
                    // If the future is dropped before the response, the attempt is in doubt.
                    let was_in_doubt = std::mem::replace(&mut in_doubt, true);
                    let attempt = self.attempt(&connection, &call).await;
                    in_doubt = was_in_doubt || matches!(attempt, Ok(Attempt::Unanswered));
                    if let Attempt::Answered(body) = attempt? {
                        return Ok((body, was_in_doubt));
                    }
                }
            };
            let written = proffer_http::timeout(self.timeout, writing).await;
            match written {
                Ok(Ok((body, in_doubt))) => Ok(WriteResponse { body, in_doubt }),
                // The call itself is invalid, so earlier attempts cannot have taken effect either.
                Ok(Err(error @ StateError::Rejected(_))) => Err(error),
                Ok(Err(error)) if in_doubt => Err(StateError::Unknown(error.to_string())),
                Ok(Err(error)) => Err(error),
                Err(_) if in_doubt => Err(StateError::Unknown(self.leader.failure_summary().await)),
                Err(_) => Err(StateError::Unavailable(self.leader.failure_summary().await)),
            }
        })
    }

    async fn attempt(&self, connection: &Connection, call: &Call) -> Result<Attempt, StateError> {
        match submit(connection, call).await {
            Ok(body) => {
                self.leader.confirm(connection).await;
                Ok(Attempt::Answered(body))
            }
            Err(Failure::Final(error)) => {
                self.leader.confirm(connection).await;
                Err(error)
            }
            Err(Failure::Retry(failure, reason)) => {
                self.leader.failed(connection, failure, reason).await;
                Ok(Attempt::Unanswered)
            }
            Err(Failure::Unsent(failure, reason)) => {
                self.leader.failed(connection, failure, reason).await;
                Ok(Attempt::Unsent)
            }
            Err(Failure::Denied(reason)) => match self.leader.denied(connection, reason.clone()).await {
                true => Err(StateError::Rejected(reason)),
                false => Ok(Attempt::Unanswered),
            },
        }
    }

    fn call(&self, body: call::Body) -> Call {
        Call {
            namespace: self.namespace.clone(),
            body: Some(body),
        }
    }
}

async fn submit(connection: &Connection, call: &Call) -> Result<answer::Body, Failure> {
    let result = proffer_http::timeout(connection.response_timeout, answer(connection, call)).await;
    let result = result.map_err(|_| {
        let reason = format!("the request to {} timed out", connection.address);
        Failure::Retry(MasterFailure::TimedOut, reason)
    })?;
    result?.ok_or_else(|| {
        let reason = "the master sent a response type that this version does not support".to_owned();
        Failure::Final(StateError::Refused(reason))
    })
}

async fn answer(connection: &Connection, call: &Call) -> Result<Option<answer::Body>, Failure> {
    let result = match connection.calls.submit(call.clone()) {
        Ok(result) => result.await,
        Err(lost) => Err(lost),
    };
    match result {
        Ok(answer) => return Ok(answer),
        Err(BatchError::Rejected(status)) => return Err(Failure::from_status(&status)),
        Err(BatchError::Broken(status) | BatchError::Unsent(status)) if is_denial(&status) => {
            return Err(Failure::Denied(status.message().to_owned()));
        }
        Err(BatchError::Broken(status)) => {
            return Err(Failure::Retry(MasterFailure::NotLeader(None), status.to_string()));
        }
        Err(BatchError::Unsent(status)) => {
            return Err(Failure::Unsent(MasterFailure::NotLeader(None), status.to_string()));
        }
        Err(BatchError::Unbatched) => {}
    }
    let mut client = StateClient::new(connection.channel.clone())
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let result = client.submit(call.clone()).await;
    let answer = result.map_err(|status| Failure::from_status(&status))?;
    Ok(answer.into_inner().body)
}

/// Builds a read that the leader accepts if it would accept the write.
fn probe(call: &Call) -> call::Body {
    let key = match &call.body {
        Some(call::Body::Put(put)) => put.key.clone(),
        Some(call::Body::Delete(delete)) => delete.key.clone(),
        _ => String::new(),
    };
    call::Body::Get(proffer_proto::state::Get { key })
}

impl Failure {
    pub(super) fn from_status(status: &Status) -> Self {
        let text = status.message().to_owned();
        match status.code() {
            Code::InvalidArgument
            | Code::OutOfRange
            | Code::NotFound
            | Code::AlreadyExists
            | Code::PermissionDenied
            | Code::Unauthenticated => Failure::Final(StateError::Rejected(text)),
            Code::FailedPrecondition => Failure::Final(StateError::Refused(text)),
            Code::ResourceExhausted => Failure::Final(StateError::Full(text)),
            Code::Unimplemented => Failure::Final(StateError::Unsupported(text)),
            code => Failure::Retry(MasterFailure::NotLeader(leader_of(status)), format!("{code:?}: {text}")),
        }
    }
}
