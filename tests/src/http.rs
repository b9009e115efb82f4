//! A minimal JSON-over-HTTP client for tests.

use proffer_http::client::Request;
use proffer_http::local_host::resolves_locally;
use proffer_http::tls::Connector;
use proffer_identity::Token;
use serde_json::Value;

use crate::credential;

/// Sends one request. An empty response body becomes JSON null.
pub async fn request(address: &str, method: &str, path: &str, body: &str) -> anyhow::Result<(u16, Value)> {
    send(Request::new(method, address, path).text(body)).await
}

/// Sends one request to a scheduler's control port, with the default token of its masters. It uses TLS between hosts.
pub async fn ask(masters: &str, control: &str, method: &str, path: &str, body: &str) -> anyhow::Result<(u16, Value)> {
    let request = Request::new(method, control, path).text(body);
    send(match credential::token(masters) {
        Some(token) if resolves_locally(control).await => request.token(&token),
        Some(token) => request.over(Some(to_scheduler(&token)?)).token(&token),
        None => request,
    })
    .await
}

/// A connector that trusts the schedulers for all roles in the cluster of a token.
pub fn to_scheduler(token: &str) -> anyhow::Result<Connector> {
    Ok(Connector::to_scheduler(token.parse::<Token>()?.pin, &[]))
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
