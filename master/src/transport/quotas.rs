//! The gRPC `Quotas` service.

use proffer_master_core::{Answer, Caller, QuotaCall};
use proffer_proto::internal::api::quotas_server::Quotas;
use proffer_proto::internal::quota::{ListRequest, ListResponse, UpdateRequest, UpdateResponse};
use tonic::{Request, Response, Status};

use super::{authentication, status};
use crate::driver::{self, Handle};

#[derive(Debug)]
pub(super) struct Service {
    pub(super) handle: Handle,
}

impl Service {
    async fn call(&self, caller: Caller, call: QuotaCall) -> Result<Answer, Status> {
        let call = Box::new(call);
        status::send_checked(&self.handle, |reply| driver::Request::Quotas { caller, call, reply }).await
    }
}

#[tonic::async_trait]
impl Quotas for Service {
    async fn list_task_bounds(&self, request: Request<ListRequest>) -> Result<Response<ListResponse>, Status> {
        let caller = authentication::caller(request.extensions());
        match self.call(caller, QuotaCall::ListTaskBounds).await? {
            Answer::TaskBounds(list) => Ok(Response::new(*list)),
            _ => Err(status::unexpected()),
        }
    }

    async fn update(&self, request: Request<UpdateRequest>) -> Result<Response<UpdateResponse>, Status> {
        let caller = authentication::caller(request.extensions());
        let violations = match self.call(caller, QuotaCall::Update(request.into_inner())).await? {
            Answer::Response(response) => response.update_quota.unwrap_or_default().violations,
            _ => Vec::new(),
        };
        Ok(Response::new(UpdateResponse { violations }))
    }
}
