//! Shared storage for `AgentInfo`.

use std::ops::Deref;
use std::sync::Arc;

use proffer_proto::internal::registry as wire;
use proffer_proto::v1;

use crate::state::step::Step;

/// An `AgentInfo` that shares its memory with the registry's copy if they are equal.
#[derive(Debug, Clone, Default)]
pub(crate) struct SharedAgentInfo(Arc<wire::Agent>);

impl SharedAgentInfo {
    pub(crate) fn new(step: &Step<'_>, info: v1::AgentInfo) -> Self {
        let stored = info.id.as_ref().and_then(|id| step.registry.agents.get(id));
        if let Some(stored) = stored.filter(|stored| stored.info == info) {
            return Self(stored.clone());
        }
        Self(Arc::new(wire::Agent {
            info,
            ..wire::Agent::default()
        }))
    }
}

impl Deref for SharedAgentInfo {
    type Target = v1::AgentInfo;

    fn deref(&self) -> &v1::AgentInfo {
        &self.0.info
    }
}

impl From<Arc<wire::Agent>> for SharedAgentInfo {
    fn from(agent: Arc<wire::Agent>) -> Self {
        Self(agent)
    }
}
