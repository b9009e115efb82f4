//! The `rlimits` field.

use std::collections::BTreeMap;

use proffer_proto::Rejection;
use proffer_proto::internal::task_privileges::{UNLIMITED, parse_rlimit_name, parse_rlimit_value};
use proffer_proto::v1::r_limit_info::RLimit;
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use crate::fields::{FieldReader, describe_value};
use crate::problems::Problems;

const NAMES: &str =
    "as core cpu data fsize locks memlock msgqueue nice nofile nproc rss rtprio rttime sigpending stack";

/// A limit of setrlimit(2), in its units.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rlimit {
    pub soft: u64,
    pub hard: u64,
}

pub(crate) fn read(value: Value) -> Result<BTreeMap<String, Rlimit>, Problems> {
    let mut fields = FieldReader::new(value)?;
    let names = NAMES.split(' ');
    let limits = names.filter_map(|name| Some((name.to_owned(), fields.nested(name, Rlimit::read)?)));
    let limits = limits.collect();
    fields.finish(limits)
}

impl Rlimit {
    fn read(value: Value) -> Result<Self, Problems> {
        if !value.is_object() {
            let both = read_amount(value)?;
            return Ok(Self { soft: both, hard: both });
        }
        let mut fields = FieldReader::new(value)?;
        let soft = fields.nested("soft", read_amount);
        let hard = fields.nested("hard", read_amount);
        match fields.finish(soft.zip(hard))? {
            Some((soft, hard)) if soft <= hard => Ok(Self { soft, hard }),
            _ => Err(Rejection::new("", "is invalid", "both `soft` and `hard`, with `soft` at most `hard`").into()),
        }
    }

    pub(crate) fn to_message(self, name: &str) -> RLimit {
        RLimit {
            r#type: parse_rlimit_name(name).map(Into::into),
            soft: Some(self.soft),
            hard: Some(self.hard),
        }
    }
}

impl Serialize for Rlimit {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let amount = |amount: u64| match amount {
            UNLIMITED => json!("unlimited"),
            _ => json!(amount),
        };
        if self.soft == self.hard {
            return amount(self.hard).serialize(serializer);
        }
        json!({"soft": amount(self.soft), "hard": amount(self.hard)}).serialize(serializer)
    }
}

fn read_amount(value: Value) -> Result<u64, Rejection> {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let accepted = "an integer, a size such as 64MiB, or `unlimited`";
    parse_rlimit_value(&text).ok_or_else(|| Rejection::new("", format!("is {}", describe_value(&value)), accepted))
}
