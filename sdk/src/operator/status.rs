//! The cluster's health report.

use axum::body::to_bytes;
use http::{Request, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tonic::Status;
use tonic::body::Body;
use tower::ServiceExt as _;

use super::{OperatorClient, RESPONSE_BYTES_MAX};
use crate::calls::CallError;
use crate::cluster_channel::MasterChannel;
use crate::leader_connection::Connection;

impl OperatorClient {
    /// Returns the cluster's health findings, as `proffer status --json` prints them. Each element of `ignore` is
    /// `KIND` or `KIND=NAME`. Returns `None` if the master refuses the request, as older versions do.
    pub async fn status(&mut self, ignore: &[String]) -> Result<Option<serde_json::Value>, CallError> {
        let parameter = |rule: &String| format!("ignore={}", utf8_percent_encode(rule, NON_ALPHANUMERIC));
        let path = format!("/status?{}", ignore.iter().map(parameter).collect::<Vec<_>>().join("&"));
        let attempt = |connection: Connection| {
            let request = get_json(connection.channel.clone(), path.clone());
            async move { connection.attempt(connection.response_timeout, request).await }
        };
        Ok(self.leader.call(self.timeout, attempt).await?.0)
    }
}

/// Fails with `Unavailable` if another master may succeed.
async fn get_json(channel: MasterChannel, path: String) -> Result<tonic::Response<Option<serde_json::Value>>, Status> {
    let request = Request::get(path).body(Body::empty());
    let request = request.map_err(|error| Status::invalid_argument(error.to_string()))?;
    let response = channel.oneshot(request).await;
    let response = response.map_err(|error| Status::unavailable(error.to_string()))?;
    let code = response.status();
    let body = to_bytes(axum::body::Body::new(response.into_body()), RESPONSE_BYTES_MAX).await;
    let body = body.map_err(|error| Status::unavailable(error.to_string()))?;
    match code {
        StatusCode::OK => Ok(tonic::Response::new(serde_json::from_slice(&body).ok())),
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::MISDIRECTED_REQUEST => {
            Err(Status::unavailable(String::from_utf8_lossy(&body)))
        }
        _ => Ok(tonic::Response::new(None)),
    }
}
