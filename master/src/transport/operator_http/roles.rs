//! The Mesos-compatible `/roles` endpoint.

use std::collections::BTreeMap;

use axum::response::{IntoResponse as _, Json};
use proffer_proto::v1::master::call::Type;
use proffer_proto::v1::value::Scalar;
use serde_json::{Value, json};

use super::Context;
use super::query::PageResult;
use super::resources::ResourceTotals;

pub(super) async fn page(context: Context) -> PageResult {
    let roles = context.get(Type::GetRoles).await?.get_roles.unwrap_or_default();
    let quotas = context.get(Type::GetQuota).await?.get_quota.unwrap_or_default();
    let quotas: BTreeMap<&str, Value> = quotas
        .status
        .configs
        .iter()
        .map(|config| {
            let quota = json!({
                "role": config.role,
                "guarantee": amounts(&config.guarantees),
                "limit": amounts(&config.limits),
            });
            (config.role.as_str(), quota)
        })
        .collect();
    let role = |role: &proffer_proto::v1::Role| {
        let frameworks: Vec<&str> = role.frameworks.iter().map(|id| id.value.as_str()).collect();
        let mut role_json = json!({
            "name": role.name,
            "weight": role.weight,
            "resources": ResourceTotals(&role.resources),
            "frameworks": frameworks,
        });
        if let Some(quota) = quotas.get(role.name.as_str()) {
            role_json["quota"] = quota.clone();
        }
        role_json
    };
    let roles: Vec<Value> = roles.roles.iter().map(role).collect();
    Ok(Json(json!({ "roles": roles })).into_response())
}

fn amounts(amounts: &BTreeMap<String, Scalar>) -> BTreeMap<&str, f64> {
    amounts
        .iter()
        .map(|(name, amount)| (name.as_str(), amount.value))
        .collect()
}
