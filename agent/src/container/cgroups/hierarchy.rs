//! One mounted cgroup hierarchy: creates, reads, writes and removes the cgroups of containers under the agent's root
//! cgroup.
//!
//! A *pod* is a group of containers whose cgroups are nested in a common parent cgroup.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::{AtFlags, Mode, OFlags};

use super::Error;
use super::delegation::move_processes;
use crate::spec::ContainerId;
use crate::storage::file_modes::subdirectories;

/// The systemd unit whose cgroup is delegated to the agent for containers. It runs one idle process, so that systemd
/// keeps the unit active.
pub(super) const TASKS_UNIT: &str = "proffer-tasks.service";
/// The name prefix of exec cgroups. A program that an operator execs in a container gets such a child cgroup, which is
/// removed with the container's cgroup.
const EXEC_PREFIX: &str = "enter-";
/// How long a cgroup may stay busy after its last process has exited.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// One hierarchy per controller.
    V1,
    /// The unified hierarchy.
    V2,
}

/// A cgroup hierarchy, with the agent's root cgroup open.
#[derive(Debug)]
pub struct Hierarchy {
    pub version: Version,
    mount: PathBuf,
    /// The agent's root cgroup, the parent of all container cgroups.
    root: PathBuf,
    /// The controllers to enable for containers, including those in pods.
    controllers: Vec<String>,
    directory: OwnedFd,
}

impl Hierarchy {
    /// Creates the agent's root cgroup. On cgroup v2, also enables `controllers` in that cgroup and in all its
    /// ancestors.
    pub fn open(version: Version, mount: &Path, root: &str, controllers: &[&str]) -> Result<Self, Error> {
        let path = mount.join(root);
        let failed = |verb: &str| file_error(verb.to_owned(), &path);
        // Retries, because another agent that is stopping may remove a shared parent directory concurrently.
        let created = (0..10).find_map(|_| match std::fs::create_dir_all(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            result => Some(result),
        });
        created
            .unwrap_or_else(|| Err(io::ErrorKind::NotFound.into()))
            .map_err(failed("create"))?;
        if version == Version::V2 && !controllers.is_empty() {
            // In a container, the top of the hierarchy is an ordinary cgroup with all the container's processes.
            move_processes(mount);
            let mut ancestor = mount.to_path_buf();
            delegate(&ancestor, controllers)?;
            for part in Path::new(root) {
                ancestor.push(part);
                delegate(&ancestor, controllers)?;
            }
        }
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let directory = rustix::fs::open(&path, flags, Mode::empty())
            .map_err(io::Error::from)
            .map_err(failed("open"))?;
        Ok(Hierarchy {
            version,
            mount: mount.to_path_buf(),
            root: path,
            controllers: controllers.iter().map(|name| (*name).to_owned()).collect(),
            directory,
        })
    }

    /// Returns the absolute path of a container's cgroup file, for the container's supervisor process.
    pub fn path(&self, container: &ContainerId, file: &str) -> String {
        format!("{}/{}/{file}", self.root.display(), container.cgroup())
    }

    /// Creates a container's cgroup. Fails if it exists.
    pub fn create(&self, container: &ContainerId) -> Result<(), Error> {
        rustix::fs::mkdirat(&self.directory, container.cgroup(), Mode::from_raw_mode(0o755))
            .map_err(|errno| self.error("create".into(), container, "", errno.into()))
    }

    /// Creates a pod's cgroup. Idempotent.
    pub fn create_pod(&self, pod: &ContainerId) -> Result<(), Error> {
        match rustix::fs::mkdirat(&self.directory, pod.cgroup(), Mode::from_raw_mode(0o755)) {
            Ok(()) | Err(rustix::io::Errno::EXIST) => {}
            Err(errno) => return Err(self.error("create".into(), pod, "", errno.into())),
        }
        let request: Vec<String> = self.controllers.iter().map(|name| format!("+{name}")).collect();
        match request.is_empty() {
            true => Ok(()),
            false => self.write(pod, "cgroup.subtree_control", &request.join(" ")),
        }
    }

