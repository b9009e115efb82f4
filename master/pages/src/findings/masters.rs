//! Health findings about the masters: no leader, members that are not in sync, overload, and low disk or state space.
//!
//! State space is the capacity of the key-value store that the masters offer to frameworks.

use super::{Finding, IgnoreFilter, Severity, has_lasted};
use crate::model::{Master, Millis, Model};
use crate::text;

/// A master that restarts for an upgrade is back within this time.
const RESTART_GRACE: Millis = 10_000;
/// Bursts, such as the registrations after an election, end within this time.
const OVERLOAD_GRACE: Millis = 10_000;
/// With less free space, a master cannot renew the reserve of its log.
const DISK_FULL_BYTES: u64 = 17 << 20;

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
    findings.extend(
        model
            .masters
            .iter()
            .filter_map(|master| lack_of_progress(master, filter)),
    );
    findings.extend(model.masters.iter().filter_map(|master| low_disk(master, filter)));
    let learners = model.masters.iter().filter(|master| master.role == "learner");
    findings.extend(learners.filter_map(|learner| unpromoted(model, learner, filter)));
    findings.extend(lack_of_voters(model, now, filter));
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

fn unpromoted(model: &Model, learner: &Master, filter: &mut IgnoreFilter<'_>) -> Option<Finding> {
    let Master { id, address, .. } = learner;
    let command = match model.voters().find(|voter| voter.address == *address) {
        _ if learner.is_unreachable() => format!("proffer masters rm {id}"),
        Some(predecessor) => format!("proffer masters add {id} --replaces {}", predecessor.id),
        None => format!("proffer masters add {id}"),
    };
    let reason = if learner.is_unreachable() {
        "It is unreachable. Start it, or remove it."
    } else {
        "It does not vote or count towards the quorum until you promote it."
    };
    filter.should_report("master-unpromoted", address).then(|| Finding {
        reason: reason.to_owned(),
        names: vec![address.clone()],
        command,
        ..finding("master-unpromoted", format!("The master {address} is only a learner."))
    })
}

fn low_disk(master: &Master, filter: &mut IgnoreFilter<'_>) -> Option<Finding> {
    let address = &master.address;
    let free_bytes = master.disk_free_bytes.filter(|_| master.is_disk_low)?;
    let free = text::bytes(free_bytes);
    let sentence = format!("The disk of the master {address} is low on space or inodes: {free} free.");
    filter.should_report("space-low", address).then(|| Finding {
        severity: if free_bytes < DISK_FULL_BYTES {
            Severity::Bad
        } else {
            Severity::Warn
        },
        reason: "Delete files there. On a full disk, the master stops once its log has used its reserve.".to_owned(),
        names: vec![address.clone()],
        command: String::new(),
        ..finding("space-low", sentence)
    })
}

/// Reports a master that runs, but whose disk hangs or that lags.
fn lack_of_progress(master: &Master, filter: &mut IgnoreFilter<'_>) -> Option<Finding> {
    let address = &master.address;
    let (kind, since, sentence, reason) = if let Some(since) = master.disk_stalled_since {
        let reason = match master.is_leader {
            true => "No change is committed while this master leads. Repair the disk of its work directory.",
            false => "Repair the disk of its work directory. The master then catches up by itself.",
        };
        (
            "master-disk-stalled",
            since,
            format!("The disk of the master {address} hangs."),
            reason,
        )
    } else {
        let since = master.behind_since.filter(|_| !master.is_unreachable())?;
        let entries = text::count(master.lag_entries.unwrap_or_default());
        let sentence = format!("The master {address} lags behind the leader; log entries that it lacks: {entries}.");
        (
            "master-behind",
            since,
            sentence,
            "Check its disk, its CPU, and its network link to the leader.",
        )
    };
    filter.should_report(kind, address).then(|| Finding {
        reason: reason.to_owned(),
        since: Some(since),
        names: vec![address.clone()],
        ..finding(kind, sentence)
    })
}

