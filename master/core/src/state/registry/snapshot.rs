//! Point-in-time snapshots of the registry.
//!
//! A snapshot shares its data with the registry, so taking one is cheap at any size. Encoding is slow, and can happen
//! on another thread while the master continues.

use std::collections::VecDeque;
use std::sync::Arc;

use proffer_proto::internal::registry as wire;
use proffer_proto::v1;

use super::{Access, KeyValueStore, Members, Roles, SharedMap};

#[derive(Debug, Clone)]
pub struct RegistrySnapshot {
    pub(super) agents: SharedMap<v1::AgentId, Arc<wire::Agent>>,
    pub(super) frameworks: SharedMap<v1::FrameworkId, Arc<wire::Framework>>,
    pub(super) completed: Arc<VecDeque<wire::Completed>>,
    pub(super) gone: Arc<VecDeque<wire::Gone>>,
    pub(super) members: Members,
    pub(super) level: Option<u32>,
    pub(super) state: KeyValueStore,
    pub(super) roles: Roles,
    pub(super) maintenance: Option<wire::Maintenance>,
    pub(super) access: Arc<Access>,
}

/// Wraps each entry in a message of its own.
fn split<T>(entries: impl Iterator<Item = T>, add: fn(&mut wire::Registry, T)) -> impl Iterator<Item = wire::Registry> {
    entries.map(move |entry| {
        let mut piece = wire::Registry::default();
        add(&mut piece, entry);
        piece
    })
}

impl RegistrySnapshot {
    pub(crate) fn has_secret(&self, name: &str) -> bool {
        self.state.get(proffer_proto::secrets::NAMESPACE, name).is_some()
    }

    /// Returns the id of an agent's certificate, if it has one.
    pub(crate) fn credential(&self, agent: &v1::AgentId) -> Option<&str> {
        self.agents.get(agent)?.credential.as_deref()
    }

    pub fn to_wire(&self) -> wire::Registry {
        wire::Registry {
            agents: self.agents.values().map(|agent| (**agent).clone()).collect(),
            frameworks: self
                .frameworks
                .values()
                .map(|framework| (**framework).clone())
                .collect(),
            quotas: self.roles.records().cloned().collect(),
            weights: self.roles.weights().collect(),
            principals: self.access.principals().cloned().collect(),
            state: self.state.to_wire().collect(),
            ..self.small_fields()
        }
    }

    /// Returns the registry as many small protobuf messages, so that it is never in memory as one message.
    /// Concatenating their encodings gives the encoding of the whole registry.
    pub fn pieces(&self) -> impl Iterator<Item = wire::Registry> {
        let agents = split(self.agents.values(), |piece, agent| {
            piece.agents.push((**agent).clone())
        });
        let frameworks = self.frameworks.values().map(|framework| (**framework).clone());
        let frameworks = split(frameworks, |piece, framework| piece.frameworks.push(framework));
        let state = split(self.state.to_wire(), |piece, entry| piece.state.push(entry));
        let quotas = split(self.roles.records(), |piece, quota| piece.quotas.push(quota.clone()));
        let weights = split(self.roles.weights(), |piece, weight| piece.weights.push(weight));
        let principals = self.access.principals().cloned();
        let principals = split(principals, |piece, principal| piece.principals.push(principal));
        let head = agents.chain(frameworks).chain([self.small_fields()]);
        head.chain(state).chain(quotas).chain(weights).chain(principals)
    }

    /// Removed frameworks, oldest first.
    pub(crate) fn completed(&self) -> impl Iterator<Item = &wire::Completed> {
        self.completed.iter()
    }

    pub(crate) fn roles(&self) -> &Roles {
        &self.roles
    }

    /// Returns the maintenance schedule and the machines that are down.
    pub(crate) fn maintenance(&self) -> wire::Maintenance {
        self.maintenance.clone().unwrap_or_default()
    }

    /// Returns the approximate encoded size of the framework state.
    pub fn state_bytes(&self) -> u64 {
        self.state.bytes()
    }

    /// Returns the fields that are always small.
    fn small_fields(&self) -> wire::Registry {
        wire::Registry {
            completed_frameworks: self.completed.iter().cloned().collect(),
            gone_agents: self.gone.iter().cloned().collect(),
            members: self.members.present().values().cloned().collect(),
            removed_members: self.members.removed().iter().copied().collect(),
            level: self.level,
            maintenance: self.maintenance.clone(),
            access: self.access.to_wire(),
            spent_tokens: self.access.all_spent().cloned().collect(),
            revoked_credentials: self.access.all_revoked().cloned().collect(),
            ..wire::Registry::default()
        }
    }
}
