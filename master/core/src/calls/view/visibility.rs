//! The visibility filter: the part of the cluster that a caller may see.

use std::hash::{Hash, Hasher};

use proffer_proto::access::{Grant, Grants, Right};
use proffer_proto::internal::shares::Tenant;
use proffer_proto::permissions::{ALL, covers};
use proffer_proto::v1::FrameworkInfo;

use crate::allocation::offer_preferences;
use crate::calls::authorization::Permissions;
use crate::state::caller::Caller;
use crate::state::registry::Access;

/// The permissions that determine what a response shows. Callers with equal visibility get equal responses, so one
/// response can serve them all.
#[derive(Debug, Clone, PartialEq)]
pub struct Visibility {
    /// The caller's `list`, `read` and `run` permissions, with sorted roles. Other permissions do not affect
    /// visibility.
    grants: Grants,
    /// The principal whose frameworks are visible in full.
    owner: Option<String>,
}

impl Eq for Visibility {}

impl Hash for Visibility {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.grants.rights, &self.owner).hash(state);
    }
}

/// How much of a task or an executor is visible.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Detail {
    Hidden,
    /// Visible without sensitive fields, such as the container and status messages. This needs only the `list`
    /// permission.
    Redacted,
    Full,
}

impl Visibility {
    /// Returns the visibility of the administrator, and of every caller with the `read` permission for all roles.
    pub fn everything() -> Self {
        Self::new(|_| vec![ALL], None)
    }

    /// Returns the visibility of a caller under its current permissions.
    pub fn of(access: &Access, caller: &Caller) -> Self {
        match Permissions::of(access, caller) {
            permissions if permissions.may_all(Right::Read) => Self::everything(),
            Permissions::Of(principal) => {
                let owner = principal.grants.has(Right::Run).then(|| principal.name.clone());
                Self::new(|right| principal.grants.roles(right).collect(), owner)
            }
            _ => Self::new(|_| Vec::new(), None),
        }
    }

    fn new<'a>(roles: impl Fn(Right) -> Vec<&'a str>, owner: Option<String>) -> Self {
        let grant = |right: Right| Grant {
            right: right.into(),
            roles: sorted(roles(right)),
        };
        let grants = Grants {
            rights: [Right::List, Right::Read, Right::Run].map(grant).into(),
            ..Grants::default()
        };
        Self { grants, owner }
    }

    /// Returns true if nothing is hidden or redacted.
    pub fn is_everything(&self) -> bool {
        self.grants.may_all(Right::Read)
    }

    /// Returns true if every role is visible, though contents may be redacted.
    pub fn lists_all(&self) -> bool {
        self.grants.may_all(Right::List)
    }

    /// Returns true if the caller may see a role's name. That requires the `list` or the `run` permission for the role.
    pub fn knows(&self, role: &str) -> bool {
        self.grants.may_on_workload(Right::List, role)
    }

    /// Returns true if the caller may see the name of a team, or of a principal with a share of its own.
    pub fn knows_tenant(&self, tenant: &Tenant) -> bool {
        match tenant {
            Tenant::Team(role) => self.knows(role),
            Tenant::Principal(name) if self.owner() == Some(name) => true,
            Tenant::Principal(_) | Tenant::System => self.lists_all(),
        }
    }

    pub(super) fn grants(&self) -> &Grants {
        &self.grants
    }

    pub(super) fn owner(&self) -> Option<&str> {
        self.owner.as_deref()
    }

    pub(crate) fn may_list(&self, role: &str) -> bool {
        self.grants.may(Right::List, role)
    }

    pub(super) fn may_run(&self, role: &str) -> bool {
        self.grants.may(Right::Run, role)
    }

    /// Returns true if the caller is a framework's principal, and has the `run` permission for the role. A matching
    /// name is not enough, because the name of a removed principal can be reused.
    pub(super) fn owns(&self, principal: &str, role: &str) -> bool {
        self.owner.as_deref() == Some(principal) && self.grants.may(Right::Run, role)
    }

    /// Returns true if the caller owns a framework in all of its roles.
    pub(super) fn owns_framework(&self, info: &FrameworkInfo) -> bool {
        let may_run = |role: &String| self.grants.may(Right::Run, role);
        self.owner.as_deref() == Some(info.principal()) && offer_preferences::roles_of(info).iter().all(may_run)
    }

    /// Returns how much the caller may see of a role's tasks and executors, in a framework that it does not own.
    pub(super) fn detail(&self, role: &str) -> Detail {
        match (self.grants.may(Right::Read, role), self.may_list(role)) {
            (true, _) => Detail::Full,
            (false, true) => Detail::Redacted,
            (false, false) => Detail::Hidden,
        }
    }

    /// Narrows `subtrees` (roles with their descendants) to the roles for which the caller has the `list` or the `run`
    /// permission.
    pub(super) fn within(&self, subtrees: &[&str]) -> Vec<String> {
        let granted = || self.grants.roles(Right::List).chain(self.grants.roles(Right::Run));
        let fully_visible = subtrees.iter().copied().filter(|subtree| self.knows(subtree));
        let is_partly_visible = |role: &&str| {
            subtrees
                .iter()
                .any(|subtree| covers(subtree, role) && !self.knows(subtree))
        };
        sorted(fully_visible.chain(granted().filter(is_partly_visible)).collect())
    }
}

fn sorted(mut roles: Vec<&str>) -> Vec<String> {
    roles.sort_unstable();
    roles.dedup();
    roles.into_iter().map(str::to_owned).collect()
}
