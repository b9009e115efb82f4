//! The steps of an action, as its template renders them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::backup;

/// The placeholder for the instance's index in the name of a file.
pub const INDEX_PLACEHOLDER: &str = "{index}";

const STEPS_MAX: usize = 10_000;
const DEFAULT_TIMEOUT_SECONDS: u64 = 3600;

/// The use that an action makes of a backup location.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupAccess {
    Write,
    Read,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    pub operation: Operation,
    /// The output that must not be empty.
    pub when: Option<String>,
    /// True if it also runs after a failure.
    pub always: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    Command(Command),
    Set(BTreeMap<String, Operand>),
    Restart(Subject),
    Kill(Subject),
    Wait(Subject),
}

/// A shell command for instances of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    pub service: String,
    pub instances: Selection,
    pub line: String,
    /// The variable that gets the standard output.
    pub output: Option<String>,
    /// The file of the new backup that gets the standard output.
    pub save: Option<String>,
    pub load: Option<Load>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Selection {
    Index(Operand),
    Ready,
    Running,
    All,
    Reachable,
}

/// The file that becomes the standard input.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Load {
    /// `None` for the selected backup.
    pub backup: Option<String>,
    pub file: String,
}

/// A service or one of its instances, and the time to wait for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subject {
    pub service: String,
    pub index: Option<Operand>,
    pub timeout_seconds: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operand {
    Literal(String),
    /// The name of an earlier step's output.
    Output(String),
}

impl Operation {
    pub fn service(&self) -> Option<&str> {
        match self {
            Self::Command(command) => Some(&command.service),
            Self::Restart(subject) | Self::Kill(subject) | Self::Wait(subject) => Some(&subject.service),
            Self::Set(_) => None,
        }
    }

    pub fn command(&self) -> Option<&Command> {
        match self {
            Self::Command(command) => Some(command),
            _ => None,
        }
    }
}

impl Operand {
    /// Returns its text. The output of a step that has not run is empty.
    pub fn resolve<'a>(&'a self, outputs: &'a BTreeMap<String, String>) -> &'a str {
        match self {
            Self::Literal(text) => text,
            Self::Output(name) => outputs.get(name).map_or("", String::as_str),
        }
    }
}

/// The fields of a step as they are written.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fields {
    service: Option<String>,
    instance: Option<Value>,
    command: Option<String>,
    output: Option<String>,
    save: Option<String>,
    load: Option<Value>,
    set: Option<BTreeMap<String, Value>>,
    restart: Option<String>,
    kill: Option<String>,
    wait: Option<String>,
    timeout_seconds: Option<u64>,
    when: Option<String>,
    #[serde(default)]
    always: bool,
}

/// Parses a rendered list of steps.
pub(crate) fn parse(list: Value, access: Option<BackupAccess>) -> Result<Vec<Step>, String> {
    let items = match list {
        Value::Null => Vec::new(),
        Value::Array(items) if items.len() <= STEPS_MAX => items,
        _ => return Err(format!("`steps` must render to a list of up to {STEPS_MAX} steps")),
    };
    let mut parser = Parser {
        access,
        outputs: BTreeSet::new(),
    };
    let numbered = items.into_iter().zip(1..);
    numbered
        .map(|(item, number)| parser.step(item).map_err(|problem| format!("step {number}: {problem}")))
        .collect()
}

struct Parser {
    access: Option<BackupAccess>,
    /// The outputs of the steps so far.
    outputs: BTreeSet<String>,
}

