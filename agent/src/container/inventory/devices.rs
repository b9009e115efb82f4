//! Device discovery. The devices of one resource all come from one source: `--devices`, or else Container Device
//! Interface (CDI) files, or else the NVIDIA nodes in `/dev`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::assignments::Unit;
use crate::container::cdi;
use crate::container::edits::ContainerEdits;
use crate::spec::{DeviceUnit, Discovery, GPUS};

/// The CDI kinds that are offered as `gpus`. Any other kind is offered as a resource named after the kind.
const GPU_KINDS: [&str; 2] = ["nvidia.com/gpu", "amd.com/gpu"];
/// The device nodes that a container needs in addition to `/dev/nvidiaN` to use any NVIDIA GPU.
const NVIDIA_SHARED: [&str; 4] = ["nvidiactl", "nvidia-uvm", "nvidia-uvm-tools", "nvidia-modeset"];

pub(super) fn scan(named: &[DeviceUnit], discovery: &Discovery, problems: &mut Vec<String>) -> Vec<Unit> {
    let mut units: Vec<Unit> = named.iter().map(|id| plain(&id.resource, id.nodes.clone())).collect();
    let kinds = cdi::scan(&discovery.cdi_dirs, problems);
    for selector in &discovery.cdi_devices {
        let of_kind = kinds.get(&selector.kind).map_or(&[][..], Vec::as_slice);
        let selected = match &selector.name {
            Some(name) => of_kind.iter().filter(|device| device.name == *name).collect(),
            None => cdi::distinct(of_kind),
        };
        if selected.is_empty() {
            problems.push(format!("--devices {selector}: no CDI specification has such a device"));
        }
        units.extend(
            selected
                .iter()
                .filter_map(|device| from_cdi(&selector.resource, device, problems)),
        );
    }

    let is_named = |resource: &str| {
        let selected = discovery.cdi_devices.iter().map(|selector| &selector.resource);
        (named.iter().map(|id| &id.resource).chain(selected)).any(|named| named == resource)
    };
    let is_selected = |kind: &str| discovery.cdi_devices.iter().any(|selector| selector.kind == kind);
    // Cards of two vendors are not interchangeable, so `gpus` has only one kind.
    let gpu_kind = GPU_KINDS.into_iter().find(|kind| kinds.contains_key(*kind));
    let is_automatic = |resource: &str, kind: &str| !is_named(resource) && !is_selected(kind);
    if let Some(kind) = gpu_kind.filter(|kind| is_automatic(GPUS, kind)) {
        add_kind(GPUS, &kinds[kind], &mut units, problems);
    }
    if let Some(dev) = &discovery.nvidia_dev
        && !gpu_kind.is_some_and(is_selected)
        && units.iter().all(|unit| unit.id.resource != GPUS)
    {
        units.extend(detect_nvidia(dev));
    }
    for (kind, devices) in &kinds {
        if Some(kind.as_str()) != gpu_kind && is_automatic(kind, kind) {
            add_kind(kind, devices, &mut units, problems);
        }
    }
    units
}

/// Adds the devices of a kind, except those that are already offered under another name.
fn add_kind(resource: &str, devices: &[cdi::Device], units: &mut Vec<Unit>, problems: &mut Vec<String>) {
    let offered: BTreeSet<PathBuf> = units.iter().flat_map(|unit| unit.id.nodes.clone()).collect();
    for device in cdi::distinct(devices) {
        match device.nodes().into_iter().find(|node| offered.contains(*node)) {
            Some(node) => problems.push(format!(
                "CDI device {}: {} belongs to another resource",
                device.qualified_name(),
                node.display()
            )),
            None => units.extend(from_cdi(resource, device, problems)),
        }
    }
}

fn from_cdi(resource: &str, device: &cdi::Device, problems: &mut Vec<String>) -> Option<Unit> {
    if let Err(problem) = device.check_nodes() {
        problems.push(format!("CDI device {}: {problem}", device.qualified_name()));
        return None;
    }
    // Names change when a specification is generated again, so the nodes identify a device.
    let mut nodes: Vec<PathBuf> = device.nodes().into_iter().map(Path::to_owned).collect();
    if nodes.is_empty() {
        nodes.push(device.qualified_name().into());
    }
    let mut unit = Unit::new(resource, nodes, device.edits.clone());
    unit.common = Arc::clone(&device.common);
    Some(unit)
}

