//! HTTP requests from the demo to its web service.

use std::time::Duration;

use proffer_http::client::Request;

use super::ErrorContext;
use crate::exit::Failure;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 64 * 1024;

pub(crate) async fn get_json(address: &str, path: &str) -> Result<serde_json::Value, Failure> {
    let request = Request::get(address, path)
        .within(REQUEST_TIMEOUT)
        .body_limit(RESPONSE_BYTES_MAX);
    let response = request.send().await.context(&format!("send a request to {address}"))?;
    response.json().context(&format!("read the response to {path}"))
}
