//! The report of `proffer status`, the remedies in it, and the rule that it names the cause of every lasting outage.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::cluster::{Cluster, text};
use super::workload::{Probe, Workload};

/// A probe may fail for this long before `proffer status` must name the cause.
pub(super) const SILENT_OUTAGE_MAX: Duration = Duration::from_secs(30);
/// Warnings about past restarts, which outlast a repair.
const HISTORY: [&str; 2] = ["service-restarts", "job-restarts"];
const UNHEALTHY: i32 = 7;
const NO_MASTER: i32 = 3;

/// The findings that explain a fault: one of these kinds, about this object. An empty name matches every object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Cause {
    pub(super) kinds: &'static [&'static str],
    pub(super) name: &'static str,
}

#[derive(Debug)]
pub(super) struct Status {
    code: Option<i32>,
    findings: Vec<Value>,
    output: String,
}

impl Status {
    pub(super) fn read(cluster: &Cluster) -> anyhow::Result<Self> {
        let outcome = cluster.try_query("proffer status -o json")?;
        let report: Value = serde_json::from_str(&outcome.stdout).unwrap_or_default();
        Ok(Self {
            code: outcome.code,
            findings: report["findings"].as_array().cloned().unwrap_or_default(),
            output: match report {
                Value::Null => outcome.stdout + &outcome.stderr,
                report => report.to_string(),
            },
        })
    }

    /// Returns the sentence and the reason of the finding that names the cause.
    pub(super) fn finding(&self, cause: Cause) -> anyhow::Result<String> {
        if self.code == Some(NO_MASTER) && cause.kinds.contains(&"no-leader") {
            return Ok(self.output.clone());
        }
        let describe = |finding: &Value| format!("{} {}", text(&finding["sentence"]), text(&finding["reason"]));
        let is_about = |finding: &Value| format!("{} {}", describe(finding), finding["names"]).contains(cause.name);
        let is_it = |finding: &&Value| cause.kinds.contains(&text(&finding["kind"])) && is_about(finding);
        let found = self.findings.iter().find(is_it).map(describe);
        found.with_context(|| format!("status does not report {cause:?}: {}", self.output))
    }

    pub(super) fn ensure_healthy(&self) -> anyhow::Result<()> {
        let is_harmless = |finding: &Value| finding["severity"] == "note" || HISTORY.contains(&text(&finding["kind"]));
        let is_healthy = self.code == Some(0) && self.findings.iter().all(is_harmless);
        ensure!(is_healthy, "status exits with {:?}: {}", self.code, self.output);
        Ok(())
    }
}

/// The consecutive failed attempts of a probe.
#[derive(Debug, Clone)]
pub(super) struct Outage {
    /// The start of the first attempt.
    since: Instant,
    /// The start of the latest attempt, which ended with `error`.
    pub(super) latest_attempt: Instant,
    pub(super) error: String,
    /// The time of the first `proffer status` report that did not explain the outage.
    unexplained_since: Option<Instant>,
}

impl Outage {
    pub(super) fn new(since: Instant) -> Self {
        Self {
            since,
            latest_attempt: since,
            error: String::new(),
            unexplained_since: None,
        }
    }

    /// Records that `proffer status` names no cause, and returns whether the outage has outlasted such a report.
    /// Only a later attempt can show that, because the cluster may have recovered since the latest one.
    fn outlasts_silent_status(&mut self, now: Instant) -> bool {
        self.latest_attempt > *self.unexplained_since.get_or_insert(now)
    }
}

/// Fails if a probe has failed for too long, and `proffer status` is healthy or names none of the causes.
pub(super) fn check_outages(cluster: &Cluster, workload: &Workload, causes: &[Cause]) -> anyhow::Result<()> {
    let is_long = |outage: &Outage| outage.since.elapsed() >= SILENT_OUTAGE_MAX;
    for probe in Probe::ALL {
        if !workload.ledger(probe).failing.as_ref().is_some_and(is_long) {
            continue;
        }
        let status = Status::read(cluster)?;
        let is_named = causes.iter().any(|cause| status.finding(*cause).is_ok());
        if matches!(status.code, Some(UNHEALTHY | NO_MASTER)) && is_named {
            cluster.note(&format!("status explains the outage of {probe:?}"));
            // The repair takes time too, in which status is rightly healthy.
            workload.ledger(probe).failing = None;
            continue;
        }
        // A client that still uses the old address of a moved instance fails in a healthy cluster.
        if let Err(error) = workload.discover(cluster) {
            cluster.note(&format!("the clients keep their addresses: {error:#}"));
        }
        let mut ledger = workload.ledger(probe);
        if let Some(outage) = ledger.failing.as_mut().filter(|outage| is_long(outage)) {
            ensure!(
                !outage.outlasts_silent_status(Instant::now()),
                "the probe {probe:?} has failed for {:.0?} ({}), and status, which should report one of {causes:?}, \
                 exits with {:?}: {}",
                outage.since.elapsed(),
                outage.error,
                status.code,
                status.output
            );
        }
    }
    Ok(())
}

/// Returns the command in backticks that starts with `prefix`, with values for its placeholders.
pub(super) fn remedy(message: &str, prefix: &str, values: &[(&str, &str)]) -> anyhow::Result<String> {
    let mut commands = message.split('`').skip(1).step_by(2);
    let command = commands.find(|command| command.starts_with(prefix));
    let command = command.with_context(|| format!("this message has no command `{prefix} ...`: {message}"))?;
    let fill = |word| {
        values
            .iter()
            .find(|(name, _)| *name == word)
            .map_or(word, |(_, value)| *value)
    };
    Ok(command.split(' ').map(fill).collect::<Vec<_>>().join(" "))
}

#[test]
fn a_remedy_is_the_printed_command_with_its_placeholders_filled() -> anyhow::Result<()> {
    let message = "`db` is lost. See `proffer why db`, or run `proffer volumes import db-0 FILE`.";
    let command = remedy(message, "proffer volumes", &[("FILE", "db.tar")])?;
    assert_eq!(command, "proffer volumes import db-0 db.tar");
    assert!(remedy(message, "proffer service", &[]).is_err());
    Ok(())
}

#[test]
fn only_an_attempt_after_a_silent_status_shows_an_unexplained_outage() {
    let start = Instant::now();
    let second = |number| start + Duration::from_secs(number);
    let mut outage = Outage::new(start);
    outage.latest_attempt = second(27);
    assert!(!outage.outlasts_silent_status(second(30)));
    assert!(!outage.outlasts_silent_status(second(31)));
    outage.latest_attempt = second(32);
    assert!(outage.outlasts_silent_status(second(33)));
}
