//! Parses the quota calls: UPDATE_QUOTA, and the deprecated SET_QUOTA and REMOVE_QUOTA.

use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::Rejection;
use proffer_proto::internal::registry as wire;
use proffer_proto::resources::{Resources, Scalar};
use proffer_proto::v1::master::call::UpdateQuota;
use proffer_proto::v1::quota::{QuotaConfig, QuotaRequest};
use proffer_proto::v1::value;

use super::{check_role, check_role_once};
use crate::allocation::quota::usage;
use crate::state::effect::Answer;
use crate::state::registry::Roles;

/// Resources that come only in whole units.
const INTEGER_RESOURCES: [&str; 2] = ["ports", "gpus"];

/// A quota update from any of the calls.
#[derive(Debug, Default)]
pub(crate) struct QuotaUpdate {
    pub(super) requested: Vec<RequestedQuota>,
    /// The new task bounds by role. Other roles keep theirs.
    pub(super) task_bounds: BTreeMap<String, Option<wire::TaskBounds>>,
    pub(super) force: bool,
    pub(super) dry_run: bool,
    /// For the deprecated calls: whether the role must already have a quota.
    presence: Option<Presence>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Presence {
    /// The role must not have a quota yet.
    Absent,
    Present,
}

/// The requested quota of one role, and its field path in the call.
#[derive(Debug)]
pub(super) struct RequestedQuota {
    pub(super) path: String,
    pub(super) quota: wire::Quota,
}

/// UPDATE_QUOTA: replaces the guarantees and limits of each role that is named.
pub(crate) fn parse_update_quota(call: &UpdateQuota) -> Result<super::RoleUpdate, Rejection> {
    if call.quota_configs.is_empty() {
        let rejection = Rejection::new("quota_configs", "is empty", "the quota of one role or more");
        return Err(rejection.within("update_quota"));
    }
    parse_configs(call).map(super::RoleUpdate::Quota)
}

pub(super) fn parse_configs(call: &UpdateQuota) -> Result<QuotaUpdate, Rejection> {
    let mut seen = BTreeSet::new();
    let mut requested = Vec::new();
    for (index, config) in call.quota_configs.iter().enumerate() {
        let path = format!("update_quota.quota_configs[{index}]");
        let quota = parse_config(config, &mut seen).map_err(|rejection| rejection.within(&path))?;
        requested.push(RequestedQuota { path, quota });
    }
    Ok(QuotaUpdate {
        requested,
        force: call.force(),
        dry_run: call.dry_run(),
        ..QuotaUpdate::default()
    })
}

fn parse_config<'a>(config: &'a QuotaConfig, seen: &mut BTreeSet<&'a str>) -> Result<wire::Quota, Rejection> {
    check_role_once(&config.role, seen)?;
    let mut guarantees = parse_amounts(&config.guarantees).map_err(|rejection| rejection.within("guarantees"))?;
    guarantees.retain(|_, amount| *amount > 0);
    Ok(wire::Quota {
        role: config.role.clone(),
        guarantees,
        limits: parse_amounts(&config.limits).map_err(|rejection| rejection.within("limits"))?,
        task_bounds: None,
    })
}

fn parse_amounts(map: &BTreeMap<String, value::Scalar>) -> Result<BTreeMap<String, u64>, Rejection> {
    let parse_entry = |(name, amount): (&String, &value::Scalar)| {
        let field = |rejection: Rejection| rejection.within(format!("[{name:?}].value"));
        if name.is_empty() {
            return Err(field(Rejection::new(
                "",
                "has an empty resource name",
                "names such as cpus",
            )));
        }
        let scalar = Scalar::from_f64(amount.value).map_err(field)?;
        if INTEGER_RESOURCES.contains(&name.as_str()) && !scalar.thousandths().is_multiple_of(1000) {
            let accepted = format!("a whole number of {name}");
            return Err(field(Rejection::new("", format!("is {scalar}"), accepted)));
        }
        Ok((name.clone(), scalar.thousandths()))
    };
    map.iter().map(parse_entry).collect()
}

