//! Discovery of the host's cgroup hierarchies, and operations across all of them.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::stat_reader::StatReader;
use super::{BatchPriority, Controller, Cpu, Error, Hierarchy, Io, Memory, Pids, Unified, Version};
use crate::spec::{ContainerId, Usage};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mounted {
    /// The name and the mount point of each cgroup v1 controller.
    pub v1: Vec<(String, PathBuf)>,
    pub v2: Option<PathBuf>,
}

impl Mounted {
    /// Returns true if the host has the controller in either version.
    pub fn has(&self, controller: &str) -> bool {
        self.v1(controller).is_some() || self.v2.as_deref().is_some_and(|mount| is_available(mount, controller))
    }

    fn v1(&self, controller: &str) -> Option<&Path> {
        let controller = if controller == "io" { "blkio" } else { controller };
        self.v1
            .iter()
            .find(|(name, _)| name == controller)
            .map(|(_, path)| path.as_path())
    }
}

/// Parses `/proc/self/mountinfo` (proc(5)). If a hierarchy has several mounts, the first mount of its root is used.
pub fn parse_mounts(mountinfo: &str) -> Mounted {
    let mut mounted = Mounted::default();
    for line in mountinfo.lines() {
        let Some((before, after)) = line.split_once(" - ") else {
            continue;
        };
        let (mut before, mut after) = (before.split(' ').skip(3), after.split(' '));
        let (Some(root), Some(mount_point)) = (before.next(), before.next()) else {
            continue;
        };
        let (Some(kind), Some(options)) = (after.next(), after.nth(1)) else {
            continue;
        };
        // A container without a cgroup namespace has its own v1 cgroups mounted at the usual paths.
        let is_containers_own = kind == "cgroup" && mount_point.starts_with("/sys/fs/cgroup/");
        if root != "/" && !is_containers_own {
            continue;
        }
        let mount_point = PathBuf::from(mount_point.replace("\\040", " "));
        match kind {
            "cgroup2" if mounted.v2.is_none() => mounted.v2 = Some(mount_point),
            "cgroup" => {
                for name in options
                    .split(',')
                    .filter(|name| matches!(*name, "cpu" | "memory" | "pids" | "blkio"))
                {
                    if mounted.v1(name).is_none() {
                        mounted.v1.push((name.to_owned(), mount_point.clone()));
                    }
                }
            }
            _ => {}
        }
    }
    mounted
}

/// The hierarchies that the containers use.
#[derive(Debug)]
pub struct Cgroups {
    pub cpu: Option<Arc<Cpu>>,
    /// Present whenever `cpu` is.
    pub batch_priority: Option<Arc<BatchPriority>>,
    pub memory: Option<Arc<Memory>>,
    pub pids: Option<Arc<Pids>>,
    pub io: Option<Arc<Io>>,
    /// The unified hierarchy, if the host has one.
    pub unified: Option<Arc<Unified>>,
    /// All hierarchies in use, without duplicates: several controllers can share one hierarchy.
    all: Vec<Arc<Hierarchy>>,
    stat_files: StatReader,
}

impl Cgroups {
    /// Opens the `requested` controllers (`cpu`, `memory`, `pids`, `io`) under `root`. Fails if the host lacks one.
    pub fn open(mounted: &Mounted, root: &str, requested: &[&'static str]) -> Result<Self, Error> {
        let mut all: Vec<Arc<Hierarchy>> = Vec::new();
        let from_v2: Vec<_> = requested
            .iter()
            .copied()
            .filter(|name| mounted.v1(name).is_none())
            .collect();
        let unified = match &mounted.v2 {
            Some(mount) => {
                check_available(mount, &from_v2)?;
                Some(Arc::new(Hierarchy::open(Version::V2, mount, root, &from_v2)?))
            }
            None => None,
        };
        all.extend(unified.clone());
        let mut by_mount: Vec<(&Path, Arc<Hierarchy>)> = Vec::new();
        let mut controller = |name: &'static str| -> Result<Option<Arc<Hierarchy>>, Error> {
            if !requested.contains(&name) {
                return Ok(None);
            }
            let Some(mount) = mounted.v1(name) else {
                let reason =
                    "neither a version 1 hierarchy nor cgroup2 is mounted; mount cgroup2 on /sys/fs/cgroup".into();
                return unified.clone().map(Some).ok_or(Error::Missing {
                    component: name,
                    reason,
                });
            };
            if let Some((_, opened)) = by_mount.iter().find(|(path, _)| *path == mount) {
                return Ok(Some(opened.clone()));
            }
            let opened = Arc::new(Hierarchy::open(Version::V1, mount, root, &[])?);
            by_mount.push((mount, opened.clone()));
            all.push(opened.clone());
            Ok(Some(opened))
        };
        let cpu = controller("cpu")?.map(|hierarchy| Arc::new(Cpu::new(hierarchy)));
        let memory = controller("memory")?.map(|hierarchy| Arc::new(Memory { hierarchy }));
        let pids = controller("pids")?.map(|hierarchy| Arc::new(Pids { hierarchy }));
        let io = controller("io")?.map(|hierarchy| Arc::new(Io { hierarchy }));
        let mut stat_files = Vec::new();
        if let Some(hierarchy) = &unified {
            stat_files.extend(Unified::stat_files().iter().map(|file| (hierarchy.clone(), *file)));
        }
        let controllers: [Option<&dyn Controller>; 4] = [
            cpu.as_deref().map(|controller| controller as _),
            memory.as_deref().map(|controller| controller as _),
            pids.as_deref().map(|controller| controller as _),
            io.as_deref().map(|controller| controller as _),
        ];
        for controller in controllers.into_iter().flatten() {
            let files = controller.stat_files().iter();
            stat_files.extend(files.map(|file| (controller.hierarchy().clone(), *file)));
        }
        let unified = unified.map(|hierarchy| Arc::new(Unified { hierarchy }));
        let batch_priority = cpu
            .clone()
            .map(|cpu| Arc::new(BatchPriority::new(cpu, unified.clone())));
        Ok(Cgroups {
            cpu,
            batch_priority,
            memory,
            pids,
            io,
            unified,
            all,
            stat_files: StatReader::new(stat_files),
        })
    }

