//! What schedulers say is the matter with services and jobs.

use super::{Finding, Ignoring, Severity, has_held};
use crate::links;
use crate::model::{JOB, Millis, Model, Subject};
use crate::text::{count, name};

/// The findings that schedulers may name, how long each has to hold, and what several are called.
const KNOWN: [(&str, Millis, &str); 6] = [
    ("service-failing", 0, "services fail, or their roll-outs did"),
    ("service-short", 60_000, "services have too few instances"),
    ("service-restarts", 0, "services restart frequently"),
    ("job-failed", 0, "jobs have failed"),
    ("job-behind", 60_000, "jobs are behind, or do not run"),
    (
        "job-restarts",
        30_000,
        "jobs have trouble, or are started again and again",
    ),
];

/// A job that waits does not run at all, so it is reported sooner than one that is behind.
const JOB_WAITS: Millis = 10_000;

/// More of a kind share a line.
const APART: usize = 3;

pub(super) fn look(model: &Model, now: Millis, ignoring: &mut Ignoring<'_>, list: &mut Vec<Finding>) {
    for (kind, held, several) in KNOWN {
        let found = model.subjects.iter().filter(|subject| subject.finding == kind);
        let held = |subject: &Subject| match subject.kind == JOB && subject.state == "waits" {
            true => JOB_WAITS,
            false => held,
        };
        let found: Vec<&Subject> = found
            .filter(|subject| has_held(subject.since, now, held(subject)) && ignoring.tells(kind, &subject.name))
            .collect();
        match found.len() {
            ..=APART => list.extend(found.into_iter().map(|subject| one(kind, subject))),
            _ => list.push(many(kind, several, &found)),
        }
    }
}

fn one(kind: &'static str, subject: &Subject) -> Finding {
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

fn many(kind: &'static str, several: &str, found: &[&Subject]) -> Finding {
    let is_job = found.iter().any(|subject| subject.kind == JOB);
    let (page, command) = match is_job {
        true => ("/ui/streaming", "proffer stream ls"),
        false => ("/ui/services", "proffer service ls"),
    };
    let first: Vec<String> = found.iter().take(APART).map(|subject| name(&subject.name)).collect();
    let finding = Finding::new(kind, format!("{} {several}.", count(found.len() as u64)));
    let worst = found.iter().map(|subject| severity(finding.severity, subject)).min();
    Finding {
        severity: worst.unwrap_or(finding.severity),
        reason: format!("{} and {} more.", first.join(", "), count((found.len() - APART) as u64)),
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

/// A service with fewer instances than it must have at any time is worse than one with too few.
fn severity(usual: Severity, subject: &Subject) -> Severity {
    match (subject.figure("ready"), subject.figure("minimum")) {
        (Some(ready), Some(minimum)) if ready < minimum => Severity::Bad,
        _ => usual,
    }
}
