//! Health findings that schedulers report about their services and jobs.
//!
//! A scheduler names the kind of finding in the status that it publishes for a workload.

use proffer_proto::v1::scheduler::subject::Condition;

use super::{Finding, IgnoreFilter, Severity, has_lasted};
use crate::links;
use crate::model::{BATCH_JOB, Millis, Model, SERVICE, STREAMING_JOB, Workload};
use crate::text::{count, name, quoted};

/// The findings (detected problems) that schedulers may report. Each entry has the kind, the grace period in
/// milliseconds before it is reported, and the text for a finding that combines several workloads.
const WORKLOAD_FINDINGS: [(&str, Millis, &str); 17] = [
    ("service-failing", 0, "services are failing, or their rollouts failed"),
    ("service-short", 60_000, "services have too few instances"),
    ("service-held", 10_000, "services hold changes that would lose data"),
    (
        "service-outdated",
        15_000,
        "services have instances with outdated addresses",
    ),
    ("service-labels", 0, "services have labels that are ignored"),
    ("service-warning", 10_000, "services report problems"),
    ("service-restarts", 0, "services restart frequently"),
    ("job-failed", 0, "jobs have failed"),
    ("job-behind", 60_000, "jobs are lagging or not running"),
    ("job-restarts", 30_000, "jobs report problems or restart frequently"),
    ("job-memory", 0, "jobs are close to their memory limits"),
    ("job-late-rows", 0, "jobs drop most rows as late"),
    ("job-no-output", 0, "jobs have steps that never emit"),
    ("job-local-state", 0, "jobs may have their state on only one host"),
    (
        "batch-stopped",
        0,
        "batch jobs cannot start, because a permission or a secret is missing",
    ),
    ("batch-failed", 0, "batch jobs have failed"),
    (
        "batch-waiting",
        600_000,
        "batch jobs have had no running task for 10 minutes",
    ),
];

/// The state that the streaming scheduler publishes for a job that waits for resources.
const WAITING_JOB_STATE: &str = "waits";
/// The grace period of a job in that state. Such a job is not running at all, so it is reported sooner than a
/// lagging job.
const WAITING_JOB_GRACE: Millis = 10_000;

/// The state of a workload with repeated outages. It has no grace period, because its scheduler has already observed it
/// for long enough.
const FLAPPING_STATE: &str = "flapping";

/// The grace period of a service that is down.
const OUTAGE_GRACE: Millis = 20_000;

/// If more workloads than this have the same kind of finding, they are combined into one finding.
const LISTED_MAX: usize = 3;

pub(super) fn check(model: &Model, now: Millis, filter: &mut IgnoreFilter<'_>, findings: &mut Vec<Finding>) {
    for (kind, grace, plural_text) in WORKLOAD_FINDINGS {
        let affected = model.workloads.iter().filter(|workload| workload.finding == kind);
        let grace = |workload: &Workload| match workload.state.as_str() {
            FLAPPING_STATE => 0,
            WAITING_JOB_STATE if workload.kind == STREAMING_JOB => WAITING_JOB_GRACE,
            _ if is_down(workload) => grace.min(OUTAGE_GRACE),
            _ => grace,
        };
        let affected: Vec<&Workload> = affected
            .filter(|workload| {
                has_lasted(workload.since, now, grace(workload)) && filter.should_report(kind, &workload.name)
            })
            .collect();
        match affected.len() {
            ..=LISTED_MAX => findings.extend(affected.into_iter().map(|workload| single_finding(kind, workload))),
            _ => findings.push(combined_finding(kind, plural_text, &affected)),
        }
    }
}

/// Returns the list page and the CLI command of a workload's kind.
fn page_and_command(workload: &Workload) -> (&'static str, &'static str) {
    match workload.kind.as_str() {
        STREAMING_JOB => ("/ui/streaming", "stream"),
        BATCH_JOB => ("/ui/jobs", "job"),
        _ => ("/ui/services", "service"),
    }
}

fn single_finding(kind: &'static str, workload: &Workload) -> Finding {
    let (_, command) = page_and_command(workload);
    // A later run of a scheduled job may have started since the failure.
    let (page, arguments) = match workload.metric("failed-run") {
        Some(run) => (
            format!("{}?run={run}", links::workload(workload)),
            quoted(&format!("{}.{run}", workload.name)) + &workload.framework_flag(),
        ),
        None => (links::workload(workload), workload.arguments()),
    };
    let finding = Finding::new(kind, workload.text.clone());
    Finding {
        severity: severity(finding.severity, workload),
        reason: workload.reason.clone(),
        names: vec![workload.name.clone()],
        since: workload.since,
        page,
        link: "Show it",
        command: match workload.kind.as_str() {
            SERVICE | STREAMING_JOB | BATCH_JOB => format!("proffer {command} show {arguments}"),
            _ => "proffer frameworks".to_owned(),
        },
        ..finding
    }
}

fn combined_finding(kind: &'static str, plural_text: &str, affected: &[&Workload]) -> Finding {
    let (page, command) = page_and_command(affected[0]);
    let first_names: Vec<String> = affected
        .iter()
        .take(LISTED_MAX)
        .map(|workload| name(&workload.name))
        .collect();
    let finding = Finding::new(kind, format!("{} {plural_text}.", count(affected.len() as u64)));
    let worst = affected
        .iter()
        .map(|workload| severity(finding.severity, workload))
        .min();
    Finding {
        severity: worst.unwrap_or(finding.severity),
        reason: format!(
            "{} and {} more.",
            first_names.join(", "),
            count((affected.len() - LISTED_MAX) as u64)
        ),
        names: affected.iter().map(|workload| workload.name.clone()).collect(),
        since: affected.iter().filter_map(|workload| workload.since).min(),
        page: page.to_owned(),
        link: "Show them",
        command: format!("proffer {command} ls{}", affected[0].framework_flag()),
        ..finding
    }
}

fn severity(default: Severity, workload: &Workload) -> Severity {
    let is_mostly_down = workload.state == FLAPPING_STATE && workload.condition == Condition::Bad;
    if is_mostly_down || is_down(workload) {
        Severity::Bad
    } else {
        default
    }
}

/// Returns true for a service that is below its minimum of ready instances, or is short and has none.
fn is_down(workload: &Workload) -> bool {
    let minimum = workload.metric("minimum").unwrap_or_default();
    let minimum = minimum.max((workload.finding == "service-short").into());
    workload.metric("ready").is_some_and(|ready| ready < minimum)
}
