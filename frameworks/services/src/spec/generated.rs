//! The `generated` field: random values that the scheduler creates once and keeps.

use std::fmt;

use proffer_proto::Rejection;
use serde::{Deserialize, Serialize};

use super::ServiceSpec;
use super::problems::Problems;
use super::values::{check_count, check_label};
use crate::placeholders;

/// The maximum number of generated values of one service.
pub const GENERATED_MAX: usize = 32;

/// The format of a generated value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GeneratedKind {
    /// 32 letters and digits.
    Password,
    /// A version 4 UUID with hyphens.
    Uuid,
    /// A UUID in 22 characters of URL-safe Base64, the format of Kafka's cluster id.
    Base64Uuid,
    /// 32 bytes as 64 hexadecimal digits.
    Hex,
}

impl fmt::Display for GeneratedKind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(formatter)
    }
}

pub(super) const ACCEPTED: &str = "a map from names to password, uuid, base64-uuid or hex";

impl ServiceSpec {
    pub(super) fn validate_generated(&self) -> Problems {
        let mut problems = Problems::from(check_count("generated", self.generated.len(), GENERATED_MAX));
        for name in self.generated.keys().take(GENERATED_MAX) {
            problems.push(check_label(&format!("generated.{name}"), name));
        }
        for (field, text) in self.templates() {
            if let Some(name) = placeholders::generated_names(text).find(|name| !self.generated.contains_key(*name)) {
                let problem = format!("has a placeholder for the unknown generated value `{name}`");
                problems.push(Rejection::new(field, problem, "a name that `generated` declares"));
            }
        }
        problems
    }
}
