//! The caller of a scheduler's HTTP API, and the permission checks that handlers make.

use std::convert::Infallible;
use std::sync::{Arc, OnceLock};

use axum::extract::FromRequestParts;
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use http::request::Parts;
use proffer_proto::access::{Grants, Right};
use proffer_proto::internal::security::AuditObject;
use proffer_proto::permissions::refusal;
use proffer_proto::v1::scheduler::event::Ask;

use crate::http_api::error_response;

/// The placeholder for contents that a caller may not [read](Caller::reads_in).
pub const HIDDEN: &str = "hidden";

/// The caller of a request to a scheduler. Handlers take it as an extractor or read it from the request's extensions.
///
/// For most schedulers, the masters or the scheduler's own HTTP port (the control port) have already checked the
/// request against the framework's roles. A [shared](crate::Framework::shared) scheduler receives requests from callers
/// of any role, and must check the role of each workload itself.
///
/// If the cluster does not require authentication, a caller without a credential is
/// [`unrestricted`](Caller::unrestricted). If it does, such a caller reaches only the paths that the scheduler has
/// opened to everyone. There the caller may list every role and do nothing else.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Caller {
    pub(crate) name: Option<String>,
    pub(crate) grants: Grants,
    /// True if the caller may see the contents of every workload that the request can affect.
    pub(crate) reads: bool,
    pub(crate) changed: ChangedObject,
}

/// The object that a request changes. The clones of a caller share it, and it is no part of the caller's identity.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChangedObject(Arc<OnceLock<AuditObject>>);

impl ChangedObject {
    pub(crate) fn get(&self) -> Option<&AuditObject> {
        self.0.get()
    }
}

impl PartialEq for ChangedObject {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

// `Eq` holds, because `Grants` contains no floating-point number.
impl Eq for Caller {}

/// The caller of a path that needs no credential. Because of this wrapper, a handler that looks up the request
/// extension [`Caller`] directly finds no caller. The axum extractor unwraps it.
#[derive(Clone, Debug)]
#[cfg_attr(not(feature = "program"), allow(dead_code))]
pub(crate) struct AtOpenPath(pub(crate) Caller);

/// The role and the Unix user of a service or a job, with the defaults filled in.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RunAs {
    /// The role.
    pub role: String,
    /// The user to store with the workload. `None`: the framework's user, or the image's.
    pub user: Option<String>,
}

/// A permission that the caller lacks. As a response it has the status 403.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Forbidden(String);

impl Caller {
    /// Creates a named caller with the given permissions.
    pub fn new(name: impl Into<String>, grants: Grants) -> Self {
        Self {
            name: Some(name.into()),
            reads: grants.may_all(Right::Read) || grants.may_all(Right::Run),
            grants,
            changed: ChangedObject::default(),
        }
    }

    /// Builds the caller from an `Ask`, the event that carries an already authorized HTTP request to a scheduler.
    pub(crate) fn from_request_event(ask: &Ask) -> Self {
        let mut grants = Grants::read_from(ask);
        // The event repeats a role for each permission that implies `list`, so remove the duplicates.
        for grant in &mut grants.rights {
            grant.roles.sort();
            grant.roles.dedup();
        }
        Self {
            name: ask.caller.clone(),
            grants,
            reads: ask.reads(),
            changed: ChangedObject::default(),
        }
    }

    /// Creates a caller with every permission, like the administrator.
    pub fn unrestricted() -> Self {
        Self {
            name: None,
            grants: Grants::unrestricted(),
            reads: true,
            changed: ChangedObject::default(),
        }
    }

    /// Returns the caller's name, or `None` for the administrator and for unauthenticated callers.
    pub fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    /// Returns the party whose [share](crate::Publisher::report_share) of a limit the caller's requests use: its team,
    /// or the principal itself if it has no single team. It is empty for administrators and unnamed callers.
    pub fn tenant(&self) -> String {
        proffer_proto::internal::shares::Tenant::of_caller(self.name(), &self.grants).name()
    }

    /// Returns true if the caller may list a role's workloads. If not, respond as if they did not exist.
    pub fn lists_in(&self, role: &str) -> bool {
        self.grants.may_on_workload(Right::List, role)
    }

    /// Returns true if the caller may see the environment, output and other contents of a role's workloads.
    pub fn reads_in(&self, role: &str) -> bool {
        self.grants.may_on_workload(Right::Read, role)
    }

    /// Returns true if the caller may create, change and remove workloads in a role.
    pub fn runs_in(&self, role: &str) -> bool {
        self.grants.may(Right::Run, role)
    }

    /// Returns true if the caller may see the environment, output and other contents of workloads in every role that
    /// the request can affect.
    pub fn reads(&self) -> bool {
        self.reads
    }

    /// Checks that the caller has a permission for a role. Pass [`ALL`](proffer_proto::permissions::ALL) to
    /// require it for every role.
    pub fn require(&self, right: Right, role: &str) -> Result<(), Forbidden> {
        match self.grants.may_on_workload(right, role) {
            true => Ok(()),
            false => Err(Forbidden(refusal(self.display_name(), right, Some(role)))),
        }
    }

    /// Returns the role for a new workload that specifies none: the caller's only role, or else the scheduler's.
    pub fn default_role<'a>(&'a self, scheduler_default: &'a str) -> &'a str {
        self.grants.only_role().unwrap_or(scheduler_default)
    }

    /// Checks that the caller may run a workload in a role and as a Unix user, by the rule that the masters apply to tasks.
    ///
    /// `scheduler_default` is the framework's user, which a workload inherits if it names none. It is `None` for a workload with
    /// an image, whose users are not those of the host.
    pub fn run_as(&self, role: &str, user: Option<&str>, scheduler_default: Option<&str>) -> Result<RunAs, Forbidden> {
        self.require(Right::Run, role)?;
        let default = match scheduler_default {
            Some(inherited) => {
                let checked = self.grants.check_user(self.display_name(), user, inherited);
                checked.map_err(|rejection| Forbidden(rejection.to_string()))?
            }
            None => None,
        };
        Ok(RunAs {
            role: role.to_owned(),
            user: default.or(user).map(str::to_owned),
        })
    }

    /// Names the workload that this request changes, for the masters' audit log. Only the first call counts.
    pub fn record_change(&self, name: &str, role: &str) {
        self.changed.0.get_or_init(|| AuditObject {
            name: name.to_owned(),
            role: role.to_owned(),
        });
    }

    fn display_name(&self) -> &str {
        self.name().unwrap_or("an unauthenticated caller")
    }
}

impl<S: Sync> FromRequestParts<S> for Caller {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        let at_open_path = parts.extensions.get().map(|AtOpenPath(caller)| caller);
        let caller = parts.extensions.get().or(at_open_path);
        Ok(caller.cloned().unwrap_or_else(Self::unrestricted))
    }
}

impl IntoResponse for Forbidden {
    fn into_response(self) -> Response {
        error_response(StatusCode::FORBIDDEN, &self.0)
    }
}
