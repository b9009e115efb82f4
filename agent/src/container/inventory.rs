//! The inventory of discovered resources: devices from `--devices` or from Container Device Interface (CDI) files,
//! NVIDIA cards, and the resources of isolator modules.
//!
//! A resource is either an amount, or consists of *units* that are assigned to one container at a time. The sources are
//! scanned at startup, periodically, and for each launch that requests a device.

mod assignments;
mod devices;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use self::assignments::{Assignments, Unit};
use super::edits::ContainerEdits;
use super::modules::Modules;
use super::modules::protocol::Supply;
use crate::spec::{ContainerId, DeviceUnit, Discovery, Policy};

#[derive(Debug)]
pub(crate) struct Inventory {
    /// The devices that `--devices` lists by their device nodes.
    named: Vec<DeviceUnit>,
    discovery: Discovery,
    pub(crate) modules: Modules,
    assignments: Assignments,
    found: Mutex<Arc<DeviceScan>>,
    /// The problems of the last refresh. Each is logged once.
    problems: Mutex<Vec<String>>,
}

/// The result of a scan.
#[derive(Debug, Default)]
struct DeviceScan {
    units: Vec<Unit>,
    /// The amount of each resource. A resource that has disappeared stays listed, with zero.
    amounts: BTreeMap<String, f64>,
    /// The resources that consist of units. The list only grows, so a task never starts without the units that it
    /// requests.
    unit_resources: Vec<String>,
    /// The module that provides a resource.
    providers: BTreeMap<String, String>,
}

impl Inventory {
    /// Loads the assignments of a previous agent process, and scans all sources. `has_devices` is true if the `devices`
    /// isolator is enabled. Without it, CDI files are ignored.
    pub(crate) fn open(policy: &Policy, runtime_dir: &Path, has_devices: bool) -> io::Result<Self> {
        let mut discovery = policy.discovery.clone();
        if !has_devices {
            discovery.cdi_dirs.clear();
        }
        let modules = Modules::new(&discovery, runtime_dir);
        // Kill module processes that outlived the previous agent, because they could undo a cleanup. The marker
        // directory exists only if a module has ever been called.
        if modules.marker().exists() {
            proffer_plugins::kill_orphans(super::modules::MARKER, modules.marker());
        }
        let assignments = Assignments::open(&runtime_dir.join("devices"))?;
        let selected = discovery.cdi_devices.iter().map(|selector| selector.resource.clone());
        let found = DeviceScan {
            unit_resources: assignments.counts().into_keys().chain(selected).collect(),
            ..DeviceScan::default()
        };
        let inventory = Inventory {
            named: policy.devices.clone(),
            discovery,
            modules,
            assignments,
            found: Mutex::new(Arc::new(found)),
            problems: Mutex::default(),
        };
        inventory.refresh();
        Ok(inventory)
    }

    /// Scans all sources, and logs what has changed.
    pub(crate) fn refresh(&self) {
        let mut problems = Vec::new();
        self.modules.refresh(&mut problems);
        self.scan(&mut problems);
        let mut logged = self.problems.lock();
        for problem in problems.iter().filter(|problem| !logged.contains(problem)) {
            tracing::warn!(problem, "a device or an isolator module is unusable");
        }
        *logged = problems;
    }

    /// Returns the amount to offer of each discovered resource. The amount includes assigned units, even if they have
    /// disappeared. It excludes *withheld* units: those of an exited container whose cleanup has failed.
    pub(crate) fn amounts(&self) -> BTreeMap<String, f64> {
        let mut amounts = self.found().amounts.clone();
        for (resource, (assigned, withheld)) in self.assignments.counts() {
            let amount = amounts.entry(resource).or_default();
            *amount = amount.max(assigned as f64) - withheld as f64;
        }
        amounts
    }

    /// Returns the number of units of a device resource.
    pub(crate) fn count(&self, resource: &str) -> usize {
        let found = self.found();
        found.units.iter().filter(|unit| unit.id.resource == resource).count()
    }

    pub(crate) fn unit_resources(&self) -> Vec<String> {
        self.found().unit_resources.clone()
    }

    /// Returns the resources that a module provides.
    pub(crate) fn resources_of(&self, module: &str) -> Vec<String> {
        let found = self.found();
        let provided = found.providers.iter().filter(|(_, provider)| *provider == module);
        provided.map(|(resource, _)| resource.clone()).collect()
    }

    /// Returns true unless a module provides the resource.
    pub(crate) fn is_device(&self, resource: &str) -> bool {
        !self.found().providers.contains_key(resource)
    }

