//! Checks that the snapshot store is shared. If only one task can see it, the job loses its state at the first failure,
//! so this must be reported early.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use proffer_files::platform::device_and_inode;
use proffer_stream_engine::plan::{Kind, Plan};
use proffer_stream_engine::state::location::StoreLocation;
use proffer_stream_engine::state::manifest::Manifest;

use crate::assignment::Assignment;
use crate::report::UNSHARED_STORE;

/// The environment variable with the path of the task's sandbox.
const SANDBOX_VARIABLE: &str = "MESOS_SANDBOX";
/// The directory in the sandbox that is mounted as the task's `/tmp`.
const PRIVATE_TMP: &str = ".tmp";
/// The sandbox path in a task with an image.
const SANDBOX_IN_IMAGE: &str = "/mnt/mesos/sandbox";
/// The time that a shared file system may take to show another host's write.
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Rejects a store that would be deleted with this task.
pub(super) fn check_outlives_task(store: &str) -> Result<(), String> {
    let (Some(store), Some(sandbox)) = (directory(store), std::env::var_os(SANDBOX_VARIABLE)) else {
        return Ok(());
    };
    if sandbox == SANDBOX_IN_IMAGE && store.read_dir().is_ok() {
        tracing::warn!(
            store = %store.display(),
            "tasks with images can list the snapshot directory and read the snapshots; set its owner to root and its \
             mode to 1733"
        );
    }
    check_is_outside(&store, Path::new(&sandbox))
}

/// Rejects a script with paths in the task's private `/tmp`, or with a sink that writes into its image.
pub(super) fn check_files(plan: &Plan) -> Result<(), String> {
    let Some(sandbox) = std::env::var_os(SANDBOX_VARIABLE) else {
        return Ok(());
    };
    let tmp = Path::new(&sandbox).join(PRIVATE_TMP);
    for node in &plan.nodes {
        let options = match &node.kind {
            Kind::Source(source) => &source.options,
            Kind::Sink(sink) => &sink.options,
            _ => continue,
        };
        if let Some(path) = options.get("path").filter(|path| is_within(Path::new(path), &[&tmp])) {
            return Err(format!(
                "{}: {path} is in the /tmp of a worker, which is private to its task; use a directory outside \
                 of /tmp, such as one below /var/tmp",
                node.name
            ));
        }
        let writes = matches!(node.kind, Kind::Sink(_)) && Path::new(&sandbox) == Path::new(SANDBOX_IN_IMAGE);
        if let Some(path) = options
            .get("path")
            .filter(|path| writes && is_on_root_file_system(Path::new(path)))
        {
            return Err(format!(
                "{}: {path} is in the image of a worker, which is private to its task; mount a host directory \
                 with the job's `volumes`",
                node.name
            ));
        }
    }
    Ok(())
}

fn file_id(path: &Path) -> Option<(u64, u64)> {
    device_and_inode(path, &path.metadata().ok()?)
}

/// Returns true if the path is on the root file system rather than on a mount.
fn is_on_root_file_system(path: &Path) -> bool {
    let device = |path: &Path| file_id(path).map(|(device, _)| device);
    path.ancestors().find_map(device) == device(Path::new("/"))
}

/// Returns true if the path resolves into one of the directories. If the path does not exist, its nearest existing
/// ancestor is tested.
fn is_within(path: &Path, directories: &[&Path]) -> bool {
    let directories: Vec<_> = directories.iter().filter_map(|directory| file_id(directory)).collect();
    let existing = path.ancestors().find_map(|path| path.canonicalize().ok());
    let existing = existing.unwrap_or_default();
    let mut ancestors = existing.ancestors().filter_map(file_id);
    ancestors.any(|directory| directories.contains(&directory))
}

fn check_is_outside(store: &Path, sandbox: &Path) -> Result<(), String> {
    match is_within(store, &[sandbox, &sandbox.join(PRIVATE_TMP)]) {
        false => Ok(()),
        true => Err(format!(
            "snapshots in {} would be deleted with the task, because the directory is in the task's sandbox or private \
             /tmp; use {}",
            store.display(),
            StoreLocation::ACCEPTED
        )),
    }
}

/// Verifies that worker 0 can see the files of the other workers.
#[derive(Debug)]
pub(super) struct SharedStoreCheck {
    directory: Option<PathBuf>,
    /// The path prefix of this attempt.
    prefix: String,
    peers: Vec<String>,
    verified: BTreeSet<usize>,
}

impl SharedStoreCheck {
    pub(super) fn new(assignment: &Assignment) -> SharedStoreCheck {
        SharedStoreCheck {
            // `None` for a bucket, which needs no check because every host can see it.
            directory: directory(&assignment.store),
            prefix: format!("{}/attempt-{}/", assignment.job, assignment.attempt),
            peers: assignment.peers.clone(),
            verified: BTreeSet::from([assignment.index]),
        }
    }

    /// Waits for the first file that each worker has written in this attempt. Fails on timeout.
    pub(super) fn verify(&mut self, manifest: &Manifest) -> Result<(), String> {
        let Some(directory) = &self.directory else {
            return Ok(());
        };
        for part in &manifest.parts {
            if self.verified.contains(&part.worker) || !part.path.starts_with(&self.prefix) {
                continue;
            }
            let path = directory.join(&part.path);
            let until = Instant::now() + VISIBILITY_TIMEOUT;
            while !path.exists() {
                if Instant::now() >= until {
                    let peer = |index: usize| self.peers.get(index).map_or("", String::as_str);
                    return Err(format!(
                        "the snapshot directory {} {UNSHARED_STORE}: worker {} at {} wrote {}, but worker 0 at \
                         {} cannot find it; use {}",
                        directory.display(),
                        part.worker,
                        peer(part.worker),
                        part.path,
                        peer(0),
                        StoreLocation::ACCEPTED
                    ));
                }
                std::thread::sleep(POLL_INTERVAL);
            }
            self.verified.insert(part.worker);
        }
        Ok(())
    }
}

fn directory(store: &str) -> Option<PathBuf> {
    match store.parse() {
        Ok(StoreLocation::Directory(path)) => Some(path),
        Ok(StoreLocation::Bucket { .. }) | Err(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_in_the_sandbox_is_refused_even_before_it_exists() {
        let [sandbox, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        std::fs::create_dir(sandbox.path().join(PRIVATE_TMP)).unwrap();
        let link = other.path().join("tmp");
        std::os::unix::fs::symlink(sandbox.path().join(PRIVATE_TMP), &link).unwrap();
        for inside in [sandbox.path().join("x/y"), link.join("x")] {
            let why = check_is_outside(&inside, sandbox.path()).unwrap_err();
            assert!(why.contains("would be deleted with the task"), "{why}");
        }
        for outside in [other.path().to_owned(), other.path().join("x/y")] {
            assert_eq!(check_is_outside(&outside, sandbox.path()), Ok(()));
        }
    }
}
