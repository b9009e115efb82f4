//! What is worth a look: one sentence each, with its reason, a page and a command. The pages and `proffer status` show the same.
//!
//! [`findings`] is a function of the model and the time. A condition counts when it has held for some time, so that nobody is told of
//! what mends itself. Where nobody looked before, its beginning is not known, and it counts at once.

mod agents;
mod frameworks;
mod masters;
mod roles;
mod subjects;
#[cfg(test)]
mod tests;

use serde::Serialize;

use crate::model::{Millis, Model};

/// How much a finding matters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Something is broken.
    Bad,
    /// Something may break, or is worse than it should be.
    Warn,
    /// Something that somebody chose, such as a limit.
    Note,
}

/// Every kind of finding. The alert rules have the same names.
pub const KINDS: [(&str, Severity); 19] = [
    ("no-leader", Severity::Bad),
    ("no-spare-master", Severity::Bad),
    ("master-away", Severity::Warn),
    ("agents-returning", Severity::Warn),
    ("agent-away", Severity::Bad),
    ("agent-disk-full", Severity::Bad),
    ("network-failed", Severity::Bad),
    ("drain-slow", Severity::Warn),
    ("framework-away", Severity::Bad),
    ("role-starved", Severity::Warn),
    ("role-waits", Severity::Note),
    ("offers-held", Severity::Warn),
    ("space-low", Severity::Warn),
    ("service-short", Severity::Warn),
    ("service-failing", Severity::Bad),
    ("service-restarts", Severity::Warn),
    ("job-failed", Severity::Bad),
    ("job-behind", Severity::Bad),
    ("job-restarts", Severity::Warn),
];

/// Something that is worth a look.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// Its kind, one of [`KINDS`].
    pub kind: &'static str,
    /// How much it matters.
    pub severity: Severity,
    /// What is the matter.
    pub sentence: String,
    /// Why, or what follows; may be empty.
    pub reason: String,
    /// What it is about, by name; `--ignore KIND=NAME` takes one of them.
    pub names: Vec<String>,
    /// Since when, in milliseconds since 1970, where that is known.
    #[serde(rename = "since_ms")]
    pub since: Option<Millis>,
    /// The page that shows it.
    pub page: String,
    /// What the link to it says.
    #[serde(skip)]
    pub link: &'static str,
    /// The command that shows it.
    pub command: String,
}

impl Finding {
    /// A finding of a kind; the rest is to be filled in.
    fn new(kind: &'static str, sentence: String) -> Self {
        let severity = KINDS
            .iter()
            .find(|(known, _)| *known == kind)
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

/// What somebody knows already: a kind of findings, or one thing of that kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Known {
    kind: String,
    name: Option<String>,
}

impl std::str::FromStr for Known {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (kind, name) = text
            .split_once('=')
            .map_or((text, None), |(kind, name)| (kind, Some(name.to_owned())));
        if KINDS.iter().any(|(known, _)| *known == kind) {
            let kind = kind.to_owned();
            return Ok(Self { kind, name });
        }
        let kinds: Vec<&str> = KINDS.iter().map(|(kind, _)| *kind).collect();
        Err(format!(
            "`{kind}` is no kind of finding; accepted: {}",
            kinds.join(", ")
        ))
    }
}

/// What is worth a look and not known, and how much is known.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Findings {
    /// The worst first, then the oldest.
    pub list: Vec<Finding>,
    /// How many things are left out because somebody knows them.
    pub ignored: usize,
}

impl Findings {
    /// How many findings matter so much.
    pub fn count(&self, severity: Severity) -> usize {
        self.list.iter().filter(|finding| finding.severity == severity).count()
    }

    /// How many are worth a look, which notes are not.
    pub fn to_look_at(&self) -> usize {
        self.list.len() - self.count(Severity::Note)
    }
}

/// What is worth a look.
pub fn findings(model: &Model, now: Millis) -> Vec<Finding> {
    look(model, now, &[]).list
}

/// What is worth a look beside what is known.
pub fn look(model: &Model, now: Millis, known: &[Known]) -> Findings {
    let mut ignoring = Ignoring { known, ignored: 0 };
    let mut list = Vec::new();
    masters::look(model, now, &mut ignoring, &mut list);
    if model.leader.is_some() {
        agents::look(model, now, &mut ignoring, &mut list);
        frameworks::look(model, now, &mut ignoring, &mut list);
        roles::look(model, now, &mut ignoring, &mut list);
        subjects::look(model, now, &mut ignoring, &mut list);
    }
    list.sort_by_key(|finding| (finding.severity, finding.since.unwrap_or(Millis::MAX)));
    Findings {
        list,
        ignored: ignoring.ignored,
    }
}

/// Leaves out what is known, and counts it.
#[derive(Debug)]
struct Ignoring<'a> {
    known: &'a [Known],
    ignored: usize,
}

impl Ignoring<'_> {
    /// Whether a thing is to be told of.
    fn tells(&mut self, kind: &str, name: &str) -> bool {
        let is_known = |known: &Known| known.kind == kind && known.name.as_ref().is_none_or(|known| known == name);
        let is_known = self.known.iter().any(is_known);
        self.ignored += usize::from(is_known);
        !is_known
    }
}

/// Whether a condition has held for long enough. One whose beginning nobody saw has.
fn has_held(since: Option<Millis>, now: Millis, least: Millis) -> bool {
    since.is_none_or(|since| now - since >= least)
}

/// The first headline of the pages, and of `proffer status`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Headline {
    /// Whether it is well.
    pub title: String,
    /// The numbers behind it.
    pub line: String,
}

/// Says in words how the cluster is.
pub fn headline(model: &Model, findings: &Findings) -> Headline {
    use crate::text::{count, things};
    if model.leader.is_none() {
        return Headline {
            title: "No master leads".to_owned(),
            line: "Tasks run on. Nothing new starts until most masters are back.".to_owned(),
        };
    }
    let (all, silent) = (model.agents.len() as u64, model.silent_agents());
    let title = match findings.to_look_at() {
        _ if all > 0 && silent == all => "No agent answers".to_owned(),
        0 => "All is well".to_owned(),
        1 => "The cluster works, with one thing to look at".to_owned(),
        several => format!("The cluster works, with {several} things to look at"),
    };
    let agents = match (all, silent) {
        (0, _) => "There is no agent yet".to_owned(),
        (1, 0) => "The agent answers".to_owned(),
        (all, 0) => format!("All {} agents answer", count(all)),
        (all, silent) => format!("{} of {} answer", count(all - silent), things(all, "agent")),
    };
    let tasks = match model.running() {
        0 => "no task runs".to_owned(),
        1 => "1 task runs".to_owned(),
        tasks => format!("{} tasks run", count(tasks)),
    };
    let away = model
        .masters
        .iter()
        .filter(|master| master.answers == Some(false))
        .count();
    let masters = match (model.masters.len(), away) {
        (0 | 1, _) => {
            return Headline {
                title,
                line: format!("{agents}, and {tasks}."),
            };
        }
        (_, 0) => "the masters agree".to_owned(),
        (all, away) => format!("{} of {all} masters agree", all - away),
    };
    Headline {
        title,
        line: format!("{agents}, {tasks}, and {masters}."),
    }
}
