//! Specifications of the Container Device Interface (CDI):
//! <https://github.com/cncf-tags/container-device-interface/blob/main/SPEC.md>.
//!
//! A specification file lists devices, each with its *edits*: the nodes, mounts, variables and hooks that a container
//! needs to use the device. The loading rules are those of the Go library that podman and containerd use. An invalid
//! file is ignored as a whole. A device of a later directory replaces one of the same name. A device that two files of
//! one directory define is unusable.

mod selection;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::edits::{ContainerEdits, NodeOwner, null_as_default};

pub(crate) use selection::distinct;

const FILE_BYTES_MAX: u64 = 4 << 20;

#[derive(Clone, Debug)]
pub(crate) struct Device {
    /// `vendor/class`.
    pub(crate) kind: String,
    pub(crate) name: String,
    pub(crate) edits: ContainerEdits,
    /// The edits that all devices of the specification file share. They apply once, however many of the file's devices
    /// a container gets.
    pub(crate) common: Arc<ContainerEdits>,
    file: PathBuf,
    /// The index of the file's directory in `--cdi-spec-dirs`. A higher index wins.
    priority: usize,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Spec {
    cdi_version: String,
    kind: String,
    #[serde(default, rename = "annotations")]
    _annotations: IgnoredAny,
    devices: Vec<SpecDevice>,
    #[serde(default, deserialize_with = "null_as_default")]
    container_edits: ContainerEdits,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct SpecDevice {
    name: String,
    #[serde(default, rename = "annotations")]
    _annotations: IgnoredAny,
    container_edits: ContainerEdits,
}

impl Device {
    pub(crate) fn qualified_name(&self) -> String {
        format!("{}={}", self.kind, self.name)
    }

    /// Returns the host paths of the device's own nodes, without the nodes in `common`.
    pub(crate) fn nodes(&self) -> BTreeSet<&Path> {
        self.edits.device_nodes.iter().map(|node| node.host_path()).collect()
    }

    /// Fails if the host lacks a node that the device needs.
    pub(crate) fn check_nodes(&self) -> Result<(), String> {
        self.common.resolve_nodes(NodeOwner::default())?;
        self.edits.resolve_nodes(NodeOwner::default()).map(drop)
    }
}

/// Returns the devices of all specifications, by kind. Unusable files and devices are reported in `problems`.
pub(crate) fn scan(directories: &[PathBuf], problems: &mut Vec<String>) -> BTreeMap<String, Vec<Device>> {
    let mut devices: BTreeMap<String, Device> = BTreeMap::new();
    let mut conflicts = BTreeSet::new();
    for (priority, directory) in directories.iter().enumerate() {
        for file in files(directory, problems) {
            let found = read(&file, priority).unwrap_or_else(|problem| {
                problems.push(format!("CDI specification {}: {problem}", file.display()));
                Vec::new()
            });
            for device in found {
                let name = device.qualified_name();
                let replaced = devices.insert(name.clone(), device);
                if let Some(other) = replaced.filter(|other| other.priority == priority) {
                    let (first, second) = (other.file.display(), file.display());
                    problems.push(format!("CDI device {name} is defined in both {first} and {second}"));
                    conflicts.insert(name);
                }
            }
        }
    }
    let mut kinds: BTreeMap<String, Vec<Device>> = BTreeMap::new();
    for (_, device) in devices.into_iter().filter(|(name, _)| !conflicts.contains(name)) {
        kinds.entry(device.kind.clone()).or_default().push(device);
    }
    kinds
}

/// Returns true for `vendor/class`.
pub(crate) fn is_kind(text: &str) -> bool {
    let is_part = |part: &str| part.starts_with(|letter: char| letter.is_ascii_alphabetic()) && is_name(part, "_-.");
    (text.split_once('/')).is_some_and(|(vendor, class)| is_part(vendor) && is_part(class))
}

pub(crate) fn is_device_name(text: &str) -> bool {
    is_name(text, "_-.:")
}

fn is_name(text: &str, punctuation: &str) -> bool {
    let is_alphanumeric = |letter: char| letter.is_ascii_alphanumeric();
    text.starts_with(is_alphanumeric)
        && text.ends_with(is_alphanumeric)
        && (text.chars()).all(|letter| is_alphanumeric(letter) || punctuation.contains(letter))
}

fn files(directory: &Path, problems: &mut Vec<String>) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).inspect_err(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            problems.push(format!("failed to list {}: {error}", directory.display()));
        }
    });
    let is_spec = |path: &PathBuf| path.extension().is_some_and(|end| end == "json" || end == "yaml") && path.is_file();
    let paths = entries.into_iter().flatten().flatten().map(|entry| entry.path());
    let mut paths: Vec<_> = paths.filter(is_spec).collect();
    paths.sort();
    paths
}

fn read(file: &Path, priority: usize) -> Result<Vec<Device>, String> {
    let mut bytes = Vec::new();
    std::fs::File::open(file)
        .and_then(|opened| opened.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| error.to_string())?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err("is larger than 4 MiB".into());
    }
    // The Go library reads both formats under either extension.
    let spec: Spec = serde_json::from_slice(&bytes)
        .or_else(|_| serde_yaml_ng::from_slice(&bytes))
        .map_err(|error| error.to_string())?;
    validate(&spec)?;
    let common = Arc::new(spec.container_edits);
    let device = |device: SpecDevice| Device {
        kind: spec.kind.clone(),
        name: device.name,
        edits: device.container_edits,
        common: Arc::clone(&common),
        file: file.to_owned(),
        priority,
    };
    Ok(spec.devices.into_iter().map(device).collect())
}

fn validate(spec: &Spec) -> Result<(), String> {
    // A field of a newer version is rejected as unknown, so the minor version does not matter.
    let version: Vec<_> = (spec.cdi_version.trim_start_matches('v').split('.'))
        .map(str::parse::<u32>)
        .collect();
    if !matches!(version[..], [Ok(0), Ok(3..), Ok(_)] | [Ok(1), Ok(_), Ok(_)]) {
        return Err(format!("cdiVersion: {:?}: expected 0.3.0 to 1.x", spec.cdi_version));
    }
    if !is_kind(&spec.kind) {
        return Err(format!("kind: {:?}: expected VENDOR/CLASS", spec.kind));
    }
    spec.container_edits.validate()?;
    let mut names = BTreeSet::new();
    for device in &spec.devices {
        let invalid = |problem: &str| format!("device {:?}: {problem}", device.name);
        if !is_device_name(&device.name) {
            return Err(invalid(
                "expected a name of letters and digits, with `_`, `-`, `.` or `:` only inside",
            ));
        }
        if !names.insert(&device.name) {
            return Err(invalid("is defined twice"));
        }
        if device.container_edits == ContainerEdits::default() {
            return Err(invalid("containerEdits is empty"));
        }
        (device.container_edits.validate()).map_err(|problem| invalid(&problem))?;
    }
    Ok(())
}
