//! Health findings: problems of the cluster, each with a reason, a page and a command. The web UI and `proffer status`
//! share them.
//!
//! [`findings`] is a pure function of the time and the model, which is a snapshot of the cluster. A condition is
//! reported only after it has lasted for a grace period, which hides transient problems. A condition with an unknown
//! start time is reported immediately.

mod agent_problems;
mod agents;
mod backups;
mod frameworks;
mod masters;
mod roles;
mod schedulers;
mod shares;
mod stalls;
#[cfg(test)]
mod tests;
mod versions;
mod workloads;

use serde::{Deserialize, Deserializer, Serialize};

use crate::model::{Millis, Model};
pub use agent_problems::AGENT_PROBLEMS;

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Something is broken.
    Bad,
    /// Something is degraded or at risk.
    Warn,
    /// A consequence of configuration, such as a limit.
    Note,
}

/// Every kind of finding, with its severity. The Prometheus alert rules have the same names.
pub const KINDS: [(&str, Severity); 49] = [
    ("no-leader", Severity::Bad),
    ("no-spare-master", Severity::Bad),
    ("master-away", Severity::Warn),
    ("master-behind", Severity::Warn),
    ("master-unpromoted", Severity::Warn),
    ("master-disk-stalled", Severity::Bad),
    ("master-overloaded", Severity::Warn),
    ("backup-old", Severity::Warn),
    ("restored", Severity::Bad),
    ("mixed-versions", Severity::Note),
    ("agents-returning", Severity::Warn),
    ("agent-away", Severity::Bad),
    ("agent-disk-full", Severity::Bad),
    ("agent-disk-stalled", Severity::Bad),
    ("agent-cloned", Severity::Bad),
    ("agent-refused", Severity::Bad),
    ("agent-loopback", Severity::Warn),
    ("volume-lost", Severity::Bad),
    ("volume-stranded", Severity::Bad),
    ("network-failed", Severity::Bad),
    ("drain-slow", Severity::Warn),
    ("framework-away", Severity::Bad),
    ("standby-away", Severity::Warn),
    ("credential-stale", Severity::Warn),
    ("dns-loopback", Severity::Warn),
    ("cluster-idle", Severity::Bad),
    ("role-below-share", Severity::Warn),
    ("role-starved", Severity::Warn),
    ("role-waits", Severity::Note),
    ("offers-held", Severity::Warn),
    ("space-low", Severity::Warn),
    ("team-at-share", Severity::Warn),
    ("service-short", Severity::Warn),
    ("service-failing", Severity::Bad),
    ("service-held", Severity::Bad),
    ("service-outdated", Severity::Warn),
    ("service-labels", Severity::Warn),
    ("service-warning", Severity::Warn),
    ("service-restarts", Severity::Warn),
    ("job-failed", Severity::Bad),
    ("job-behind", Severity::Bad),
    ("job-restarts", Severity::Warn),
    ("job-memory", Severity::Warn),
    ("job-late-rows", Severity::Warn),
    ("job-no-output", Severity::Warn),
    ("job-local-state", Severity::Note),
    ("batch-stopped", Severity::Warn),
    ("batch-failed", Severity::Warn),
    ("batch-waiting", Severity::Note),
];

/// The name of a kind in [`KINDS`].
pub type Kind = &'static str;

/// A detected problem.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    #[serde(deserialize_with = "deserialize_kind")]
    pub kind: Kind,
    pub severity: Severity,
    /// The description.
    pub sentence: String,
    /// The cause or consequence; may be empty.
    pub reason: String,
    /// The names of the affected objects, as `--ignore KIND=NAME` takes them.
    pub names: Vec<String>,
    /// The start time, in milliseconds since the Unix epoch, if known.
    #[serde(rename = "since_ms")]
    pub since: Option<Millis>,
    /// The URL of the relevant page.
    pub page: String,
    /// The text of the link to that page.
    #[serde(skip)]
    pub link: &'static str,
    /// The CLI command that shows details; may be empty.
    pub command: String,
}

impl Finding {
    /// Creates a finding with only its kind and description.
    fn new(kind: &'static str, sentence: String) -> Self {
        let severity = KINDS
            .iter()
            .find(|(candidate, _)| *candidate == kind)
            .map_or(Severity::Bad, |(_, severity)| *severity);
        Self {
            kind,
            severity,
            sentence,
            reason: String::new(),
            names: Vec::new(),
            since: None,
            page: String::new(),
            link: "",
            command: String::new(),
        }
    }
}

fn deserialize_kind<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Kind, D::Error> {
    parse_kind(&String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
}

fn parse_kind(name: &str) -> Result<Kind, String> {
    let kinds = KINDS.map(|(kind, _)| kind);
    let kind = kinds.into_iter().find(|kind| *kind == name);
    kind.ok_or_else(|| format!("unknown finding `{name}`; accepted: {}", kinds.join(", ")))
}

/// A rule that ignores a kind of finding, or one object of that kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IgnoreRule {
    kind: Kind,
    name: Option<String>,
}

impl std::str::FromStr for IgnoreRule {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (kind, name) = text
            .split_once('=')
            .map_or((text, None), |(kind, name)| (kind, Some(name.to_owned())));
        let kind = parse_kind(kind)?;
        Ok(Self { kind, name })
    }
}

impl std::fmt::Display for IgnoreRule {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.name {
            Some(name) => write!(f, "{}={name}", self.kind),
            None => f.write_str(self.kind),
        }
    }
}

/// The findings that are not ignored.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Findings {
    /// Sorted by severity, then oldest first.
    pub list: Vec<Finding>,
    /// The number of ignored objects.
    pub ignored: usize,
}

