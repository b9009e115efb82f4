//! The per-cgroup storage that the BPF programs of an isolator write and the agent reads.
//!
//! Storage lives as long as its cgroup. A restarted agent finds it through the attached program.

use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use parking_lot::Mutex;
use proffer_shim::bpf::{self, Hook, map};

use super::{Error, system_error};
use crate::container::cgroups::Unified;
use crate::spec::ContainerId;

/// A BPF map, and the cgroup ID that is the key of one container's entry.
type Location = (Arc<OwnedFd>, u64);

#[derive(Debug)]
pub(super) struct BpfStorage {
    /// The name and the hook of a program that uses the storage.
    program: (&'static str, Hook),
    /// The map for the programs of this agent process.
    map: Arc<OwnedFd>,
    locations: Mutex<HashMap<ContainerId, Location>>,
}

impl BpfStorage {
    pub(super) fn new(name: &'static str, hook: Hook) -> io::Result<Self> {
        Ok(Self {
            program: (name, hook),
            map: Arc::new(map::create(name)?),
            locations: Mutex::default(),
        })
    }

    pub(super) fn map(&self) -> &OwnedFd {
        &self.map
    }

    /// Records that a program with [`Self::map`] is attached to the container's cgroup.
    pub(super) fn track(&self, container: &ContainerId, cgroup: &OwnedFd) -> Result<(), Error> {
        let location = (Arc::clone(&self.map), cgroup_id(cgroup)?);
        self.locations.lock().insert(container.clone(), location);
        Ok(())
    }

    /// Reads a container's counters. Returns `None` if it was launched without the BPF program, or with an older
    /// version that has no storage.
    pub(super) fn read(&self, unified: &Unified, id: &ContainerId) -> Result<Option<[u64; map::COUNTERS]>, Error> {
        let known = self.locations.lock().get(id).cloned();
        let location = match known {
            Some(location) => Some(location),
            None => self.find(unified, id)?,
        };
        let values = location.map(|(map, cgroup)| map::read(map.as_fd(), cgroup));
        values.transpose().map_err(system_error("read a BPF map"))
    }

    pub(super) fn forget(&self, container: &ContainerId) {
        self.locations.lock().remove(container);
    }

    fn find(&self, unified: &Unified, container: &ContainerId) -> Result<Option<Location>, Error> {
        let (cgroup, (name, hook)) = (unified.open(container)?, self.program);
        let programs = bpf::attached(cgroup.as_fd(), hook, name).map_err(system_error("find a BPF program"))?;
        let Some(program) = programs.first() else {
            return Ok(None);
        };
        let map = map::of_program(program.as_fd()).map_err(system_error("find the map of a BPF program"))?;
        let Some(map) = map else { return Ok(None) };
        let location = (Arc::new(map), cgroup_id(&cgroup)?);
        let mut locations = self.locations.lock();
        Ok(Some(locations.entry(container.clone()).or_insert(location).clone()))
    }
}

/// A cgroup's ID is the inode number of its directory.
fn cgroup_id(directory: &OwnedFd) -> Result<u64, Error> {
    let status = rustix::fs::fstat(directory).map_err(io::Error::from);
    Ok(status.map_err(system_error("stat the cgroup"))?.st_ino)
}