/// SET_QUOTA: sets a guarantee and an equal limit for a role that has no quota yet.
pub(crate) fn parse_set_quota(request: &QuotaRequest) -> Result<super::RoleUpdate, Rejection> {
    let path = "set_quota.quota_request".to_owned();
    let quota = parse_request(request).map_err(|rejection| rejection.within(&path))?;
    Ok(super::RoleUpdate::Quota(QuotaUpdate {
        requested: vec![RequestedQuota { path, quota }],
        force: request.force(),
        presence: Some(Presence::Absent),
        ..QuotaUpdate::default()
    }))
}

fn parse_request(request: &QuotaRequest) -> Result<wire::Quota, Rejection> {
    let Some(role) = &request.role else {
        return Err(Rejection::missing("role"));
    };
    check_role(role)?;
    let resources = Resources::from_wire(&request.guarantee).map_err(|rejection| rejection.within("guarantee"))?;
    let mut guarantees = BTreeMap::new();
    for entry in &resources {
        let plain = usage::is_plain(entry) && entry.key().disk().is_none();
        let amount = entry.scalar().filter(|_| plain);
        let Some(amount) = amount else {
            let problem = format!("contains {}, which is not a plain scalar", entry.name());
            let accepted = "unreserved scalars; use UPDATE_QUOTA to give ports and sets as counts";
            return Err(Rejection::new("guarantee", problem, accepted));
        };
        guarantees.insert(entry.name().to_owned(), amount.thousandths());
    }
    if guarantees.is_empty() {
        return Err(Rejection::new("guarantee", "is empty", "one resource or more"));
    }
    Ok(wire::Quota {
        role: role.clone(),
        limits: guarantees.clone(),
        guarantees,
        task_bounds: None,
    })
}

/// REMOVE_QUOTA: removes an existing quota.
pub(crate) fn parse_remove_quota(role: &str) -> Result<super::RoleUpdate, Rejection> {
    check_role(role).map_err(|rejection| rejection.within("remove_quota"))?;
    let quota = wire::Quota {
        role: role.to_owned(),
        ..wire::Quota::default()
    };
    Ok(super::RoleUpdate::Quota(QuotaUpdate {
        requested: vec![RequestedQuota {
            path: "remove_quota".to_owned(),
            quota,
        }],
        presence: Some(Presence::Present),
        ..QuotaUpdate::default()
    }))
}

impl QuotaUpdate {
    /// Merges the update into the current records, and returns those that change.
    pub(super) fn changed_records(self, roles: &Roles) -> Vec<wire::Quota> {
        let current = |role: &str| {
            roles.record(role).cloned().unwrap_or_else(|| wire::Quota {
                role: role.to_owned(),
                ..wire::Quota::default()
            })
        };
        let mut task_bounds = self.task_bounds;
        let mut records = Vec::new();
        for RequestedQuota { mut quota, .. } in self.requested {
            let requested = task_bounds.remove(&quota.role);
            quota.task_bounds = requested.unwrap_or_else(|| current(&quota.role).task_bounds);
            records.push(quota);
        }
        records.extend(task_bounds.into_iter().map(|(role, task_bounds)| wire::Quota {
            task_bounds,
            ..current(&role)
        }));
        records.retain(|record| *record != current(&record.role));
        records
    }

    /// Checks the precondition of the deprecated calls.
    pub(super) fn check_presence(&self, roles: &Roles) -> Result<(), Answer> {
        for RequestedQuota { path, quota } in &self.requested {
            let exists = roles.quota(&quota.role).is_some();
            let (problem, accepted) = match self.presence {
                Some(Presence::Absent) if exists => {
                    ("has quota already", "a role without quota; UPDATE_QUOTA changes one")
                }
                Some(Presence::Present) if !exists => ("has no quota", "a role with quota; GET_QUOTA lists them"),
                _ => continue,
            };
            let problem = format!("is {:?}, which {problem}", quota.role);
            let rejection = Rejection::new(format!("{path}.role"), problem, accepted);
            return Err(Answer::Rejected(rejection));
        }
        Ok(())
    }
}
