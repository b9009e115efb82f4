//! Resources as tools of Mesos read them: an object with an amount for each name, such as `{"cpus": 4.0, "ports": "[31000-32000]"}`.

use std::borrow::Cow;
use std::collections::BTreeMap;

use proffer_proto::resources::{Quantity, Ranges, Resources, Scalar, Set};
use proffer_proto::v1;
use serde::ser::{Serialize, SerializeMap as _, Serializer};

/// These are always there.
const USUAL: [&str; 4] = ["cpus", "disk", "gpus", "mem"];

/// The sums of resources, whoever they are reserved for. Names of revocable ones end with `_revocable`.
#[derive(Debug)]
pub(super) struct Sums<'a>(pub(super) &'a [v1::Resource]);

impl Serialize for Sums<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut usual = USUAL.map(|name| (Cow::Borrowed(name), 0));
        let mut others = Vec::new();
        for resource in self.0 {
            let sum = usual.iter_mut().find(|(name, _)| *name == resource.name);
            match sum.zip(plain_amount(resource)) {
                Some(((_, sum), amount)) => *sum += amount.thousandths(),
                None => others.push(resource.clone()),
            }
        }
        if others.is_empty() {
            return serializer.collect_map(usual.map(|(name, thousandths)| (name, thousandths as f64 / 1000.0)));
        }
        // What the core tells of is valid.
        let resources = Resources::from_wire(&others).unwrap_or_default();
        let mut amounts = BTreeMap::from(usual);
        let mut ranges: BTreeMap<String, Ranges> = BTreeMap::new();
        let mut sets: BTreeMap<String, Set> = BTreeMap::new();
        for entry in &resources {
            let revocable = if entry.key().is_revocable() { "_revocable" } else { "" };
            let name = format!("{}{revocable}", entry.name());
            match entry.quantity() {
                Quantity::Scalar(_) => *amounts.entry(name.into()).or_default() += entry.thousandths(),
                Quantity::Ranges(more) => {
                    let known = ranges.entry(name).or_default();
                    *known = known.union(more);
                }
                Quantity::Set(more) => sets.entry(name).or_default().extend(more.iter().cloned()),
            }
        }
        let mut map = serializer.serialize_map(None)?;
        for (name, thousandths) in amounts {
            map.serialize_entry(&name, &(thousandths as f64 / 1000.0))?;
        }
        for (name, ranges) in ranges {
            map.serialize_entry(&name, &text_of_ranges(ranges.intervals()))?;
        }
        for (name, set) in sets {
            map.serialize_entry(&name, &text_of_set(&set))?;
        }
        map.end()
    }
}

/// The amount of a resource that simply adds to others of its name, as most do.
fn plain_amount(resource: &v1::Resource) -> Option<Scalar> {
    let is_plain = resource.revocable.is_none() && resource.shared.is_none() && resource.disk.is_none();
    Scalar::from_f64(resource.scalar.as_ref().filter(|_| is_plain)?.value).ok()
}

/// The role that resources are allocated to.
pub(super) fn role(resources: &[v1::Resource]) -> &str {
    let allocated = resources.iter().find_map(|resource| resource.allocation_info.as_ref());
    allocated.and_then(|info| info.role.as_deref()).unwrap_or("*")
}

/// Such as `[31000-31005, 32000-32000]`.
pub(super) fn text_of_ranges(intervals: impl Iterator<Item = (u64, u64)>) -> String {
    let parts: Vec<String> = intervals.map(|(begin, end)| format!("{begin}-{end}")).collect();
    format!("[{}]", parts.join(", "))
}

/// Such as `{a, b}`.
pub(super) fn text_of_set<'a>(items: impl IntoIterator<Item = &'a String>) -> String {
    let items: Vec<&str> = items.into_iter().map(String::as_str).collect();
    format!("{{{}}}", items.join(", "))
}

/// Whole resources, each with the role in the old field too, for tools that give them back in calls.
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
        let text = serde_json::to_value(Sums(&resources.to_wire())).unwrap();
        let expected = serde_json::json!({
            "cpus": 2.0, "disk": 0.0, "gpus": 0.0, "mem": 64.0, "ports": "[1-3, 5-5]", "bugs": "{a, b}",
        });
        assert_eq!(text, expected);
    }
}
