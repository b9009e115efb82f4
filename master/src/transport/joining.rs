//! The gRPC `Joining` service, through which new agents and masters join the cluster with a join token.
//!
//! A joining agent gets a certificate, and a joining master gets the cluster key. "Spending" a limited-use token
//! commits a registry change that counts one use.

use std::sync::Arc;
use std::time::SystemTime;

use proffer_identity::Authority;
use proffer_proto::access::{JoinAnswer, JoinRequest};
use proffer_proto::api::joining_server::Joining;
use tonic::{Request, Response, Status};

use super::client_certificate::Peer;
use super::status;
use crate::access::join::{JoinError, admit};
use crate::driver::{self, Handle, SpendError};

#[derive(Debug)]
pub(super) struct Service {
    pub(super) handle: Handle,
    /// `None` without a cluster key, in which case no token is valid.
    pub(super) authority: Option<Arc<Authority>>,
}

#[tonic::async_trait]
impl Joining for Service {
    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinAnswer>, Status> {
        let peer = request.extensions().get::<Peer>().cloned();
        let Some(authority) = &self.authority else {
            return Err(Status::failed_precondition(
                "this cluster has no key, so machines join without a token",
            ));
        };
        if !peer.as_ref().is_some_and(|peer| peer.is_encrypted) {
            return Err(Status::failed_precondition("join tokens are accepted only over TLS"));
        }
        let address = peer.map(|peer| peer.address);
        let admission =
            admit(authority, request.get_ref(), SystemTime::now()).map_err(|rejection| to_status(&rejection))?;
        let is_valid = match admission.spend {
            // The use is counted in the replicated registry, so that two masters cannot both admit a machine for a
            // token's last use.
            Some(spend) => {
                let spent = status::send(&self.handle, |reply| driver::Request::SpendToken { spend, reply }).await?;
                spent.map_err(|problem| match problem {
                    SpendError::NotLeader => status::not_leader(self.handle.leader()),
                    SpendError::Level => Status::failed_precondition(problem.to_string()),
                })?
            }
            None => self.handle.access().spent(&admission.token).is_none(),
        };
        if !is_valid {
            return Err(to_status(&JoinError::Spent));
        }
        let kind = if admission.response.cluster_key.is_some() {
            "master"
        } else {
            "agent"
        };
        tracing::info!(?address, kind, "machine joined with a token");
        Ok(Response::new(admission.response))
    }
}

fn to_status(rejection: &JoinError) -> Status {
    match rejection {
        JoinError::Malformed(_) | JoinError::PublicKey(_) => Status::invalid_argument(rejection.to_string()),
        JoinError::Token(_) | JoinError::Expired(_) | JoinError::Spent => {
            Status::unauthenticated(rejection.to_string())
        }
    }
}
