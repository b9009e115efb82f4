//! A gRPC channel to a master. The channel attaches the cluster id and the caller's credential to every call.
//!
//! The id is learned from the first leader that responds. Masters reject calls meant for another cluster, so a wrong
//! address in the master list does no harm.

use std::error::Error as _;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue, Request, Response};
use proffer_http::internal::learned_addresses::LearnedAddresses;
use proffer_proto::access::{AwaitKey, Call, Whoami, call};
use proffer_proto::api::access_client::AccessClient;
use proffer_proto::api::keys_client::KeysClient;
use proffer_proto::internal::api::membership_client::MembershipClient;
use proffer_proto::internal::membership::WatchRequest;
use proffer_proto::metadata::CLUSTER;
use tokio::task::JoinSet;
use tonic::Code;
use tonic::body::Body;
use tonic::transport::{Channel, Error};
use tower::{Service, ServiceExt as _};

use crate::credential::{Credential, RELOAD_INTERVAL};

/// The gRPC status header. It is among the response headers only in a trailers-only response, which is how masters
/// reject a call.
const STATUS_HEADER: &str = "grpc-status";
const WATCH_RETRY_DELAY: Duration = Duration::from_secs(2);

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
    /// Runs the tasks of [`Self::with_watchers`] until the last clone is dropped.
    _watchers: Option<Arc<JoinSet<()>>>,
}

impl MasterChannel {
    pub(crate) fn new(channel: Channel, cluster: ClusterId, credential: Option<Credential>) -> Self {
        MasterChannel {
            channel,
            cluster,
            credential,
            _watchers: None,
        }
    }

    /// Starts Tokio tasks that watch for changes of the masters. `address` is the one of this channel. With
    /// `watches_key`, they also watch for a rotation of the cluster key and for a renewed token.
    pub(crate) fn with_watchers(self, address: &str, masters: LearnedAddresses, watches_key: bool) -> Self {
        let mut tasks = JoinSet::new();
        tasks.spawn(watch_masters(self.clone(), address.to_owned(), masters));
        if watches_key && let Some(credential) = self.credential.clone().filter(Credential::survives_key_rotation) {
            if credential.is_reloaded() {
                tasks.spawn(present_renewed_tokens(self.clone(), credential.clone()));
            }
            tasks.spawn(watch_key_rotation(self.clone(), credential));
        }
        MasterChannel {
            _watchers: Some(Arc::new(tasks)),
            ..self
        }
    }

    /// Asks the master for the id of its cluster. Returns `None` if it does not reveal the id to this caller.
    pub(crate) async fn ask_cluster_id(self) -> Option<HeaderValue> {
        let request = Request::get("/livez").body(Body::empty()).ok()?;
        let response = self.oneshot(request).await.ok()?;
        response.headers().get(CLUSTER).cloned()
    }
}

/// Long-polls the master at `address` for the members of its group.
async fn watch_masters(channel: MasterChannel, address: String, masters: LearnedAddresses) {
    let cluster = channel.cluster.clone();
    let mut client = MembershipClient::new(channel);
    let mut known = Vec::new();
    loop {
        match client.watch(WatchRequest { known: known.clone() }).await {
            Ok(response) => {
                let (metadata, members, _) = response.into_parts();
                // The request may have been sent before another master determined the cluster.
                if metadata.into_headers().get(CLUSTER) != cluster.0.get() {
                    return;
                }
                known = members.masters;
                masters.learn_masters(&address, known.clone());
            }
            // The channel reconnects by itself, so its owner may never notice that the master has restarted.
            Err(status) if status.code() == Code::Unavailable || status.source().is_some() => {
                tokio::time::sleep(WATCH_RETRY_DELAY).await;
            }
            Err(_) => return,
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
