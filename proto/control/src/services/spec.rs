//! A service's specification as a client sees it. It may be redacted, or have fields of a newer release, so the
//! scheduler's own parser would reject it.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Deref;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use serde_json::Value;

/// A specification. It serializes to the document that it was parsed from.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Spec {
    pub document: Value,
    outline: Outline,
}

/// The fields that clients read.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Outline {
    pub id: String,
    pub instances: InstanceCount,
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
    pub ports: Vec<Port>,
    pub volumes: Vec<Volume>,
    pub persistence: Persistence,
    /// The kinds of the generated values, by name.
    pub generated: BTreeMap<String, Value>,
    pub autoscale: Option<Autoscale>,
    pub members: Members,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Members {
    pub primary: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum InstanceCount {
    Fixed(u32),
    /// The word `per-agent`.
    PerAgent(String),
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
pub struct Port {
    pub name: String,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
pub struct Volume {
    pub persistent: Option<Value>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Persistence {
    /// `keep` or `delete`.
    pub scale_down: String,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
pub struct Autoscale {
    pub min: u32,
    pub max: u32,
    metric: Option<Value>,
}

impl Autoscale {
    /// Describes the measured quantity.
    pub fn source(&self) -> &'static str {
        match self.metric {
            Some(_) => "the reported metric",
            None => "CPU use relative to the request",
        }
    }
}

impl Default for InstanceCount {
    fn default() -> Self {
        Self::Fixed(0)
    }
}

impl std::fmt::Display for InstanceCount {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.serialize(formatter)
    }
}

impl Deref for Spec {
    type Target = Outline;

    fn deref(&self) -> &Outline {
        &self.outline
    }
}

impl Serialize for Spec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.document.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Spec {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let document = Value::deserialize(deserializer)?;
        let outline = Outline::deserialize(&document).map_err(de::Error::custom)?;
        Ok(Self { document, outline })
    }
}

/// The services scheduler [replaces](crate::openapi::Description::define) this schema by its own.
impl JsonSchema for Spec {
    fn schema_name() -> Cow<'static, str> {
        "ServiceSpec".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "object" })
    }
}
