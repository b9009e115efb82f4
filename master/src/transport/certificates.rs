//! The gRPC `Certificates` service, which certifies the control ports of schedulers.

use std::sync::Arc;
use std::time::SystemTime;

use proffer_identity::Authority;
use proffer_master_core::Caller;
use proffer_master_core::access::{Permissions, WITHOUT_CREDENTIAL};
use proffer_proto::access::Right;
use proffer_proto::internal::api::certificates_server::Certificates;
use proffer_proto::internal::certificates::{IssueRequest, IssueResponse};
use tonic::{Request, Response, Status};

use super::authentication;
use crate::driver::Handle;

#[derive(Debug)]
pub(super) struct Service {
    pub(super) handle: Handle,
    /// `None` if this master has no key.
    pub(super) authority: Option<Arc<Authority>>,
}

#[tonic::async_trait]
impl Certificates for Service {
    async fn issue(&self, request: Request<IssueRequest>) -> Result<Response<IssueResponse>, Status> {
        let text = "this master has no cluster key: generate one with `proffer access key`";
        let authority = self.authority.as_deref();
        let authority = authority.ok_or_else(|| Status::failed_precondition(text))?;
        let caller = authentication::caller(request.extensions());
        let principal = match &caller {
            Caller::Principal(name) => Some(&**name),
            Caller::Administrator => None,
            // Also if authentication is optional, because the certificate would still be valid once it is required.
            Caller::Unknown(_) | Caller::Task(_) => return Err(Status::unauthenticated(WITHOUT_CREDENTIAL)),
        };
        let serves_all = Permissions::of(&self.handle.access(), &caller).may_all(Right::Run);
        let public_key = &request.get_ref().public_key;
        let certificate = authority.certify_scheduler(principal, serves_all, public_key, SystemTime::now());
        let certificate = certificate.map_err(|error| Status::invalid_argument(format!("public_key: {error}")))?;
        let chain = vec![certificate.to_vec(), authority.certificate().to_vec()];
        Ok(Response::new(IssueResponse { chain }))
    }
}