    /// Assigns the requested number of units of each resource, and returns them with their edits.
    pub(crate) fn assign(
        &self,
        container: &ContainerId,
        requested: &BTreeMap<String, u64>,
    ) -> Result<(Vec<DeviceUnit>, ContainerEdits), String> {
        let found = match requested.keys().any(|resource| self.is_device(resource)) {
            // A driver may have created nodes or rewritten its specification since the last refresh.
            true => self.scan(&mut Vec::new()),
            false => self.found(),
        };
        let assigned = self.assignments.set(container, requested, &found.units)?;
        let mut edits = ContainerEdits::default();
        let mut applied: Vec<&Arc<ContainerEdits>> = Vec::new();
        for id in &assigned {
            let Some(unit) = found.units.iter().find(|unit| unit.is(id)) else {
                // A running container keeps the nodes of a device that is no longer listed.
                edits.append(&ContainerEdits::from_nodes(
                    id.nodes.iter().filter(|node| node.starts_with("/dev")),
                ));
                continue;
            };
            if !applied.iter().any(|common| Arc::ptr_eq(common, &unit.common)) {
                applied.push(&unit.common);
                edits.append(&unit.common);
            }
            edits.append(&unit.edits);
        }
        Ok((assigned, edits))
    }

    pub(crate) fn assigned(&self, container: &ContainerId) -> Vec<DeviceUnit> {
        self.assignments.get(container)
    }

    /// Lists the containers that have units.
    pub(crate) fn containers(&self) -> Vec<ContainerId> {
        self.assignments.containers()
    }

    /// Stops offering an exited container's units, until they are released.
    pub(crate) fn withhold(&self, container: &ContainerId) {
        self.assignments.withhold(container);
    }

    pub(crate) fn release(&self, container: &ContainerId) {
        self.assignments.release(container);
    }

    fn found(&self) -> Arc<DeviceScan> {
        Arc::clone(&self.found.lock())
    }

    fn scan(&self, problems: &mut Vec<String>) -> Arc<DeviceScan> {
        let mut found = DeviceScan {
            units: devices::scan(&self.named, &self.discovery, problems),
            ..DeviceScan::default()
        };
        for unit in &found.units {
            *found.amounts.entry(unit.id.resource.clone()).or_default() += 1.0;
        }
        self.add_modules(&mut found, problems);
        assignments::find_exclusive_nodes(&mut found.units);

        let mut current = self.found.lock();
        let resources = found.units.iter().map(|unit| &unit.id.resource);
        let resources: BTreeSet<&String> = resources.chain(&current.unit_resources).collect();
        found.unit_resources = resources.into_iter().cloned().collect();
        for resource in current.amounts.keys().chain(&found.unit_resources) {
            found.amounts.entry(resource.clone()).or_default();
        }
        for (resource, amount) in &found.amounts {
            if current.amounts.get(resource) != Some(amount) {
                tracing::info!(resource, amount, "discovered");
            }
        }
        *current = Arc::new(found);
        Arc::clone(&current)
    }

    fn add_modules(&self, found: &mut DeviceScan, problems: &mut Vec<String>) {
        for module in self.modules.list().iter() {
            for (resource, supply) in module.description.iter().flat_map(|description| &description.resources) {
                if found.amounts.contains_key(resource) {
                    problems.push(format!("module {}: {resource} has another provider", module.name));
                    continue;
                }
                let amount = match supply {
                    Supply::Amount(amount) => *amount,
                    Supply::Units(ids) => {
                        let unit =
                            |id: &String| Unit::new(resource, vec![PathBuf::from(id)], ContainerEdits::default());
                        found.units.extend(ids.iter().map(unit));
                        ids.len() as f64
                    }
                };
                found.amounts.insert(resource.clone(), amount);
                found.providers.insert(resource.clone(), module.name.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_request_for_a_device_rescans() {
        let dir = tempfile::tempdir().unwrap();
        let inventory = Inventory::open(&Policy::default(), dir.path(), false).unwrap();
        let found = Arc::new(DeviceScan {
            units: vec![Unit::new("cores", vec!["0".into()], ContainerEdits::default())],
            providers: BTreeMap::from([("cores".into(), "cpuset".into())]),
            ..DeviceScan::default()
        });
        *inventory.found.lock() = Arc::clone(&found);
        let assign = |container: &str, resource: &str| {
            inventory.assign(&ContainerId(container.into()), &BTreeMap::from([(resource.into(), 1)]))
        };

        assert_eq!(assign("first", "cores").unwrap().0.len(), 1);
        assert!(Arc::ptr_eq(&found, &inventory.found()));

        assert!(assign("second", "gpus").is_err());
        assert!(!Arc::ptr_eq(&found, &inventory.found()));
    }
}
