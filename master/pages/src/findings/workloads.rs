//! Findings that schedulers report about their services and jobs.

use super::{Finding, IgnoreFilter, Severity, has_lasted};
use crate::links;
use crate::model::{JOB, Millis, Model, Workload};
use crate::text::{count, name};

/// The findings that schedulers may report: the kind, how long it must hold, and the text for several.
const WORKLOAD_FINDINGS: [(&str, Millis, &str); 6] = [
    ("service-failing", 0, "services are failing, or their rollouts failed"),
    ("service-short", 60_000, "services have too few instances"),
    ("service-restarts", 0, "services restart frequently"),
    ("job-failed", 0, "jobs have failed"),
    ("job-behind", 60_000, "jobs are lagging or not running"),
    ("job-restarts", 30_000, "jobs report problems or restart frequently"),
];

/// A waiting job is not running at all, so it is reported sooner than a lagging one.
const JOB_WAITS: Millis = 10_000;

/// More findings of one kind are combined.
const LISTED_MAX: usize = 3;

pub(super) fn look(model: &Model, now: Millis, filter: &mut IgnoreFilter<'_>, list: &mut Vec<Finding>) {
    for (kind, held, several) in WORKLOAD_FINDINGS {
        let found = model.subjects.iter().filter(|subject| subject.finding == kind);
        let held = |subject: &Workload| match subject.kind == JOB && subject.state == "waits" {
            true => JOB_WAITS,
            false => held,
        };
        let found: Vec<&Workload> = found
            .filter(|subject| {
                has_lasted(subject.since, now, held(subject)) && filter.should_report(kind, &subject.name)
            })
            .collect();
        match found.len() {
            ..=LISTED_MAX => list.extend(found.into_iter().map(|subject| one(kind, subject))),
            _ => list.push(many(kind, several, &found)),
        }
    }
}

fn one(kind: &'static str, subject: &Workload) -> Finding {
    let command = if subject.kind == JOB { "stream" } else { "service" };
    let finding = Finding::new(kind, subject.text.clone());
    Finding {
        severity: severity(finding.severity, subject),
        reason: subject.reason.clone(),
        names: vec![subject.name.clone()],
        since: subject.since,
        page: links::subject(subject),
        link: "Show it",
        command: format!("proffer {command} show {}", subject.arguments()),
        ..finding
    }
}

fn many(kind: &'static str, several: &str, found: &[&Workload]) -> Finding {
    let is_job = found.iter().any(|subject| subject.kind == JOB);
    let (page, command) = match is_job {
        true => ("/ui/streaming", "proffer stream ls"),
        false => ("/ui/services", "proffer service ls"),
    };
    let first: Vec<String> = found
        .iter()
        .take(LISTED_MAX)
        .map(|subject| name(&subject.name))
        .collect();
    let finding = Finding::new(kind, format!("{} {several}.", count(found.len() as u64)));
    let worst = found.iter().map(|subject| severity(finding.severity, subject)).min();
    Finding {
        severity: worst.unwrap_or(finding.severity),
        reason: format!(
            "{} and {} more.",
            first.join(", "),
            count((found.len() - LISTED_MAX) as u64)
        ),
        names: found.iter().map(|subject| subject.name.clone()).collect(),
        since: found.iter().filter_map(|subject| subject.since).min(),
        page: page.to_owned(),
        link: "Show them",
        command: format!(
            "{command}{}",
            found.first().map(|first| first.framework_flag()).unwrap_or_default()
        ),
        ..finding
    }
}

/// Raises the severity for a service that is below its minimum of ready instances.
fn severity(usual: Severity, subject: &Workload) -> Severity {
    match (subject.figure("ready"), subject.figure("minimum")) {
        (Some(ready), Some(minimum)) if ready < minimum => Severity::Bad,
        _ => usual,
    }
}
