//! TLS and plaintext connections to masters.

use std::sync::Arc;

use hyper_util::rt::TokioIo;
use proffer_errors::with_causes;
use proffer_http::channel;
use proffer_http::tls::{self, Connector, HANDSHAKE_TIMEOUT};
use proffer_identity::client;
use rustls::ClientConfig;
use tonic::transport::{Channel, Endpoint};

#[derive(Debug)]
pub(super) struct ConnectError {
    pub(super) reason: String,
    /// True if the master's certificate and the agent's are signed by different cluster keys, as after a key rotation.
    pub(super) is_other_cluster: bool,
}

pub(super) async fn connect_plaintext(endpoint: &Endpoint) -> Result<Channel, String> {
    channel::open(endpoint.clone(), None)
        .await
        .map_err(|error| with_causes(&error))
}

/// Connects to a master over TLS. The endpoint's timeout covers only the TCP connection; the handshake gets extra time.
pub(super) async fn connect(endpoint: &Endpoint, settings: &Arc<ClientConfig>) -> Result<Channel, ConnectError> {
    let connect_timeout = endpoint.get_connect_timeout().unwrap_or(HANDSHAKE_TIMEOUT);
    let connector = Connector::to_masters(settings.clone());
    let dial = move |address| {
        let connector = connector.clone();
        async move {
            connector
                .open_with_timeout(&address, connect_timeout)
                .await
                .map(TokioIo::new)
        }
    };
    let extended_endpoint = endpoint.clone().connect_timeout(connect_timeout + HANDSHAKE_TIMEOUT);
    let connected = channel::open_by(extended_endpoint, dial).await;
    connected.map_err(|error| {
        let address = endpoint.uri().authority().map_or("", |authority| authority.as_str());
        ConnectError {
            reason: tls::reason(&format!("the master at {address}"), &error),
            is_other_cluster: client::is_other_cluster(&error),
        }
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proffer_identity::{Authority, MASTER_NAME, server};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;

    #[tokio::test]
    async fn a_slow_handshake_may_exceed_the_connect_timeout() {
        const LIMIT: Duration = Duration::from_millis(200);
        let authority = Arc::new(Authority::generate());
        let settings = client::settings(authority.pin(), None);
        let master = server::Server::new(authority, 1, Vec::new()).settings(Some(MASTER_NAME));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = Endpoint::from_shared(format!("http://{}", listener.local_addr().unwrap()));
        let endpoint = endpoint.unwrap().connect_timeout(LIMIT);
        let busy = async {
            let (stream, _) = listener.accept().await?;
            tokio::time::sleep(LIMIT * 2).await;
            TlsAcceptor::from(master).accept(stream).await
        };
        let (connected, _accepted) = tokio::join!(connect(&endpoint, &settings), busy);
        connected.unwrap();
    }
}
