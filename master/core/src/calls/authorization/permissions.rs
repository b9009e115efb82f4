//! What the grants of a caller allow.

use proffer_proto::access::{Principal, Right};
use proffer_proto::permissions::framework_roles;
pub use proffer_proto::permissions::{ALL, covers};
use proffer_proto::v1::FrameworkInfo;

use crate::state::caller::{Caller, TaskScope};
use crate::state::registry::Access;

/// What a caller may do at this moment.
#[derive(Debug, Clone, Copy)]
pub enum Permissions<'a> {
    /// Everything.
    All,
    /// What the principal's grants say.
    Of(&'a Principal),
    /// What a task needs of the state of its framework.
    Task(&'a TaskScope),
    /// Nothing: it is a stranger, or was removed.
    None,
}

impl<'a> Permissions<'a> {
    /// Of this caller.
    pub fn of(access: &'a Access, caller: &'a Caller) -> Self {
        match caller {
            Caller::Unknown(_) if access.is_closed() => Permissions::None,
            Caller::Unknown(_) | Caller::Administrator => Permissions::All,
            Caller::Principal(name) => access.principal(name).map_or(Permissions::None, Permissions::Of),
            Caller::Task(scope) => Permissions::Task(scope),
        }
    }

    /// Whether there is anything that it may not do.
    pub fn is_limited(&self) -> bool {
        !matches!(self, Permissions::All)
    }

    /// Whether the right is granted at all.
    pub fn has(&self, right: Right) -> bool {
        match self {
            Permissions::All => true,
            Permissions::Of(principal) => principal.grants.has(right),
            Permissions::Task(_) | Permissions::None => false,
        }
    }

    /// Whether the right is granted for the role.
    pub fn may(&self, right: Right, role: &str) -> bool {
        match self {
            Permissions::All => true,
            Permissions::Of(principal) => principal.grants.may(right, role),
            Permissions::Task(_) | Permissions::None => false,
        }
    }

    /// Whether the right is granted for every role.
    pub fn may_all(&self, right: Right) -> bool {
        match self {
            Permissions::All => true,
            Permissions::Of(principal) => principal.grants.may_all(right),
            Permissions::Task(_) | Permissions::None => false,
        }
    }

    /// Whether a framework's principal has the caller's name. The name may have belonged to another principal before, so the
    /// caller also needs `run` for the role concerned.
    pub fn owns(&self, principal: &str) -> bool {
        match self {
            Permissions::All => true,
            Permissions::Of(own) => own.name == principal && self.has(Right::Run),
            Permissions::Task(_) | Permissions::None => false,
        }
    }

    /// Whether the framework has the caller's name as its principal, and only roles in which the caller may run.
    pub fn owns_framework(&self, framework: &FrameworkInfo) -> bool {
        self.owns(framework.principal()) && framework_roles(framework).all(|role| self.may(Right::Run, role))
    }

    /// Whether it may use a namespace that belongs to no framework, beside what a right for every role allows.
    pub fn keeps_state_in(&self, namespace: &str) -> bool {
        match self {
            Permissions::All => true,
            Permissions::Of(principal) => {
                let mut granted = principal.grants.namespaces.iter();
                self.has(Right::Run) && granted.any(|granted| covers(granted, namespace))
            }
            Permissions::Task(_) | Permissions::None => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use proffer_proto::access::{Grant, Grants};

    use super::*;

    #[test]
    fn a_right_is_that_of_its_own_roles() {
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
        let powers = Permissions::Of(&principal);
        assert!(powers.may(Right::List, "db") && powers.may_all(Right::List));
        assert!(powers.may(Right::Run, "web/a") && !powers.may(Right::Run, "db") && !powers.may_all(Right::Run));
        assert!(!powers.has(Right::Read) && !powers.may(Right::Read, "web"));
        assert!(powers.owns("anna") && !powers.owns("") && !powers.owns("bert"));
        assert!(!Permissions::None.may(Right::List, "*") && Permissions::All.may(Right::Admin, "*"));
    }
}