    /// Returns the distinct hierarchies in use.
    pub fn hierarchies(&self) -> &[Arc<Hierarchy>] {
        &self.all
    }

    /// Creates the container's cgroup in every hierarchy, or in none.
    pub fn create(&self, container: &ContainerId) -> Result<(), Error> {
        for (index, hierarchy) in self.all.iter().enumerate() {
            if let Err(error) = hierarchy.create(container) {
                for created in &self.all[..index] {
                    let _ = created.remove(container);
                }
                return Err(error);
            }
        }
        Ok(())
    }

    /// Adds a container's current statistics to `usage`.
    pub fn usage(&self, container: &ContainerId, usage: &mut Usage) -> Result<(), Error> {
        self.stat_files.read(container, usage)
    }

    /// Creates a pod's cgroups. Idempotent.
    pub fn create_pod(&self, pod: &ContainerId) -> Result<(), Error> {
        self.all.iter().try_for_each(|hierarchy| hierarchy.create_pod(pod))
    }

    /// Removes the container's cgroups once its processes have exited.
    pub fn remove(&self, container: &ContainerId) -> Result<(), Error> {
        self.stat_files.forget(container);
        // Continues after a failure.
        let removed = self.all.iter().map(|hierarchy| hierarchy.remove(container));
        removed.fold(Ok(()), Result::and)
    }

    /// Kills every process in the container's cgroups.
    pub fn kill(&self, container: &ContainerId) -> Result<(), Error> {
        if let Some(unified) = &self.unified
            && unified.kill(container)?
        {
            return Ok(());
        }
        for hierarchy in &self.all {
            for pid in hierarchy.processes(container).unwrap_or_default() {
                if let Some(pid) = rustix::process::Pid::from_raw(pid) {
                    let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
                }
            }
        }
        Ok(())
    }

    /// Lists the containers that have a cgroup in any hierarchy.
    pub fn containers(&self) -> Result<Vec<ContainerId>, Error> {
        let mut found = Vec::new();
        for hierarchy in &self.all {
            found.extend(hierarchy.containers()?);
        }
        found.sort();
        found.dedup();
        Ok(found)
    }
}

/// Returns true if a v2 cgroup has the controller.
pub(super) fn is_available(cgroup: &Path, controller: &str) -> bool {
    let listed = std::fs::read_to_string(cgroup.join("cgroup.controllers")).unwrap_or_default();
    listed.split_whitespace().any(|name| name == controller)
}

fn check_available(mount: &Path, requested: &[&'static str]) -> Result<(), Error> {
    let Some(&component) = requested.iter().find(|name| !is_available(mount, name)) else {
        return Ok(());
    };
    let mount = mount.display();
    let reason = format!("the controller is missing in {mount}/cgroup.controllers and has no version 1 hierarchy");
    Err(Error::Missing { component, reason })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hybrid_hosts_have_both() {
        let mounted = parse_mounts(
            "30 25 0:26 / /sys/fs/cgroup ro,nosuid - tmpfs tmpfs ro,mode=755\n\
             31 30 0:27 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n\
             32 30 0:28 / /sys/fs/cgroup/cpu,cpuacct rw shared:9 - cgroup cgroup rw,cpu,cpuacct\n\
             33 30 0:29 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n\
             34 30 0:30 / /sys/fs/cgroup/systemd rw - cgroup cgroup rw,name=systemd\n\
             35 30 0:29 /docker/x /mnt rw - cgroup cgroup rw,memory\n",
        );
        assert_eq!(mounted.v1("cpu"), Some(Path::new("/sys/fs/cgroup/cpu,cpuacct")));
        assert_eq!(mounted.v1("memory"), Some(Path::new("/sys/fs/cgroup/memory")));
        assert_eq!(mounted.v1("pids"), None);
        assert_eq!(mounted.v2.as_deref(), Some(Path::new("/sys/fs/cgroup/unified")));
    }

    #[test]
    fn lines_that_make_no_sense_are_passed_over() {
        assert_eq!(
            parse_mounts("\nx\n1 2 3 - cgroup2\n - \n1 2 0:3 / /a rw - cgroup2"),
            Mounted::default()
        );
    }
}
