//! The routes of a master that has not formed or joined a raft group yet.
//!
//! It serves health checks and two bootstrap calls: `Introduce` (the handshake) and `Found` (the announcement of the
//! initial group configuration). Every other call fails with "unavailable".

use axum::Router;
use axum::extract::Extension;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse as _, Json, Response as HttpResponse};
use axum::routing::get;
use proffer_http::guard::is_grpc;
use proffer_identity::Machine;
use proffer_proto::internal::api::raft_server::{Raft, RaftServer};
use proffer_proto::internal::raft::{
    Envelope, Founded as AnnouncementResponse, Founding as InitialConfig, Introduction as Handshake, JoinAnswer,
    JoinRequest, SnapshotPiece, StreamEnd,
};
use serde_json::json;
use tokio::sync::oneshot;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};

use super::operator_http::health;
use super::{MasterDescription, client_certificate, raft};
use crate::driver::Handle;
use crate::formation::{BootstrapHandle, PeerCall};

const NOT_FORMED: &str = "this master is waiting to form or join its group; try again";

#[derive(Debug)]
struct Service(BootstrapHandle);

#[derive(Debug, Clone)]
struct Context {
    bootstrap: BootstrapHandle,
    description: MasterDescription,
}

/// Returns the router of a master that has no group yet.
pub fn forming(bootstrap: BootstrapHandle, description: MasterDescription) -> Router {
    let context = Context {
        bootstrap: bootstrap.clone(),
        description,
    };
    Routes::new(RaftServer::new(Service(bootstrap)))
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

async fn health(Extension(context): Extension<Context>) -> HttpResponse {
    let Handshake { member, cluster_id, .. } = context.bootstrap.handshake;
    let body = json!({
        "healthy": false,
        "forming": true,
        "leading": false,
        "leader": null,
        "member": member,
        "cluster_id": cluster_id,
        "address": context.description.advertise,
        "waits_for": *context.bootstrap.blocker_messages.borrow(),
    });
    (StatusCode::SERVICE_UNAVAILABLE, Json(body)).into_response()
}

async fn version(Extension(context): Extension<Context>) -> HttpResponse {
    health::version_of(&context.description)
}

async fn ready() -> HttpResponse {
    health::not_ready(NOT_FORMED)
}

async fn unavailable(headers: HeaderMap) -> HttpResponse {
    let status = Status::unavailable(NOT_FORMED);
    super::error_responses::respond(is_grpc(&headers), status, StatusCode::SERVICE_UNAVAILABLE)
}

#[tonic::async_trait]
impl Raft for Service {
    async fn deliver(&self, request: Request<Streaming<Envelope>>) -> Result<Response<StreamEnd>, Status> {
        let has_key = matches!(client_certificate::machine(&request), Some(Machine::Master { .. }));
        if has_key
            && let Some(contacts) = &self.0.group_contacts
            && let Some(envelope) = request.into_inner().message().await?
        {
            // One contact is enough.
            let _ = contacts.try_send(envelope.from_address);
        }
        Err(Status::unavailable(NOT_FORMED))
    }

    async fn send_snapshot(&self, _: Request<Streaming<SnapshotPiece>>) -> Result<Response<StreamEnd>, Status> {
        Err(Status::unavailable(NOT_FORMED))
    }

    async fn introduce(&self, request: Request<Handshake>) -> Result<Response<Handshake>, Status> {
        let peer = request.into_inner();
        raft::check(&peer)?;
        if self.0.group_contacts.is_some() {
            return Err(Status::unavailable(NOT_FORMED));
        }
        let Some(peer_calls) = &self.0.peer_calls else {
            return Err(Status::failed_precondition(
                "this master was started with --join, and does not form a group with --peers",
            ));
        };
        // The response does not depend on whether the call is queued.
        let _ = peer_calls.try_send(PeerCall::Handshake(peer));
        Ok(Response::new(self.0.handshake.clone()))
    }

    async fn found(&self, request: Request<InitialConfig>) -> Result<Response<AnnouncementResponse>, Status> {
        let Some(peer_calls) = &self.0.peer_calls else {
            let rejection = "this master was started with --join, and cannot be an initial member".to_owned();
            return Ok(Response::new(AnnouncementResponse {
                refusal: Some(rejection),
            }));
        };
        let (reply, response) = oneshot::channel();
        let config = request.into_inner();
        let unavailable = |()| Status::unavailable(NOT_FORMED);
        let sent = peer_calls.send(PeerCall::Announcement { config, reply }).await;
        sent.map_err(|_| unavailable(()))?;
        let answer = response.await.map_err(|_| unavailable(()))?;
        Ok(Response::new(answer))
    }

    async fn join(&self, _: Request<JoinRequest>) -> Result<Response<JoinAnswer>, Status> {
        Err(Status::unavailable(NOT_FORMED))
    }
}
