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

/// The number of other values that a CA counts as. It is larger, and signs a certificate at each launch.
pub(crate) const CERTIFICATE_WEIGHT: usize = 8;

/// The maximum number of placeholders for certificates and keys in one service. Each expands to about 1 KiB.
const PEM_PLACEHOLDERS_MAX: usize = 64;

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
    /// A CA's certificate. Each instance gets a certificate and a key from that CA.
    Certificate,
}

impl GeneratedKind {
    /// The number of values that one of this kind counts as in limits.
    pub(crate) fn weight(self) -> usize {
        match self {
            Self::Certificate => CERTIFICATE_WEIGHT,
            _ => 1,
        }
    }
}

impl fmt::Display for GeneratedKind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(formatter)
    }
}

pub(super) const ACCEPTED: &str = "a map from names to password, uuid, base64-uuid, hex or certificate";

impl ServiceSpec {
    pub(super) fn validate_generated(&self) -> Problems {
        let mut problems = Problems::from(check_count("generated", self.generated.len(), GENERATED_MAX));
        for name in self.generated.keys().take(GENERATED_MAX) {
            problems.push(check_label(&format!("generated.{name}"), name));
        }
        let weight: usize = self.generated.values().map(|kind| kind.weight()).sum();
        if self.generated.len() <= GENERATED_MAX && weight > GENERATED_MAX {
            let accepted = format!("up to {GENERATED_MAX} values; a certificate counts as {CERTIFICATE_WEIGHT}");
            problems.push(Rejection::new("generated", "has too many values", accepted));
        }
        let mut pem_count = 0;
        for (field, text) in self.templates() {
            for name in placeholders::generated_names(text) {
                let Some(kind) = self.generated_kind(name) else {
                    let problem = format!("has a placeholder for the unknown generated value `{name}`");
                    let accepted = "a name that `generated` declares; for the kind certificate also NAME.certificate \
                                    and NAME.key";
                    problems.push(Rejection::new(field, problem, accepted));
                    break;
                };
                pem_count += usize::from(kind == GeneratedKind::Certificate);
                if kind == GeneratedKind::Certificate && pem_count == PEM_PLACEHOLDERS_MAX + 1 {
                    let problem = "has too many placeholders for certificates and keys";
                    let accepted = format!("up to {PEM_PLACEHOLDERS_MAX} in one service");
                    problems.push(Rejection::new(field, problem, accepted));
                    break;
                }
            }
        }
        problems
    }

    /// The kind of the value behind `{{generated.NAME}}`, where NAME may select a part of a certificate.
    fn generated_kind(&self, name: &str) -> Option<GeneratedKind> {
        match name.split_once('.') {
            None => self.generated.get(name).copied(),
            Some((name, "certificate" | "key")) => {
                (self.generated.get(name).copied()).filter(|kind| *kind == GeneratedKind::Certificate)
            }
            Some(_) => None,
        }
    }
}
