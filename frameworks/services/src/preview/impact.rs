//! The impact of a service change on other workloads: quota usage, and preemption of revocable tasks.
//!
//! A revocable task runs on idle resources of another role. The masters' API calls such an allocation a *loan*, and the
//! idle resources its *backing*.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use proffer_proto::v1::Resource;
use proffer_proto::v1::master::response::get_agents::Agent;
use proffer_proto::v1::master::response::get_loans;
use proffer_proto::v1::quota::QuotaStatus;
use proffer_sdk::offers::TaskShape;
use proffer_sdk::wait_reason::free_offer;

use super::{PlannedStart, by_id};
pub use proffer_control_api::services::{Preemption, QuotaUse};

/// Returns the effect of additional instances on the quotas of a role and its ancestors. `shape` is the resources of
/// one instance.
pub(super) fn quota(status: &QuotaStatus, role: &str, shape: &TaskShape, instances: usize) -> Vec<QuotaUse> {
    let is_role_or_ancestor =
        |name: &str| role == name || role.strip_prefix(name).is_some_and(|rest| rest.starts_with('/'));
    let mut uses = Vec::new();
    for config in status.configs.iter().filter(|config| is_role_or_ancestor(&config.role)) {
        let usage = status.usage.iter().find(|usage| usage.role == config.role);
        for (resource, amount) in amounts(shape) {
            let amount_in = |map: &BTreeMap<String, proffer_proto::v1::value::Scalar>| {
                map.get(&resource).map(|scalar| scalar.value)
            };
            let (guarantee, limit) = (amount_in(&config.guarantees), amount_in(&config.limits));
            if guarantee.is_none() && limit.is_none() {
                continue;
            }
            let used = usage.and_then(|usage| amount_in(&usage.allocated)).unwrap_or_default();
            let additional = amount * instances as f64;
            uses.push(QuotaUse {
                role: config.role.clone(),
                guarantee,
                limit,
                used,
                additional,
                beyond_limit: limit.is_some_and(|limit| used + additional > limit + 1e-6),
                resource,
            });
        }
    }
    uses
}

/// The agents on which the new instances fit only by preemption.
pub(super) fn preemptions(
    loans: &[get_loans::Agent],
    agents: &[Agent],
    role: &str,
    shape: &TaskShape,
    starts: &[PlannedStart],
) -> Vec<Preemption> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for start in starts {
        *counts.entry(&start.agent_id).or_default() += 1;
    }
    let (agents, mut preemptions) = (by_id(agents), Vec::new());
    for agent_loans in loans {
        let agent_id = agent_loans.agent_id.value.as_str();
        let count = counts.get(agent_id).copied().unwrap_or_default();
        let Some(offer) = agents
            .get(agent_id)
            .filter(|_| count > 0)
            .and_then(|agent| free_offer(agent, role))
        else {
            continue;
        };
        let (available, backing) = (scalar_totals(&offer.resources), scalar_totals(&agent_loans.backing));
        let amount_in =
            |scalar_totals: &BTreeMap<String, f64>, name: &str| scalar_totals.get(name).copied().unwrap_or_default();
        let needs_preemption = |(name, amount): (String, f64)| {
            amount * count as f64 > amount_in(&available, &name) - amount_in(&backing, &name) + 1e-6
                && amount_in(&backing, &name) > 0.0
        };
        if amounts(shape).into_iter().any(needs_preemption) {
            let tasks = agent_loans
                .loans
                .iter()
                .filter_map(|loan| Some(loan.task_id.as_ref()?.value.clone()));
            preemptions.push(Preemption {
                agent_id: agent_id.to_owned(),
                host: agent_loans.hostname.clone(),
                tasks: tasks.collect(),
            });
        }
    }
    preemptions
}

fn amounts(shape: &TaskShape) -> Vec<(String, f64)> {
    let ports = shape.ports.len() as f64;
    let scalars = shape.scalars.iter().map(|(name, amount)| (name.clone(), *amount));
    scalars
        .chain((ports > 0.0).then(|| ("ports".to_owned(), ports)))
        .collect()
}

