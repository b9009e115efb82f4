//! Point-in-time snapshots of the registry.
//!
//! A snapshot shares its data with the registry, so taking one is cheap at any size. Encoding is slow, and can happen
//! on another thread while the master continues.

use std::collections::VecDeque;
use std::sync::Arc;

use proffer_proto::registry as wire;
use proffer_proto::v1;

use super::{Access, KeyValueStore, Members, Roles, SharedMap};

/// A point-in-time copy of the registry.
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

impl RegistrySnapshot {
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
            quotas: self.roles.quotas().cloned().collect(),
            weights: self.roles.weights().collect(),
            principals: self.access.principals().cloned().collect(),
            state: self.state.to_wire().collect(),
            ..self.small_fields()
        }
    }

    /// Returns the message in pieces of one entry each, so that it is never in memory as a whole. The concatenated
    /// encodings equal the encoded message.
    pub fn pieces(&self) -> impl Iterator<Item = wire::Registry> {
        let agents = self.agents.values().map(|agent| wire::Registry {
            agents: vec![(**agent).clone()],
            ..wire::Registry::default()
        });
        let frameworks = self.frameworks.values().map(|framework| wire::Registry {
            frameworks: vec![(**framework).clone()],
            ..wire::Registry::default()
        });
        let state = self.state.to_wire().map(|entry| wire::Registry {
            state: vec![entry],
            ..wire::Registry::default()
        });
        let quotas = self.roles.quotas().map(|quota| wire::Registry {
            quotas: vec![quota.clone()],
            ..wire::Registry::default()
        });
        let weights = self.roles.weights().map(|weight| wire::Registry {
            weights: vec![weight],
            ..wire::Registry::default()
        });
        let principals = self.access.principals().map(|principal| wire::Registry {
            principals: vec![principal.clone()],
            ..wire::Registry::default()
        });
        agents
            .chain(frameworks)
            .chain([self.small_fields()])
            .chain(state)
            .chain(quotas)
            .chain(weights)
            .chain(principals)
    }

    /// Removed frameworks, oldest first.
    pub(crate) fn completed(&self) -> impl Iterator<Item = &wire::Completed> {
        self.completed.iter()
    }

    /// The quotas and weights of roles.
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
