//! The connection's peer, and the services that each kind of machine certificate may call.
//!
//! A machine certificate proves only that a machine is a master or an agent. A compromised agent cannot act as a
//! master, a framework or an operator.
//!
//! A machine is a master or an agent. The `credential` of an agent is the id of its certificate.

use std::net::SocketAddr;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use proffer_http::guard::is_grpc;
use proffer_identity::Machine;

use super::error_responses;
use crate::driver::Handle;

/// The peer of a connection, available as an extension of every request.
#[derive(Debug, Clone)]
pub(crate) struct Peer {
    pub(crate) address: SocketAddr,
    /// True if the connection uses TLS.
    pub(crate) is_encrypted: bool,
    /// The machine that the client certificate identifies, if any.
    pub(crate) machine: Option<Machine>,
}

impl Peer {
    /// Returns the certificate id, if the peer is an agent with a certificate.
    pub(crate) fn credential(&self) -> Option<&str> {
        match &self.machine {
            Some(Machine::Agent { credential }) => Some(credential),
            _ => None,
        }
    }
}

/// Returns the machine that the client certificate of a gRPC request identifies.
pub(super) fn machine<T>(request: &tonic::Request<T>) -> Option<&Machine> {
    request.extensions().get::<Peer>()?.machine.as_ref()
}

/// The gRPC paths that machines call.
const JOINING: &str = "/proffer.api.v1.Joining/";
const AGENT_LINK: &str = "/proffer.api.v1.AgentLink/";
const SCOPED_TOKENS: &str = "/proffer.api.v1.ScopedTokens/";
const RENEW: &str = "/proffer.api.v1.Keys/Renew";

/// Checks that this kind of machine may call the service.
fn check_service(machine: &Machine, path: &str) -> Result<(), &'static str> {
    let is_agent_service = path.starts_with(AGENT_LINK) || path.starts_with(SCOPED_TOKENS) || path == RENEW;
    match machine {
        _ if path.starts_with(JOINING) => Ok(()),
        Machine::Agent { .. } if !is_agent_service => Err("an agent certificate is valid only for the agent link"),
        Machine::Master { .. } if is_agent_service => Err("a master certificate is not valid for the agent link"),
        _ => Ok(()),
    }
}

/// Checks that the machine's certificate is not revoked.
fn check_membership(machine: &Machine, handle: &Handle) -> Result<(), &'static str> {
    match machine {
        Machine::Agent { credential } if handle.access().is_revoked(credential) => Err(
            "this machine's certificate was revoked; to join again with its persistent volumes, remove the file \
             `certificate` from its work directory and give it a new token",
        ),
        _ => Ok(()),
    }
}

/// Middleware that rejects a machine whose certificate does not allow the call, before the request body is read.
/// `handle` is `None` while the masters are still forming their raft group, and revocation is then not checked.
pub(super) async fn guard(State(handle): State<Option<Handle>>, request: Request, next: Next) -> Response {
    let peer = request.extensions().get::<Peer>();
    let Some(machine) = peer.and_then(|peer| peer.machine.as_ref()) else {
        return next.run(request).await;
    };
    let checked = check_service(machine, request.uri().path()).and_then(|()| {
        handle
            .as_ref()
            .map_or(Ok(()), |handle| check_membership(machine, handle))
    });
    match checked {
        Ok(()) => next.run(request).await,
        Err(reason) => {
            tracing::debug!(
                ?machine,
                path = request.uri().path(),
                reason,
                "rejected a machine certificate"
            );
            error_responses::forbidden(is_grpc(request.headers()), reason)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machines_speak_as_themselves_only() {
        let (master, agent) = (
            Machine::Master { member: 1 },
            Machine::new_agent(proffer_identity::Authority::generate().pin()),
        );
        for (path, for_masters, for_agents) in [
            ("/proffer.api.v1.Raft/Deliver", true, false),
            ("/proffer.api.v1.AgentLink/Attach", false, true),
            ("/proffer.api.v1.Joining/Join", true, true),
            ("/proffer.api.v1.Operator/Submit", true, false),
            ("/proffer.api.v1.Scheduler/Subscribe", true, false),
            // Forwarded by a follower.
            ("/api/v1", true, false),
            ("/metrics", true, false),
        ] {
            assert_eq!(check_service(&master, path).is_ok(), for_masters, "{path}");
            assert_eq!(check_service(&agent, path).is_ok(), for_agents, "{path}");
        }
    }
}
