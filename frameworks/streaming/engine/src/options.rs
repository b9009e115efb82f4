//! Connector options from a `WITH` clause. All are validated at planning time, and unknown ones are rejected.

#[cfg(test)]
mod reference;
mod spec;
pub(crate) mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use arrow_schema::Schema;

pub(crate) use self::spec::{Impact, OptionSpec, Role};
use self::table::GROUPS;

/// An invalid option of a connector or a format.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{key}: expected {expected}")]
pub struct OptionError {
    /// The option's name.
    pub key: String,
    /// A description of the valid values.
    pub expected: String,
}

impl OptionError {
    /// An error about an option.
    pub fn new(key: impl Into<String>, expected: impl Into<String>) -> OptionError {
        OptionError {
            key: key.into(),
            expected: expected.into(),
        }
    }
}

/// The options that are not consumed yet. A connector takes those that it knows, and then calls [`Options::finish`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Options {
    remaining: BTreeMap<String, String>,
    known_keys: Vec<String>,
}

impl Options {
    /// The options of a `WITH` clause.
    pub fn new(options: impl IntoIterator<Item = (String, String)>) -> Options {
        Options {
            remaining: options.into_iter().collect(),
            known_keys: Vec::new(),
        }
    }

    /// Takes an optional string.
    pub fn text(&mut self, key: &'static str) -> Option<String> {
        self.take(key)
    }

    pub(crate) fn take(&mut self, key: &str) -> Option<String> {
        self.known_keys.push(key.to_owned());
        self.remaining.remove(key)
    }

    /// Takes a declared option, or else its default if it has one.
    pub(crate) fn optional<T: FromStr>(&mut self, option: &OptionSpec) -> Result<Option<T>, OptionError> {
        let text = self.take(option.name);
        text.as_deref()
            .or(option.default)
            .map(|text| option.parse(text))
            .transpose()
    }

    /// Takes a declared option that has a default or is required.
    pub(crate) fn value<T: FromStr>(&mut self, option: &OptionSpec) -> Result<T, OptionError> {
        self.optional(option)?.ok_or_else(|| option.invalid())
    }

    /// Like [`Options::value`], for a text or a keyword.
    pub(crate) fn string(&mut self, option: &OptionSpec) -> Result<String, OptionError> {
        self.value(option)
    }

    /// Takes an option if it has this value.
    pub fn take_if(&mut self, key: &'static str, value: &str) -> bool {
        self.is(key, value) && self.text(key).is_some()
    }

    /// Returns true if an option is not consumed yet and has this value.
    pub fn is(&self, key: &str, value: &str) -> bool {
        self.remaining.get(key).is_some_and(|text| text == value)
    }

    /// Takes a required string.
    pub fn required(&mut self, key: &'static str, expected: &str) -> Result<String, OptionError> {
        self.text(key).ok_or_else(|| OptionError::new(key, expected))
    }

    /// Takes and parses an optional value.
    pub fn parsed<T: FromStr>(&mut self, key: &'static str, expected: &str) -> Result<Option<T>, OptionError> {
        let parse = |text: String| text.parse().map_err(|_| OptionError::new(key, expected));
        self.text(key).map(parse).transpose()
    }

    /// Takes an option that is `'true'` or `'false'`.
    pub fn flag(&mut self, key: &'static str, default: bool) -> Result<bool, OptionError> {
        Ok(self.parsed(key, "true or false")?.unwrap_or(default))
    }

    /// Takes an option that is one of some keywords, and returns the keyword's value.
    pub fn choice<T: Clone>(&mut self, key: &'static str, choices: &[(&str, T)]) -> Result<Option<T>, OptionError> {
        let Some(text) = self.text(key) else {
            return Ok(None);
        };
        let found = choices.iter().find(|(word, _)| *word == text);
        let words = || choices.iter().map(|(word, _)| *word).collect::<Vec<_>>().join(", ");
        found
            .map(|(_, choice)| Some(choice.clone()))
            .ok_or_else(|| OptionError::new(key, format!("one of {}", words())))
    }

    /// Takes an optional, comma-separated list of column names, and returns their indices in `schema`.
    pub(crate) fn columns(&mut self, option: &OptionSpec, schema: &Schema) -> Result<Option<Vec<usize>>, OptionError> {
        let key = option.name;
        let index = |name: &str| {
            schema.index_of(name.trim()).map_err(|_| {
                let names: Vec<&str> = schema.fields().iter().map(|field| field.name().as_str()).collect();
                OptionError::new(key, format!("comma-separated column names out of {}", names.join(", ")))
            })
        };
        let names = self.text(key);
        names.map(|names| names.split(',').map(index).collect()).transpose()
    }

    /// Takes all options whose names start with `prefix`, keyed by the rest of their names.
    pub fn prefixed(&mut self, prefix: &'static str) -> BTreeMap<String, String> {
        self.known_keys.push(prefix.to_owned());
        let taken = self.remaining.extract_if(.., |key, _| key.starts_with(prefix));
        taken
            .map(|(key, value)| (key[prefix.len()..].to_owned(), value))
            .collect()
    }

    /// Fails if an unknown option is left.
    pub fn finish(self) -> Result<(), OptionError> {
        match self.remaining.into_keys().next() {
            None => Ok(()),
            Some(key) => Err(OptionError::new(key, format!("one of {}", self.known_keys.join(", ")))),
        }
    }
}

/// Returns the options whose values differ, with their impact. An omitted option equals its default.
pub(crate) fn differences<'a>(
    role: Role,
    old: &'a BTreeMap<String, String>,
    new: &'a BTreeMap<String, String>,
) -> impl Iterator<Item = (&'a str, Impact)> {
    let connector = new.get(table::all::CONNECTOR.name).map_or("", String::as_str);
    let keys: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    keys.into_iter().filter_map(move |key| {
        let option = find(connector, role, key);
        let default = option.and_then(|option| option.default);
        let [before, after] = [old, new].map(|options| options.get(key).map(String::as_str).or(default));
        (before != after).then(|| (key.as_str(), option.map_or(Impact::Rows, |option| option.impact)))
    })
}

fn find(connector: &str, role: Role, key: &str) -> Option<&'static OptionSpec> {
    GROUPS
        .iter()
        .filter(|group| group.connectors.is_empty() || group.connectors.contains(&connector))
        .filter(|group| group.roles.contains(&role))
        .flat_map(|group| group.options.iter().copied())
        .find(|option| option.declares(key))
}

/// Returns the name of the option that another engine spells in this way.
pub(crate) fn native_name(spelling: &str) -> Option<&'static str> {
    let mut options = GROUPS.iter().flat_map(|group| group.options);
    options
        .find(|option| option.spellings.contains(&spelling))
        .map(|option| option.name)
}

/// Lists all options of connectors and formats, as `GROUP/NAME`.
pub fn declared_options() -> impl Iterator<Item = String> {
    GROUPS.iter().flat_map(|group| {
        group
            .options
            .iter()
            .map(move |option| format!("{}/{}", group.name, option.name))
    })
}
