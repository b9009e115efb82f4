//! The leader's record of an executor.

use std::collections::BTreeMap;

use proffer_proto::resources::Resources;
use proffer_proto::v1;

use crate::state::slots::FrameworkRoleSlot;

#[derive(Debug, Clone)]
pub(crate) struct Executor {
    /// Includes the framework id, and resources with an allocation role.
    pub(crate) info: v1::ExecutorInfo,
    /// The framework role that is charged. `None` if the framework was removed.
    pub(crate) framework_role: Option<FrameworkRoleSlot>,
    pub(crate) role: String,
    /// The resources, without an allocation role.
    pub(crate) resources: Resources,
}

pub(crate) type Executors = BTreeMap<Key, Executor>;

pub(crate) type Key = (v1::FrameworkId, v1::ExecutorId);
