//! The effective permissions of a caller. An unauthenticated caller (`Caller::Unknown`) has all permissions unless the
//! cluster requires authentication (`Access::is_closed`).

use proffer_proto::access::{Principal, Right};
use proffer_proto::permissions::framework_roles;
pub use proffer_proto::permissions::{ALL, covers};
use proffer_proto::v1::FrameworkInfo;

use crate::state::caller::{Caller, TaskScope};
use crate::state::registry::Access;

/// A caller's current permissions.
#[derive(Debug, Clone, Copy)]
pub enum Permissions<'a> {
    /// All permissions.
    All,
    /// The grants of a principal.
    Of(&'a Principal),
    /// A task's access to part of the framework state.
    Task(&'a TaskScope),
    /// No permissions: the caller is unauthenticated, or its principal was removed.
    None,
}

impl<'a> Permissions<'a> {
    pub fn of(access: &'a Access, caller: &'a Caller) -> Self {
        match caller {
            Caller::Unknown(_) if access.is_closed() => Permissions::None,
            Caller::Unknown(_) | Caller::Administrator => Permissions::All,
            Caller::Principal(name) => access.principal(name).map_or(Permissions::None, Permissions::Of),
            Caller::Task(scope) => Permissions::Task(scope),
        }
    }

    pub fn is_limited(&self) -> bool {
        !matches!(self, Permissions::All)
    }

    /// Returns true if the permission is granted for any role.
    pub fn has(&self, right: Right) -> bool {
        self.satisfies(|principal| principal.grants.has(right))
    }

    /// Returns true if the permission is granted for this role.
    pub fn may(&self, right: Right, role: &str) -> bool {
        self.satisfies(|principal| principal.grants.may(right, role))
    }

    /// Returns true if the permission is granted for every role.
    pub fn may_all(&self, right: Right) -> bool {
        self.satisfies(|principal| principal.grants.may_all(right))
    }

    /// Returns true if the caller is named `principal` and has the `run` permission for some role. A new principal can
    /// reuse a removed one's name, so this is not enough: also check `run` for the role of the owned object.
    pub fn owns(&self, principal: &str) -> bool {
        self.satisfies(|caller| caller.name == principal && caller.grants.has(Right::Run))
    }

    /// Returns true if the caller is the framework's principal and may run in all of its roles.
    pub fn owns_framework(&self, framework: &FrameworkInfo) -> bool {
        self.owns(framework.principal()) && framework_roles(framework).all(|role| self.may(Right::Run, role))
    }

    /// Returns true if the caller has an explicit grant for this state namespace.
    pub fn has_namespace_grant(&self, namespace: &str) -> bool {
        self.satisfies(|principal| {
            let mut granted = principal.grants.namespaces.iter();
            principal.grants.has(Right::Run) && granted.any(|granted| covers(granted, namespace))
        })
    }

    /// Returns true if the caller is unrestricted, or is a principal that meets the condition.
    pub(super) fn satisfies(&self, condition: impl FnOnce(&Principal) -> bool) -> bool {
        match self {
            Permissions::All => true,
            Permissions::Of(principal) => condition(principal),
            Permissions::Task(_) | Permissions::None => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use proffer_proto::access::{Grant, Grants};

    use super::*;

    #[test]
    fn a_permission_applies_only_to_the_roles_it_is_granted_for() {
        let grant = |right: Right, role: &str| Grant {
            right: right.into(),
            roles: vec![role.to_owned()],
        };
        let principal = Principal {
            name: "anna".to_owned(),
            grants: Grants {
                rights: vec![grant(Right::List, "all"), grant(Right::Run, "web")],
                ..Grants::default()
            },
            ..Principal::default()
        };
        let permissions = Permissions::Of(&principal);
        assert!(permissions.may(Right::List, "db") && permissions.may_all(Right::List));
        assert!(
            permissions.may(Right::Run, "web/a")
                && !permissions.may(Right::Run, "db")
                && !permissions.may_all(Right::Run)
        );
        assert!(!permissions.has(Right::Read) && !permissions.may(Right::Read, "web"));
        assert!(permissions.owns("anna") && !permissions.owns("") && !permissions.owns("bert"));
        assert!(!Permissions::None.may(Right::List, "*") && Permissions::All.may(Right::Admin, "*"));
    }
}
