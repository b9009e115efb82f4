//! What schedulers say of what they run: services, streaming jobs, and whatever else frameworks tell of.

use proffer_proto::v1::scheduler::subject::Condition;
use serde_json::Value;

use super::{Millis, Model};
use crate::text::quoted;

/// The kind of services.
pub const SERVICE: &str = "service";
/// The kind of streaming jobs.
pub const JOB: &str = "job";

/// Something that a framework runs.
#[derive(Debug, Clone, Default)]
pub struct Subject {
    /// What it is.
    pub kind: String,
    /// Its name, which is its framework's alone.
    pub name: String,
    /// Its framework's id.
    pub framework_id: String,
    /// Its framework's name.
    pub framework: String,
    /// The role whose resources it has.
    pub role: String,
    /// How it is.
    pub condition: Condition,
    /// The same in a word or two.
    pub state: String,
    /// The same in a sentence.
    pub text: String,
    /// Why it is so.
    pub reason: String,
    /// The kind of finding that it is; nothing where it needs no look.
    pub finding: String,
    /// Since when.
    pub since: Option<Millis>,
    /// Numbers about it.
    pub figures: Vec<Figure>,
    /// What it is made of.
    pub parts: Vec<Part>,
    /// Where requests about it are made at its scheduler; nothing where it takes none.
    pub path: String,
    /// More about it, for pages that know its kind.
    pub details: Value,
}

/// A number about something.
#[derive(Debug, Clone, Default)]
pub struct Figure {
    /// What it says.
    pub name: String,
    /// The number.
    pub value: f64,
    /// Its unit.
    pub unit: String,
}

/// An instance, a worker or the like.
#[derive(Debug, Clone, Default)]
pub struct Part {
    /// Its name.
    pub name: String,
    /// Its task's id; nothing where it has none.
    pub task: String,
    /// How it is.
    pub condition: Condition,
    /// The same in a word or two.
    pub state: String,
    /// More about it.
    pub text: String,
}

impl Subject {
    /// The arguments that name it in a command.
    pub(crate) fn arguments(&self) -> String {
        format!("{}{}", quoted(&self.name), self.framework_flag())
    }

    /// The flag that selects its scheduler, after a space; empty if the scheduler has the default name.
    pub(crate) fn framework_flag(&self) -> String {
        match (self.kind.as_str(), self.framework.as_str()) {
            (SERVICE, "services") | (JOB, "streaming") => String::new(),
            _ => format!(" --framework {}", quoted(&self.framework_id)),
        }
    }

    /// A figure, if it was told.
    pub fn figure(&self, name: &str) -> Option<f64> {
        let mut figures = self.figures.iter();
        figures.find(|figure| figure.name == name).map(|figure| figure.value)
    }

    /// A figure that is a whole number; 0 if it was not told.
    pub fn number(&self, name: &str) -> u64 {
        self.figure(name).unwrap_or_default().max(0.0) as u64
    }
}

impl Model {
    /// Everything of a kind.
    pub fn of_kind<'a>(&'a self, kind: &'a str) -> impl Iterator<Item = &'a Subject> + Clone {
        self.subjects.iter().filter(move |subject| subject.kind == kind)
    }

    /// The one of that kind and name.
    pub fn subject(&self, kind: &str, framework_id: &str, name: &str) -> Option<&Subject> {
        let mut subjects = self.subjects.iter();
        subjects.find(|subject| subject.kind == kind && subject.framework_id == framework_id && subject.name == name)
    }
}
