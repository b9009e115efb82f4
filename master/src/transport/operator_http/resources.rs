//! The Mesos-compatible JSON form of resources: an amount for each name, such as `{"cpus": 4.0, "ports":
//! "[31000-32000]"}`.

use std::borrow::Cow;
use std::collections::BTreeMap;

use proffer_proto::resources::{Quantity, Ranges, Resources, Scalar, Set};
use proffer_proto::v1;
use serde::ser::{Serialize, SerializeMap as _, Serializer};

/// The resources that are always listed.
const STANDARD_RESOURCES: [&str; 4] = ["cpus", "disk", "gpus", "mem"];

/// Resource totals by name, ignoring reservations. Revocable resources have the suffix `_revocable`.
#[derive(Debug)]
pub(super) struct ResourceTotals<'a>(pub(super) &'a [v1::Resource]);

impl Serialize for ResourceTotals<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut standard = STANDARD_RESOURCES.map(|name| (Cow::Borrowed(name), 0));
        let mut others = Vec::new();
        for resource in self.0 {
            let sum = standard.iter_mut().find(|(name, _)| *name == resource.name);
            match sum.zip(plain_amount(resource)) {
                Some(((_, sum), amount)) => *sum += amount.thousandths(),
                None => others.push(resource.clone()),
            }
        }
        if others.is_empty() {
            return serializer.collect_map(standard.map(|(name, thousandths)| (name, thousandths as f64 / 1000.0)));
        }
        // The master has validated these resources, so the conversion does not fail.
        let resources = Resources::from_wire(&others).unwrap_or_default();
        let mut amounts = BTreeMap::from(standard);
        let mut ranges: BTreeMap<String, Ranges> = BTreeMap::new();
        let mut sets: BTreeMap<String, Set> = BTreeMap::new();
        for entry in &resources {
            let revocable = if entry.key().is_revocable() { "_revocable" } else { "" };
            let name = format!("{}{revocable}", entry.name());
            match entry.quantity() {
                Quantity::Scalar(_) => *amounts.entry(name.into()).or_default() += entry.thousandths(),
                Quantity::Ranges(values) => {
                    let merged = ranges.entry(name).or_default();
                    *merged = merged.union(values);
                }
                Quantity::Set(values) => sets.entry(name).or_default().extend(values.iter().cloned()),
            }
        }
        let mut map = serializer.serialize_map(None)?;
        for (name, thousandths) in amounts {
            map.serialize_entry(&name, &(thousandths as f64 / 1000.0))?;
        }
        for (name, ranges) in ranges {
            map.serialize_entry(&name, &format_ranges(ranges.intervals()))?;
        }
        for (name, set) in sets {
            map.serialize_entry(&name, &format_set(&set))?;
        }
        map.end()
    }
}

/// Returns the amount of a plain scalar resource, which can simply be summed.
fn plain_amount(resource: &v1::Resource) -> Option<Scalar> {
    let is_plain = resource.revocable.is_none() && resource.shared.is_none() && resource.disk.is_none();
    Scalar::from_f64(resource.scalar.as_ref().filter(|_| is_plain)?.value).ok()
}

/// Returns the role that the resources are allocated to.
pub(super) fn role(resources: &[v1::Resource]) -> &str {
    let allocated = resources.iter().find_map(|resource| resource.allocation_info.as_ref());
    allocated.and_then(|info| info.role.as_deref()).unwrap_or("*")
}

/// Formats ranges like `[31000-31005, 32000-32000]`.
pub(super) fn format_ranges(intervals: impl Iterator<Item = (u64, u64)>) -> String {
    let parts: Vec<String> = intervals.map(|(begin, end)| format!("{begin}-{end}")).collect();
    format!("[{}]", parts.join(", "))
}

/// Formats a set like `{a, b}`.
pub(super) fn format_set<'a>(items: impl IntoIterator<Item = &'a String>) -> String {
    let items: Vec<&str> = items.into_iter().map(String::as_str).collect();
    format!("{{{}}}", items.join(", "))
}

/// Returns full resource objects, with the legacy `role` field, for tools that pass them back in calls.
pub(super) fn full(resources: &Resources) -> Vec<v1::Resource> {
    #[allow(deprecated)]
    let with_role = |mut resource: v1::Resource| {
        let reservation = resource.reservations.last();
        let role = reservation.and_then(|reservation| reservation.role.clone());
        resource.role = Some(role.unwrap_or_else(|| "*".to_owned()));
        resource
    };
    resources.to_wire().into_iter().map(with_role).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_have_sums() {
        let resources = Resources::parse("cpus:1.5;cpus(ads):0.5;mem:64;ports:[1-3,5-5];bugs:{a,b}").unwrap();
        let text = serde_json::to_value(ResourceTotals(&resources.to_wire())).unwrap();
        let expected = serde_json::json!({
            "cpus": 2.0, "disk": 0.0, "gpus": 0.0, "mem": 64.0, "ports": "[1-3, 5-5]", "bugs": "{a, b}",
        });
        assert_eq!(text, expected);
    }
}
