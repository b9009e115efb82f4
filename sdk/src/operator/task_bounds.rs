//! Task bounds: the limits on each single task of a role.

use std::collections::BTreeMap;

use proffer_proto::internal::api::quotas_client::QuotasClient;
use proffer_proto::internal::quota as wire;
use proffer_proto::v1::master::call::UpdateQuota;
use proffer_proto::v1::master::response::update_quota::Violation;
use tonic::{Code, Response};

use super::OperatorClient;
use crate::calls::CallError;
use crate::leader_connection::Connection;

const OLDER_MASTER: &str = "task bounds need masters of version 0.1.3 or later";

/// The bounds that are set for a role. They also apply to its descendants. Disk and memory are in MiB.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
#[non_exhaustive]
pub struct TaskBounds {
    /// The sandbox limit of a task without `disk`. 0 refuses such tasks.
    pub disk_default: Option<f64>,
    /// The most `disk` of one task or executor, without persistent volumes.
    pub disk_max: Option<f64>,
    /// The ceiling for a task's CPU limit. A limit that equals the request is always allowed.
    pub cpus_limit_max: Option<f64>,
    /// The same for its memory limit.
    pub mem_limit_max: Option<f64>,
}

/// The result of [`OperatorClient::get_task_bounds`].
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct TaskBoundsList {
    /// The bounds of the roles that the caller may list, and of their ancestors.
    pub by_role: BTreeMap<String, TaskBounds>,
    /// The reason why the caller cannot change them, if any: a missing permission, or an older master.
    pub read_only_reason: Option<String>,
}

impl OperatorClient {
    /// Returns the task bounds of roles.
    pub async fn get_task_bounds(&mut self) -> Result<TaskBoundsList, CallError> {
        let attempt = |connection: Connection| async move {
            let mut client = QuotasClient::new(connection.channel.clone());
            let list = async move {
                match client.list_task_bounds(wire::ListRequest {}).await {
                    Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(wire::ListResponse {
                        task_bounds: Vec::new(),
                        read_only_reason: Some(OLDER_MASTER.to_owned()),
                    })),
                    result => result,
                }
            };
            connection.attempt(connection.response_timeout, list).await
        };
        let (list, address) = self.leader.call(self.timeout, attempt).await?;
        self.address = Some(address);
        Ok(TaskBoundsList {
            by_role: list.task_bounds.into_iter().map(from_wire).collect(),
            read_only_reason: list.read_only_reason,
        })
    }

    /// Atomically replaces the task bounds of these roles, and applies `quotas`, which may name no role. Empty bounds
    /// remove those of the role. It needs the permission `manage` for all roles. A dry run returns its violations.
    pub async fn update_task_bounds(
        &mut self,
        by_role: BTreeMap<String, TaskBounds>,
        quotas: UpdateQuota,
    ) -> Result<Vec<Violation>, CallError> {
        let request = wire::UpdateRequest {
            update_quota: Some(quotas),
            task_bounds: by_role.into_iter().map(to_wire).collect(),
        };
        let attempt = |connection: Connection| {
            let (mut client, request) = (QuotasClient::new(connection.channel.clone()), request.clone());
            let update = async move {
                match client.update(request).await {
                    Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(None)),
                    result => result.map(|response| response.map(Some)),
                }
            };
            async move { connection.attempt(connection.response_timeout, update).await }
        };
        let (response, address) = self.leader.call(self.timeout, attempt).await?;
        self.address = Some(address);
        let response = response.ok_or_else(|| CallError::Rejected(OLDER_MASTER.to_owned()))?;
        Ok(response.violations)
    }
}

fn from_wire(bounds: wire::TaskBounds) -> (String, TaskBounds) {
    let converted = TaskBounds {
        disk_default: bounds.disk_default,
        disk_max: bounds.disk_max,
        cpus_limit_max: bounds.cpus_limit_max,
        mem_limit_max: bounds.mem_limit_max,
    };
    (bounds.role, converted)
}

fn to_wire((role, bounds): (String, TaskBounds)) -> wire::TaskBounds {
    wire::TaskBounds {
        role,
        disk_default: bounds.disk_default,
        disk_max: bounds.disk_max,
        cpus_limit_max: bounds.cpus_limit_max,
        mem_limit_max: bounds.mem_limit_max,
    }
}
