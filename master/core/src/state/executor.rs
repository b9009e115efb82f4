//! What is known of an executor.

use std::collections::BTreeMap;

use proffer_proto::resources::Resources;
use proffer_proto::v1;

use crate::state::slots::FrameworkRoleSlot;

/// An executor on an agent.
#[derive(Debug, Clone)]
pub(crate) struct Executor {
    /// With its framework's id, and its resources allocated to a role.
    pub(crate) info: v1::ExecutorInfo,
    /// Whose share its resources count in; none where its framework is removed.
    pub(crate) framework_role: Option<FrameworkRoleSlot>,
    pub(crate) role: String,
    /// Without allocation role.
    pub(crate) resources: Resources,
}

/// The executors on one agent.
pub(crate) type Executors = BTreeMap<Key, Executor>;

/// Names an executor on an agent.
pub(crate) type Key = (v1::FrameworkId, v1::ExecutorId);
