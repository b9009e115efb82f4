//! The teams' shares of the requests that a control port handles at once, and of their bodies.
//!
//! A caller without a token counts by its address.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::body::HttpBody as _;
use axum::extract::{ConnectInfo, Request};
use proffer_proto::internal::shares::{Tenant, limit_for_share};

use crate::internal::{Permit, Permits};

const REQUESTS_MAX: u64 = limit_for_share(2048);
const BODIES_BYTES_MAX: u64 = limit_for_share(64 << 20);
/// The most that one body counts, also if its length is unknown. It is the default size limit of a handler.
const BODY_BYTES_MAX: u64 = 2 << 20;

/// The requests in progress.
#[derive(Debug)]
pub(super) struct RequestLimits {
    requests: Arc<Permits>,
    body_bytes: Arc<Permits>,
}

/// A refusal because a tenant has used its share.
#[derive(Debug)]
pub(super) struct Refusal {
    /// The name of the limit, for `proffer status`.
    pub(super) limit: &'static str,
    pub(super) text: String,
}

impl RequestLimits {
    pub(super) fn admit(&self, tenant: &Tenant, request: &Request) -> Result<[Permit; 2], Refusal> {
        let length = request.body().size_hint().upper();
        let body_bytes = length.map_or(BODY_BYTES_MAX, |length| length.min(BODY_BYTES_MAX));
        let acquire = |permits: &Permits, amount| {
            let limit = permits.name();
            permits.try_acquire(tenant, amount).map_err(|exceeded| Refusal {
                limit,
                text: format!("the limit on {limit} is reached: {exceeded}; retry when earlier requests have finished"),
            })
        };
        Ok([acquire(&self.requests, 1)?, acquire(&self.body_bytes, body_bytes)?])
    }
}

impl Default for RequestLimits {
    fn default() -> Self {
        Self {
            requests: Permits::new("the requests at a control port", REQUESTS_MAX),
            body_bytes: Permits::new("the request bytes at a control port", BODIES_BYTES_MAX),
        }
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
            let mut held: Vec<[Permit; 2]> = (0..share).map(|_| admit(&team).unwrap()).collect();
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
