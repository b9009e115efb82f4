//! The registry: the state that all masters replicate. It holds agents, frameworks and their failover deadlines, the
//! ids of removed agents and frameworks, the list of masters, quotas and weights, permissions, and framework state (a
//! key-value store for schedulers).
//!
//! Only committed changes modify it, on leaders and followers alike. Two registries that applied the same changes are
//! equal. A change that refers to an unknown object is ignored.

mod access;
mod key_value;
mod members;
mod roles;
mod shared_map;
mod snapshot;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use proffer_proto::internal::registry as wire;
use proffer_proto::internal::registry::change::Body;
use proffer_proto::internal::shares::Tenant;
use proffer_proto::v1;

pub use access::{Access, is_past_retention, spend};
pub(crate) use key_value::{Entry, KeyValueStore, WriteResult, cost};
pub(crate) use members::Members;
pub use members::REMOVED_MEMBERS_MAX;
pub(crate) use roles::Roles;
pub use roles::WEIGHT_DEFAULT;
pub(crate) use shared_map::SharedMap;
pub use snapshot::RegistrySnapshot;

/// The default *level* (format version), for a registry that has not recorded one.
const DEFAULT_LEVEL: u32 = 1;
/// The prefix of a framework's own state namespace. The framework id follows.
pub const OWNED_PREFIX: &str = "framework/";

/// The registry after all applied changes.
#[derive(Debug, Default)]
pub(crate) struct Registry {
    pub(crate) agents: SharedMap<v1::AgentId, Arc<wire::Agent>>,
    pub(crate) frameworks: SharedMap<v1::FrameworkId, Arc<wire::Framework>>,
    /// Removed frameworks, oldest first.
    completed: Arc<VecDeque<wire::Completed>>,
    completed_ids: BTreeSet<v1::FrameworkId>,
    /// Agents that were removed permanently, oldest first.
    gone: Arc<VecDeque<wire::Gone>>,
    gone_ids: BTreeSet<v1::AgentId>,
    pub(crate) members: Members,
    /// The format version, or zero if none is recorded.
    level: u32,
    pub(crate) maintenance: wire::Maintenance,
    pub(crate) roles: Roles,
    pub(crate) access: Arc<Access>,
    pub(crate) state: KeyValueStore,
}

/// The effect of a registry change on the framework state.
#[derive(Debug)]
pub(crate) enum Applied {
    /// The change did not touch the framework state.
    Other,
    WriteResult(WriteResult),
    /// The namespace of the write belongs to a framework that is not registered.
    NoNamespace,
    /// A framework was removed, together with these keys of its namespace.
    Cleared {
        namespace: String,
        keys: Vec<String>,
    },
}

impl Registry {
    /// Restores the registry from a snapshot.
    pub(crate) fn from_wire(snapshot: wire::Registry) -> Self {
        let mut registry = Registry::default();
        for agent in snapshot.agents {
            if let Some(id) = agent.info.id.clone() {
                registry.agents.insert(id, Arc::new(agent));
            }
        }
        for framework in snapshot.frameworks {
            if let Some(id) = framework.info.id.clone() {
                registry.frameworks.insert(id, Arc::new(framework));
            }
        }
        for completed in snapshot.completed_frameworks {
            registry.add_completed(completed);
        }
        for gone in snapshot.gone_agents {
            registry.add_gone(gone);
        }
        registry.members = Members::from_wire(snapshot.members, snapshot.removed_members);
        registry.level = snapshot.level.unwrap_or_default();
        registry.maintenance = snapshot.maintenance.unwrap_or_default();
        registry.roles = Roles::from_wire(snapshot.quotas, snapshot.weights);
        registry.access = Arc::new(Access::from_wire(
            snapshot.access,
            snapshot.principals,
            snapshot.spent_tokens,
            snapshot.revoked_credentials,
        ));
        registry.state = KeyValueStore::from_wire(snapshot.state);
        registry
    }

    /// Returns a cheap point-in-time copy.
    pub(crate) fn snapshot(&self) -> RegistrySnapshot {
        RegistrySnapshot {
            agents: self.agents.clone(),
            frameworks: self.frameworks.clone(),
            completed: self.completed.clone(),
            gone: self.gone.clone(),
            members: self.members.clone(),
            level: (self.level > 0).then_some(self.level),
            state: self.state.clone(),
            roles: self.roles.clone(),
            access: self.access.clone(),
            maintenance: (self.maintenance != wire::Maintenance::default()).then(|| self.maintenance.clone()),
        }
    }

    /// Returns the registry level. Changes from a higher level must not be proposed.
    pub(crate) fn level(&self) -> u32 {
        self.level.max(DEFAULT_LEVEL)
    }

