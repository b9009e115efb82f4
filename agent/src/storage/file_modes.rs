//! File permissions of the agent's work directory and runtime directory, and the check that keeps tasks from mounting
//! or fetching the data of other tasks from these directories.

use std::collections::HashSet;
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use proffer_files::modes::{self, PRIVATE_DIRECTORY, PRIVATE_FILE, PUBLIC_DIRECTORY};
use rustix::fs::Mode;

use crate::spec::ContainerId;
use crate::storage::checkpoint::layout::{Layout, TASKS};

/// The mode of a directory that other users can pass through, but not list.
pub(crate) const TRAVERSE_ONLY: u32 = 0o711;
/// The subdirectories of the runtime directory that only the agent may enter.
const RUNTIME_SUBDIRS: [&str; 5] = ["containers", "devices", "networks", "secrets", "spare"];

/// Replaces the inherited umask, so that each file gets the mode that its creator requests, 0644 or 0755 by default.
/// This also applies to image files and child processes.
pub(crate) fn set_umask() {
    rustix::process::umask(Mode::from_raw_mode(0o022));
}

/// Creates a directory, with its missing parents, that only the agent can enter.
pub(crate) fn create_private(directory: &Path) -> io::Result<()> {
    let mut builder = std::fs::DirBuilder::new();
    builder.recursive(true).mode(PRIVATE_DIRECTORY).create(directory)
}

/// Resets the modes of existing files and directories at startup, because an older agent version may have left them too
/// permissive.
///
/// If `hide_sandboxes` is true, each container sees only its own sandbox, and the parent directories of sandboxes are
/// made inaccessible to other users. The parent directories of `running` containers stay traversable. An older agent
/// may have started such a container without mounting its sandbox, so the container uses the host path.
pub(crate) fn repair_modes(layout: &Layout, runtime: &Path, running: &HashSet<ContainerId>, hide_sandboxes: bool) {
    for directory in [layout.work_dir(), runtime] {
        log_failure(directory, modes::deny_writing(directory));
    }
    let directories = layout.private_directories().into_iter();
    for directory in directories.chain(RUNTIME_SUBDIRS.map(|name| runtime.join(name))) {
        log_failure(&directory, modes::set(&directory, PRIVATE_DIRECTORY));
    }
    // Lock files must be private, because any process that can open one can take the lock.
    for file in [layout.lock(), layout.non_agent_disk_usage(), runtime.join("lock")] {
        log_failure(&file, modes::set(&file, PRIVATE_FILE));
    }
    let pods: HashSet<ContainerId> = running.iter().filter_map(ContainerId::pod).collect();
    let sandboxes = layout.sandboxes();
    let parent_mode = match hide_sandboxes {
        true => TRAVERSE_ONLY,
        false => PUBLIC_DIRECTORY,
    };
    log_failure(&sandboxes, modes::set(&sandboxes, parent_mode));
    for framework in subdirectories(&sandboxes) {
        log_failure(&framework, modes::set(&framework, parent_mode));
        for task in subdirectories(&framework) {
            log_failure(&task, repair_task_directory(&task, running, &pods, hide_sandboxes));
        }
    }
}

/// Resets the mode of `task`, the directory that holds all sandboxes of one task ID or pod executor ID.
fn repair_task_directory(
    task: &Path,
    running: &HashSet<ContainerId>,
    pods: &HashSet<ContainerId>,
    hide_sandboxes: bool,
) -> io::Result<()> {
    let mode = task.metadata()?.mode() & 0o777;
    if mode == PRIVATE_DIRECTORY {
        return Ok(());
    }
    let is_one_of = |ids: &HashSet<ContainerId>, sandbox: &Path| {
        let name = sandbox.file_name().unwrap_or_default();
        ids.contains(&ContainerId(name.to_string_lossy().into_owned()))
    };
    if let Some(pod) = subdirectories(task).find(|sandbox| is_one_of(pods, sandbox)) {
        let tasks = pod.join(TASKS);
        log_failure(&tasks, modes::deny_writing(&tasks));
    }
    let is_in_use = subdirectories(task).any(|sandbox| is_one_of(running, &sandbox) || is_one_of(pods, &sandbox));
    match (hide_sandboxes, is_in_use) {
        (true, false) => modes::set(task, PRIVATE_DIRECTORY),
        (true, true) => modes::set(task, mode & TRAVERSE_ONLY),
        (false, _) => modes::deny_writing(task),
    }
}

pub(crate) fn subdirectories(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let directories = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    directories.map(|entry| entry.path())
}

fn log_failure(path: &Path, result: io::Result<()>) {
    if let Err(error) = result
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(path = %path.display(), %error, "failed to set the file mode; tasks may have access to the file");
    }
}

