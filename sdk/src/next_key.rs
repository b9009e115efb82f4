//! Hears which key a cluster is about to get, for as long as there is a connection to one of its masters.

use proffer_proto::access::AwaitKey;
use proffer_proto::api::keys_client::KeysClient;
use tokio::task::JoinHandle;

use crate::cluster_channel::Line;
use crate::credential::Credential;

/// Listens until it is dropped.
#[derive(Debug)]
pub(crate) struct Listener(JoinHandle<()>);

impl Listener {
    /// Tells the credential what the master at the end of the line says.
    pub(crate) fn start(line: Line, credential: Credential) -> Self {
        Self(tokio::spawn(async move {
            let (mut client, mut known) = (KeysClient::new(line), None);
            // Older masters have no such call. Whoever uses a connection that broke opens another.
            while let Ok(next) = client.next(AwaitKey { known }).await {
                let next = next.into_inner().pin;
                let Ok(pin) = next.parse() else { return };
                credential.expect(pin);
                known = Some(next);
            }
        }))
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.0.abort();
    }
}
