//! The routes of a master that is waiting for its group: the formation calls and health checks.
//!
//! An introduction is the message in which a master reports its member id, address, version and cluster to another
//! master. A `Founding` is the initial configuration of a new group. Every other call fails with "unavailable" until
//! the group is formed.

use axum::Router;
use axum::extract::Extension;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse as _, Json, Response as Page};
use axum::routing::get;
use proffer_http::guard::is_grpc;
use proffer_proto::api::raft_server::{Raft, RaftServer};
use proffer_proto::raft::{
    Envelope, Founded, Founding, Introduction, JoinAnswer, JoinRequest, SnapshotPiece, StreamEnd,
};
use serde_json::json;
use tokio::sync::oneshot;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};

use super::operator_http::health;
use super::{MasterDescription, client_certificate, raft};
use crate::driver::Handle;
use crate::formation::{Forming, PeerCall};

const NOT_FORMED: &str = "this master is waiting to form or join its group; try again";

#[derive(Debug)]
struct Service(Forming);

#[derive(Debug, Clone)]
struct Context {
    forming: Forming,
    description: MasterDescription,
}

/// Returns the router of a master that has no group yet.
pub fn forming(forming: Forming, description: MasterDescription) -> Router {
    let context = Context {
        forming: forming.clone(),
        description,
    };
    Routes::new(RaftServer::new(Service(forming)))
        .into_axum_router()
        .route("/health", get(health))
        .route("/livez", get(health::live))
        .route("/readyz", get(ready))
        .route("/version", get(version))
        .fallback(unavailable)
        .layer(axum::Extension(context))
        .layer(axum::middleware::from_fn_with_state(
            None::<Handle>,
            client_certificate::guard,
        ))
}

async fn health(Extension(context): Extension<Context>) -> Page {
    let Introduction { member, cluster_id, .. } = context.forming.introduction;
    let body = json!({
        "healthy": false,
        "forming": true,
        "leading": false,
        "leader": null,
        "member": member,
        "cluster_id": cluster_id,
        "address": context.description.advertise,
        "waits_for": *context.forming.blocker_messages.borrow(),
    });
    (StatusCode::SERVICE_UNAVAILABLE, Json(body)).into_response()
}

async fn version(Extension(context): Extension<Context>) -> Page {
    health::version_of(&context.description)
}

async fn ready() -> Page {
    health::not_ready(NOT_FORMED)
}

async fn unavailable(headers: HeaderMap) -> Page {
    let status = Status::unavailable(NOT_FORMED);
    super::error_responses::respond(is_grpc(&headers), status, StatusCode::SERVICE_UNAVAILABLE)
}

#[tonic::async_trait]
impl Raft for Service {
    async fn deliver(&self, _: Request<Streaming<Envelope>>) -> Result<Response<StreamEnd>, Status> {
        Err(Status::unavailable(NOT_FORMED))
    }

    async fn send_snapshot(&self, _: Request<Streaming<SnapshotPiece>>) -> Result<Response<StreamEnd>, Status> {
        Err(Status::unavailable(NOT_FORMED))
    }

    async fn introduce(&self, request: Request<Introduction>) -> Result<Response<Introduction>, Status> {
        let peer = request.into_inner();
        raft::check(&peer)?;
        let Some(peer_calls) = &self.0.peer_calls else {
            return Err(Status::failed_precondition(
                "this master was started with --join, and does not form a group with --peers",
            ));
        };
        // The response does not depend on whether the call is queued.
        let _ = peer_calls.try_send(PeerCall::Introduced(peer));
        Ok(Response::new(self.0.introduction.clone()))
    }

    async fn found(&self, request: Request<Founding>) -> Result<Response<Founded>, Status> {
        let Some(peer_calls) = &self.0.peer_calls else {
            let rejection = "this master was started with --join, and cannot be an initial member".to_owned();
            return Ok(Response::new(Founded {
                refusal: Some(rejection),
            }));
        };
        let (reply, response) = oneshot::channel();
        let founding = request.into_inner();
        let unavailable = |()| Status::unavailable(NOT_FORMED);
        let founded = peer_calls.send(PeerCall::Founded { founding, reply }).await;
        founded.map_err(|_| unavailable(()))?;
        let answer = response.await.map_err(|_| unavailable(()))?;
        Ok(Response::new(answer))
    }

    async fn join(&self, _: Request<JoinRequest>) -> Result<Response<JoinAnswer>, Status> {
        Err(Status::unavailable(NOT_FORMED))
    }
}
