//! The caller of a request: its permissions and its view of the cluster.
//!
//! A `Context` is the state that the operator handlers share, plus the caller of the current request.

use std::convert::Infallible;
use std::sync::Arc;

use axum::extract::FromRequestParts;
use http::request::Parts;
use proffer_http::HttpError;
use proffer_master_core::access::{RequiredPermission, operator_permission};
use proffer_master_core::view::{View, Visibility};
use proffer_proto::internal::shares::Tenant;
use proffer_proto::v1::master::call::Type;

use super::Context;
use crate::team_lanes::TeamLanes;
use crate::transport::authentication;
use crate::view::{PriorityPermit, ReaderPermit, priority_permit, reader_permit};

/// Requests for views share the driver's queue with the calls of operators.
static VIEW_LANES: TeamLanes = TeamLanes::new(256);
static READER_LANES: TeamLanes = TeamLanes::new(1);
static PRIORITY_LANES: TeamLanes = TeamLanes::new(1);

/// Extracts the context with the request's caller.
impl FromRequestParts<Context> for Context {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, state: &Context) -> Result<Self, Infallible> {
        Ok(state.with_caller(authentication::caller(&parts.extensions)))
    }
}

impl Context {
    /// Returns the context for the given caller.
    pub(in crate::transport) fn with_caller(&self, caller: proffer_master_core::Caller) -> Self {
        Context { caller, ..self.clone() }
    }

    /// Checks that the caller may make this type of call. The core checks the calls that name roles, so that its
    /// refusal can name the role too.
    pub(in crate::transport) fn permit(&self, kind: Type) -> Result<(), HttpError> {
        let required = match operator_permission(kind) {
            RequiredPermission::EachRole(_) | RequiredPermission::EachRoleOrOwner(_) => {
                RequiredPermission::Authenticated
            }
            required => required,
        };
        authentication::check(&self.handle, &self.caller, required)
    }

    /// Returns the caller's current visibility filter: the objects that it may list.
    pub(in crate::transport) fn visibility(&self) -> Visibility {
        Visibility::of(&self.handle.access(), &self.caller)
    }

    /// Returns the tenant whose shares the caller uses.
    pub(in crate::transport) fn tenant(&self) -> Tenant {
        self.handle.tenant(&self.caller)
    }

    /// Waits for the reader pool, in the turn of the caller's team.
    pub(in crate::transport) async fn reader_permit(&self) -> ReaderPermit {
        READER_LANES.acquire(self.tenant(), reader_permit()).await
    }

    /// Waits for a job at normal priority, in the turn of the caller's team.
    pub(in crate::transport) async fn priority_permit(&self) -> PriorityPermit {
        PRIORITY_LANES.acquire(self.tenant(), priority_permit()).await
    }

    /// Returns a view of the cluster, filtered for the caller.
    pub(in crate::transport) async fn view(&self) -> Result<Arc<View>, HttpError> {
        let _in_line = VIEW_LANES.enter(self.tenant(), 1).await;
        self.readers.view(self.visibility()).await
    }
}