/// Fails if a canonical path is within an agent's sandboxes, volumes, images, downloads or secrets. Only the ancestors
/// of `path` below `allowed` are checked. File permissions alone do not protect this data, because the tasks of
/// different teams may run as the same Unix user.
///
/// An agent's work directory is recognized by its contents, not its path, so the check also covers bind mounts and the
/// other agents of this host.
///
/// # Errors
/// The path is in such a directory.
pub(crate) fn deny_agent_data(path: &Path, allowed: &Path) -> io::Result<()> {
    let mut ancestors_below = path.ancestors().take_while(|directory| *directory != allowed);
    match ancestors_below.find(|directory| is_agent_data(directory)) {
        Some(directory) => Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            format!("{} holds the data of other tasks", directory.display()),
        )),
        None => Ok(()),
    }
}

/// Denies access to the canonical `path` if it is a master's work directory or one of its files, below `allowed`. A
/// volume bypasses the permissions of its parents, and the files may belong to the user of a task.
///
/// # Errors
/// The path is such a directory, or is in one.
pub(crate) fn deny_master_data(path: &Path, allowed: &Path) -> io::Result<()> {
    // For units with `DynamicUser=`, systemd 257 stores files as `nobody`, protected only by `/var/lib/private`.
    let is_private = |directory: &Path| directory == Path::new("/var/lib/private/proffer");
    let is_work_directory = |directory: &Path| {
        ["lock", "identity", "log"]
            .iter()
            .all(|name| directory.join(name).exists())
    };
    let mut ancestors_below = path.ancestors().take_while(|directory| *directory != allowed);
    match ancestors_below.find(|directory| is_private(directory) || is_work_directory(directory)) {
        Some(directory) => Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            format!("{} holds the data of a master", directory.display()),
        )),
        None => Ok(()),
    }
}

fn is_agent_data(directory: &Path) -> bool {
    let Some(parent) = directory.parent() else {
        return false;
    };
    let layout = Layout::new(parent);
    let has_known_name =
        directory == layout.sandboxes() || layout.private_directories().iter().any(|private| private == directory);
    if has_known_name && layout.journal().exists() && layout.sandboxes().exists() {
        return true;
    }
    let has_known_name = RUNTIME_SUBDIRS.iter().any(|name| directory.ends_with(name));
    has_known_name
        && ["lock", "containers", "secrets"]
            .iter()
            .all(|name| parent.join(name).exists())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_an_earlier_agent_left_open_is_closed_but_for_running_tasks() {
        let top = tempfile::tempdir().unwrap();
        let path = |name: &str| top.path().join(name);
        let expected = [
            ("work", 0o755),
            ("work/volumes", 0o700),
            ("work/networks", 0o700),
            ("work/sandboxes", 0o711),
            ("work/sandboxes/f", 0o711),
            ("work/sandboxes/f/ended", 0o700),
            ("work/sandboxes/f/ended/c1", 0o777),
            ("work/sandboxes/f/runs", 0o711),
            ("work/sandboxes/f/runs/c2", 0o777),
            ("run", 0o755),
            ("run/containers", 0o700),
        ];
        for (name, _) in expected {
            modes::create_directory(&path(name), 0o777).unwrap();
        }
        let (layout, running) = (Layout::new(path("work")), HashSet::from([ContainerId("c2".into())]));
        let mode = |name| path(name).metadata().unwrap().mode() & 0o777;
        repair_modes(&layout, &path("run"), &running, false);
        assert_eq!(["work/sandboxes", "work/sandboxes/f/ended"].map(mode), [0o755; 2]);
        repair_modes(&layout, &path("run"), &running, true);
        assert_eq!(expected.map(|(name, _)| (name, mode(name))), expected);
    }

    #[test]
    fn the_directory_of_a_master_is_refused() {
        let top = tempfile::tempdir().unwrap();
        let path = |name: &str| top.path().join(name);
        for name in ["m/lock", "m/identity", "m/log", "other/log"] {
            std::fs::create_dir_all(path(name)).unwrap();
        }
        for name in ["m", "m/cluster.key", "m/log/1.wal"] {
            assert!(deny_master_data(&path(name), top.path()).is_err(), "{name}");
        }
        assert!(deny_master_data(&path("other/log"), top.path()).is_ok());
        assert!(deny_master_data(&path("m/data/a"), &path("m/data")).is_ok());
    }

    #[test]
    fn the_data_of_any_agent_is_refused_unless_the_operator_names_it() {
        let top = tempfile::tempdir().unwrap();
        let path = |name: &str| top.path().join(name);
        for name in ["w/sandboxes", "w/journal", "r/lock", "r/containers", "r/secrets"] {
            std::fs::create_dir_all(path(name)).unwrap();
        }
        let is_refused = |name: &str| deny_agent_data(&path(name), top.path()).is_err();
        for name in [
            "w/sandboxes",
            "w/sandboxes/f/t",
            "w/volumes/a",
            "w/layers/1",
            "w/fetched/a",
            "r/secrets/c/0",
        ] {
            assert!(is_refused(name), "{name}");
        }
        for name in ["w", "w/data/a", "images/a", "secrets/a"] {
            assert!(!is_refused(name), "{name}");
        }
        assert!(deny_agent_data(&path("w/sandboxes/f"), &path("w/sandboxes")).is_ok());
    }
}