pub(super) fn ports(resources: &[Resource]) -> impl Iterator<Item = RangeInclusive<u16>> {
    let ranges = resources.iter().filter(|resource| resource.name == "ports");
    let ranges = ranges
        .filter_map(|resource| resource.ranges.as_ref())
        .flat_map(|ranges| &ranges.range);
    let port = |number: u64| u16::try_from(number).unwrap_or(u16::MAX);
    ranges.map(move |range| port(range.begin)..=port(range.end))
}

pub(super) fn scalar_totals(resources: &[Resource]) -> BTreeMap<String, f64> {
    let mut scalar_totals = BTreeMap::new();
    for resource in resources {
        if let Some(scalar) = &resource.scalar {
            *scalar_totals.entry(resource.name.clone()).or_default() += scalar.value;
        }
    }
    scalar_totals
}

#[cfg(test)]
mod tests {
    use proffer_proto::v1::master::response::get_loans::Loan;
    use proffer_proto::v1::quota::{QuotaConfig, QuotaUsage};
    use proffer_proto::v1::{AgentInfo, value::Scalar};
    use proffer_sdk::operations::scalar;

    use super::*;

    fn map(amounts: &[(&str, f64)]) -> BTreeMap<String, Scalar> {
        let amounts = amounts.iter();
        amounts
            .map(|(name, value)| ((*name).to_owned(), Scalar { value: *value }))
            .collect()
    }

    #[test]
    fn exceeded_quotas_of_the_role_and_its_ancestors_are_reported() {
        let config = |role: &str, limits: &[(&str, f64)]| QuotaConfig {
            role: role.to_owned(),
            limits: map(limits),
            ..QuotaConfig::default()
        };
        let status = QuotaStatus {
            configs: vec![
                config("eng", &[("cpus", 4.0), ("ports", 9.0)]),
                config("eng/web", &[("mem", 1024.0)]),
                config("engine", &[("cpus", 1.0)]),
            ],
            usage: vec![QuotaUsage {
                role: "eng".to_owned(),
                allocated: map(&[("cpus", 2.0)]),
                ..QuotaUsage::default()
            }],
            ..QuotaStatus::default()
        };
        let shape = TaskShape::default().cpus(1.0).mem(64.0).any_ports(1);
        let uses = quota(&status, "eng/web", &shape, 3);
        let short: Vec<_> = uses
            .iter()
            .map(|one| {
                (
                    one.role.as_str(),
                    one.resource.as_str(),
                    one.used,
                    one.additional,
                    one.beyond_limit,
                )
            })
            .collect();
        let expected = [
            ("eng", "cpus", 2.0, 3.0, true),
            ("eng", "ports", 0.0, 3.0, false),
            ("eng/web", "mem", 0.0, 192.0, false),
        ];
        assert_eq!(short, expected);
    }

    #[test]
    fn revocable_resources_are_preempted_only_without_free_capacity() {
        let agent = Agent {
            agent_info: AgentInfo {
                id: Some("a1".into()),
                ..Default::default()
            },
            active: true,
            total_resources: vec![scalar("cpus", 4.0), scalar("mem", 1024.0)],
            ..Default::default()
        };
        let loans = [get_loans::Agent {
            agent_id: "a1".into(),
            hostname: "h1".to_owned(),
            backing: vec![scalar("cpus", 2.0)],
            loans: vec![Loan {
                task_id: Some("batch".into()),
                ..Loan::default()
            }],
            ..Default::default()
        }];
        let start = |index| PlannedStart {
            index,
            agent_id: "a1".to_owned(),
            host: "h1".to_owned(),
        };
        let shape = TaskShape::default().cpus(1.0).mem(64.0);
        let amount_in =
            |starts: &[PlannedStart]| preemptions(&loans, std::slice::from_ref(&agent), "*", &shape, starts);
        assert!(amount_in(&[start(0), start(1)]).is_empty());
        let recalled = amount_in(&[start(0), start(1), start(2)]);
        assert_eq!(
            (recalled.len(), recalled[0].tasks.clone()),
            (1, vec!["batch".to_owned()])
        );
    }
}
