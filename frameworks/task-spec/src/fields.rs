//! A field-by-field parser for the maps of a specification, which rejects unknown fields. An `accepted` argument
//! describes a field's valid values, for the error message.
//!
//! Problems are collected until the end, so that all are reported at once.

use std::collections::BTreeMap;

use proffer_proto::Rejection;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::problems::Problems;

/// A bound on every list, above the limit of any field. The elements of a longer list are not read, because some
/// checks compare each element with all others.
const ELEMENTS_MAX: usize = 256;

/// The unread fields of an object, the names requested so far, and the problems found.
pub struct FieldReader {
    unread: Map<String, Value>,
    known_fields: Vec<&'static str>,
    problems: Problems,
}

impl FieldReader {
    pub fn new(value: Value) -> Result<Self, Rejection> {
        match value {
            Value::Object(unread) => Ok(Self {
                unread,
                known_fields: Vec::new(),
                problems: Problems::default(),
            }),
            other => Err(Rejection::new("", format!("is {}", kind(&other)), "a map of fields")),
        }
    }

    pub fn has(&self, name: &str) -> bool {
        self.unread.contains_key(name)
    }

    /// Returns true if this exact field has a problem.
    pub fn has_problem(&self, name: &str) -> bool {
        self.problems.0.iter().any(|problem| problem.field == name)
    }

    pub fn reject(&mut self, problems: impl Into<Problems>) {
        self.problems.push(problems);
    }

    /// Removes and rejects an unsupported field. `instead` names the alternative for the error message. Returns true if
    /// the field was present.
    pub fn reject_unsupported(&mut self, name: &str, instead: &str) -> bool {
        let is_present = self.unread.remove(name).is_some();
        if is_present {
            self.reject(Rejection::new(name, "is not supported", instead));
        }
        is_present
    }

    pub fn optional<T: DeserializeOwned>(&mut self, name: &'static str, accepted: &str) -> Option<T> {
        let value = self.take(name)?;
        let found = describe_value(&value);
        let parsed = if value.is_null() {
            None
        } else {
            serde_json::from_value(value).ok()
        };
        if parsed.is_none() {
            self.reject(Rejection::new(name, format!("is {found}"), accepted));
        }
        parsed
    }

    /// Takes a list of strings, or one string in its place.
    pub fn strings(&mut self, name: &'static str, accepted: &str) -> Vec<String> {
        match self.peek(name) {
            Some(Value::String(_)) => Vec::from_iter(self.optional::<String>(name, accepted)),
            _ => self.optional(name, accepted).unwrap_or_default(),
        }
    }

    /// Takes a map of strings. A problem names the first entry that has another value.
    pub fn string_map(&mut self, name: &'static str) -> BTreeMap<String, String> {
        let entries: Map<String, Value> = self.optional(name, "a map of strings").unwrap_or_default();
        let read = entries.into_iter().map(|(key, value)| {
            let (problem, accepted) = match value {
                Value::String(text) => return Ok((key, text)),
                Value::Null => ("has no value".to_owned(), "a string; write an empty one as \"\""),
                other => (format!("is {}", describe_value(&other)), "a string; quote numbers"),
            };
            Err(Rejection::new(format!("{name}.{key}"), problem, accepted))
        });
        read.collect::<Result<_, _>>().unwrap_or_else(|rejection| {
            self.reject(rejection);
            BTreeMap::new()
        })
    }

    /// Takes a duration, and returns it in seconds.
    pub fn seconds(&mut self, name: &'static str, default: f64) -> f64 {
        self.nested(name, read_seconds).unwrap_or(default)
    }

    /// Like [`Self::optional`], but treats null as absent.
    pub fn nullable<T: DeserializeOwned>(&mut self, name: &'static str, accepted: &str) -> Option<T> {
        if self.unread.get(name).is_some_and(Value::is_null) {
            self.take(name);
        }
        self.optional(name, accepted)
    }

    /// Like [`Self::nullable`], for integers that may be written as `2.0`.
    pub fn integer<T: TryFrom<u64>>(&mut self, name: &'static str, accepted: &str) -> Option<T> {
        let value: Value = self.nullable(name, accepted)?;
        let parsed = whole_number(&value);
        if parsed.is_none() {
            self.reject(Rejection::new(name, format!("is {}", describe_value(&value)), accepted));
        }
        parsed
    }

    /// Takes a list without parsing its elements.
    pub fn values(&mut self, name: &'static str) -> Vec<Value> {
        match self.peek(name) {
            Some(Value::Array(_)) => self.list(name, Ok::<_, Rejection>),
            _ => self.nullable(name, "a list").unwrap_or_default(),
        }
    }

