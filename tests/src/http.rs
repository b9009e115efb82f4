//! One HTTP request to a port of a program.

use proffer_http::client::Request;
use serde_json::Value;

use crate::credential;

/// One request; an answer without a body is null.
///
/// # Errors
/// The answer does not come, or is no HTTP with JSON.
pub async fn request(address: &str, method: &str, path: &str, body: &str) -> anyhow::Result<(u16, Value)> {
    send(Request::new(method, address, path).text(body)).await
}

/// One request to the control port of a scheduler, with the default token of its masters.
///
/// # Errors
/// As [`request`].
pub async fn ask(masters: &str, control: &str, method: &str, path: &str, body: &str) -> anyhow::Result<(u16, Value)> {
    let request = Request::new(method, control, path).text(body);
    send(match credential::token(masters) {
        Some(token) => request.token(&token),
        None => request,
    })
    .await
}

/// Sends a request that may have more than [`request`] gives it.
///
/// # Errors
/// As [`request`].
pub async fn send(request: Request) -> anyhow::Result<(u16, Value)> {
    let answer = request.send().await?;
    let body = match answer.body.is_empty() {
        true => Value::Null,
        false => answer.json()?,
    };
    Ok((answer.status.as_u16(), body))
}
