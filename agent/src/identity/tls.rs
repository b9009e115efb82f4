//! Connections to masters.

use std::sync::Arc;

use proffer_http::channel;
use proffer_http::tls::{self, Connector};
use proffer_proto::causes::with_causes;
use rustls::ClientConfig;
use tonic::transport::{Channel, Endpoint};

/// Connects without TLS.
pub(super) async fn connect_plainly(endpoint: &Endpoint) -> Result<Channel, String> {
    channel::open(endpoint.clone(), None)
        .await
        .map_err(|error| with_causes(&error))
}

/// Connects over TLS, to masters of one cluster only.
pub(super) async fn connect(endpoint: &Endpoint, settings: &Arc<ClientConfig>) -> Result<Channel, String> {
    let connector = Connector::to_masters(settings.clone());
    let connected = channel::open(endpoint.clone(), Some(connector)).await;
    connected.map_err(|error| {
        let address = endpoint.uri().authority().map_or("", |authority| authority.as_str());
        tls::reason(&format!("the master at {address}"), &error)
    })
}
