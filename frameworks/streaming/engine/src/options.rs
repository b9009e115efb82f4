//! Connector options from a `WITH` clause. All are validated at planning time, and unknown ones are rejected.

use std::collections::BTreeMap;
use std::str::FromStr;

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
    known_keys: Vec<&'static str>,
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
        self.known_keys.push(key);
        self.remaining.remove(key)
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

    /// Takes all options whose names start with `prefix`, keyed by the rest of their names.
    pub fn prefixed(&mut self, prefix: &'static str) -> BTreeMap<String, String> {
        self.known_keys.push(prefix);
        let keys: Vec<String> = self
            .remaining
            .keys()
            .filter(|key| key.starts_with(prefix))
            .cloned()
            .collect();
        let take = |key: String| Some((key[prefix.len()..].to_owned(), self.remaining.remove(&key)?));
        keys.into_iter().filter_map(take).collect()
    }

    /// Fails if an unknown option is left.
    pub fn finish(self) -> Result<(), OptionError> {
        match self.remaining.into_keys().next() {
            None => Ok(()),
            Some(key) => Err(OptionError::new(key, format!("one of {}", self.known_keys.join(", ")))),
        }
    }
}
