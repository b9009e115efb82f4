//! The choice of the CDI devices that can be assigned independently of each other.
//!
//! CDI does not say which names stand for the same hardware. `nvidia-ctk` lists a card by its index, by its UUID and in
//! `all`, and some versions list a partitioned card beside its MIG instances. The device nodes reveal these overlaps.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::Path;

use super::Device;

/// Returns one name for each physical device or partition of one kind, in natural order.
pub(crate) fn distinct(devices: &[Device]) -> Vec<&Device> {
    let mut candidates: Vec<&Device> = devices.iter().filter(|device| device.name != "all").collect();
    if candidates.is_empty() {
        // On WSL, `all` is the only device.
        return devices.iter().collect();
    }
    candidates.sort_by_key(|device| (Reverse(device.priority), device.name.len(), &device.name));
    let mut unique: Vec<(&Device, BTreeSet<&Path>)> = Vec::new();
    for device in candidates {
        let nodes = device.nodes();
        let is_alias = |(other, other_nodes): &(&Device, BTreeSet<&Path>)| {
            *other_nodes == nodes && (!nodes.is_empty() || other.edits == device.edits)
        };
        if !unique.iter().any(is_alias) {
            unique.push((device, nodes));
        }
    }
    let all: Vec<&BTreeSet<&Path>> = unique.iter().map(|(_, nodes)| nodes).collect();
    let independent = unique
        .iter()
        .filter(|(_, nodes)| !is_group(nodes, &all) && !is_partitioned(nodes, &all));
    independent.map(|(device, _)| *device).collect()
}

/// Returns true if the nodes are exactly those of several other devices.
fn is_group(nodes: &BTreeSet<&Path>, all: &[&BTreeSet<&Path>]) -> bool {
    let members = all
        .iter()
        .filter(|other| other.len() < nodes.len() && other.is_subset(nodes));
    let union: BTreeSet<&Path> = members.flat_map(|other| other.iter().copied()).collect();
    !nodes.is_empty() && union == *nodes
}

/// Returns true for a whole NVIDIA card that has MIG instances. An instance has the card's node and nodes in
/// `nvidia-caps`.
fn is_partitioned(nodes: &BTreeSet<&Path>, all: &[&BTreeSet<&Path>]) -> bool {
    let is_instance = |nodes: &BTreeSet<&Path>| {
        let mut directories = nodes.iter().filter_map(|node| node.parent());
        directories.any(|directory| directory.ends_with("nvidia-caps"))
    };
    let is_card = |node: &&Path| {
        let number = node.file_name().and_then(|name| name.to_str()?.strip_prefix("nvidia"));
        number.is_some_and(|number| number.parse::<u32>().is_ok())
    };
    let mut instances = all.iter().filter(|other| is_instance(other));
    !is_instance(nodes) && instances.any(|instance| instance.intersection(nodes).any(is_card))
}
