//! Findings about roles: below their guarantee, or waiting for resources.

use super::{Finding, IgnoreFilter, has_lasted};
use crate::links;
use crate::model::{Millis, Model};
use crate::roles::{WaitReason, free, tree, wants, words};
use crate::text::{amount, quoted, space};

/// Short waits are normal between offers. A longer one indicates a shortage.
const WAITS: Millis = 60_000;

pub(super) fn look(model: &Model, now: Millis, filter: &mut IgnoreFilter<'_>, list: &mut Vec<Finding>) {
    let free = free(model);
    for (name, role) in &model.roles {
        let mut waiting = tree(model, name).filter(|(_, role)| role.waiting > 0);
        let since = match waiting.next() {
            None => continue,
            Some((_, first)) => waiting
                .filter_map(|(_, role)| role.waiting_since)
                .chain(first.waiting_since)
                .min(),
        };
        if !has_lasted(since, now, WAITS) {
            continue;
        }
        let used = |resource: &str| role.used.get(resource).copied().unwrap_or_default();
        let mut guarantees = role.guarantees.iter();
        let lacking = guarantees.find(|(resource, guarantee)| used(resource) < **guarantee);
        let finding = Finding {
            names: vec![name.clone()],
            since,
            page: links::role(name),
            link: "Show the role",
            command: format!("proffer why {}", quoted(name)),
            ..Finding::new("role-starved", String::new())
        };
        if let Some((resource, guarantee)) = lacking {
            if filter.should_report("role-starved", name) {
                let shown = |amount_of: u64| {
                    if matches!(&**resource, "mem" | "disk") {
                        space(amount_of)
                    } else {
                        amount(amount_of)
                    }
                };
                let (has, promised) = (shown(used(resource)), shown(*guarantee));
                list.push(Finding {
                    sentence: format!("{name} has {has} of {promised} guaranteed {}.", words(resource)),
                    reason: "It wants more resources, but gets no offers.".to_owned(),
                    ..finding
                });
            }
            continue;
        }
        let (sentence, reason) = match wants(model, &free, name) {
            WaitReason::Limit(resource) => (
                format!("{name} is at its limit for {}.", words(&resource)),
                "Its frameworks want more than its quota allows.".to_owned(),
            ),
            WaitReason::InUse(resource) => (format!("{name} waits for {resource}: all are in use."), String::new()),
            WaitReason::Nothing | WaitReason::More => continue,
        };
        if filter.should_report("role-waits", name) {
            let severity = super::Severity::Note;
            list.push(Finding {
                kind: "role-waits",
                severity,
                sentence,
                reason,
                ..finding
            });
        }
    }
}
