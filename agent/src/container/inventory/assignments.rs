//! The assignment of units, such as GPUs, to containers. It is kept in memory and in one file per container, because it
//! must survive an agent restart, though not a reboot.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use crate::container::edits::ContainerEdits;
use crate::spec::{ContainerId, DeviceUnit};

/// The timeout for units to become free at a launch. A container's exit is reported before its units are released, so
/// the next task that needs them may arrive before they are free.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

/// An item that is assigned to one container at a time: a device, or an item that an isolator module (a plugin)
/// provides.
#[derive(Debug)]
pub(super) struct Unit {
    /// The stored identity: the resource name and the paths of the device nodes. A unit without device nodes stores its
    /// own name in place of the paths.
    pub(super) id: DeviceUnit,
    pub(super) edits: ContainerEdits,
    /// The container edits (nodes, mounts, variables, hooks) that this unit shares with other units.
    pub(super) common: Arc<ContainerEdits>,
    /// The device nodes that no other unit has.
    exclusive_nodes: Vec<PathBuf>,
}

#[derive(Debug)]
pub(super) struct Assignments {
    directory: PathBuf,
    assigned: Mutex<HashMap<ContainerId, Vec<DeviceUnit>>>,
    /// Exited containers whose cleanup has failed. Their units are not offered until they are released.
    withheld: Mutex<HashSet<ContainerId>>,
    released: Condvar,
}

impl Unit {
    pub(super) fn new(resource: &str, nodes: Vec<PathBuf>, edits: ContainerEdits) -> Self {
        let resource = resource.to_owned();
        Unit {
            id: DeviceUnit { resource, nodes },
            edits,
            common: Arc::default(),
            exclusive_nodes: Vec::new(),
        }
    }

    /// Returns true if a stored assignment refers to this unit. One exclusive device node in common is enough: since
    /// the assignment, the device's other nodes or its definition (in `--devices` or a CDI file) may have changed.
    pub(super) fn is(&self, assigned: &DeviceUnit) -> bool {
        self.id == *assigned || self.exclusive_nodes.iter().any(|node| assigned.nodes.contains(node))
    }
}

/// Sets the exclusive nodes of all units.
pub(super) fn find_exclusive_nodes(units: &mut [Unit]) {
    let mut users: HashMap<PathBuf, usize> = HashMap::new();
    let nodes = units.iter().flat_map(|unit| &unit.id.nodes);
    for node in nodes.filter(|node| node.is_absolute()) {
        *users.entry(node.clone()).or_default() += 1;
    }
    for unit in units {
        let exclusive = unit.id.nodes.iter().filter(|node| users.get(*node) == Some(&1));
        unit.exclusive_nodes = exclusive.cloned().collect();
    }
}

impl Assignments {
    /// Loads the assignments of a previous agent process.
    pub(super) fn open(directory: &Path) -> io::Result<Self> {
        fs::create_dir_all(directory)?;
        let mut assigned = HashMap::new();
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let Ok(name) = entry.file_name().into_string() else {
                continue;
            };
            if name.starts_with('.') {
                continue;
            }
            let lines = fs::read_to_string(entry.path())?;
            assigned.insert(ContainerId(name), lines.lines().filter_map(parse).collect());
        }
        Ok(Assignments {
            directory: directory.to_owned(),
            assigned: Mutex::new(assigned),
            withheld: Mutex::default(),
            released: Condvar::new(),
        })
    }

    pub(super) fn containers(&self) -> Vec<ContainerId> {
        self.assigned.lock().keys().cloned().collect()
    }

    pub(super) fn get(&self, container: &ContainerId) -> Vec<DeviceUnit> {
        self.assigned.lock().get(container).cloned().unwrap_or_default()
    }

    /// Returns for each resource how many units are assigned, and how many of those are withheld.
    pub(super) fn counts(&self) -> BTreeMap<String, (usize, usize)> {
        let withheld = self.withheld.lock().clone();
        let mut counts: BTreeMap<String, (usize, usize)> = BTreeMap::new();
        for (container, units) in self.assigned.lock().iter() {
            for unit in units {
                let count = counts.entry(unit.resource.clone()).or_default();
                *count = (count.0 + 1, count.1 + usize::from(withheld.contains(container)));
            }
        }
        counts
    }

    /// Assigns the `requested` number of each resource, keeping the container's current units where possible. The
    /// assignment is on disk when this returns.
    pub(super) fn set(
        &self,
        container: &ContainerId,
        requested: &BTreeMap<String, u64>,
        units: &[Unit],
    ) -> Result<Vec<DeviceUnit>, String> {
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        let mut assigned = self.assigned.lock();
        let chosen = loop {
            match choose(units, &assigned, container, requested) {
                Ok(chosen) => break chosen,
                Err(reason) if Instant::now() >= deadline || assigned.is_empty() => return Err(reason),
                Err(_) => self.released.wait_until(&mut assigned, deadline),
            };
        };
        let unchanged = assigned
            .get(container)
            .map_or(chosen.is_empty(), |current| *current == chosen);
        if unchanged {
            return Ok(chosen);
        }
        self.write(container, &chosen)
            .map_err(|error| format!("failed to checkpoint the assignment: {error}"))?;
        assigned.insert(container.clone(), chosen.clone());
        self.released.notify_all();
        Ok(chosen)
    }

    pub(super) fn withhold(&self, container: &ContainerId) {
        self.withheld.lock().insert(container.clone());
    }

    pub(super) fn release(&self, container: &ContainerId) {
        self.withheld.lock().remove(container);
        let mut assigned = self.assigned.lock();
        if assigned.remove(container).is_some() {
            if let Err(error) = fs::remove_file(self.directory.join(container.as_str())) {
                tracing::warn!(container_id = %container, %error, "failed to remove the container's device assignment file");
            }
            self.released.notify_all();
        }
    }

    fn write(&self, container: &ContainerId, units: &[DeviceUnit]) -> io::Result<()> {
        let lines: String = units.iter().map(|unit| format!("{unit}\n")).collect();
        // `open` skips names that start with a dot, so a partial file is never read.
        let temporary = self.directory.join(format!(".{container}"));
        fs::write(&temporary, lines)?;
        fs::rename(temporary, self.directory.join(container.as_str()))
    }
}

