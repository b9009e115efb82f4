//! Quotas and weights of roles.

use proffer_proto::v1::master::response::update_quota::Violation;
use proffer_proto::v1::quota::{QuotaConfig, QuotaStatus};
use proffer_proto::v1::{Role, WeightInfo, master};

use super::{OperatorClient, missing};
use crate::calls::CallError;

impl OperatorClient {
    /// Returns the roles that are used by a framework or configured by an operator.
    pub async fn get_roles(&mut self) -> Result<Vec<Role>, CallError> {
        let response = self.get(master::call::Type::GetRoles).await?;
        Ok(response.get_roles.ok_or_else(|| missing("get_roles"))?.roles)
    }

    /// Returns every role's quota and usage.
    pub async fn get_quota(&mut self) -> Result<QuotaStatus, CallError> {
        let response = self.get(master::call::Type::GetQuota).await?;
        Ok(response.get_quota.ok_or_else(|| missing("get_quota"))?.status)
    }

    /// Atomically replaces the quotas of these roles. A config without guarantees and limits removes the quota. With
    /// `force`, guarantees may exceed the cluster's capacity, and limits may be below current usage. Task bounds stay.
    pub async fn update_quota(&mut self, quota_configs: Vec<QuotaConfig>, force: bool) -> Result<(), CallError> {
        let update = master::call::UpdateQuota {
            force: Some(force),
            quota_configs,
            dry_run: None,
        };
        self.submit(update_quota(update)).await.map(drop)
    }

    /// Returns what [`update_quota`](Self::update_quota) would violate, without changing anything.
    pub async fn check_quota(&mut self, quota_configs: Vec<QuotaConfig>) -> Result<Vec<Violation>, CallError> {
        let update = master::call::UpdateQuota {
            force: None,
            quota_configs,
            dry_run: Some(true),
        };
        let response = self.submit(update_quota(update)).await?;
        Ok(response.update_quota.ok_or_else(|| missing("update_quota"))?.violations)
    }

    /// Returns the configured weights. Other roles have weight 1.
    pub async fn get_weights(&mut self) -> Result<Vec<WeightInfo>, CallError> {
        let response = self.get(master::call::Type::GetWeights).await?;
        Ok(response.get_weights.ok_or_else(|| missing("get_weights"))?.weight_infos)
    }

    /// Atomically sets the weights of roles. A role with weight 2 gets twice the share of a role with weight 1.
    pub async fn update_weights(&mut self, weight_infos: Vec<WeightInfo>) -> Result<(), CallError> {
        let payload = master::call::UpdateWeights { weight_infos };
        self.submit(api_call!(master, UpdateWeights, update_weights, payload))
            .await
            .map(drop)
    }
}

fn update_quota(update: master::call::UpdateQuota) -> master::Call {
    api_call!(master, UpdateQuota, update_quota, update)
}
