//! The definitions of options and parameters.

use std::collections::BTreeMap;

use proffer_task_spec::resources::parse_cpus;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::Error;
use crate::template::RESERVED_NAMES;

/// The options and overrides that a user has set, as written. `NAME.KEY` is the key of an entry of a map.
pub type Overrides = BTreeMap<String, String>;

/// The typed value of every option, by name.
pub type Values = Map<String, Value>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OptionType {
    Integer,
    Number,
    Boolean,
    /// A whole number of MiB, which may be written with a unit.
    Size,
    String,
    /// An absolute path on the agents, or an empty string.
    Path,
    Choice,
    List,
    Map,
}

/// The definition of an option in `package.yaml`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OptionSpec {
    #[serde(rename = "type")]
    pub kind: OptionType,
    /// `None` for a required option.
    pub default: Option<Value>,
    #[serde(default)]
    pub description: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max: Option<Value>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub choices: Vec<String>,
    /// True if an upgrade cannot change the value.
    #[serde(default)]
    pub fixed: bool,
}

impl OptionSpec {
    /// Parses a definition, and converts its bounds and default to the option's type.
    pub(crate) fn parse(name: &str, definition: serde_yaml_ng::Value) -> Result<Self, Error> {
        let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
        if !name.starts_with(|c: char| c.is_ascii_lowercase()) || !name.chars().all(is_allowed) {
            return Err(Error::option(
                name,
                "has an invalid name; accepted: `a-z`, then also `0-9` and `_`",
            ));
        }
        if RESERVED_NAMES.contains(&name) {
            return Err(Error::option(name, "has a name that templates already use"));
        }
        let invalid = |problem: String| Error::option(name, problem);
        let mut option: Self =
            serde_yaml_ng::from_value(definition).map_err(|error| invalid(format!("is invalid: {error}")))?;
        if option.choices.is_empty() == (option.kind == OptionType::Choice) {
            return Err(invalid(
                "must have both the type `choice` and `choices`, or neither".into(),
            ));
        }
        let kind = option.kind;
        for bound in [&mut option.min, &mut option.max].into_iter().flatten() {
            *bound =
                parse_number(kind, &text_of(bound)).ok_or_else(|| invalid(format!("cannot have the bound {bound}")))?;
        }
        let default = option.default.take().map(|default| option.convert_default(&default));
        option.default = default
            .transpose()
            .map_err(|problem| invalid(format!("has a default that {problem}")))?;
        Ok(option)
    }

    /// Converts a default to the option's type. The package's author wrote it, so unlike a user's value it may have
    /// placeholders and several lines.
    fn convert_default(&self, default: &Value) -> Result<Value, String> {
        let text = |value: &Value| Value::from(text_of(value));
        match (self.kind, default) {
            (OptionType::List, Value::Array(items)) => Ok(items.iter().map(text).collect()),
            (OptionType::Map, Value::Object(map)) => {
                Ok(map.iter().map(|(key, item)| (key.clone(), text(item))).collect())
            }
            (OptionType::Map, _) | (_, Value::Array(_) | Value::Object(_)) => {
                Err("does not match the option's type".into())
            }
            _ => self.convert(&text_of(default)),
        }
    }

    /// Converts a user's value. A number of CPUs may be in thousandths, as in a specification.
    pub(crate) fn convert_setting(&self, name: &str, text: &str) -> Result<Value, String> {
        let is_cpus = self.kind == OptionType::Number && (name == "cpus" || name.ends_with("_cpus"));
        match parse_cpus(text) {
            Ok(cpus) if is_cpus && text.ends_with('m') => self.convert(&cpus.to_string()),
            _ => self.convert(text),
        }
    }

    /// Converts text to a value. The error completes a sentence about the option.
    pub(crate) fn convert(&self, text: &str) -> Result<Value, String> {
        let value = match self.kind {
            OptionType::Integer | OptionType::Number | OptionType::Size => {
                parse_number(self.kind, text).filter(|number| self.is_in_range(number))
            }
            OptionType::Boolean => text.parse::<bool>().ok().map(Value::from),
            OptionType::String => Some(text.into()),
            OptionType::Path => (text.is_empty() || text.starts_with('/')).then(|| text.into()),
            OptionType::Choice => self.choices.iter().any(|choice| choice == text).then(|| text.into()),
            OptionType::List => Some(text.split(',').map(str::trim).filter(|item| !item.is_empty()).collect()),
            OptionType::Map => None,
        };
        value.ok_or_else(|| format!("is {text:?}; accepted: {}", self.accepted()))
    }

    fn is_in_range(&self, number: &Value) -> bool {
        self.min.as_ref().is_none_or(|min| min.as_f64() <= number.as_f64())
            && self.max.as_ref().is_none_or(|max| number.as_f64() <= max.as_f64())
    }

    /// Describes the accepted values.
    pub fn accepted(&self) -> String {
        let kind = match self.kind {
            OptionType::Integer => "an integer",
            OptionType::Number => "a number",
            OptionType::Boolean => "true or false",
            OptionType::Size => "a size such as 512MiB or 2GiB",
            OptionType::String => "a string",
            OptionType::Path => "an absolute path",
            OptionType::Choice => return format!("one of {}", self.choices.join(", ")),
            OptionType::List => "a list such as a,b",
            OptionType::Map => "entries as OPTION.KEY=VALUE",
        };
        let bounds = [("at least", &self.min), ("at most", &self.max)].into_iter();
        let bounds = bounds.filter_map(|(words, bound)| Some(format!(", {words} {}", self.display(bound.as_ref()?))));
        kind.to_owned() + &bounds.collect::<String>()
    }

    /// Formats a value of this option, in the form of `--set` unless it is a map.
    pub fn display(&self, value: &Value) -> String {
        match value {
            Value::Array(items) => items.iter().map(text_of).collect::<Vec<_>>().join(","),
            Value::Object(map) => {
                let entries = map.iter().map(|(key, item)| format!("{key}={}", text_of(item)));
                entries.collect::<Vec<_>>().join(" ")
            }
            _ if self.kind == OptionType::Size => format!("{value}MiB"),
            _ => text_of(value),
        }
    }
}

fn parse_number(kind: OptionType, text: &str) -> Option<Value> {
    match kind {
        OptionType::Integer => text.parse::<i64>().ok().map(Value::from),
        OptionType::Number => text
            .parse()
            .ok()
            .and_then(serde_json::Number::from_f64)
            .map(Value::from),
        OptionType::Size => {
            let has_unit = text.ends_with(|c: char| c.is_ascii_alphabetic());
            let bytes = proffer_settings::bytes(&format!("{text}{}", if has_unit { "" } else { "MiB" }));
            bytes.ok().map(|bytes| bytes.div_ceil(1 << 20).into())
        }
        _ => None,
    }
}

fn text_of(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
