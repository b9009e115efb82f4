//! What the operator says of registries: a TOML file with a table for each host.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde_json::Value;
use toml::de::{DeTable, DeValue};

/// All that is said.
#[derive(Debug, Default)]
pub(crate) struct Hosts(BTreeMap<String, Host>);

/// What is said of one host.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Host {
    /// Asked before it, in this order.
    pub(crate) mirrors: Vec<String>,
    /// Certificates (PEM) to trust beside those of the host.
    pub(crate) ca: Option<PathBuf>,
    /// Whether it speaks HTTP without TLS.
    pub(crate) plain: bool,
    /// Its proxy, in place of that of the environment.
    pub(crate) proxy: Option<String>,
    /// Whether names without a host are of it.
    pub(crate) default: bool,
}

impl Hosts {
    /// Reads the file, which may change at any time.
    ///
    /// # Errors
    /// What is wrong with it.
    pub(crate) fn read(path: Option<&Path>) -> Result<Self, String> {
        let Some(path) = path else { return Ok(Hosts::default()) };
        let failed = |error: &dyn std::fmt::Display| format!("--registries {}: {error}", path.display());
        let text = std::fs::read_to_string(path).map_err(|error| failed(&error))?;
        // The parser's own message quotes the line, which may hold a proxy's password, and tasks get to read it.
        let table = DeTable::parse(&text).map_err(|error| {
            let before = text.bytes().take(error.span().map_or(0, |span| span.start));
            let line = 1 + before.filter(|byte| *byte == b'\n').count();
            failed(&format_args!("line {line}: {}", error.message()))
        })?;
        let hosts = serde_json::from_value(json(DeValue::Table(table.into_inner())));
        Ok(Hosts(hosts.map_err(|error| failed(&error))?))
    }

    pub(crate) fn default_host(&self) -> Option<&str> {
        let found = self.0.iter().find(|(_, host)| host.default);
        found.map(|(name, _)| name.as_str())
    }

    /// The table of `HOST` or `HOST/PATH`, or else that of its host.
    pub(crate) fn get(&self, name: &str) -> Host {
        let of_host = || self.0.get(name.split('/').next()?);
        self.0.get(name).or_else(of_host).cloned().unwrap_or_default()
    }
}

/// The same as a value that can be read into fields.
fn json(value: DeValue<'_>) -> Value {
    match value {
        DeValue::Boolean(value) => Value::Bool(value),
        DeValue::Array(values) => values.into_iter().map(|value| json(value.into_inner())).collect(),
        DeValue::Table(table) => {
            let fields = table.into_iter();
            let fields = fields.map(|(name, value)| (name.into_inner().into_owned(), json(value.into_inner())));
            Value::Object(fields.collect())
        }
        DeValue::String(text) => Value::String(text.into_owned()),
        // No field is a number or a date.
        _ => Value::Null,
    }
}
