//! The `generated` field: random values that the scheduler creates once and keeps.

use serde::{Deserialize, Serialize};

use super::ServiceSpec;
use super::problems::Problems;
use super::values::{check_count, check_label};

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

pub(super) const ACCEPTED: &str = "a map from names to password, uuid, base64-uuid or hex";

impl ServiceSpec {
    pub(super) fn validate_generated(&self) -> Problems {
        let mut problems = Problems::from(check_count("generated", self.generated.len(), GENERATED_MAX));
        for name in self.generated.keys().take(GENERATED_MAX) {
            problems.push(check_label(&format!("generated.{name}"), name));
        }
        problems
    }
}
