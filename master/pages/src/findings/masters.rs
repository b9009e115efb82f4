//! Findings about the masters: no leader, unreachable members, overload, and low state space.
//!
//! State space is the capacity of the key-value store that the masters offer to frameworks.

use super::{Finding, IgnoreFilter, has_lasted};
use crate::model::{Master, Millis, Model};
use crate::text;

/// A master that restarts for an upgrade is back within this time.
const RESTART_GRACE: Millis = 10_000;
/// Bursts, such as the registrations after an election, end within this time.
const OVERLOAD_GRACE: Millis = 10_000;

pub(super) fn check(model: &Model, now: Millis, filter: &mut IgnoreFilter<'_>, findings: &mut Vec<Finding>) {
    if model.leader.is_none() {
        if filter.should_report("no-leader", "") {
            findings.push(Finding {
                reason: "Running tasks continue; no new tasks start.".to_owned(),
                page: "/ui/masters".to_owned(),
                link: "Show the masters",
                command: "proffer masters ls".to_owned(),
                ..Finding::new("no-leader", "The cluster has no leader.".to_owned())
            });
        }
        return;
    }
    let voters: Vec<&Master> = model.masters.iter().filter(|master| master.role != "learner").collect();
    let unreachable: Vec<&&Master> = voters
        .iter()
        .filter(|master| master.is_reachable == Some(false))
        .collect();
    let earliest = unreachable.iter().filter_map(|master| master.unreachable_since).min();
    let has_no_spare = voters.len() - unreachable.len() <= voters.len() / 2 + 1;
    let (kind, consequence) = match has_no_spare {
        true => ("no-spare-master", ": one more failure would lose the quorum"),
        false => ("master-away", ""),
    };
    if let Some(only) = unreachable.first()
        && has_lasted(earliest, now, RESTART_GRACE)
        && filter.should_report(kind, &only.address)
    {
        let names: Vec<String> = unreachable.iter().map(|master| master.address.clone()).collect();
        let verb = if names.len() == 1 { "is" } else { "are" };
        findings.push(Finding {
            reason: format!(
                "{} of {} masters are in sync.",
                voters.len() - unreachable.len(),
                voters.len()
            ),
            since: earliest,
            page: "/ui/masters".to_owned(),
            link: "Show the masters",
            command: "proffer masters ls".to_owned(),
            names: names.clone(),
            ..Finding::new(
                kind,
                format!("{} {verb} unreachable{consequence}.", names.join(" and ")),
            )
        });
    }
    findings.extend(overload(model, now, filter));
    if let Some((used, limit)) = model.state_bytes
        && text::share(used, limit) > 800
        && filter.should_report("space-low", "state")
    {
        let percent = text::share(used, limit) / 10;
        findings.push(Finding {
            reason: "Raise --state-bytes-max on all masters, or delete framework state that is no longer needed."
                .to_owned(),
            names: vec!["state".to_owned()],
            page: "/ui/masters".to_owned(),
            link: "Show the masters",
            command: "proffer frameworks".to_owned(),
            ..Finding::new(
                "space-low",
                format!(
                    "Framework state uses {percent} % of its {} limit in the masters.",
                    text::bytes(limit)
                ),
            )
        });
    }
}

fn overload(model: &Model, now: Millis, filter: &mut IgnoreFilter<'_>) -> Option<Finding> {
    let lasting = model.queue_delays.iter();
    let lasting = lasting.filter(|queue| has_lasted(Some(queue.since), now, OVERLOAD_GRACE));
    let queues: Vec<_> = lasting
        .filter(|queue| filter.should_report("master-overloaded", &queue.queue))
        .collect();
    let worst = queues.iter().max_by_key(|queue| queue.delay)?;
    let sentence = format!(
        "The leader is overloaded: requests wait {:.1} s in its `{}` queue.",
        worst.delay as f64 / 1000.0,
        worst.queue
    );
    Some(Finding {
        reason: "Running tasks continue, and new ones start later. Give the leader more CPU, or launch fewer tasks."
            .to_owned(),
        names: queues.iter().map(|queue| queue.queue.clone()).collect(),
        since: queues.iter().map(|queue| queue.since).min(),
        page: "/ui/masters".to_owned(),
        link: "Show the masters",
        command: "proffer frameworks".to_owned(),
        ..Finding::new("master-overloaded", sentence)
    })
}
