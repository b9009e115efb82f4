//! Requests that masters hand on to schedulers, and what schedulers publish of what they run.

use std::time::Duration;

use proffer_proto::v1::master::response::get_subjects::Published;
use proffer_proto::v1::{DurationInfo, master};
use tokio::time::Instant;

use super::{OperatorClient, attempt_within, missing};
use crate::calls::CallError;
use crate::gzip::{GZIP, decompress};

/// The scheduler may take almost as long as the master waits for it.
const FORWARDING_ALLOWANCE: Duration = Duration::from_secs(5);

impl OperatorClient {
    /// Has a framework's scheduler answer a request in the terms of HTTP. The answer may be a refusal of the scheduler: its status tells.
    ///
    /// A request that looks (GET) is repeated where its answer is lost. Any other is made once, so after an error it may be carried out.
    pub async fn ask(
        &mut self,
        request: master::call::Ask,
        timeout: Duration,
    ) -> Result<master::response::Ask, CallError> {
        let is_read = request.method == "GET";
        let nanoseconds = i64::try_from(timeout.as_nanos()).unwrap_or(i64::MAX);
        let call = master::Call {
            r#type: Some(master::call::Type::Ask.into()),
            ask: Some(master::call::Ask {
                timeout: Some(DurationInfo { nanoseconds }),
                accept_encoding: Some(GZIP.to_owned()),
                ..request
            }),
            ..Default::default()
        };
        let begun = Instant::now();
        loop {
            // Finds out who leads, without doing anything.
            let present = tokio::time::timeout(self.timeout, self.leader.connection()).await;
            if !present.is_ok_and(|connection| connection.confirmed) {
                self.get_master().await?;
            }
            let connection = self.leader.connection().await;
            let error = match attempt_within(&connection, call.clone(), timeout + FORWARDING_ALLOWANCE).await {
                Ok(response) => return plain(response.ask.ok_or_else(|| missing("ask"))?),
                Err((error, _)) if error.is_rejection() => return Err(error),
                Err((error, failed)) => {
                    self.leader.failed(&connection, failed, error.to_string()).await;
                    error
                }
            };
            if !is_read || begun.elapsed() >= timeout {
                return Err(error);
            }
        }
    }

    /// What schedulers publish of what they run, such as services and streaming jobs.
    pub async fn get_subjects(&mut self) -> Result<Vec<Published>, CallError> {
        let response = self.get(master::call::Type::GetSubjects).await?;
        let subjects = response.get_subjects.ok_or_else(|| missing("get_subjects"))?;
        Ok(subjects.subjects)
    }
}

/// The answer with its body as the scheduler wrote it.
fn plain(answer: master::response::Ask) -> Result<master::response::Ask, CallError> {
    if answer.content_encoding() != GZIP {
        return Ok(answer);
    }
    let body = decompress(answer.body());
    let body = body.map_err(|error| CallError::Disconnected(format!("failed to decompress the response: {error}")))?;
    Ok(master::response::Ask {
        body: Some(body),
        content_encoding: None,
        ..answer
    })
}
