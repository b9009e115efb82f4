//! Authorization of HTTP requests to a scheduler. The masters use it before they forward a request, and the scheduler
//! uses it for requests that arrive directly at its own port.
//!
//! The protocol calls a workload, such as a service or a job, a `Subject`; the word never means the caller. A scheduler
//! publishes each of its workloads to the masters, with the workload's role and URL path.

use super::{ALL, Scope, is_shared, refusal};
use crate::access::{Grants, Right};
use crate::roles;
use crate::v1::FrameworkInfo;
use crate::v1::framework_info::capability::Type as Capability;
use crate::v1::scheduler::Subject;
use crate::v1::scheduler::event::Ask;

/// The name under which the masters report the administrator. No principal can have it.
pub const ADMINISTRATOR: &str = "the administrator";

/// The scheduler that a request is for.
#[derive(Clone, Copy, Debug)]
pub struct Recipient<'a> {
    /// Its `FrameworkInfo`.
    pub framework: &'a FrameworkInfo,
    /// The roles that the scheduler serves: those for which its principal has the permission `run`.
    pub served: &'a [&'a str],
    /// The role of the workload that the request's path refers to, if any. See [`subject_role`].
    pub subject_role: Option<&'a str>,
}

/// The reason that a request is not forwarded to a scheduler.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NotForwarded {
    /// The caller may not list the scheduler.
    Hidden,
    /// The caller lacks a permission, which the message names.
    Forbidden(String),
}

/// The roles of a framework: `roles` with the capability MULTI_ROLE, else the deprecated `role`.
pub fn framework_roles(framework: &FrameworkInfo) -> impl Iterator<Item = &str> {
    let mut capabilities = framework.capabilities.iter();
    let is_multi_role = capabilities.any(|capability| capability.r#type == Some(Capability::MultiRole as i32));
    #[allow(deprecated)]
    let legacy_role = (!is_multi_role).then(|| framework.role.as_deref().unwrap_or(roles::ANY));
    let multi_roles = framework.roles.iter().filter(move |_| is_multi_role);
    multi_roles.map(String::as_str).chain(legacy_role)
}

/// Returns the role of the published workload whose path is the longest prefix of `path`.
pub fn subject_role<'a>(subjects: impl Iterator<Item = &'a Subject>, path: &str) -> Option<&'a str> {
    let path = path.split('?').next().unwrap_or_default();
    let matching = subjects.filter(|subject| {
        let rest = path.strip_prefix(subject.path());
        !subject.path().is_empty() && rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    });
    matching.max_by_key(|subject| subject.path().len())?.role.as_deref()
}

impl Grants {
    /// Authorizes an HTTP request to a scheduler; `self` is the caller's permissions, and `caller` is its name, or
    /// `None` for the administrator. Nothing is sent. The result is an `Ask`, the scheduler event that carries an HTTP
    /// request, with the caller's name and permissions. Its field `reads` is true if the caller may see workload
    /// contents, such as environments.
    ///
    /// A [shared](super::SHARED_LABEL) scheduler accepts a request if the caller has the permission for any role that
    /// the scheduler serves. For any other scheduler, the caller needs the permission for the role of the request's
    /// workload. If the request refers to no workload, the caller needs it for each role of the framework.
    ///
    /// # Errors
    /// The caller lacks the method's permission: `list` for GET and HEAD, otherwise `run`.
    pub fn forward(&self, caller: Option<&str>, method: &str, recipient: Recipient<'_>) -> Result<Ask, NotForwarded> {
        let is_shared = is_shared(recipient.framework);
        let mut roles: Vec<&str> = match recipient.subject_role {
            _ if is_shared => Vec::new(),
            Some(role) if self.may_on_workload(Right::List, role) => vec![role],
            // If the caller may not list the workload, respond as for a path without a workload, so that its existence
            // stays hidden.
            hidden => framework_roles(recipient.framework).chain(hidden).collect(),
        };
        if roles.is_empty() {
            roles.extend(recipient.served);
        }
        roles.sort_unstable();
        let scope = match roles.is_empty() {
            true => Scope::Roles(&[ALL]),
            false if is_shared => Scope::Shared(&roles),
            false => Scope::Roles(&roles),
        };
        self.admit(method, scope).map_err(|denied| match denied.is_hidden {
            true => NotForwarded::Hidden,
            false => NotForwarded::Forbidden(refusal(caller.unwrap_or_default(), denied.right, Some(denied.role))),
        })?;
        let (Scope::Roles(affected_roles) | Scope::Shared(affected_roles)) = scope;
        let mut ask = Ask {
            caller: caller.map(str::to_owned),
            reads: Some(
                affected_roles
                    .iter()
                    .all(|role| self.may_on_workload(Right::Read, role)),
            ),
            ..Ask::default()
        };
        self.write_to(&mut ask);
        Ok(ask)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_belongs_to_the_innermost_subject() {
        let subject = |path: &str, role: &str| Subject {
            path: Some(path.to_owned()),
            role: Some(role.to_owned()),
            ..Subject::default()
        };
        let subjects = [subject("/v1/a", "web"), subject("/v1/a/b", "db"), subject("", "x")];
        for (path, role) in [
            ("/v1/a", Some("web")),
            ("/v1/a?version=3", Some("web")),
            ("/v1/a/scale", Some("web")),
            ("/v1/a/b/scale", Some("db")),
            ("/v1/a2", None),
            ("/v1", None),
        ] {
            assert_eq!(subject_role(subjects.iter(), path), role, "{path}");
        }
    }
}
