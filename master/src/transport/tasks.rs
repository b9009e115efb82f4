//! The gRPC `Tasks` service.

use proffer_proto::internal::api::tasks_server::Tasks;
use proffer_proto::internal::tasks::{Page, Query};
use tonic::{Request, Response, Status};

use super::operator_http::Context;
use super::{authentication, status};

#[derive(Debug)]
pub(super) struct Service {
    pub(super) context: Context,
}

#[tonic::async_trait]
impl Tasks for Service {
    async fn search(&self, request: Request<Query>) -> Result<Response<Page>, Status> {
        let context = self.context.with_caller(authentication::caller(request.extensions()));
        let page = context.search_tasks(request.into_inner()).await;
        page.map(Response::new).map_err(|rejection| match context.is_leader() {
            true => status::from_http_error(&rejection),
            false => status::not_leader(context.handle.leader()),
        })
    }
}
