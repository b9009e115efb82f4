//! The cluster's health report, and the problems of its agents.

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

/// A problem of an agent, or of one of its persistent volumes.
#[derive(Debug, Clone, PartialEq, Eq, serde::Deserialize)]
#[non_exhaustive]
pub struct AgentProblem {
    /// The agent's id.
    pub agent_id: String,
    /// The kind of finding that `proffer status` reports for it, such as `volume-lost`.
    pub kind: String,
    /// The role of the affected volume.
    pub role: Option<String>,
    /// The id of the affected volume.
    pub volume_id: Option<String>,
}

impl OperatorClient {
    /// Returns the problems of all agents. Masters of 0.1.2 and earlier report none.
    pub async fn agent_problems(&mut self) -> Result<Vec<AgentProblem>, CallError> {
        let problems = self.get_json("/agents/problems").await?;
        Ok(problems
            .and_then(|list| serde_json::from_value(list).ok())
            .unwrap_or_default())
    }

    /// Returns the cluster's health findings, as `proffer status --json` prints them. Each element of `ignore` is
    /// `KIND` or `KIND=NAME`. Returns `None` if the master refuses the request, as older versions do.
    pub async fn status(&mut self, ignore: &[String]) -> Result<Option<serde_json::Value>, CallError> {
        let parameter = |rule: &String| format!("ignore={}", utf8_percent_encode(rule, NON_ALPHANUMERIC));
        let path = format!("/status?{}", ignore.iter().map(parameter).collect::<Vec<_>>().join("&"));
        self.get_json(&path).await
    }

    async fn get_json(&mut self, path: &str) -> Result<Option<serde_json::Value>, CallError> {
        let attempt = |connection: Connection| {
            let request = get_json(connection.channel.clone(), path.to_owned());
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