/// Reports unreachable voters, and a group that cannot lose another voter.
fn lack_of_voters(model: &Model, now: Millis, filter: &mut IgnoreFilter<'_>) -> Option<Finding> {
    let voters = model.voters().count();
    let mut missing: Vec<&Master> = model.voters().filter(|master| !master.is_in_sync()).collect();
    let (in_sync, quorum) = (voters - missing.len(), voters / 2 + 1);
    // A master whose disk hangs does not reply either, but has a finding of its own.
    let is_away = |master: &&Master| master.is_unreachable() && master.disk_stalled_since.is_none();
    let (kind, consequence) = if in_sync > quorum || voters == 1 {
        missing.retain(is_away);
        ("master-away", "")
    } else if in_sync == quorum {
        ("no-spare-master", ": one more failure would lose the quorum")
    } else {
        ("no-spare-master", ": the others are no quorum")
    };
    let since = |master: &&Master| {
        master
            .unreachable_since
            .or(master.disk_stalled_since)
            .or(master.behind_since)
    };
    let earliest = missing.iter().filter_map(since).min();
    let first = missing.first()?;
    // Only an unreachable master may be restarting.
    let are_away = missing.iter().all(is_away);
    if are_away && !has_lasted(earliest, now, RESTART_GRACE) || !filter.should_report(kind, &first.address) {
        return None;
    }
    let names: Vec<String> = missing.iter().map(|master| master.address.clone()).collect();
    let verb = if names.len() == 1 { "is" } else { "are" };
    let state = if are_away { "unreachable" } else { "not in sync" };
    let sentence = format!("{} {verb} {state}{consequence}.", names.join(" and "));
    Some(Finding {
        reason: format!("{in_sync} of {voters} masters are in sync."),
        since: earliest,
        names,
        ..finding(kind, sentence)
    })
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

#[cfg(test)]
mod tests {
    use crate::findings::Report;
    use crate::model::Master;
    use crate::sample::{NOW, healthy};

    /// Returns the sorted kinds of findings and the summary, for a group whose last master is changed.
    fn report(masters: usize, change: fn(&mut Master)) -> (Vec<&'static str>, String) {
        let mut model = healthy(10, 10);
        model.masters.extend_from_within(1..);
        model.masters.truncate(masters);
        change(&mut model.masters[masters - 1]);
        let report = Report::new(&model, &[]);
        let mut kinds: Vec<_> = report.findings.iter().map(|finding| finding.kind).collect();
        kinds.sort_unstable();
        (kinds, report.summary)
    }

    #[test]
    fn a_master_that_lags_is_no_spare() {
        let lag = |master: &mut Master| master.behind_since = Some(NOW - 10_000);
        let (kinds, summary) = report(3, lag);
        assert_eq!(kinds, ["master-behind", "no-spare-master"]);
        assert!(summary.ends_with("2 of 3 masters are in sync."), "{summary}");
        assert_eq!(report(5, lag).0, ["master-behind"]);
    }

    #[test]
    fn an_unreachable_master_is_not_also_reported_as_behind() {
        let stop = |master: &mut Master| (master.is_reachable, master.behind_since) = (Some(false), Some(NOW - 10_000));
        assert_eq!(report(3, stop).0, ["no-spare-master"]);
        assert_eq!(report(5, stop).0, ["master-away"]);
    }

    #[test]
    fn a_hung_disk_is_named_in_a_group_of_any_size() {
        let hang = |master: &mut Master| {
            (master.is_reachable, master.disk_stalled_since) = (Some(master.is_leader), Some(NOW - 3_000));
        };
        assert_eq!(report(1, hang).0, ["master-disk-stalled"]);
        assert_eq!(report(3, hang).0, ["master-disk-stalled", "no-spare-master"]);
        assert_eq!(report(5, hang).0, ["master-disk-stalled"]);
    }
}
