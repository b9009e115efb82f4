//! The registries file (`--registries`): a TOML table for each host, with its mirrors, CA and proxy.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde_json::Value;
use toml::de::{DeTable, DeValue};

#[derive(Debug, Default)]
pub(crate) struct Hosts(BTreeMap<String, Host>);

/// The settings of one registry.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Host {
    /// Mirrors to try first, in order.
    pub(crate) mirrors: Vec<String>,
    /// Additional CA certificates (PEM).
    pub(crate) ca: Option<PathBuf>,
    /// Use HTTP without TLS.
    pub(crate) plain: bool,
    /// A proxy that overrides the environment's.
    pub(crate) proxy: Option<String>,
    /// Use this registry for references without a host.
    pub(crate) default: bool,
}

impl Hosts {
    /// Reads the file. It is not cached, because it may change at any time.
    pub(crate) fn read(path: Option<&Path>) -> Result<Self, String> {
        let Some(path) = path else { return Ok(Hosts::default()) };
        let failed = |error: &dyn std::fmt::Display| format!("--registries {}: {error}", path.display());
        let text = std::fs::read_to_string(path).map_err(|error| failed(&error))?;
        // Report only the line number. The parser's own message quotes the line, which may contain a proxy password,
        // and tasks can read this error.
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

    /// Returns the settings for `HOST` or `HOST/PATH`, falling back to those of the host.
    pub(crate) fn get(&self, name: &str) -> Host {
        let of_host = || self.0.get(name.split('/').next()?);
        self.0.get(name).or_else(of_host).cloned().unwrap_or_default()
    }
}

/// Converts TOML to JSON, so that serde can deserialize it.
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
