//! The gRPC `Keys` service for cluster key rotation.
//!
//! An operator calls `Rotate` on the leader, the leader calls `Stage` on the other masters, clients wait in `Next` for
//! the new pin, and agents call `Renew` for a new certificate. A pin is the fingerprint by which clients recognize a
//! cluster key.

use std::sync::Arc;

use proffer_identity::{Authority, Machine};
use proffer_proto::access::{AwaitKey, Done, JoinAnswer, KeyRotated, NextKey, RenewCertificate, RotateKey, StageKey};
use proffer_proto::api::keys_server::Keys;
use tonic::{Request, Response, Status};

use super::client_certificate::machine;
use super::status;
use crate::access::key_rotation::{Rotation, RotationError};
use crate::driver::{Handle, audit_events};

#[derive(Debug)]
pub(super) struct Service {
    pub(super) handle: Handle,
    /// `None` if this master has no key.
    pub(super) rotation: Option<Arc<Rotation>>,
}

impl Service {
    fn rotation(&self) -> Result<&Arc<Rotation>, Status> {
        let text = "this master has no cluster key: generate one with `proffer access key`";
        self.rotation.as_ref().ok_or_else(|| Status::failed_precondition(text))
    }

    fn to_status(&self, error: &RotationError) -> Status {
        match error {
            RotationError::NotLeader => status::not_leader(self.handle.leader()),
            RotationError::PublicKey(_) => Status::invalid_argument(error.to_string()),
            _ => Status::failed_precondition(error.to_string()),
        }
    }
}

#[tonic::async_trait]
impl Keys for Service {
    async fn rotate(&self, _: Request<RotateKey>) -> Result<Response<KeyRotated>, Status> {
        audit_events::record_call_name("ROTATE_KEY");
        let rotation = Arc::clone(self.rotation()?);
        // Spawned, so that the rotation continues if the caller disconnects.
        let result = tokio::spawn(async move { rotation.rotate().await }).await;
        let result = result.map_err(|_| status::stopping())?;
        result.map(Response::new).map_err(|error| self.to_status(&error))
    }

    async fn next(&self, request: Request<AwaitKey>) -> Result<Response<NextKey>, Status> {
        let known = request.get_ref().known.as_ref().and_then(|known| known.parse().ok());
        tokio::select! {
            biased;
            pin = self.rotation()?.next_pin(known) => Ok(Response::new(NextKey { pin: pin.to_string() })),
            () = self.handle.stopped() => Err(status::stopping()),
        }
    }

    /// Stages the next cluster key on this master. Like `renew`, this call requires a certificate even if
    /// authentication is optional.
    async fn stage(&self, request: Request<StageKey>) -> Result<Response<Done>, Status> {
        if !matches!(machine(&request), Some(Machine::Master { .. })) {
            return Err(Status::permission_denied("this call requires a master certificate"));
        }
        let next = request.get_ref().cluster_key.as_deref().map(Authority::from_pem);
        let next = next.transpose();
        let next = next.map_err(|error| Status::invalid_argument(format!("cluster_key: {error}")))?;
        let staged = self.rotation()?.stage(next).await;
        staged.map_err(|error| self.to_status(&error))?;
        Ok(Response::new(Done {}))
    }

    async fn renew(&self, request: Request<RenewCertificate>) -> Result<Response<JoinAnswer>, Status> {
        let Some(Machine::Agent { credential }) = machine(&request) else {
            return Err(Status::permission_denied("this call requires an agent certificate"));
        };
        let renewed = self.rotation()?.renew(credential, &request.get_ref().public_key);
        renewed.map(Response::new).map_err(|error| self.to_status(&error))
    }
}
