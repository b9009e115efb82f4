//! The bytes of the framework state that each team holds.
//!
//! | entry | owner |
//! |---|---|
//! | a secret | the team of its role |
//! | in `framework/ID` | the tenant of the framework's principal |
//! | in another namespace | the tenant of the principal with the most specific grant; without one, [`UNGRANTED`] |
//!
//! The owners follow from the registry alone, so they are the same after a failover, a restore or an upgrade. The leader
//! counts when it first needs to, and again after the owners may have changed.

use std::collections::BTreeMap;

use proffer_proto::access::Right;
use proffer_proto::internal::registry::Change;
use proffer_proto::internal::registry::change::Body;
use proffer_proto::internal::shares::{Tenant, Usage};
use proffer_proto::v1::FrameworkId;
use proffer_proto::{permissions, secrets};

use crate::state::registry::{Applied, OWNED_PREFIX, Registry, cost};

/// The name of the account of the namespaces that no principal is granted by name.
const UNGRANTED: &str = permissions::ALL;

#[derive(Debug, Default)]
pub(super) struct Accounts {
    /// The tenant of each granted namespace.
    granted: BTreeMap<String, Tenant>,
    /// The tenant of each framework's own namespace that has had entries.
    frameworks: BTreeMap<String, Tenant>,
    pub(super) usage: Usage,
}

impl Accounts {
    pub(super) fn count(registry: &Registry) -> Self {
        let mut accounts = Accounts::default();
        let principals = registry.access.principals();
        for principal in principals.filter(|principal| principal.grants.has(Right::Run)) {
            let tenant = Tenant::of_caller(Some(&principal.name), &principal.grants);
            for namespace in &principal.grants.namespaces {
                // A scheduler of all teams keeps its namespace, also if a team is granted it.
                let owner = accounts.granted.entry(namespace.clone()).or_insert(tenant.clone());
                *owner = tenant.clone().min(owner.clone());
            }
        }
        accounts.granted.remove(permissions::ALL);
        let state = &registry.state;
        for namespace in state.namespaces().filter(|namespace| *namespace != secrets::NAMESPACE) {
            let owner = accounts.owner(registry, namespace, "");
            accounts.usage.add(&owner, state.bytes_of(namespace));
        }
        for (name, entry) in state.range(secrets::NAMESPACE, "", None) {
            let owner = accounts.owner(registry, secrets::NAMESPACE, name);
            accounts.usage.add(&owner, cost(secrets::NAMESPACE, name, &entry.value));
        }
        accounts
    }

    /// Returns the tenant that an entry counts towards.
    pub(super) fn owner(&mut self, registry: &Registry, namespace: &str, key: &str) -> Tenant {
        if namespace == secrets::NAMESPACE {
            return secrets::role_of(key).map_or(Tenant::System, Tenant::of_role);
        }
        if let Some(id) = namespace.strip_prefix(OWNED_PREFIX) {
            let Some(framework) = registry.frameworks.get(&FrameworkId::from(id)) else {
                return Tenant::System;
            };
            let owner = registry.access.tenant_of(framework.info.principal());
            self.frameworks.insert(namespace.to_owned(), owner.clone());
            return owner;
        }
        let mut ancestors = std::iter::successors(Some(namespace), |name| Some(name.rsplit_once('/')?.0));
        let granted = ancestors.find_map(|name| self.granted.get(name)).cloned();
        granted.unwrap_or_else(|| Tenant::Principal(UNGRANTED.to_owned()))
    }

    /// Counts an applied change. Returns false if owners may have changed, so that everything must be counted again.
    pub(super) fn update(&mut self, registry: &Registry, change: &Change, applied: &Applied) -> bool {
        let owner = match (&change.body, applied) {
            (Some(Body::WriteState(write)), _) => self.owner(registry, &write.namespace, &write.key),
            (_, Applied::Cleared { namespace, .. }) => self.frameworks.remove(namespace).unwrap_or(Tenant::System),
            (Some(Body::PutFramework(put)), _) => {
                let namespace = put.framework.id.as_ref().map(|id| format!("{OWNED_PREFIX}{id}"));
                let before = namespace.and_then(|namespace| self.frameworks.get(&namespace));
                return before.is_none_or(|before| *before == registry.access.tenant_of(put.framework.principal()));
            }
            (Some(Body::SetPrincipals(_)), _) => return false,
            _ => return true,
        };
        let (before, after) = (self.usage.total(), registry.state.bytes());
        self.usage.add(&owner, after.saturating_sub(before));
        self.usage.release(&owner, before.saturating_sub(after));
        true
    }
}
