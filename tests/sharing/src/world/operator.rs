//! The operator's calls.

use std::collections::BTreeMap;

use proffer_master_core::{Caller, Input, RequestId};
use proffer_proto::v1::master::{Call, call};
use proffer_proto::v1::{self, quota::QuotaConfig};

use super::Context;

pub(super) fn configure_roles(context: &mut Context<'_>) {
    let roles = &context.scenario.roles;
    if roles.is_empty() {
        return;
    }
    let weights = roles.iter().map(|(role, settings)| v1::WeightInfo {
        role: Some(role.clone()),
        weight: f64::from(settings.weight),
    });
    let update_weights = Some(call::UpdateWeights {
        weight_infos: weights.collect(),
    });
    send(context, call::Type::UpdateWeights, |call| {
        call.update_weights = update_weights;
    });
    let amounts = |cpus: Option<u32>| -> BTreeMap<String, v1::value::Scalar> {
        let entry = |cpus: u32| ("cpus".to_owned(), v1::value::Scalar { value: cpus.into() });
        cpus.map(entry).into_iter().collect()
    };
    let quotas = roles.iter().map(|(role, settings)| QuotaConfig {
        role: role.clone(),
        guarantees: amounts(Some(settings.guarantee).filter(|cpus| *cpus > 0)),
        limits: amounts(settings.limit),
    });
    let update_quota = Some(call::UpdateQuota {
        force: Some(true),
        quota_configs: quotas.collect(),
        dry_run: None,
    });
    send(context, call::Type::UpdateQuota, |call| {
        call.update_quota = update_quota
    });
}

pub(super) fn mark_gone(context: &mut Context<'_>, agent_id: v1::AgentId) {
    send(context, call::Type::MarkAgentGone, |call| {
        call.mark_agent_gone = Some(call::MarkAgentGone { agent_id });
    });
}

fn send(context: &mut Context<'_>, kind: call::Type, fill: impl FnOnce(&mut Call)) {
    let mut call = Box::new(Call {
        r#type: Some(kind.into()),
        ..Call::default()
    });
    fill(&mut call);
    let (request, caller) = (RequestId(context.next_id()), Caller::default());
    context.inputs.push_back(Input::Operator { request, caller, call });
}
