//! The gRPC `Joining` service, through which machines join with a token.
//!
//! A joining agent gets a certificate, and a joining master gets the cluster key. "Spending" a limited-use token
//! commits a registry change that counts one use.

use std::sync::Arc;
use std::time::SystemTime;

use proffer_identity::Authority;
use proffer_proto::access::{JoinAnswer, JoinRequest};
use proffer_proto::api::joining_server::Joining;
use tonic::{Request, Response, Status};

use super::client_certificate::Caller;
use super::status;
use crate::access::join::{JoinError, admit};
use crate::driver::{self, Handle, SpendError};

#[derive(Debug)]
pub(super) struct Service {
    handle: Handle,
    /// `None` without a cluster key, in which case no token is valid.
    authority: Option<Arc<Authority>>,
}

impl Service {
    pub(super) fn new(handle: Handle, authority: Option<Arc<Authority>>) -> Self {
        Self { handle, authority }
    }
}

#[tonic::async_trait]
impl Joining for Service {
    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinAnswer>, Status> {
        let caller = request.extensions().get::<Caller>().cloned();
        let Some(authority) = &self.authority else {
            return Err(Status::failed_precondition(
                "this cluster has no key, so machines join without a token",
            ));
        };
        if !caller.as_ref().is_some_and(|caller| caller.is_encrypted) {
            return Err(Status::failed_precondition("join tokens are accepted only over TLS"));
        }
        let address = caller.map(|caller| caller.address);
        let admission =
            admit(authority, request.get_ref(), SystemTime::now()).map_err(|rejection| refused(&rejection))?;
        let is_valid = match admission.spend {
            // The use is counted in the replicated registry, so that two masters cannot both admit a machine for a
            // token's last use.
            Some(spend) => {
                let spent = status::send(&self.handle, |reply| driver::Request::SpendToken { spend, reply }).await?;
                spent.map_err(|problem| match problem {
                    SpendError::NotLeading => status::not_leader(self.handle.leader()),
                    SpendError::Level => Status::failed_precondition(problem.to_string()),
                })?
            }
            None => self.handle.access().spent(&admission.token).is_none(),
        };
        if !is_valid {
            return Err(refused(&JoinError::Spent));
        }
        let kind = if admission.answer.cluster_key.is_some() {
            "master"
        } else {
            "agent"
        };
        tracing::info!(?address, kind, "machine joined with a token");
        Ok(Response::new(admission.answer))
    }
}

fn refused(rejection: &JoinError) -> Status {
    match rejection {
        JoinError::Unreadable(_) | JoinError::PublicKey(_) => Status::invalid_argument(rejection.to_string()),
        JoinError::Token(_) | JoinError::Ended(_) | JoinError::Spent => Status::unauthenticated(rejection.to_string()),
    }
}