    /// Returns true if a namespace may be used. A framework's own namespace is usable only while it is registered.
    pub(crate) fn is_namespace_usable(&self, namespace: &str) -> bool {
        let owner = namespace.strip_prefix(OWNED_PREFIX);
        owner.is_none_or(|id| self.frameworks.contains_key(&v1::FrameworkId::from(id)))
    }

    pub(crate) fn is_gone(&self, agent: &v1::AgentId) -> bool {
        self.gone_ids.contains(agent)
    }

    pub(crate) fn is_completed(&self, framework: &v1::FrameworkId) -> bool {
        self.completed_ids.contains(framework)
    }

    /// Returns the last `FrameworkInfo` of a removed framework, if it is still retained.
    pub(crate) fn completed_info(&self, framework: &v1::FrameworkId) -> Option<&v1::FrameworkInfo> {
        let mut infos = self.completed.iter().map(|completed| &completed.info);
        infos.rfind(|info| info.id.as_ref() == Some(framework))
    }

    /// Returns the change that evicts the entries beyond the limits, if any.
    pub(crate) fn excess(&self, completed_max: usize, gone_max: usize) -> Option<wire::ForgetCompleted> {
        let completed = self.completed.len().saturating_sub(completed_max);
        let gone = self.gone.len().saturating_sub(gone_max);
        if completed == 0 && gone == 0 {
            return None;
        }
        Some(wire::ForgetCompleted {
            framework_ids: self.completed_to_evict(completed),
            gone_agent_ids: self.gone.iter().take(gone).map(|g| g.agent_id.clone()).collect(),
        })
    }

    /// Chooses `count` removed frameworks, each the oldest of the tenant that has the most.
    fn completed_to_evict(&self, count: usize) -> Vec<v1::FrameworkId> {
        let mut by_tenant: BTreeMap<Tenant, VecDeque<&v1::FrameworkId>> = BTreeMap::new();
        for completed in self.completed.iter() {
            let tenant = self.access.tenant_of(completed.info.principal());
            by_tenant.entry(tenant).or_default().extend(&completed.info.id);
        }
        let oldest = |_| by_tenant.values_mut().max_by_key(|ids| ids.len())?.pop_front().cloned();
        (0..count).filter_map(oldest).collect()
    }

    /// Applies the committed change of the log entry `index`.
    pub(crate) fn apply(&mut self, index: u64, change: &wire::Change) -> Applied {
        match &change.body {
            Some(Body::WriteState(write)) if self.is_namespace_usable(&write.namespace) => {
                return Applied::WriteResult(self.state.write(index, write));
            }
            Some(Body::WriteState(_)) => return Applied::NoNamespace,
            Some(Body::RemoveFramework(remove)) => return self.remove_framework(remove),
            Some(Body::PutMember(put)) => self.members.put(&put.member),
            Some(Body::RemoveMember(remove)) => self.members.remove(remove.id),
            Some(Body::RaiseLevel(raise)) => self.level = self.level.max(raise.level),
            Some(Body::AdmitAgent(admit)) => self.admit_agent(admit),
            Some(Body::UpdateAgent(update)) => {
                let agent = update.agent.id.as_ref().and_then(|id| self.agents.get_mut(id));
                if let Some(agent) = agent.map(Arc::make_mut) {
                    agent.info = update.agent.clone();
                    agent.start = update.start.or(agent.start);
                    if update.credential.is_some() && update.credential != agent.credential {
                        let old = std::mem::replace(&mut agent.credential, update.credential.clone());
                        self.revoke(old);
                    }
                }
            }
            Some(Body::MarkUnreachable(mark)) => {
                self.modify_agent(&mark.agent_id, |agent| agent.unreachable_ms = Some(mark.at_ms))
            }
            Some(Body::MarkReachable(mark)) => self.modify_agent(&mark.agent_id, |agent| agent.unreachable_ms = None),
            Some(Body::SetStanding(set)) => {
                self.modify_agent(&set.agent_id, |agent| agent.standing = Some(set.standing))
            }
            Some(Body::SetLayout(set)) => self.modify_agent(&set.agent_id, |agent| {
                for operation in &mut agent.layout.insert(set.layout.clone()).operations {
                    // A decoded value may be a small slice that keeps a large buffer alive.
                    operation.uuid = Bytes::copy_from_slice(&operation.uuid);
                }
            }),
            Some(Body::SetMaintenance(set)) => self.maintenance = set.maintenance.clone(),
            Some(Body::SetQuotas(set)) => self.roles.set_quotas(&set.quotas),
            Some(Body::SetWeights(set)) => self.roles.set_weights(&set.weights),
            Some(Body::SetAccess(set)) => Arc::make_mut(&mut self.access).set(&set.access),
            Some(Body::SetPrincipals(set)) => Arc::make_mut(&mut self.access).set_principals(set),
            Some(Body::SpendToken(spend)) => Arc::make_mut(&mut self.access).spend(spend),
            Some(Body::RevokeCredential(revoke)) => self.revoke(Some(revoke.credential.clone())),
            Some(Body::MarkGone(mark)) => {
                let agent = self.agents.remove(&mark.agent_id);
                let credential = agent.and_then(|agent| agent.credential.clone());
                self.revoke(credential.filter(|_| !mark.may_return()));
                self.add_gone(wire::Gone {
                    agent_id: mark.agent_id.clone(),
                    at_ms: mark.at_ms,
                });
            }
            Some(Body::RemoveAgent(remove)) => {
                self.agents.remove(&remove.agent_id);
            }
            Some(Body::PutFramework(put)) => self.put_framework(put),
            Some(Body::FrameworkDisconnected(change)) => {
                self.set_deadline(&change.framework_id, Some(change.deadline_ms))
            }
            Some(Body::FrameworkConnected(change)) => self.set_deadline(&change.framework_id, None),
            Some(Body::ForgetCompleted(forget)) => self.evict(forget),
            None => {}
        }
        Applied::Other
    }

