//! The `partition` field: what happens to an instance during a network partition.

use proffer_proto::Rejection;
use serde::Serialize;
use serde_json::Value;

use super::fields::{FieldReader, describe_value};
use super::problems::Problems;
use super::values::check_range;

/// The policy for an instance whose agent is unreachable.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Partition {
    /// Never replace the instance. Wait until its agent returns or is marked gone.
    Keep,
    /// Replace the instance after a timeout. If the old task then returns, either it or its replacement is killed.
    #[serde(untagged)]
    Replace { replace_after_seconds: f64 },
}

const ACCEPTED: &str = "`keep`, or a map with `replace_after_seconds`";

impl Default for Partition {
    fn default() -> Self {
        Self::Replace {
            replace_after_seconds: 0.0,
        }
    }
}

impl Partition {
    pub(super) fn read(value: Value) -> Result<Self, Problems> {
        match value {
            Value::String(text) if text == "keep" => Ok(Self::Keep),
            Value::Object(_) => {
                let mut fields = FieldReader::new(value)?;
                if !fields.has("replace_after_seconds") {
                    fields.reject(Rejection::new(
                        "replace_after_seconds",
                        "is missing",
                        "a number of seconds",
                    ));
                }
                let replace_after_seconds = fields.seconds("replace_after_seconds", 0.0);
                fields.finish(Self::Replace { replace_after_seconds })
            }
            other => Err(Rejection::new("", format!("is {}", describe_value(&other)), ACCEPTED).into()),
        }
    }

    pub(super) fn validate(&self) -> Result<(), Rejection> {
        match self {
            Self::Keep => Ok(()),
            Self::Replace { replace_after_seconds } => {
                check_range("replace_after_seconds", *replace_after_seconds, 0.0, 31_536_000.0)
            }
        }
    }
}
