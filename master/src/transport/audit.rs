//! The gRPC `Audit` service, through which schedulers report the requests at their control ports.

use proffer_proto::internal::api::audit_server::Audit;
use proffer_proto::internal::security::{ControlRequest, Recorded};
use tonic::{Request, Response, Status};

use crate::driver::audit_events;

#[derive(Debug)]
pub(super) struct Service;

#[tonic::async_trait]
impl Audit for Service {
    async fn record(&self, request: Request<ControlRequest>) -> Result<Response<Recorded>, Status> {
        audit_events::record_control_request(request.into_inner());
        Ok(Response::new(Recorded {}))
    }
}