    fn modify_agent(&mut self, id: &v1::AgentId, change: impl FnOnce(&mut wire::Agent)) {
        if let Some(agent) = self.agents.get_mut(id) {
            change(Arc::make_mut(agent));
        }
    }

    fn set_deadline(&mut self, id: &v1::FrameworkId, deadline_ms: Option<i64>) {
        if let Some(framework) = self.frameworks.get_mut(id) {
            Arc::make_mut(framework).failover_deadline_ms = deadline_ms;
        }
    }

    /// Revokes a machine's certificate, if it had one.
    fn revoke(&mut self, credential: Option<String>) {
        if let Some(credential) = credential {
            Arc::make_mut(&mut self.access).revoke(&credential);
        }
    }

    /// Removes a framework and its state namespace.
    fn remove_framework(&mut self, remove: &wire::RemoveFramework) -> Applied {
        let Some(framework) = self.frameworks.remove(&remove.framework_id) else {
            return Applied::Other;
        };
        self.add_completed(wire::Completed {
            info: framework.info.clone(),
            removed_ms: remove.at_ms,
        });
        let namespace = format!("{OWNED_PREFIX}{}", remove.framework_id);
        let keys = self.state.clear(&namespace);
        Applied::Cleared { namespace, keys }
    }

    fn admit_agent(&mut self, admit: &wire::AdmitAgent) {
        let Some(id) = admit.agent.id.clone() else { return };
        if self.gone_ids.contains(&id) || self.agents.contains_key(&id) {
            return;
        }
        let agent = wire::Agent {
            info: admit.agent.clone(),
            admitted_ms: admit.at_ms,
            unreachable_ms: None,
            standing: None,
            layout: None,
            credential: admit.credential.clone(),
            start: admit.start,
        };
        self.agents.insert(id, Arc::new(agent));
    }

    /// Adds or updates a framework. It is connected, so its failover deadline is cleared.
    fn put_framework(&mut self, put: &wire::PutFramework) {
        let Some(id) = put.framework.id.clone() else { return };
        if self.completed_ids.contains(&id) {
            return;
        }
        let registered_ms = self
            .frameworks
            .get(&id)
            .map_or(put.at_ms, |existing| existing.registered_ms);
        let framework = wire::Framework {
            info: put.framework.clone(),
            registered_ms,
            failover_deadline_ms: None,
        };
        self.frameworks.insert(id, Arc::new(framework));
    }

    fn add_completed(&mut self, completed: wire::Completed) {
        let Some(id) = completed.info.id.clone() else { return };
        if self.completed_ids.insert(id) {
            Arc::make_mut(&mut self.completed).push_back(completed);
        }
    }

    fn add_gone(&mut self, gone: wire::Gone) {
        if self.gone_ids.insert(gone.agent_id.clone()) {
            Arc::make_mut(&mut self.gone).push_back(gone);
        }
    }

    fn evict(&mut self, forget: &wire::ForgetCompleted) {
        for id in &forget.framework_ids {
            self.completed_ids.remove(id);
        }
        for id in &forget.gone_agent_ids {
            self.gone_ids.remove(id);
        }
        let completed_ids = &self.completed_ids;
        Arc::make_mut(&mut self.completed)
            .retain(|completed| completed.info.id.as_ref().is_some_and(|id| completed_ids.contains(id)));
        let gone_ids = &self.gone_ids;
        Arc::make_mut(&mut self.gone).retain(|gone| gone_ids.contains(&gone.agent_id));
    }
}
