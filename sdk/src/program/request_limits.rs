//! The teams' shares of the requests that a control port handles at once, and of their bodies.
//!
//! A caller without a token counts by its address.

use std::net::SocketAddr;

use axum::body::HttpBody as _;
use axum::extract::{ConnectInfo, Request};
use parking_lot::Mutex;
use proffer_proto::internal::shares::{Tenant, Usage, limit_for_share};

const REQUESTS_MAX: u64 = limit_for_share(2048);
const BODIES_BYTES_MAX: u64 = limit_for_share(64 << 20);
/// The most that one body counts, also if its length is unknown. It is the default size limit of a handler.
const BODY_BYTES_MAX: u64 = 2 << 20;

/// The requests in progress.
#[derive(Debug, Default)]
pub(super) struct RequestLimits(Mutex<InProgress>);

#[derive(Debug, Default)]
struct InProgress {
    requests: Usage,
    body_bytes: Usage,
}

/// Counts a request until it is dropped.
#[derive(Debug)]
pub(super) struct Permit<'a> {
    limits: &'a RequestLimits,
    tenant: Tenant,
    body_bytes: u64,
}

/// A refusal because a tenant has used its share.
#[derive(Debug)]
pub(super) struct Refusal {
    /// The name of the limit, for `proffer status`.
    pub(super) limit: &'static str,
    pub(super) text: String,
}

impl RequestLimits {
    pub(super) fn admit(&self, tenant: &Tenant, request: &Request) -> Result<Permit<'_>, Refusal> {
        let length = request.body().size_hint().upper();
        let body_bytes = length.map_or(BODY_BYTES_MAX, |length| length.min(BODY_BYTES_MAX));
        let mut in_progress = self.0.lock();
        let InProgress {
            requests,
            body_bytes: bodies,
        } = &mut *in_progress;
        for (limit, usage, total, amount) in [
            ("the requests at a control port", &*requests, REQUESTS_MAX, 1),
            (
                "the request bytes at a control port",
                &*bodies,
                BODIES_BYTES_MAX,
                body_bytes,
            ),
        ] {
            usage.check(total, tenant, amount).map_err(|exceeded| Refusal {
                limit,
                text: format!("the limit on {limit} is reached: {exceeded}; retry when earlier requests have finished"),
            })?;
        }
        requests.add(tenant, 1);
        bodies.add(tenant, body_bytes);
        Ok(Permit {
            limits: self,
            tenant: tenant.clone(),
            body_bytes,
        })
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let mut in_progress = self.limits.0.lock();
        in_progress.requests.release(&self.tenant, 1);
        in_progress.body_bytes.release(&self.tenant, self.body_bytes);
    }
}

/// Returns the tenant of a caller that is not identified.
pub(super) fn tenant_of_address(request: &Request) -> Tenant {
    let peer = request.extensions().get::<ConnectInfo<SocketAddr>>();
    let address = peer.map(|ConnectInfo(peer)| peer.ip().to_canonical().to_string());
    Tenant::Principal(format!("without a token at {}", address.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use axum::body::{Body, Bytes};

    use super::*;

    #[test]
    fn a_team_at_its_share_leaves_room_for_others() {
        for (body_bytes, share) in [(0, 2048), (1 << 20, 64)] {
            let limits = RequestLimits::default();
            let request = Request::new(Body::from(Bytes::from(vec![0; body_bytes])));
            let admit = |tenant: &Tenant| limits.admit(tenant, &request);
            let team = Tenant::of_role("b");
            let mut held: Vec<Permit<'_>> = (0..share).map(|_| admit(&team).unwrap()).collect();
            let refusal = admit(&team).unwrap_err().text;
            assert!(refusal.contains("the team b uses"), "{refusal}");
            for other in [Tenant::of_role("a"), Tenant::System, tenant_of_address(&request)] {
                admit(&other).unwrap();
            }
            held.pop();
            admit(&team).unwrap();
        }
    }
}