fn choose(
    units: &[Unit],
    assigned: &HashMap<ContainerId, Vec<DeviceUnit>>,
    container: &ContainerId,
    requested: &BTreeMap<String, u64>,
) -> Result<Vec<DeviceUnit>, String> {
    let current = assigned.get(container).map_or(&[][..], Vec::as_slice);
    let mut chosen = Vec::new();
    for (resource, count) in requested {
        let is_free = |unit: &&Unit| !assigned.values().flatten().any(|taken| unit.is(taken));
        let free = units.iter().filter(is_free).map(|unit| &unit.id);
        let candidates = current.iter().chain(free).filter(|unit| unit.resource == *resource);
        let count = usize::try_from(*count).unwrap_or(usize::MAX);
        let before = chosen.len();
        chosen.extend(candidates.take(count).cloned());
        if chosen.len() - before < count {
            let found = chosen.len() - before;
            return Err(format!(
                "not enough free devices of {resource}: {count} requested, {found} free"
            ));
        }
    }
    Ok(chosen)
}

fn parse(line: &str) -> Option<DeviceUnit> {
    let (resource, nodes) = line.split_once('=')?;
    Some(DeviceUnit {
        resource: resource.to_owned(),
        nodes: nodes.split('+').map(PathBuf::from).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn units(lines: &[&str]) -> Vec<Unit> {
        let ids = lines.iter().filter_map(|line| parse(line));
        let mut units: Vec<_> = ids
            .map(|id| Unit::new(&id.resource, id.nodes, ContainerEdits::default()))
            .collect();
        find_exclusive_nodes(&mut units);
        units
    }

    fn set(assignments: &Assignments, container: &str, count: u64, units: &[Unit]) -> Vec<String> {
        let requested = BTreeMap::from([("gpus".to_owned(), count)]);
        let chosen = assignments.set(&ContainerId(container.into()), &requested, units);
        chosen.unwrap().iter().map(DeviceUnit::to_string).collect()
    }

    #[test]
    fn a_device_has_one_holder_also_after_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let [a, b, c] = ["gpus=/dev/a+/dev/s", "gpus=/dev/b+/dev/s", "gpus=/dev/c+/dev/s"];
        let units = units(&[a, "tpus=/dev/t+/dev/s", b, c]);
        let assignments = Assignments::open(directory.path()).unwrap();
        assert_eq!(set(&assignments, "first", 0, &units), [""; 0]);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0, "most hold nothing");
        assert_eq!(set(&assignments, "first", 2, &units), [a, b]);
        assert_eq!(set(&assignments, "second", 1, &units), [c]);
        let assignments = Assignments::open(directory.path()).unwrap();
        assert_eq!(assignments.counts()["gpus"], (3, 0));
        assert_eq!(set(&assignments, "first", 1, &units), [a], "it keeps what it has");
        assert_eq!(set(&assignments, "second", 2, &units), [c, b]);
        assignments.release(&ContainerId("first".into()));
        assert_eq!(assignments.containers(), [ContainerId("second".into())]);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_card_stays_assigned_when_cdi_replaces_the_detection() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("old"), "gpus=/dev/nvidia0+/dev/nvidiactl\n").unwrap();
        let assignments = Assignments::open(directory.path()).unwrap();
        let units = units(&["gpus=/dev/dri/card1+/dev/nvidia0", "gpus=/dev/nvidia1"]);
        assert_eq!(set(&assignments, "new", 1, &units), ["gpus=/dev/nvidia1"]);
    }

    #[test]
    fn a_launch_waits_for_devices_that_are_being_released() {
        let directory = tempfile::tempdir().unwrap();
        let (assignments, units) = (Assignments::open(directory.path()).unwrap(), units(&["gpus=/dev/a"]));
        set(&assignments, "first", 1, &units);
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| set(&assignments, "second", 1, &units));
            assignments.release(&ContainerId("first".into()));
            assert_eq!(waiting.join().unwrap(), ["gpus=/dev/a"]);
        });
    }
}
