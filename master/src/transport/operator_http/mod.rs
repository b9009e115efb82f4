//! The operators' side of the HTTP port: the v1 operator API, pages for tools, health, and metrics.
//!
//! Questions about the cluster go to the leader: other masters forward them ([`forward`]). Health, metrics and the like
//! are about the master that is asked.

mod agents;
pub(super) mod ask;
mod caller;
mod calls;
pub(super) mod events;
pub(super) mod forward;
mod frameworks;
pub(super) mod health;
mod metrics;
mod openapi;
pub(super) mod own;
mod pages_of_view;
mod query;
mod reads;
mod rendering;
mod resources;
mod roles;
mod routes;
mod state;
mod summary;
mod task_entries;
mod tasks;

use std::sync::Arc;

use axum::Router;
use axum::middleware::from_fn_with_state;

use proffer_master_core::Caller;
use routes::Route;

use super::{About, pages};
use crate::driver::Handle;
use crate::peers::LocalMember;
use crate::view::Readers;

/// What all handlers need.
#[derive(Debug, Clone)]
pub(super) struct Context {
    pub(super) handle: Handle,
    pub(super) me: LocalMember,
    pub(super) about: About,
    pub(super) readers: Readers,
    /// Who makes the request.
    pub(super) caller: Caller,
    figures: Arc<metrics::Latest>,
    explained: Arc<tokio::sync::Mutex<Option<reads::Explained>>>,
}

impl Context {
    pub(super) fn new(handle: Handle, me: LocalMember, about: About) -> Self {
        Self {
            readers: Readers::new(handle.clone()),
            handle,
            me,
            about,
            caller: Caller::default(),
            figures: Arc::default(),
            explained: Arc::default(),
        }
    }

    /// Whether this master leads, as far as it knows.
    pub(super) fn leads(&self) -> bool {
        self.handle.leader().as_deref() == Some(self.me.address.as_str())
    }
}

/// All routes, each also below `/master`, as tools of Mesos expect.
pub(super) fn router(context: Context, forwarding: forward::Forwarding) -> Router {
    let join = |router: Router<Context>, route: Route| router.route(route.path, route.handler);
    let of_cluster = routes::of_cluster().into_iter().fold(Router::new(), join);
    let of_cluster = of_cluster.route_layer(from_fn_with_state(forwarding, forward::to_leader));
    let own = routes::own().into_iter().fold(Router::new(), join);
    let routes = of_cluster.merge(own).method_not_allowed_fallback(pages::wrong_method);
    let routes = routes.with_state(context);
    Router::new().merge(routes.clone()).nest("/master", routes)
}
