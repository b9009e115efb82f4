//! Health findings about the masters: no leader, unreachable members, overload, and low state space.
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
                ..finding("no-leader", "The cluster has no leader.".to_owned())
            });
        }
        return;
    }
    let voters = model.voters().count();
    let unreachable: Vec<&Master> = model.voters().filter(|master| master.is_unreachable()).collect();
    let in_sync = voters - unreachable.len();
    let earliest = unreachable.iter().filter_map(|master| master.unreachable_since).min();
    let has_no_spare = in_sync <= voters / 2 + 1;
    let (kind, consequence) = match has_no_spare {
        true => ("no-spare-master", ": one more failure would lose the quorum"),
        false => ("master-away", ""),
    };
    if let Some(first) = unreachable.first()
        && has_lasted(earliest, now, RESTART_GRACE)
        && filter.should_report(kind, &first.address)
    {
        let names: Vec<String> = unreachable.iter().map(|master| master.address.clone()).collect();
        let verb = if names.len() == 1 { "is" } else { "are" };
        let sentence = format!("{} {verb} unreachable{consequence}.", names.join(" and "));
        findings.push(Finding {
            reason: format!("{in_sync} of {voters} masters are in sync."),
            since: earliest,
            names,
            ..finding(kind, sentence)
        });
    }
    findings.extend(overload(model, now, filter));
    if let Some((used, limit)) = model.state_bytes
        && text::share(used, limit) > 800
        && filter.should_report("space-low", "state")
    {
        let (percent, limit) = (text::share(used, limit) / 10, text::bytes(limit));
        let sentence = format!("Framework state uses {percent} % of its {limit} limit in the masters.");
        findings.push(Finding {
            reason: "Raise --state-bytes-max on all masters, or delete framework state that is no longer needed."
                .to_owned(),
            names: vec!["state".to_owned()],
            command: "proffer frameworks".to_owned(),
            ..finding("space-low", sentence)
        });
    }
}

/// Creates a finding that links to the page of the masters.
fn finding(kind: &'static str, sentence: String) -> Finding {
    Finding {
        page: "/ui/masters".to_owned(),
        link: "Show the masters",
        command: "proffer masters ls".to_owned(),
        ..Finding::new(kind, sentence)
    }
}

fn overload(model: &Model, now: Millis, filter: &mut IgnoreFilter<'_>) -> Option<Finding> {
    let lasting = model.queue_delays.iter();
    let lasting = lasting.filter(|queue| has_lasted(Some(queue.since), now, OVERLOAD_GRACE));
    let queues: Vec<_> = lasting
        .filter(|queue| filter.should_report("master-overloaded", &queue.queue))
        .collect();
    let worst = queues.iter().max_by_key(|queue| queue.delay)?;
    let (delay, queue) = (worst.format_delay(), &worst.queue);
    let sentence = format!("The leader is overloaded: requests wait {delay} in its `{queue}` queue.");
    Some(Finding {
        reason: "Running tasks continue, and new ones start later. Give the leader more CPU, or launch fewer tasks."
            .to_owned(),
        names: queues.iter().map(|queue| queue.queue.clone()).collect(),
        since: queues.iter().map(|queue| queue.since).min(),
        command: "proffer frameworks".to_owned(),
        ..finding("master-overloaded", sentence)
    })
}
