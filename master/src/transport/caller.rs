//! Who sends a request, as the connection tells, and which services are for machines of that kind.
//!
//! A certificate of the cluster proves that a machine is one of its masters or agents, and nothing else: an agent that was taken over
//! cannot speak as a master, a framework or an operator.

use std::net::SocketAddr;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use proffer_http::guard::is_grpc;
use proffer_identity::Machine;

use super::pages;
use crate::driver::Handle;

/// Who sends a request. Every request has one among its extensions.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    /// Where the connection comes from.
    pub(crate) address: SocketAddr,
    /// Whether others on the way can read what is said.
    pub(crate) is_encrypted: bool,
    /// The machine whose certificate the connection has, if it has one.
    pub(crate) machine: Option<Machine>,
}

impl Caller {
    /// The id of the agent's certificate, where an agent calls that has one.
    pub(crate) fn credential(&self) -> Option<&str> {
        match &self.machine {
            Some(Machine::Agent { credential }) => Some(credential),
            _ => None,
        }
    }
}

/// What machines call, by the paths of gRPC.
const JOINING: &str = "/proffer.api.v1.Joining/";
const AGENT_LINK: &str = "/proffer.api.v1.AgentLink/";
const RENEW: &str = "/proffer.api.v1.Keys/Renew";

/// Whether a service is for such a machine.
fn check_service(machine: &Machine, path: &str) -> Result<(), &'static str> {
    let of_agents = path.starts_with(AGENT_LINK) || path == RENEW;
    match machine {
        _ if path.starts_with(JOINING) => Ok(()),
        Machine::Agent { .. } if !of_agents => {
            Err("the certificate of an agent is accepted for the link of agents only")
        }
        Machine::Master { .. } if of_agents => {
            Err("the certificate of a master is not accepted for the link of agents")
        }
        _ => Ok(()),
    }
}

/// Whether a machine still belongs to the cluster.
fn check_membership(machine: &Machine, handle: &Handle) -> Result<(), &'static str> {
    match machine {
        Machine::Agent { credential } if handle.access().is_revoked(credential) => Err(
            "this machine's certificate was revoked; it can join as a new agent, with an empty work directory and a new token",
        ),
        _ => Ok(()),
    }
}

/// Refuses machines before anybody reads what they send. Without a driver there is nobody yet who knows who has left.
pub(super) async fn guard(State(handle): State<Option<Handle>>, request: Request, next: Next) -> Response {
    let caller = request.extensions().get::<Caller>();
    let Some(machine) = caller.and_then(|caller| caller.machine.as_ref()) else {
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
            tracing::debug!(?machine, path = request.uri().path(), reason, "a machine is refused");
            pages::forbidden(is_grpc(request.headers()), reason)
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
            // What a follower hands on.
            ("/api/v1", true, false),
            ("/metrics", true, false),
        ] {
            assert_eq!(check_service(&master, path).is_ok(), for_masters, "{path}");
            assert_eq!(check_service(&agent, path).is_ok(), for_agents, "{path}");
        }
    }
}
