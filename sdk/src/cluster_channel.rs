//! A gRPC channel to a master. The channel attaches the cluster id and the caller's credential to every call.
//!
//! The id is learned from the first leader that responds. Masters reject calls meant for another cluster, so a wrong
//! address in the master list does no harm.

use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue, Request, Response};
use proffer_proto::access::{AwaitKey, Call, Whoami, call};
use proffer_proto::api::access_client::AccessClient;
use proffer_proto::api::keys_client::KeysClient;
use proffer_proto::metadata::CLUSTER;
use tokio::task::JoinSet;
use tonic::body::Body;
use tonic::transport::{Channel, Error};
use tower::Service;

use crate::credential::{Credential, RELOAD_INTERVAL};

/// The gRPC status header. It is among the response headers only in a trailers-only response, which is how masters
/// reject a call.
const STATUS_HEADER: &str = "grpc-status";

/// The id of the first cluster whose leader responded, shared between channels.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClusterId(Arc<OnceLock<HeaderValue>>);

impl ClusterId {
    fn attach_to(&self, headers: &mut HeaderMap) {
        if let Some(id) = self.0.get() {
            headers.insert(CLUSTER, id.clone());
        }
    }

    fn learn_from(&self, headers: &HeaderMap) {
        if self.0.get().is_some() || headers.contains_key(STATUS_HEADER) {
            return;
        }
        if let Some(id) = headers.get(CLUSTER) {
            // A concurrent call may have set it.
            let _ = self.0.set(id.clone());
        }
    }
}

/// A connection to a master, for use with gRPC clients. Clones are cheap and share the connection.
#[derive(Debug, Clone)]
pub struct MasterChannel {
    channel: Channel,
    cluster: ClusterId,
    credential: Option<Credential>,
    /// Runs [`watch_key_rotation`] and [`present_renewed_tokens`] until the last clone is dropped.
    _key_watcher: Option<Arc<JoinSet<()>>>,
}

impl MasterChannel {
    pub(crate) fn new(channel: Channel, cluster: ClusterId, credential: Option<Credential>) -> Self {
        MasterChannel {
            channel,
            cluster,
            credential,
            _key_watcher: None,
        }
    }

    /// Starts Tokio tasks that watch for a rotation of the cluster key and for a renewed token, if the credential stays
    /// valid after a rotation.
    pub(crate) fn with_key_watcher(self) -> Self {
        let credential = self.credential.clone().filter(Credential::survives_key_rotation);
        let watcher = credential.map(|credential| {
            let mut tasks = JoinSet::new();
            if credential.is_reloaded() {
                tasks.spawn(present_renewed_tokens(self.clone(), credential.clone()));
            }
            tasks.spawn(watch_key_rotation(self.clone(), credential));
            Arc::new(tasks)
        });
        MasterChannel {
            _key_watcher: watcher,
            ..self
        }
    }
}

/// Long-polls the master for the next cluster key, and passes that key's pin (its fingerprint) to the credential.
async fn watch_key_rotation(channel: MasterChannel, credential: Credential) {
    let (mut client, mut known) = (KeysClient::new(channel), None);
    // The loop ends if the master is too old to support this call, or if the connection breaks. A new connection gets
    // its own watcher.
    while let Ok(next) = client.next(AwaitKey { known }).await {
        let next = next.into_inner().pin;
        let Ok(pin) = next.parse() else { return };
        credential.set_next_pin(pin);
        known = Some(next);
    }
}

/// Makes a call whenever the token file has a new token. The master then keeps the connection's streams open after the
/// earlier token has expired.
async fn present_renewed_tokens(channel: MasterChannel, credential: Credential) {
    let (mut client, mut presented) = (AccessClient::new(channel), credential.authorization());
    loop {
        tokio::time::sleep(RELOAD_INTERVAL).await;
        let current = credential.authorization();
        if current != presented {
            let body = Some(call::Body::Whoami(Whoami {}));
            // A failure closes the streams at the expiry, and their clients reconnect.
            let _ = client.submit(Call { body }).await;
            presented = current;
        }
    }
}

impl Service<Request<Body>> for MasterChannel {
    type Response = Response<Body>;
    type Error = Error;
    type Future = BoxFuture<'static, Result<Response<Body>, Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.channel.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        self.cluster.attach_to(request.headers_mut());
        if let Some(credential) = &self.credential {
            request.headers_mut().insert(AUTHORIZATION, credential.authorization());
        }
        let cluster = self.cluster.clone();
        let pending = self.channel.call(request);
        async move {
            let response = pending.await?;
            cluster.learn_from(response.headers());
            Ok(response)
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(of: &[(&'static str, &'static str)]) -> HeaderMap {
        let of = of.iter().copied();
        of.map(|(name, value)| (name.parse().unwrap(), HeaderValue::from_static(value)))
            .collect()
    }

    #[test]
    fn the_cluster_is_that_of_the_first_master_that_answers_and_not_of_one_that_refuses() {
        let cluster = ClusterId::default();
        let mut signed = HeaderMap::new();
        cluster.attach_to(&mut signed);
        assert!(signed.is_empty());
        cluster.learn_from(&headers(&[(CLUSTER, "red"), (STATUS_HEADER, "14")]));
        cluster.learn_from(&headers(&[]));
        cluster.learn_from(&headers(&[(CLUSTER, "blue")]));
        cluster.clone().learn_from(&headers(&[(CLUSTER, "green")]));
        cluster.attach_to(&mut signed);
        assert_eq!(signed[CLUSTER], "blue");
    }
}