fn plain(resource: &str, nodes: Vec<PathBuf>) -> Unit {
    let edits = ContainerEdits::from_nodes(&nodes);
    Unit::new(resource, nodes, edits)
}

/// Finds `/dev/nvidia0` and so on, in order.
fn detect_nvidia(dev: &Path) -> Vec<Unit> {
    let shared = NVIDIA_SHARED.iter().map(|name| dev.join(name));
    let shared: Vec<PathBuf> = shared.filter(|path| path.exists()).collect();
    let entries = std::fs::read_dir(dev).into_iter().flatten().flatten();
    let number = |name: &str| name.strip_prefix("nvidia")?.parse::<u32>().ok();
    let mut numbers: Vec<u32> = entries
        .filter_map(|entry| number(entry.file_name().to_str()?))
        .collect();
    numbers.sort_unstable();
    let unit = |number: u32| {
        let card = std::iter::once(dev.join(format!("nvidia{number}")));
        plain(GPUS, card.chain(shared.iter().cloned()).collect())
    };
    numbers.into_iter().map(unit).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::spec::CdiSelector;

    fn found(named: &[DeviceUnit], discovery: &Discovery) -> Vec<String> {
        let units = scan(named, discovery, &mut Vec::new());
        let prefix = format!("{}/", discovery.nvidia_dev.clone().unwrap_or("-".into()).display());
        units
            .iter()
            .map(|unit| unit.id.to_string().replace(&prefix, ""))
            .collect()
    }

    #[test]
    fn gpus_are_found_with_what_they_share_also_if_it_appears_later() {
        let dev = tempfile::tempdir().unwrap();
        for name in ["nvidia10", "nvidia2", "nvidiactl", "nvme0"] {
            std::fs::write(dev.path().join(name), "").unwrap();
        }
        let discovery = Discovery {
            nvidia_dev: Some(dev.path().to_owned()),
            ..Discovery::default()
        };
        let expected = ["gpus=nvidia2+nvidiactl", "gpus=nvidia10+nvidiactl"];
        assert_eq!(found(&[], &discovery), expected);
        std::fs::write(dev.path().join("nvidia-uvm"), "").unwrap();
        assert_eq!(
            found(&[], &discovery),
            expected.map(|unit| format!("{unit}+nvidia-uvm"))
        );
    }

    #[test]
    fn a_node_is_offered_under_one_name_and_flags_come_first() {
        let directory = tempfile::tempdir().unwrap();
        for (file, kind, nodes) in [
            ("a.json", "nvidia.com/gpu", &["null", "zero", "missing"][..]),
            ("b.json", "management.nvidia.com/gpu", &["null"]),
            ("c.json", "amd.com/gpu", &["full"]),
        ] {
            let device =
                |node| json!({"name": node, "containerEdits": {"deviceNodes": [{"path": format!("/dev/{node}")}]}});
            let devices: Vec<_> = nodes.iter().map(device).collect();
            let spec = json!({"cdiVersion": "0.6.0", "kind": kind, "devices": devices});
            std::fs::write(directory.path().join(file), spec.to_string()).unwrap();
        }
        let mut discovery = Discovery {
            cdi_dirs: vec![directory.path().to_owned()],
            ..Discovery::default()
        };
        let amd = "amd.com/gpu=/dev/full";
        assert_eq!(found(&[], &discovery), ["gpus=/dev/null", "gpus=/dev/zero", amd]);
        let named = DeviceUnit {
            resource: GPUS.into(),
            nodes: vec!["/dev/null".into()],
        };
        assert_eq!(found(&[named], &discovery), ["gpus=/dev/null", amd]);
        discovery.cdi_devices = vec![CdiSelector {
            resource: "small".into(),
            kind: "nvidia.com/gpu".into(),
            name: Some("null".into()),
        }];
        assert_eq!(found(&[], &discovery), ["small=/dev/null", amd]);
        discovery.cdi_devices.clear();
        std::fs::remove_file(directory.path().join("a.json")).unwrap();
        std::fs::remove_file(directory.path().join("b.json")).unwrap();
        assert_eq!(found(&[], &discovery), ["gpus=/dev/full"]);
    }
}
