//! A minimal JSON-over-HTTP client for tests.

use proffer_http::client::Request;
use serde_json::Value;

use crate::credential;

/// Sends one request. An empty response body becomes JSON null.
pub async fn request(address: &str, method: &str, path: &str, body: &str) -> anyhow::Result<(u16, Value)> {
    send(Request::new(method, address, path).text(body)).await
}

/// Sends one request to a scheduler's control port, with the default token of its masters.
pub async fn ask(masters: &str, control: &str, method: &str, path: &str, body: &str) -> anyhow::Result<(u16, Value)> {
    let request = Request::new(method, control, path).text(body);
    send(match credential::token(masters) {
        Some(token) => request.token(&token),
        None => request,
    })
    .await
}

/// Sends a request that the caller has built.
pub async fn send(request: Request) -> anyhow::Result<(u16, Value)> {
    let answer = request.send().await?;
    let body = match answer.body.is_empty() {
        true => Value::Null,
        false => answer.json()?,
    };
    Ok((answer.status.as_u16(), body))
}