    pub fn open_container(&self, container: &ContainerId) -> Result<OwnedFd, Error> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        rustix::fs::openat(&self.directory, container.cgroup(), flags, Mode::empty())
            .map_err(|errno| self.error("open".into(), container, "", errno.into()))
    }

    pub fn write(&self, container: &ContainerId, file: &str, value: &str) -> Result<(), Error> {
        let written = self.open_file(container, file, OFlags::WRONLY).map(File::from);
        let written = written
            .map_err(io::Error::from)
            .and_then(|mut file| file.write_all(value.as_bytes()));
        written.map_err(|source| self.error(format!("write {value} to"), container, file, source))
    }

    /// Reads a small file.
    pub fn read(&self, container: &ContainerId, file: &str) -> Result<String, Error> {
        let opened = self.open_file(container, file, OFlags::RDONLY).map(File::from);
        let text = opened.map_err(io::Error::from).and_then(io::read_to_string);
        text.map_err(|source| self.error("read".into(), container, file, source))
    }

    pub(super) fn open_file(&self, container: &ContainerId, file: &str, flags: OFlags) -> rustix::io::Result<OwnedFd> {
        let name = format!("{}/{file}", container.cgroup());
        rustix::fs::openat(&self.directory, name, flags | OFlags::CLOEXEC, Mode::empty())
    }

    /// Returns true if the container's cgroup has this file.
    pub fn has_file(&self, container: &ContainerId, file: &str) -> bool {
        self.root_has(&format!("{}/{file}", container.cgroup()))
    }

    /// Returns true if the agent's root cgroup has this file.
    pub fn root_has(&self, file: &str) -> bool {
        rustix::fs::accessat(&self.directory, file, rustix::fs::Access::EXISTS, AtFlags::empty()).is_ok()
    }

    /// Returns the pids in a container's cgroup.
    pub fn processes(&self, container: &ContainerId) -> Result<Vec<i32>, Error> {
        let text = self.read(container, "cgroup.procs")?;
        Ok(text
            .lines()
            .filter_map(|line| line.parse().ok())
            .filter(|pid| *pid > 1)
            .collect())
    }

    /// Lists the containers and pods that have a cgroup.
    pub fn containers(&self) -> Result<Vec<ContainerId>, Error> {
        let list = |path: &Path| directories(path).map_err(file_error("list".into(), path));
        let mut found = Vec::new();
        for name in list(&self.root)? {
            let nested = list(&self.root.join(&name)).unwrap_or_default();
            let nested = nested.into_iter().filter(|child| !child.starts_with(EXEC_PREFIX));
            found.extend(nested.map(|child| ContainerId(format!("{name}.{child}"))));
            found.push(ContainerId(name));
        }
        Ok(found)
    }

    /// Removes a container's cgroup and its descendants once their processes have exited. Idempotent.
    pub fn remove(&self, container: &ContainerId) -> Result<(), Error> {
        remove_tree(&self.root.join(container.cgroup()), Instant::now() + REMOVE_TIMEOUT)
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Converts a cgroup path from `/proc` to a path under the mount point.
    pub fn absolute_path(&self, path: &str) -> PathBuf {
        self.mount.join(path.trim_start_matches('/'))
    }

    /// Returns the descriptor of the agent's root cgroup.
    pub fn directory(&self) -> BorrowedFd<'_> {
        self.directory.as_fd()
    }

    pub(super) fn error(&self, verb: String, container: &ContainerId, file: &str, source: io::Error) -> Error {
        Error::File {
            verb,
            path: self.path(container, file),
            source,
        }
    }
}

impl Drop for Hierarchy {
    /// Removes the agent's root cgroup and its ancestors if they are empty. Otherwise another agent or a surviving
    /// container uses them.
    fn drop(&mut self) {
        let mut path = self.root.as_path();
        while path != self.mount && std::fs::remove_dir(path).is_ok() {
            let Some(parent) = path.parent() else { break };
            path = parent;
        }
    }
}

fn directories(path: &Path) -> io::Result<Vec<String>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(path)? {
        let entry = entry?;
        if let (true, Ok(name)) = (entry.file_type()?.is_dir(), entry.file_name().into_string()) {
            found.push(name);
        }
    }
    Ok(found)
}

fn file_error(verb: String, path: &Path) -> impl FnOnce(io::Error) -> Error + use<> {
    let path = path.display().to_string();
    move |source| Error::File { verb, path, source }
}

/// Enables controllers for the children of a v2 cgroup. That requires a cgroup without processes, so the agent or the
/// process of [`TASKS_UNIT`] moves to a leaf first.
fn delegate(cgroup: &Path, controllers: &[&str]) -> Result<(), Error> {
    let file = cgroup.join("cgroup.subtree_control");
    let enabled = std::fs::read_to_string(&file).map_err(file_error("read".into(), &file))?;
    let is_missing = |name: &&&str| !enabled.split_whitespace().any(|other| other == **name);
    let missing: Vec<_> = controllers
        .iter()
        .filter(is_missing)
        .map(|name| format!("+{name}"))
        .collect();
    if missing.is_empty() {
        return Ok(());
    }
    let request = missing.join(" ");
    let mut result = std::fs::write(&file, &request);
    let busy = |result: &io::Result<()>| matches!(result, Err(error) if error.kind() == io::ErrorKind::ResourceBusy);
    if busy(&result) && move_to_leaf(cgroup).unwrap_or(false) {
        result = std::fs::write(&file, &request);
    }
    if busy(&result) {
        let reason = format!(
            "{} holds processes besides the agent, so its controllers cannot be delegated; start the agent in \
             a cgroup of its own (systemd: Delegate=yes)",
            cgroup.display()
        );
        return Err(Error::Missing {
            component: "cgroup",
            reason,
        });
    }
    result.map_err(file_error(format!("write {request} to"), &file))
}

/// Returns false if the cgroup has foreign processes.
fn move_to_leaf(cgroup: &Path) -> io::Result<bool> {
    let own_pid = std::process::id().to_string();
    let processes = std::fs::read_to_string(cgroup.join("cgroup.procs"))?;
    let leaf = if cgroup.ends_with(TASKS_UNIT) {
        cgroup.join("idle")
    } else if processes.lines().all(|pid| pid == own_pid) {
        cgroup.join("proffer-agent")
    } else {
        return Ok(false);
    };
    std::fs::create_dir_all(&leaf)?;
    for pid in processes.lines() {
        std::fs::write(leaf.join("cgroup.procs"), pid)?;
    }
    Ok(true)
}

fn remove_tree(path: &Path, deadline: Instant) -> Result<(), Error> {
    loop {
        let error = match std::fs::remove_dir(path) {
            Ok(()) => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) => error,
        };
        // Only child cgroups block the removal; control files do not.
        subdirectories(path).try_for_each(|child| remove_tree(&child, deadline))?;
        if Instant::now() >= deadline {
            return Err(file_error("remove".into(), path)(error));
        }
        // A reaped process can linger in its cgroup briefly, and cgroup v1 has no notification for that.
        thread::sleep(Duration::from_millis(1));
    }
}
