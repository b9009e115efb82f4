//! The assignment of devices, such as GPUs, to containers. It is kept in memory and in one file per container, because
//! it must survive an agent restart, though not a reboot. A *unit* is one assignable device with all its nodes.

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use crate::container::isolators::{Error, system_error};
use crate::spec::{ContainerId, DeviceUnit};

/// How long a launch waits for devices to become free. A container's exit is reported before its devices are released,
/// so the next task that needs them may arrive before they are free.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct DeviceAssignments {
    directory: PathBuf,
    units: Vec<DeviceUnit>,
    assigned: Mutex<HashMap<ContainerId, Vec<DeviceUnit>>>,
    released: Condvar,
}

impl DeviceAssignments {
    /// Loads the assignments of a previous agent process.
    pub(super) fn open(directory: &Path, units: &[DeviceUnit]) -> io::Result<Self> {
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
        Ok(DeviceAssignments {
            directory: directory.to_owned(),
            units: units.to_vec(),
            assigned: Mutex::new(assigned),
            released: Condvar::new(),
        })
    }

    pub(super) fn containers(&self) -> Vec<ContainerId> {
        self.assigned.lock().keys().cloned().collect()
    }

    pub(super) fn get(&self, container: &ContainerId) -> Vec<DeviceUnit> {
        self.assigned.lock().get(container).cloned().unwrap_or_default()
    }

    /// Assigns the `requested` number of each device resource, keeping the container's current devices where possible. The
    /// assignment is on disk when this returns.
    pub(super) fn set(
        &self,
        container: &ContainerId,
        requested: &BTreeMap<String, u64>,
    ) -> Result<Vec<DeviceUnit>, Error> {
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        let mut assigned = self.assigned.lock();
        let units = loop {
            match choose(&self.units, &assigned, container, requested) {
                Ok(units) => break units,
                Err(reason) => {
                    let now = Instant::now();
                    if now >= deadline {
                        return Err(Error::rejected("devices", reason));
                    }
                    self.released.wait_until(&mut assigned, deadline);
                }
            }
        };
        let unchanged = assigned
            .get(container)
            .map_or(units.is_empty(), |current_units| *current_units == units);
        if unchanged {
            return Ok(units);
        }
        self.write(container, &units)
            .map_err(system_error("checkpoint the device assignment"))?;
        assigned.insert(container.clone(), units.clone());
        self.released.notify_all();
        Ok(units)
    }

    pub(super) fn release(&self, container: &ContainerId) {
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
    units: &[DeviceUnit],
    assigned: &HashMap<ContainerId, Vec<DeviceUnit>>,
    container: &ContainerId,
    requested: &BTreeMap<String, u64>,
) -> Result<Vec<DeviceUnit>, String> {
    let current = assigned.get(container).map_or(&[][..], Vec::as_slice);
    let mut chosen = Vec::new();
    for (resource, count) in requested {
        let free = units
            .iter()
            .filter(|unit| !assigned.values().flatten().any(|taken| taken == *unit));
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

    fn unit(resource: &str, node: &str) -> DeviceUnit {
        DeviceUnit {
            resource: resource.into(),
            nodes: vec![node.into(), "/dev/shared".into()],
        }
    }

    fn requested(count: u64) -> BTreeMap<String, u64> {
        BTreeMap::from([("gpus".to_owned(), count)])
    }

    #[test]
    fn a_device_has_one_holder_also_after_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let units = [
            unit("gpus", "/dev/a"),
            unit("tpus", "/dev/t"),
            unit("gpus", "/dev/b"),
            unit("gpus", "/dev/c"),
        ];
        let (first, second) = (ContainerId("first".into()), ContainerId("second".into()));
        let assignments = DeviceAssignments::open(directory.path(), &units).unwrap();
        assert_eq!(assignments.set(&first, &BTreeMap::new()).unwrap(), []);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0, "most hold nothing");
        assert_eq!(
            assignments.set(&first, &requested(2)).unwrap(),
            [units[0].clone(), units[2].clone()]
        );
        assert_eq!(assignments.set(&second, &requested(1)).unwrap(), [units[3].clone()]);
        let assignments = DeviceAssignments::open(directory.path(), &units).unwrap();
        assert_eq!(assignments.get(&first), [units[0].clone(), units[2].clone()]);
        assert_eq!(
            assignments.set(&first, &requested(1)).unwrap(),
            [units[0].clone()],
            "it keeps what it has"
        );
        assert_eq!(
            assignments.set(&second, &requested(2)).unwrap(),
            [units[3].clone(), units[2].clone()]
        );
        assignments.release(&first);
        assert_eq!(assignments.containers(), [second]);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_launch_waits_for_devices_that_are_being_released() {
        let directory = tempfile::tempdir().unwrap();
        let assignments = DeviceAssignments::open(directory.path(), &[unit("gpus", "/dev/a")]).unwrap();
        let (first, second) = (ContainerId("first".into()), ContainerId("second".into()));
        assignments.set(&first, &requested(1)).unwrap();
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| assignments.set(&second, &requested(1)).map(|units| units.len()));
            assignments.release(&first);
            assert_eq!(waiting.join().unwrap().unwrap(), 1);
        });
    }
}
