//! Health findings about the processes of schedulers: dead standbys, stale tokens, and DNS answers that lead nowhere.

use std::collections::BTreeSet;

use super::{Finding, IgnoreFilter, Severity};
use crate::links;
use crate::model::{Framework, Model, SchedulerProcess};
use crate::text::{name, quoted};

pub(super) fn check(model: &Model, filter: &mut IgnoreFilter<'_>, findings: &mut Vec<Finding>) {
    // The model has only the frameworks that the viewer may see.
    for framework in &model.frameworks {
        let processes = model.schedulers.iter();
        let (running, away): (Vec<_>, Vec<_>) = processes
            .filter(|process| process.framework == framework.name && process.principal == framework.principal)
            .partition(|process| process.away_since.is_none());
        // `framework-away` reports this.
        if running.is_empty() {
            continue;
        }
        let found = [
            standby_away(model, framework, &away, running.len()),
            stale_credential(framework, &running),
            dns_loopback(&running),
        ];
        for finding in found.into_iter().flatten() {
            if filter.should_report(finding.kind, &framework.name) {
                findings.push(Finding {
                    names: vec![framework.name.clone()],
                    page: links::framework(&framework.id),
                    link: "Show the framework",
                    ..finding
                });
            }
        }
    }
}

/// Returns a further sentence for a scheduler that is down. With an old token it sends nothing, so the masters cannot
/// know that this is the cause.
pub(super) fn rotation_advice(model: &Model, principal: &str) -> String {
    if !model.has_rotated_key || principal.is_empty() {
        return String::new();
    }
    let principal = quoted(principal);
    format!(" If it has missed the key rotation, it needs a new token from `proffer access renew {principal}`.")
}

fn standby_away(model: &Model, framework: &Framework, away: &[&SchedulerProcess], running: usize) -> Option<Finding> {
    let since = away.iter().filter_map(|process| process.away_since).min()?;
    let (severity, consequence) = match running {
        1 => (Severity::Warn, "No standby is left to take over."),
        _ => (Severity::Note, "Another standby still runs."),
    };
    let advice = rotation_advice(model, &framework.principal);
    let sentence = format!("The standby of {} is down at {}.", framework.name, addresses(away));
    Some(Finding {
        severity,
        reason: format!("{consequence} Start it again, there or on another machine.{advice}"),
        since: Some(since),
        ..Finding::new("standby-away", sentence)
    })
}

fn stale_credential(framework: &Framework, running: &[&SchedulerProcess]) -> Option<Finding> {
    let stale = Vec::from_iter(running.iter().copied().filter(|process| process.has_stale_credential));
    if stale.is_empty() {
        return None;
    }
    let sentence = format!(
        "The token of {} at {} names an earlier cluster key, and will not work after a restart.",
        framework.name,
        addresses(&stale)
    );
    Some(Finding {
        reason: "Restart the scheduler with a new token. With a writable STATE_DIRECTORY, it follows later rotations."
            .to_owned(),
        command: format!("proffer access renew {}", quoted(&framework.principal)),
        ..Finding::new("credential-stale", sentence)
    })
}

fn dns_loopback(running: &[&SchedulerProcess]) -> Option<Finding> {
    let hosts = BTreeSet::from_iter(running.iter().flat_map(|process| &process.loopback_hosts));
    if hosts.is_empty() {
        return None;
    }
    let hosts = Vec::from_iter(hosts.into_iter().map(|host| name(host))).join(" and ");
    let sentence = format!("Service DNS answers with a loopback address for the instances on {hosts}.");
    Some(Finding {
        reason:
            "Other machines cannot reach them. Correct /etc/hosts on the schedulers' machines, or restart the agent \
                 with its IP address as --hostname."
                .to_owned(),
        ..Finding::new("dns-loopback", sentence)
    })
}

fn addresses(processes: &[&SchedulerProcess]) -> String {
    Vec::from_iter(processes.iter().map(|process| name(&process.address))).join(" and ")
}
