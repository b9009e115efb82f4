//! Health findings about roles that are below their quota guarantee, or are waiting for resources.

use super::{Finding, IgnoreFilter, has_lasted};
use crate::links;
use crate::model::{Millis, Model};
use crate::roles::{WaitReason, display_name, free, holders, subtree, wait_reason};
use crate::text::{amount, mebibytes, quoted};

/// Short waits are normal between offers. A longer one indicates a shortage.
const WAIT_GRACE: Millis = 60_000;

pub(super) fn check(model: &Model, now: Millis, filter: &mut IgnoreFilter<'_>, findings: &mut Vec<Finding>) {
    let free = free(model);
    for (name, role) in &model.roles {
        let waiting = || subtree(model, name).filter(|(_, role)| role.waiting > 0);
        let since = waiting().filter_map(|(_, role)| role.waiting_since).min();
        if waiting().next().is_none() || !has_lasted(since, now, WAIT_GRACE) {
            continue;
        }
        let used = |resource: &str| role.used.get(resource).copied().unwrap_or_default();
        let mut guarantees = role.guarantees.iter();
        let unmet = guarantees.find(|(resource, guarantee)| used(resource) < **guarantee);
        let finding = Finding {
            names: vec![name.clone()],
            since,
            page: links::role(name),
            link: "Show the role",
            command: format!("proffer why {}", quoted(name)),
            ..Finding::new("role-starved", String::new())
        };
        if let Some((resource, guarantee)) = unmet {
            if filter.should_report("role-starved", name) {
                let format: fn(u64) -> String = if matches!(&**resource, "mem" | "disk") {
                    mebibytes
                } else {
                    amount
                };
                let (current, guaranteed) = (format(used(resource)), format(*guarantee));
                findings.push(Finding {
                    sentence: format!(
                        "{name} has {current} of {guaranteed} guaranteed {}.",
                        display_name(resource)
                    ),
                    reason: "It wants more resources, but gets no offers.".to_owned(),
                    ..finding
                });
            }
            continue;
        }
        let (sentence, reason) = match wait_reason(model, &free, name) {
            WaitReason::Limit(resource) => (
                format!("{name} is at its limit for {}.", display_name(&resource)),
                "Its frameworks want more than its quota allows.".to_owned(),
            ),
            WaitReason::InUse(resource) => (
                format!("{name} waits for {resource}: none are free."),
                match holders(model, resource) {
                    Some(held) => format!("{held}; any others are in use or offered."),
                    None => "They are in use or offered.".to_owned(),
                },
            ),
            WaitReason::NotWaiting | WaitReason::Other => continue,
        };
        if filter.should_report("role-waits", name) {
            let severity = super::Severity::Note;
            findings.push(Finding {
                kind: "role-waits",
                severity,
                sentence,
                reason,
                ..finding
            });
        }
    }
}
