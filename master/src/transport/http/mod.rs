//! The Mesos-compatible scheduler API over HTTP: JSON or protobuf calls, and RecordIO event streams.
//!
//! Existing clients cannot be changed, so input is parsed leniently and output matches Mesos exactly.

mod connection_closer;
mod event_stream;
mod legacy_resources;
mod responses;
mod scheduler;
mod subscriptions;

use std::sync::Arc;

use axum::Router;
use axum::routing::any;

pub(super) use connection_closer::ConnectionCloser;

use crate::driver::Handle;
use proffer_http::internal::stream_queue::QueueLimits;
use subscriptions::Subscriptions;

/// The API's paths. libmesos uses the second one: it prefixes the path with the name of the master's process.
const PATHS: [&str; 2] = ["/api/v1/scheduler", "/master/api/v1/scheduler"];

/// The handlers' shared state.
#[derive(Debug, Clone)]
struct Api {
    handle: Handle,
    /// This master's advertised address.
    address: Arc<str>,
    limits: QueueLimits,
    subscriptions: Subscriptions,
    /// The principals that get only the fields of Mesos in JSON.
    strict_json: Arc<[String]>,
}

/// Returns the routes of the scheduler API.
pub(super) fn router(handle: Handle, address: String, limits: QueueLimits, strict_json: Arc<[String]>) -> Router {
    let api = Api {
        handle,
        address: address.into(),
        limits: subscriptions::limits(limits),
        subscriptions: Subscriptions::default(),
        strict_json,
    };
    let routes = PATHS
        .into_iter()
        .fold(Router::new(), |router, path| router.route(path, any(scheduler::call)));
    let self_checked = axum::middleware::map_request(async |request: axum::extract::Request| {
        super::revocation::mark_self_checked(request.extensions());
        request
    });
    routes.route_layer(self_checked).with_state(api)
}
