//! Sizes with units, and the `limits`, `gpus` and `resources` fields.

use std::collections::BTreeMap;

use proffer_proto::Rejection;
use serde::Serialize;
use serde_json::Value;

use crate::fields::{FieldReader, describe_value};
use crate::problems::Problems;
use crate::values::{check_count, check_range};

/// The maximum number of custom resources of one task.
pub const RESOURCES_MAX: usize = 16;

/// The maximum number of GPUs of one task.
const GPUS_MAX: u32 = 1024;

/// The resources that have a field of their own.
const BUILT_IN: [&str; 5] = ["cpus", "mem", "disk", "ports", "gpus"];

const CPUS_ACCEPTED: &str = "a number, such as 0.5 or 500m";

pub const SIZE_ACCEPTED: &str = "a size such as 512MiB or 2GiB, or a number of MiB";

/// The amounts up to which a task may burst above its request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Limits {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpus: Option<f64>,
    /// The memory limit in MiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mem: Option<f64>,
}

/// Parses a size such as `512MiB` or `2GB`, and returns it in MiB. A plain number is in MiB.
fn parse_mebibytes(text: &str) -> Option<f64> {
    let size = match text.trim().parse::<f64>() {
        Ok(size) => size,
        Err(_) => proffer_parsers::bytes(text).ok()? as f64 / f64::from(1 << 20),
    };
    (size.is_finite() && size > 0.0).then_some(size)
}

/// Reads a size in MiB. One with a unit is rounded up to the masters' precision, a thousandth of a MiB.
pub fn read_size(value: Value) -> Result<f64, Rejection> {
    let reject = |accepted: String| Rejection::new("", format!("is {}", describe_value(&value)), accepted);
    match &value {
        Value::String(text) => match (parse_mebibytes(text), proffer_parsers::ambiguous_unit_hint(text)) {
            (Some(size), _) => Ok((size * 1_000.0 - 1e-6).ceil() / 1_000.0),
            (None, Some(hint)) => Err(reject(format!("{SIZE_ACCEPTED}; {hint}"))),
            (None, None) => Err(reject(SIZE_ACCEPTED.to_owned())),
        },
        other => other.as_f64().ok_or_else(|| reject(SIZE_ACCEPTED.to_owned())),
    }
}

/// Parses a size on a command line, and returns it in MiB. The error is the accepted values.
pub fn parse_size(text: &str) -> Result<f64, String> {
    read_size(text.into()).map_err(|rejection| format!("expected {}", rejection.accepted))
}

/// Reads a number of CPUs, or thousandths such as `500m`.
pub fn read_cpus(value: Value) -> Result<f64, Rejection> {
    let cpus = value.as_f64().or_else(|| parse_cpus(value.as_str()?).ok());
    cpus.ok_or_else(|| Rejection::new("", format!("is {}", describe_value(&value)), CPUS_ACCEPTED))
}

/// Parses CPUs on a command line.
pub fn parse_cpus(text: &str) -> Result<f64, String> {
    let cpus = match text.strip_suffix('m') {
        Some(thousandths) => thousandths.parse::<f64>().map(|thousandths| thousandths / 1_000.0),
        None => text.parse(),
    };
    cpus.ok()
        .filter(|cpus| cpus.is_finite())
        .ok_or_else(|| format!("expected {CPUS_ACCEPTED}"))
}

impl Limits {
    pub fn read(value: Value) -> Result<Self, Problems> {
        let mut fields = FieldReader::new(value)?;
        let limits = Self {
            cpus: fields.nested("cpus", read_cpus),
            mem: fields.nested("mem", read_size),
        };
        fields.finish(limits)
    }

    /// Returns true if no limit is set.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The limits that are set, by resource name.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, f64)> {
        let all = [("cpus", self.cpus), ("mem", self.mem)];
        all.into_iter().filter_map(|(name, limit)| Some((name, limit?)))
    }
}

/// Validates the fields `cpus`, `mem` and `disk`.
pub fn validate_requests(cpus: f64, mem: f64, disk: Option<f64>) -> Problems {
    let mut problems = Problems::from(check_range("cpus", cpus, 0.001, 1_000_000.0));
    problems.push(check_range("mem", mem, 1.0, 1e12));
    if let Some(disk) = disk {
        problems.push(check_range("disk", disk, 0.0, 1e15));
    }
    problems
}

/// Validates the resources of a task. `custom` is the field `resources`.
pub fn validate(
    cpus: f64,
    mem: f64,
    disk: Option<f64>,
    limits: Limits,
    gpus: u32,
    custom: &BTreeMap<String, f64>,
) -> Problems {
    let mut problems = validate_requests(cpus, mem, disk);
    for (name, limit, request, max) in [("cpus", limits.cpus, cpus, 1_000_000.0), ("mem", limits.mem, mem, 1e12)] {
        let Some(limit) = limit else { continue };
        let field = format!("limits.{name}");
        if limit < request {
            let accepted = format!("at least the request, which is `{name}: {request}`");
            problems.push(Rejection::new(field, format!("is {limit}"), accepted));
        } else {
            problems.push(check_range(&field, limit, 0.0, max));
        }
    }
    problems.push(check_range("gpus", gpus, 0, GPUS_MAX));
    problems.push(check_count("resources", custom.len(), RESOURCES_MAX));
    for (name, amount) in custom.iter().take(RESOURCES_MAX) {
        problems.push(check_custom(name, *amount));
    }
    problems
}

fn check_custom(name: &str, amount: f64) -> Result<(), Rejection> {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte);
    if name.is_empty() || name.len() > 128 || !name.bytes().all(is_valid) {
        let problem = format!("has the name {}", describe_value(&name.into()));
        let accepted = "names of 1 to 128 letters, digits, `-`, `_`, `.` and `/`";
        return Err(Rejection::new("resources", problem, accepted));
    }
    let field = format!("resources.{name}");
    if BUILT_IN.contains(&name) {
        let accepted = format!("the top-level field `{name}`");
        return Err(Rejection::new(field, "is not a custom resource", accepted));
    }
    check_range(&field, amount, 0.001, 1e12)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_parsed_size_is_finite_and_positive(text in "[0-9.e+ -]{0,24}(inf|NaN|[kKMGT]i?B?|é)?") {
            if let Some(size) = parse_mebibytes(&text) {
                prop_assert!(size.is_finite() && size > 0.0);
            }
        }
    }
}
