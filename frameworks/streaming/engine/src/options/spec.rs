//! The declaration of an option.

use super::OptionError;

/// An option of a connector or a format.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OptionSpec {
    pub(crate) name: &'static str,
    pub(super) value_type: ValueType,
    pub(super) default: Option<&'static str>,
    /// The default in scripts of the current planner version, where it is not that of older jobs and of the Rust API.
    pub(crate) script_default: Option<&'static str>,
    /// The names in Flink and Arroyo.
    pub(super) spellings: &'static [&'static str],
    pub(super) impact: Impact,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ValueType {
    Flag,
    /// The bounds are inclusive.
    Integer(u64, u64),
    Keyword(&'static [&'static str]),
    /// A text that its connector validates, with a description of the valid values.
    Text(&'static str),
    /// A credential. The options `NAME_file` and `NAME_env` can supply it instead.
    Secret,
    /// All options that start with the name. The text stands for the rest of their names.
    Family(&'static str),
}

/// The part of a job's data that depends on an option. It decides the effect of an update that changes the option.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Impact {
    /// The rows that are read, or the records that are written. This is the default.
    Rows,
    /// The rows, and the keys by which a sink replaces and deletes them.
    Keys,
    /// The input of a source, or the target of a sink.
    Location,
    /// The server. Another address may or may not lead to the same data.
    Address,
    /// The position at which a source without stored positions starts.
    Start,
    /// The position at which a source ends.
    End,
    /// No row that was already read or written.
    Harmless,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Source,
    Sink,
}

/// Options that apply to the same connectors.
#[derive(Debug)]
pub(super) struct Group {
    pub(super) name: &'static str,
    /// Empty for all connectors.
    pub(super) connectors: &'static [&'static str],
    pub(super) roles: &'static [Role],
    pub(super) options: &'static [&'static OptionSpec],
    #[cfg(test)]
    pub(super) title: &'static str,
    #[cfg(test)]
    pub(super) meanings: &'static [&'static str],
}

impl OptionSpec {
    pub(super) const fn new(name: &'static str, value_type: ValueType) -> Self {
        Self {
            name,
            value_type,
            default: None,
            script_default: None,
            spellings: &[],
            impact: Impact::Rows,
        }
    }

    pub(super) const fn default(mut self, value: &'static str) -> Self {
        self.default = Some(value);
        self
    }

    pub(super) const fn script_default(mut self, value: &'static str) -> Self {
        self.script_default = Some(value);
        self
    }

    pub(super) const fn flink(mut self, spellings: &'static [&'static str]) -> Self {
        self.spellings = spellings;
        self
    }

    pub(super) const fn impact(mut self, impact: Impact) -> Self {
        self.impact = impact;
        self
    }

    /// Returns true if this declares the option `key` of a script.
    pub(super) fn declares(&self, key: &str) -> bool {
        key.strip_prefix(self.name).is_some_and(|rest| match self.value_type {
            ValueType::Family(_) => true,
            ValueType::Secret => matches!(rest, "" | "_file" | "_env"),
            _ => rest.is_empty(),
        })
    }

    pub(crate) fn parse<T: std::str::FromStr>(&self, text: &str) -> Result<T, OptionError> {
        let is_valid = match self.value_type {
            ValueType::Flag => matches!(text, "true" | "false"),
            ValueType::Integer(min, max) => text.parse().is_ok_and(|number: u64| (min..=max).contains(&number)),
            ValueType::Keyword(words) => words.contains(&text),
            ValueType::Text(_) | ValueType::Secret | ValueType::Family(_) => true,
        };
        text.parse().ok().filter(|_| is_valid).ok_or_else(|| self.invalid())
    }

    /// The error for a missing or invalid value.
    pub(crate) fn invalid(&self) -> OptionError {
        let expected = match self.value_type {
            ValueType::Flag => "true or false".to_owned(),
            ValueType::Integer(0, u64::MAX) => "a non-negative integer".to_owned(),
            ValueType::Integer(min, u64::MAX) => format!("an integer of at least {min}"),
            ValueType::Integer(min, max) => format!("an integer from {min} to {max}"),
            ValueType::Keyword(words) => format!("one of {}", words.join(", ")),
            ValueType::Text(expected) => expected.to_owned(),
            ValueType::Secret | ValueType::Family(_) => "a text".to_owned(),
        };
        OptionError::new(self.name, expected)
    }
}
