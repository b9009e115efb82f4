//! The `members`, `stop_signal`, `before_stop`, `after_ready` and `on_address_change` fields.

use std::collections::BTreeSet;

use proffer_proto::Rejection;
use proffer_proto::lifecycle::parse_signal;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::fields::{FieldReader, describe_value};
use super::problems::Problems;
use super::values::{check_count, check_label, check_range, check_text, check_unique};
use super::{Probe, ServiceSpec};

/// The maximum number of `after_ready` steps.
pub const AFTER_READY_MAX: usize = 16;

/// The size limit of `before_stop`, `members.gate` and the command of an `after_ready` step.
const HOOK_BYTES_MAX: usize = 16 * 1024;

/// The policy of a service whose instances, its *members*, form one replicated system. Members stop one at a time.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct MembersPolicy {
    pub start: StartOrder,
    /// A pre-stop check: a shell command that must succeed in a member before the scheduler stops that member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gate: Option<String>,
    /// The timeout of one attempt of the gate.
    pub gate_timeout_seconds: f64,
    /// True if DNS also has records for members that are not ready.
    pub publish_unready: bool,
    /// The number of members, from the first, that vote in the quorum. By default all do.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub voters: Option<u32>,
    /// True if one member is the primary, and its readiness command reports that.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub primary: bool,
}

/// The order in which members start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StartOrder {
    /// All at once.
    #[default]
    Together,
    /// Each member starts when the one before it is ready.
    Serial,
}

/// The reaction to an instance whose addresses from `{{service.NAME.PORT}}` or `{{peers.NAME}}` no longer exist.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnAddressChange {
    /// Replace it in a rolling update.
    #[default]
    Restart,
    /// Show it as outdated.
    Report,
    Ignore,
}

impl OnAddressChange {
    pub(super) fn is_restart(&self) -> bool {
        *self == Self::Restart
    }
}

/// A command that runs once for the service, in a ready instance.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct AfterReadyStep {
    /// A unique DNS label, under which the step's success is recorded.
    pub name: String,
    /// A line for `/bin/sh -c`.
    pub command: String,
    /// The timeout of one attempt.
    pub timeout_seconds: f64,
}

impl Default for MembersPolicy {
    fn default() -> Self {
        Self {
            start: StartOrder::Together,
            gate: None,
            gate_timeout_seconds: 30.0,
            publish_unready: false,
            voters: None,
            primary: false,
        }
    }
}

impl MembersPolicy {
    pub(super) fn read(value: Value) -> Result<Self, Problems> {
        let mut fields = FieldReader::new(value)?;
        let policy = Self {
            start: fields.optional("start", "together or serial").unwrap_or_default(),
            gate: fields.optional("gate", "a shell command"),
            gate_timeout_seconds: fields.seconds("gate_timeout_seconds", Self::default().gate_timeout_seconds),
            publish_unready: fields.optional("publish_unready", "true or false").unwrap_or_default(),
            voters: fields.optional("voters", "a non-negative integer"),
            primary: fields.optional("primary", "true or false").unwrap_or_default(),
        };
        fields.finish(policy)
    }

    fn validate(&self) -> Problems {
        let timeout = self.gate_timeout_seconds;
        let mut problems = Problems::from(check_range("gate_timeout_seconds", timeout, 0.1, 3_600.0));
        if let Some(gate) = &self.gate {
            problems.push(check_text("gate", gate, 1, HOOK_BYTES_MAX));
        }
        problems
    }
}

impl AfterReadyStep {
    pub(super) fn read(value: Value) -> Result<Self, Problems> {
        let mut fields = FieldReader::new(value)?;
        let step = Self {
            name: fields.required("name", "a string"),
            command: fields.required("command", "a shell command"),
            timeout_seconds: fields.seconds("timeout_seconds", 300.0),
        };
        fields.finish(step)
    }

    fn validate(&self) -> Problems {
        let mut problems = Problems::from(check_label("name", &self.name));
        problems.push(check_text("command", &self.command, 1, HOOK_BYTES_MAX));
        problems.push(check_range("timeout_seconds", self.timeout_seconds, 0.1, 3_600.0));
        problems
    }
}

/// Reads a signal name, and returns it without the optional prefix `SIG`.
pub(super) fn read_signal(value: Value) -> Result<String, Rejection> {
    let name = value.as_str().ok_or_else(|| unknown_signal("", &value))?;
    Ok(name.strip_prefix("SIG").unwrap_or(name).to_owned())
}

fn unknown_signal(field: &str, value: &Value) -> Rejection {
    let accepted = "the name of a signal, such as INT or SIGQUIT";
    Rejection::new(field, format!("is {}", describe_value(value)), accepted)
}

impl ServiceSpec {
    pub(crate) fn reports_primary(&self) -> bool {
        self.members.as_ref().is_some_and(|members| members.primary)
    }

    pub(super) fn validate_lifecycle(&self) -> Problems {
        let mut problems = Problems::default();
        if let Some(name) = self.stop_signal.as_deref().filter(|name| parse_signal(name).is_none()) {
            problems.push(unknown_signal("stop_signal", &name.into()));
        }
        if let Some(command) = &self.before_stop {
            problems.push(check_text("before_stop", command, 1, HOOK_BYTES_MAX));
            if self.kill_grace_seconds == 0.0 {
                let accepted = "`before_stop` with `kill_grace_seconds` above 0";
                problems.push(Rejection::new("before_stop", "would never run", accepted));
            }
        }
        if let Some(members) = &self.members {
            problems.push(members.validate().within("members"));
        }
        let probe = self.readiness.as_ref().map(|check| &check.probe);
        if self.reports_primary() && !matches!(probe, Some(Probe::Command(_))) {
            let accepted = "false, or a readiness `command` that exits with 197 in the primary";
            problems.push(Rejection::new("members.primary", "has no effect", accepted));
        }
        problems.push(check_count("after_ready", self.after_ready.len(), AFTER_READY_MAX));
        let mut names = BTreeSet::new();
        problems.push_each("after_ready", &self.after_ready, |step| {
            let mut problems = step.validate();
            problems.push(check_unique(&mut names, "name", &step.name, "unique names"));
            problems
        });
        problems
    }

    /// The commands that run in a live instance, with their field paths.
    pub(super) fn hooks(&self) -> Vec<(String, &str)> {
        let gate = self.members.as_ref().and_then(|members| members.gate.as_deref());
        let single = [("before_stop", self.before_stop.as_deref()), ("members.gate", gate)];
        let single = single
            .into_iter()
            .filter_map(|(field, command)| Some((field.to_owned(), command?)));
        let steps = self.after_ready.iter().enumerate();
        let steps = steps.map(|(index, step)| (format!("after_ready[{index}].command"), step.command.as_str()));
        single.chain(steps).collect()
    }
}
