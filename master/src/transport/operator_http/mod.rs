//! The operator's HTTP endpoints: the v1 operator API, the Mesos-compatible JSON endpoints, health and metrics.
//!
//! Followers forward requests about the cluster to the leader ([`forward`]). Health and metrics describe the master
//! that receives the request.

mod agents;
mod caller;
mod calls;
mod configuration;
pub(super) mod core_requests;
pub(super) mod events;
mod findings;
pub(super) mod forward;
mod frameworks;
pub(super) mod health;
pub(super) mod local_calls;
mod metrics;
pub(super) mod model_source;
mod openapi;
mod query;
mod reads;
mod resources;
mod responses;
mod roles;
mod routes;
mod schedulers;
mod state;
mod streamed_json;
mod summary;
mod task_json;
mod task_search;
mod task_search_page;
mod tasks;

use std::sync::Arc;

use axum::Router;
use axum::middleware::from_fn_with_state;
use axum::routing::any;

use proffer_master_core::Caller;
use routes::Route;

use super::agent_history::AgentHistories;
use super::{MasterDescription, error_responses, membership};
use crate::access::key_rotation::Rotation;
use crate::driver::Handle;
use crate::peers::LocalMember;
use crate::view::Readers;

/// The handlers' shared state.
#[derive(Debug, Clone)]
pub(super) struct Context {
    pub(super) handle: Handle,
    pub(super) me: LocalMember,
    pub(super) description: MasterDescription,
    pub(super) readers: Readers,
    pub(super) histories: Arc<AgentHistories>,
    pub(super) membership: membership::Service,
    /// `None` if this master has no key.
    rotation: Option<Arc<Rotation>>,
    /// The request's caller.
    pub(super) caller: Caller,
    master_metrics: Arc<metrics::Cache>,
    explain_cache: Arc<tokio::sync::Mutex<Option<reads::CachedExplanation>>>,
}

impl Context {
    pub(super) fn new(
        handle: Handle,
        me: LocalMember,
        description: MasterDescription,
        rotation: Option<Arc<Rotation>>,
    ) -> Self {
        Self {
            readers: Readers::new(handle.clone()),
            membership: membership::Service::start(handle.clone(), &me.address),
            rotation,
            handle,
            me,
            description,
            histories: Arc::default(),
            caller: Caller::default(),
            master_metrics: Arc::default(),
            explain_cache: Arc::default(),
        }
    }

    /// Returns true if this master believes that it is the leader.
    pub(super) fn is_leader(&self) -> bool {
        self.handle.leader().as_deref() == Some(self.me.address.as_str())
    }
}

/// Returns the paths of all routes.
pub(super) fn paths() -> impl Iterator<Item = &'static str> {
    let routes = routes::forwarded().into_iter().chain(routes::local());
    routes.map(|route| route.path)
}

/// Returns all routes. Those of Mesos are also served under `/master`, as Mesos tools expect.
pub(super) fn router(context: Context, forwarding: forward::Forwarding) -> Router {
    let add_route = |router: Router<Context>, route: Route| router.route(route.path, route.handler);
    let forwarded = routes::forwarded().into_iter().fold(Router::new(), add_route);
    let to_leader = from_fn_with_state(forwarding, forward::to_leader);
    let forwarded = forwarded.route_layer(to_leader.clone());
    let schedulers = Router::new().route("/schedulers/{framework}/{*path}", any(schedulers::proxy));
    let schedulers = schedulers.route_layer(to_leader).with_state(context.clone());
    let local = routes::local().into_iter().fold(Router::new(), add_route);
    let routes = forwarded
        .merge(local)
        .method_not_allowed_fallback(error_responses::wrong_method);
    let routes = routes.with_state(context);
    schedulers.merge(routes.clone()).nest("/master", routes)
}
