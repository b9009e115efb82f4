//! Sizes with units, and the `limits`, `gpus` and `resources` fields.

use proffer_proto::Rejection;
use serde::Serialize;
use serde_json::Value;

use super::ServiceSpec;
use super::fields::{FieldReader, describe_value};
use super::problems::Problems;
use super::values::{check_count, check_range};

/// The maximum number of custom resources of one service.
pub const RESOURCES_MAX: usize = 16;

/// The maximum number of GPUs of one instance.
const GPUS_MAX: u32 = 1024;

/// The resources that have a field of their own.
const BUILT_IN: [&str; 5] = ["cpus", "mem", "disk", "ports", "gpus"];

pub(super) const SIZE_ACCEPTED: &str = "a size such as 512MiB or 2GiB, or a number of MiB";

/// The amounts up to which the main task may burst above its request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Limits {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpus: Option<f64>,
    /// The memory limit in MiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mem: Option<f64>,
}

/// Parses a size such as `512MiB` or `2GB`, and returns it in MiB. A plain number is in MiB.
fn parse_mebibytes(text: &str) -> Result<f64, String> {
    let size = match text.trim().parse::<f64>() {
        Ok(size) => size,
        Err(_) => proffer_settings::bytes(text)? as f64 / f64::from(1 << 20),
    };
    let is_size = size.is_finite() && size > 0.0;
    is_size
        .then_some(size)
        .ok_or_else(|| "expected a size such as 256MiB or 2GiB".into())
}

/// Reads a size in MiB. One with a unit is rounded up to the masters' precision, a thousandth of a MiB.
pub(super) fn read_size(value: Value) -> Result<f64, Rejection> {
    let reject = |accepted: String| Rejection::new("", format!("is {}", describe_value(&value)), accepted);
    match &value {
        Value::String(text) => match parse_mebibytes(text) {
            Ok(size) => Ok((size * 1_000.0 - 1e-6).ceil() / 1_000.0),
            // The parser has advice for an ambiguous unit, as in `512M`.
            Err(advice) if advice.starts_with("write") => Err(reject(format!("{SIZE_ACCEPTED}; {advice}"))),
            Err(_) => Err(reject(SIZE_ACCEPTED.to_owned())),
        },
        other => other.as_f64().ok_or_else(|| reject(SIZE_ACCEPTED.to_owned())),
    }
}

impl Limits {
    pub(super) fn read(value: Value) -> Result<Self, Problems> {
        let mut fields = FieldReader::new(value)?;
        let limits = Self {
            cpus: fields.optional("cpus", "a number"),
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

impl ServiceSpec {
    /// All scalar resources of an instance, including its sidecars. Persistent volumes are not included.
    pub fn scalars(&self) -> Vec<(&str, f64)> {
        let total = self.total();
        let mut scalars = vec![("cpus", total.cpus), ("mem", total.mem)];
        scalars.extend(total.disk.map(|disk| ("disk", disk)));
        scalars.extend(self.extended_resources());
        scalars
    }

    /// The GPUs and custom resources, which belong to the main task.
    pub fn extended_resources(&self) -> impl Iterator<Item = (&str, f64)> {
        let gpus = (self.gpus > 0).then_some(("gpus", f64::from(self.gpus)));
        let custom = self.resources.iter().map(|(name, amount)| (name.as_str(), *amount));
        gpus.into_iter().chain(custom)
    }

    pub(super) fn validate_resources(&self) -> Problems {
        let mut problems = Problems::from(check_range("cpus", self.cpus, 0.001, 1_000_000.0));
        problems.push(check_range("mem", self.mem, 1.0, 1e12));
        if let Some(disk) = self.disk {
            problems.push(check_range("disk", disk, 0.0, 1e15));
        }
        for (name, limit, request, max) in [
            ("cpus", self.limits.cpus, self.cpus, 1_000_000.0),
            ("mem", self.limits.mem, self.mem, 1e12),
        ] {
            let Some(limit) = limit else { continue };
            let field = format!("limits.{name}");
            if limit < request {
                let accepted = format!("at least the request, which is `{name}: {request}`");
                problems.push(Rejection::new(field, format!("is {limit}"), accepted));
            } else {
                problems.push(check_range(&field, limit, 0.0, max));
            }
        }
        problems.push(check_range("gpus", self.gpus.into(), 0.0, GPUS_MAX.into()));
        problems.push(check_count("resources", self.resources.len(), RESOURCES_MAX));
        for (name, amount) in self.resources.iter().take(RESOURCES_MAX) {
            problems.push(check_custom(name, *amount));
        }
        problems
    }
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

    #[test]
    fn every_size_accepts_units() {
        let spec = ServiceSpec::from_yaml(
            "{id: a, command: x, mem: 512MiB, disk: 1 GiB, shared_disk: 10MB, limits: {mem: 1.5GiB},
              sidecars: [{name: b, command: x, mem: '32', disk: 2048KiB}],
              volumes: [{persistent: {size: 1TiB}, path: data}]}",
        )
        .unwrap();
        assert_eq!((spec.mem, spec.disk), (512.0, Some(1024.0)));
        assert_eq!((spec.shared_disk, spec.limits.mem), (Some(9.537), Some(1536.0)));
        assert_eq!((spec.sidecars[0].mem, spec.sidecars[0].disk), (32.0, Some(2.0)));
        assert_eq!(spec.volumes[0].persistent_mib(), Some(1_048_576.0));
        let ambiguous = ServiceSpec::from_yaml("{id: a, command: x, mem: 512M}").unwrap_err();
        assert!(ambiguous.accepted.contains("write 512MiB"), "{ambiguous}");
    }

    #[test]
    fn scalars_include_sidecars_gpus_and_custom_resources() {
        let text = "{id: a, command: x, gpus: 2, resources: {licenses: 0.5}, sidecars: [{name: b, command: x}]}";
        let spec = ServiceSpec::from_yaml(text).unwrap();
        let expected = [("cpus", 0.2), ("mem", 128.0), ("gpus", 2.0), ("licenses", 0.5)];
        assert_eq!(spec.scalars(), expected);
    }

    proptest! {
        #[test]
        fn a_parsed_size_is_finite_and_positive(text in "[0-9.e+ -]{0,24}(inf|NaN|[kKMGT]i?B?|é)?") {
            if let Ok(size) = parse_mebibytes(&text) {
                prop_assert!(size.is_finite() && size > 0.0);
            }
        }
    }
}
