//! The transport of requests to worker 0: TLS with a key derived from the attempt's token, so that both sides are
//! verified.
//!
//! A worker of an older release has no TLS. On another host it gets the token only with a request that changes the job,
//! which it would refuse otherwise. Its status is then redacted.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use proffer_http::client::{Answer, ClientError, Request};
use proffer_http::local_host::resolves_locally;
use proffer_http::tls::Connector;

use crate::assignment::control_key;

/// For the token of each polled attempt, true once its worker has used TLS. The released `WorkerClient` cannot get a
/// field for this.
static USES_TLS: Mutex<BTreeMap<String, Weak<AtomicBool>>> = Mutex::new(BTreeMap::new());

/// The effect of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Change,
}

/// Until the result is dropped, requests for this attempt never fall back to plaintext once one has used TLS.
pub(super) fn prevent_downgrade(token: &str) -> Arc<AtomicBool> {
    let mut attempts = USES_TLS.lock();
    attempts.retain(|_, uses_tls| uses_tls.strong_count() > 0);
    let uses_tls = attempts.get(token).and_then(Weak::upgrade).unwrap_or_default();
    attempts.insert(token.to_owned(), Arc::downgrade(&uses_tls));
    uses_tls
}

pub(super) async fn over_tls(token: &str, request: Request) -> Result<Answer, ClientError> {
    let connector = Connector::with_shared_key(&control_key(token));
    request.over(Some(connector)).token(token).send().await
}

/// Sends the request that `request` builds to the worker at `address`.
pub(super) async fn send(
    address: &str,
    token: &str,
    access: Access,
    request: impl Fn() -> Request,
) -> Result<Answer, ClientError> {
    let uses_tls = USES_TLS.lock().get(token).and_then(Weak::upgrade).unwrap_or_default();
    match over_tls(token, request()).await {
        Err(ClientError::NoTls) if !uses_tls.load(Relaxed) => {}
        response => {
            uses_tls.fetch_or(response.is_ok(), Relaxed);
            return response;
        }
    }
    if !resolves_locally(address).await {
        if access == Access::Read {
            return request().send().await;
        }
        tracing::warn!(
            address,
            "sending the attempt's token without TLS to a worker of an older release"
        );
    }
    request().token(token).send().await
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use proffer_http::tls::ServerTls;

    use super::*;

    #[tokio::test]
    async fn only_a_worker_that_never_used_tls_is_called_in_plaintext() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, tls) = (listener.local_addr().unwrap().to_string(), ServerTls::default());
        proffer_http::serve_with_tls(listener, Router::new(), tls.clone(), 8);
        let _polled = prevent_downgrade("token");
        let stop = || {
            send(&address, "token", Access::Change, || {
                Request::new("POST", &address, "/")
            })
        };
        tls.set(None);
        stop().await.unwrap();
        tls.set(Some(control_key("of another attempt").server()));
        assert!(matches!(stop().await, Err(ClientError::Insecure(_))));
        tls.set(Some(control_key("token").server()));
        stop().await.unwrap();
        tls.set(None);
        assert!(matches!(stop().await, Err(ClientError::NoTls)));
    }
}