impl Findings {
    /// Counts the findings of a severity.
    pub fn count(&self, severity: Severity) -> usize {
        self.list.iter().filter(|finding| finding.severity == severity).count()
    }

    /// Counts the findings that need attention, which excludes notes.
    pub fn issue_count(&self) -> usize {
        self.list.len() - self.count(Severity::Note)
    }
}

/// Returns all findings.
pub fn findings(model: &Model, now: Millis) -> Vec<Finding> {
    evaluate(model, now, &[]).list
}

/// Returns the findings that no rule ignores.
pub fn evaluate(model: &Model, now: Millis, rules: &[IgnoreRule]) -> Findings {
    let mut filter = IgnoreFilter { rules, ignored: 0 };
    let mut list = Vec::new();
    masters::check(model, now, &mut filter, &mut list);
    if model.leader.is_some() {
        agents::check(model, now, &mut filter, &mut list);
        agent_problems::check(model, &mut filter, &mut list);
        list.extend(versions::check(model, &mut filter));
        list.extend(backups::check_age(model, now, &mut filter));
        backups::check_differences(model, &mut filter, &mut list);
        frameworks::check(model, now, &mut filter, &mut list);
        schedulers::check(model, &mut filter, &mut list);
        roles::check(model, now, &mut filter, &mut list);
        stalls::check(model, &mut filter, &mut list);
        shares::check(model, &mut filter, &mut list);
        workloads::check(model, now, &mut filter, &mut list);
    }
    list.sort_by_key(|finding| (finding.severity, finding.since.unwrap_or(Millis::MAX)));
    Findings {
        list,
        ignored: filter.ignored,
    }
}

/// Applies ignore rules and counts their matches.
#[derive(Debug)]
struct IgnoreFilter<'a> {
    rules: &'a [IgnoreRule],
    ignored: usize,
}

impl IgnoreFilter<'_> {
    /// Returns true unless a rule ignores the object.
    fn should_report(&mut self, kind: &str, name: &str) -> bool {
        let applies = |rule: &IgnoreRule| rule.kind == kind && rule.name.as_ref().is_none_or(|ignored| ignored == name);
        let is_ignored = self.rules.iter().any(applies);
        self.ignored += usize::from(is_ignored);
        !is_ignored
    }
}

/// Returns true if a condition has held for `duration_min`, or its start time is unknown.
fn has_lasted(since: Option<Millis>, now: Millis, duration_min: Millis) -> bool {
    since.is_none_or(|since| now - since >= duration_min)
}

/// The summary at the top of the overview and of `proffer status`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Headline {
    /// The overall health.
    pub title: String,
    /// The counts of agents, tasks and masters.
    pub line: String,
}

/// The headline and the findings, as `proffer status --json` and the master's `/status` return them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub cluster: String,
    /// The overall health.
    pub title: String,
    /// The counts of agents, tasks and masters.
    pub summary: String,
    pub findings: Vec<Finding>,
    /// The number of ignored objects.
    pub ignored: usize,
}

impl Report {
    /// Evaluates a model at its own time.
    pub fn new(model: &Model, rules: &[IgnoreRule]) -> Self {
        let findings = evaluate(model, model.at, rules);
        let Headline { title, line } = headline(model, &findings);
        Self {
            cluster: model.cluster.clone(),
            title,
            summary: line,
            findings: findings.list,
            ignored: findings.ignored,
        }
    }

    /// Adds the finding `mixed-versions` for the masters of the model, if it is missing. A leader of version 0.1.2 or
    /// earlier does not know it, and the leader is upgraded last.
    pub fn add_mixed_versions(&mut self, model: &Model, rules: &[IgnoreRule]) {
        let finding = versions::check(model, &mut IgnoreFilter { rules, ignored: 0 });
        let is_missing = |new: &Finding| self.findings.iter().all(|finding| finding.kind != new.kind);
        let finding = finding.filter(is_missing);
        self.findings.extend(finding);
    }
}

/// Summarizes the cluster's health.
pub fn headline(model: &Model, findings: &Findings) -> Headline {
    use crate::text::{count, pluralize};
    if model.leader.is_none() {
        return Headline {
            title: "The cluster has no leader".to_owned(),
            line: "Running tasks continue. No new tasks start until a majority of the masters is back.".to_owned(),
        };
    }
    let (total, unresponsive) = (model.agents.len() as u64, model.unresponsive_agents());
    let title = match findings.issue_count() {
        _ if total > 0 && unresponsive == total => "All agents are unresponsive".to_owned(),
        0 => "The cluster is healthy".to_owned(),
        1 => "The cluster is running, with 1 issue".to_owned(),
        issues => format!("The cluster is running, with {issues} issues"),
    };
    let agents = match (total, unresponsive) {
        (0, _) => "No agents are registered".to_owned(),
        (1, 0) => "The agent is connected".to_owned(),
        (total, 0) => format!("All {} agents are connected", count(total)),
        (total, unresponsive) => format!(
            "{} of {} are connected",
            count(total - unresponsive),
            pluralize(total, "agent")
        ),
    };
    let tasks = match model.running() {
        0 => "no tasks are running".to_owned(),
        1 => "1 task is running".to_owned(),
        tasks => format!("{} tasks are running", count(tasks)),
    };
    let out_of_sync = model.masters.iter().filter(|master| !master.is_in_sync()).count();
    let line = match (model.masters.len(), out_of_sync) {
        (0 | 1, _) => format!("{agents}, and {tasks}."),
        (_, 0) => format!("{agents}, {tasks}, and all masters are in sync."),
        (total, _) => format!(
            "{agents}, {tasks}, and {} of {total} masters are in sync.",
            total - out_of_sync
        ),
    };
    Headline { title, line }
}
