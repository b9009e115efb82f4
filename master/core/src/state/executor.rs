//! The leader's record of an executor.

use std::collections::BTreeMap;

use proffer_proto::resources::Resources;
use proffer_proto::v1;

use crate::state::slots::FrameworkRoleSlot;

#[derive(Debug, Clone)]
pub(crate) struct Executor {
    /// The executor's description, with the framework id and each resource's `allocation_info` filled in.
    pub(crate) info: v1::ExecutorInfo,
    /// The framework role whose allocation includes this executor. `None` if the framework was removed.
    pub(crate) framework_role: Option<FrameworkRoleSlot>,
    pub(crate) role: String,
    /// The executor's resources, with `allocation_info` removed.
    pub(crate) resources: Resources,
}

pub(crate) type Executors = BTreeMap<Key, Executor>;

pub(crate) type Key = (v1::FrameworkId, v1::ExecutorId);