impl Parser {
    fn step(&mut self, item: Value) -> Result<Step, String> {
        let mut fields: Fields = serde_json::from_value(item).map_err(|error| error.to_string())?;
        let (when, always) = (fields.when.take(), fields.always);
        if let Some(name) = when.as_ref().filter(|name| !self.outputs.contains(*name)) {
            return Err(format!(
                "`when` names `{name}`, which is not the output of an earlier step"
            ));
        }
        let of_command = [&fields.service, &fields.output, &fields.save];
        let has_command_field =
            of_command.iter().any(|field| field.is_some()) || fields.instance.is_some() || fields.load.is_some();
        if has_command_field && fields.command.is_none() {
            return Err("`service`, `instance`, `output`, `save` and `load` need `command`".to_owned());
        }
        if fields.timeout_seconds.is_some() && (fields.command.is_some() || fields.set.is_some()) {
            return Err("`timeout_seconds` needs `restart`, `kill` or `wait`".to_owned());
        }
        let timeout = fields.timeout_seconds.unwrap_or(DEFAULT_TIMEOUT_SECONDS);
        let (command, set) = (fields.command.take(), fields.set.take());
        let operation = match (command, set, &fields.restart, &fields.kill, &fields.wait) {
            (Some(line), None, None, None, None) => Operation::Command(self.command(line, fields)?),
            (None, Some(set), None, None, None) => {
                let entries = set.into_iter().map(|(key, value)| (key, self.operand(text(&value))));
                Operation::Set(entries.collect())
            }
            (None, None, Some(id), None, None) => Operation::Restart(self.subject(id, timeout)?),
            (None, None, None, Some(id), None) => Operation::Kill(self.subject(id, timeout)?),
            (None, None, None, None, Some(id)) => Operation::Wait(self.subject(id, timeout)?),
            _ => return Err("needs exactly one of `command`, `set`, `restart`, `kill` and `wait`".to_owned()),
        };
        Ok(Step {
            operation,
            when,
            always,
        })
    }

    fn command(&mut self, line: String, fields: Fields) -> Result<Command, String> {
        let instances = match fields.instance.as_ref().map(text).as_deref() {
            None | Some("ready") => Selection::Ready,
            Some("running") => Selection::Running,
            Some("all") => Selection::All,
            Some("reachable") => Selection::Reachable,
            Some(other) => Selection::Index(self.index(other).ok_or_else(|| {
                format!(
                    "`instance` is {other:?}; accepted: an index, ready, running, all, reachable, or $ and the output \
                     of an earlier step"
                )
            })?),
        };
        if let Some(file) = &fields.save {
            check_file(file)?;
            if self.access != Some(BackupAccess::Write) {
                return Err("`save` needs `backup: write`".to_owned());
            }
            if fields.output.is_some() || fields.always {
                return Err("`save` excludes `output` and `always`".to_owned());
            }
        }
        let load = fields.load.map(|load| self.load(load)).transpose()?;
        if let Some(name) = &fields.output {
            let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '_';
            if !name.starts_with(|c: char| c.is_ascii_alphabetic()) || !name.chars().all(is_allowed) {
                return Err(format!("`output` is {name:?}; accepted: the name of a variable"));
            }
            self.outputs.insert(name.clone());
        }
        Ok(Command {
            service: fields.service.ok_or("`command` needs `service`")?,
            instances,
            line,
            output: fields.output,
            save: fields.save,
            load,
        })
    }

    fn load(&self, value: Value) -> Result<Load, String> {
        let load = match value {
            Value::String(file) => Load { backup: None, file },
            other => serde_json::from_value(other).map_err(|error| format!("`load`: {error}"))?,
        };
        check_file(&load.file)?;
        match (self.access, &load.backup) {
            (Some(BackupAccess::Read), _) | (Some(BackupAccess::Write), Some(_)) => Ok(load),
            _ => Err("`load` needs `backup: read`".to_owned()),
        }
    }

    fn subject(&self, id: &str, timeout_seconds: u64) -> Result<Subject, String> {
        let (service, index) = id.split_once('.').map_or((id, None), |(id, index)| (id, Some(index)));
        let invalid = || format!("{id:?} is invalid; accepted: ID, ID.N, or ID.$ and the output of an earlier step");
        Ok(Subject {
            service: service.to_owned(),
            index: index.map(|index| self.index(index).ok_or_else(invalid)).transpose()?,
            timeout_seconds,
        })
    }

    fn index(&self, text: &str) -> Option<Operand> {
        let operand = self.operand(text.to_owned());
        (matches!(operand, Operand::Output(_)) || text.parse::<u32>().is_ok()).then_some(operand)
    }

    fn operand(&self, text: String) -> Operand {
        match text.strip_prefix('$').filter(|name| self.outputs.contains(*name)) {
            Some(name) => Operand::Output(name.to_owned()),
            None => Operand::Literal(text),
        }
    }
}

fn check_file(name: &str) -> Result<(), String> {
    match backup::is_file_name(&name.replace(INDEX_PLACEHOLDER, "0")) {
        true => Ok(()),
        false => Err(format!(
            "the file name {name:?} is invalid; accepted: {}",
            backup::FILE_NAME_ACCEPTED
        )),
    }
}

/// A value in the form of `--set`.
fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}