    /// Looks at a field without taking it.
    pub fn peek(&self, name: &str) -> Option<&Value> {
        self.unread.get(name)
    }

    /// Takes a required field. If it is missing or invalid, records that and returns the default.
    pub fn required<T: DeserializeOwned + Default>(&mut self, name: &'static str, accepted: &str) -> T {
        if !self.has(name) {
            self.reject(Rejection::new(name, "is missing", accepted));
        }
        self.optional(name, accepted).unwrap_or_default()
    }

    pub fn nested<T, E: Into<Problems>>(
        &mut self,
        name: &'static str,
        read: impl FnOnce(Value) -> Result<T, E>,
    ) -> Option<T> {
        let value = self.take(name)?;
        match read(value) {
            Ok(read) => Some(read),
            Err(problems) => {
                self.reject(problems.into().within(name));
                None
            }
        }
    }

    /// Takes a list, and returns its valid elements.
    pub fn list<T, E: Into<Problems>>(&mut self, name: &'static str, read: impl Fn(Value) -> Result<T, E>) -> Vec<T> {
        let values = match self.take(name) {
            None => return Vec::new(),
            Some(Value::Array(values)) if values.len() > ELEMENTS_MAX => {
                let accepted = format!("up to {ELEMENTS_MAX} in any list, and fewer in most");
                self.reject(Rejection::new(name, format!("has {} elements", values.len()), accepted));
                return Vec::new();
            }
            Some(Value::Array(values)) => values,
            Some(other) => {
                self.reject(Rejection::new(name, format!("is {}", kind(&other)), "a list"));
                return Vec::new();
            }
        };
        let mut elements = Vec::with_capacity(values.len());
        for (index, value) in values.into_iter().enumerate() {
            match read(value) {
                Ok(element) => elements.push(element),
                Err(problems) => self.reject(problems.into().at(index).within(name)),
            }
        }
        elements
    }

    /// Returns the unread fields and the problems.
    pub fn rest(self) -> (Map<String, Value>, Problems) {
        (self.unread, self.problems)
    }

    /// Returns `read` if there are no problems and no unread fields.
    pub fn finish<T>(mut self, read: T) -> Result<T, Problems> {
        for (index, (name, _)) in std::mem::take(&mut self.unread).into_iter().enumerate() {
            if self.problems.is_full() {
                break;
            }
            let accepted = match index {
                0 => format!("the fields {}", self.known_fields.join(", ")),
                _ => "the fields above".to_owned(),
            };
            self.reject(Rejection::new(name, "is an unknown field", accepted));
        }
        if self.problems.0.is_empty() {
            Ok(read)
        } else {
            Err(self.problems)
        }
    }

    fn take(&mut self, name: &'static str) -> Option<Value> {
        self.known_fields.push(name);
        self.unread.remove(name)
    }
}

/// Reads a number of seconds, or a duration with a unit.
pub fn read_seconds(value: Value) -> Result<f64, Rejection> {
    let with_unit = || Some(proffer_parsers::duration(value.as_str()?).ok()?.as_secs_f64());
    let accepted = "a duration such as 90s, 10min or 2h, or a number of seconds";
    let seconds = value.as_f64().or_else(with_unit);
    seconds.ok_or_else(|| Rejection::new("", format!("is {}", describe_value(&value)), accepted))
}

/// Reads a whole number of milliseconds, or a duration with a unit.
pub fn read_milliseconds(value: Value) -> Result<u64, Rejection> {
    let text = value.as_str().filter(|text| text.ends_with(char::is_alphabetic));
    let with_unit = || proffer_parsers::duration(text?).ok()?.as_millis().try_into().ok();
    let accepted = "a duration such as 500ms or 2s, or whole milliseconds";
    let milliseconds = value.as_u64().or_else(with_unit);
    milliseconds.ok_or_else(|| Rejection::new("", format!("is {}", describe_value(&value)), accepted))
}

fn kind(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "true or false",
        Value::Number(_) => "a number",
        Value::String(_) => "text",
        Value::Array(_) => "a list",
        Value::Object(_) => "a map",
    }
}

/// Parses a non-negative integer, which may be written as `2.0`.
pub fn whole_number<T: TryFrom<u64>>(value: &Value) -> Option<T> {
    let whole = |number: &f64| number.fract() == 0.0 && (0.0..=u32::MAX.into()).contains(number);
    let from_float = || value.as_f64().filter(whole).map(|number| number as u64);
    T::try_from(value.as_u64().or_else(from_float)?).ok()
}

/// Describes a value for an error message: the value itself if short, else its type.
pub fn describe_value(value: &Value) -> String {
    let text = value.to_string();
    if text.len() <= 40 { text } else { kind(value).to_owned() }
}
