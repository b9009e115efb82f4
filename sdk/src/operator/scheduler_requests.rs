//! Operator calls that reach schedulers through the master: sending an HTTP request to a scheduler, and listing the
//! workloads ("subjects") that schedulers have published.

use std::time::Duration;

use futures_util::FutureExt as _;
use proffer_proto::v1::master;
use proffer_proto::v1::master::response::get_subjects::Published;
use tokio::time::Instant;
use tonic::{Code, Response};

use super::{GrpcClient, OperatorClient, RESPONSE_BYTES_MAX, missing};
use crate::calls::CallError;
use crate::gzip::{GZIP, decompress};

/// The margin that the client adds to the timeout that it passes to the master, so that the master's timeout expires
/// first.
const FORWARDING_ALLOWANCE: Duration = Duration::from_secs(5);

impl OperatorClient {
    /// Sends an HTTP request to a framework's scheduler through the master. Check the response's status, because the
    /// scheduler may have rejected the request.
    ///
    /// A GET is retried if its response is lost. Other methods are sent once, and may have taken effect even if this
    /// returns an error.
    pub async fn ask(
        &mut self,
        request: master::call::Ask,
        timeout: Duration,
    ) -> Result<master::response::Ask, CallError> {
        self.forward(request, timeout).await?.map_err(CallError::Rejected)
    }

    /// Like [`Self::ask`]. The inner error is the leading master's reason why the scheduler has not responded, which
    /// is no rejection of the request. Not released.
    #[doc(hidden)]
    pub async fn forward(
        &mut self,
        request: master::call::Ask,
        timeout: Duration,
    ) -> Result<Result<master::response::Ask, String>, CallError> {
        let is_read = request.method == "GET";
        let payload = master::call::Ask {
            timeout: Some(crate::task::duration(timeout)),
            accept_encoding: Some(GZIP.to_owned()),
            ..request
        };
        let call = api_call!(master, Ask, ask, payload);
        let started = Instant::now();
        loop {
            // Find the leader with a read-only call first, because the request itself may not be safe to retry.
            let current = tokio::time::timeout(self.timeout, self.leader.connection()).await;
            if !current.is_ok_and(|connection| connection.confirmed) {
                self.get_master().await?;
            }
            let connection = self.leader.connection().await;
            let mut client = GrpcClient::new(connection.channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX);
            let submit = client.submit(call.clone()).map(|result| match result {
                Err(status) if status.code() == Code::FailedPrecondition => Ok(Response::new(Err(status))),
                result => result.map(|response| response.map(Ok)),
            });
            let error = match connection.attempt(timeout + FORWARDING_ALLOWANCE, submit.boxed()).await {
                Ok(Ok(response)) => return decompress_response(response.ask.ok_or_else(|| missing("ask"))?).map(Ok),
                Ok(Err(unanswered)) => return Ok(Err(unanswered.message().to_owned())),
                Err((error, _)) if error.is_rejection() => return Err(error),
                Err((error, failed)) => {
                    self.leader.failed(&connection, failed, error.to_string()).await;
                    error
                }
            };
            if !is_read || started.elapsed() >= timeout {
                return Err(error);
            }
        }
    }

    /// Returns the workloads that schedulers publish, such as services and streaming jobs.
    pub async fn get_subjects(&mut self) -> Result<Vec<Published>, CallError> {
        let response = self.get(master::call::Type::GetSubjects).await?;
        let subjects = response.get_subjects.ok_or_else(|| missing("get_subjects"))?;
        Ok(subjects.subjects)
    }
}

fn decompress_response(answer: master::response::Ask) -> Result<master::response::Ask, CallError> {
    if answer.content_encoding() != GZIP {
        return Ok(answer);
    }
    let body = decompress(answer.body());
    let body = body
        .map_err(|error| CallError::Disconnected(format!("failed to decompress the scheduler's response: {error}")))?;
    Ok(master::response::Ask {
        body: Some(body),
        content_encoding: None,
        ..answer
    })
}
