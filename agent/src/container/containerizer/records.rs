//! The directories of the containers' records.
//!
//! ```text
//! <runtime_dir>/               0700
//!   lock                       held by the running agent
//!   shim-<hash>                the shim binary
//!   containers/<id>/
//!     state                    written by the supervisor before the program is executed, or by an agent that aborted the launch
//!     exit                     written by the supervisor when all processes have exited
//!     state.tmp, exit.tmp      both files, until they are complete
//!   networks/                  the network files of containers: see `proffer_network`
//! ```

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use proffer_shim::record::{EXIT_FILE, Exit, STATE_FILE, State};

use crate::spec::ContainerId;
use crate::storage::file_lock;

/// Older agents kept used directories under this prefix. Container IDs never start with a dot.
const SPARE_PREFIX: &str = ".spare-";
/// More than a launcher can disturb: it writes each file once, under two names.
const REMOVALS_MAX: usize = 8;

/// The records of all containers.
#[derive(Debug)]
pub(super) struct Records {
    containers: PathBuf,
    /// Locked for as long as it is open.
    _lock: File,
}

impl Records {
    /// Opens, and creates, the directories; none when another process has them.
    pub(super) fn open(runtime_dir: &Path) -> io::Result<Option<Self>> {
        use std::os::unix::fs::DirBuilderExt;
        fs::DirBuilder::new().recursive(true).mode(0o700).create(runtime_dir)?;
        let lock = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(runtime_dir.join("lock"))?;
        if !file_lock::exclusive(&lock)? {
            return Ok(None);
        }
        let containers = runtime_dir.join("containers");
        fs::create_dir_all(&containers)?;
        for entry in fs::read_dir(&containers)? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with(SPARE_PREFIX) {
                fs::remove_dir_all(entry.path())?;
            }
        }
        Ok(Some(Records {
            containers,
            _lock: lock,
        }))
    }

    /// The directory of one container.
    pub(super) fn directory(&self, id: &ContainerId) -> PathBuf {
        self.containers.join(id.as_str())
    }

    /// Where networks are kept that have no process, each by a mount.
    pub(super) fn networks(&self) -> PathBuf {
        self.containers.with_file_name("networks")
    }

    /// Every container that has a directory.
    pub(super) fn containers(&self) -> io::Result<Vec<ContainerId>> {
        let names = fs::read_dir(&self.containers)?.map(|entry| entry.map(|entry| entry.file_name().into_string()));
        names
            .filter_map(|name| name.map(Result::ok).transpose())
            .map(|name| name.map(ContainerId))
            .collect()
    }

    /// Creates the directory; one that exists is an error.
    pub(super) fn create(&self, id: &ContainerId) -> io::Result<()> {
        fs::create_dir(self.directory(id))
    }

    /// Removes the directory; one that is not there is no error. A launcher that still has it open can leave nothing in it.
    pub(super) fn remove(&self, id: &ContainerId) -> io::Result<()> {
        remove(&self.directory(id))
    }

    /// How it ended, if it is written.
    pub(super) fn exit(&self, id: &ContainerId) -> io::Result<Option<Exit>> {
        Ok(self.read(id, EXIT_FILE)?.and_then(|text| Exit::parse(&text)))
    }

    /// Who runs, if it is written and whole.
    pub(super) fn state(&self, id: &ContainerId) -> io::Result<Option<State>> {
        Ok(self.read(id, STATE_FILE)?.and_then(|text| State::parse(&text)))
    }

    /// Sees to it that a container that has no record of its start will never start: its launcher, should it still come, finds the
    /// name taken. False when it was there before us.
    pub(super) fn give_up(&self, id: &ContainerId) -> io::Result<bool> {
        let path = self.directory(id).join(STATE_FILE);
        match OpenOptions::new().write(true).create_new(true).open(path) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn read(&self, id: &ContainerId, name: &str) -> io::Result<Option<String>> {
        match fs::read(self.directory(id).join(name)) {
            Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }
}

fn remove(directory: &Path) -> io::Result<()> {
    // A launcher that still lives may write into it between the look at what it holds and its end, but only its few files.
    for _ in 0..REMOVALS_MAX {
        match fs::remove_dir_all(directory) {
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            result => return result,
        }
    }
    fs::remove_dir_all(directory)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILES: [(&str, &str); 2] = [(EXIT_FILE, "exit.tmp"), (STATE_FILE, "state.tmp")];

    #[test]
    fn records_are_created_once_and_removed_idempotently() {
        let directory = tempfile::tempdir().unwrap();
        let records = Records::open(directory.path()).unwrap().unwrap();
        let id = ContainerId("first".into());
        records.create(&id).unwrap();
        assert_eq!(records.create(&id).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(records.containers().unwrap(), std::slice::from_ref(&id));
        assert!(records.exit(&id).unwrap().is_none() && records.state(&id).unwrap().is_none());
        assert!(records.give_up(&id).unwrap());
        fs::write(records.directory(&id).join(EXIT_FILE), "proffer-exit 1\ncode 0\nend\n").unwrap();
        assert!(records.exit(&id).unwrap().is_some());
        records.remove(&id).unwrap();
        records.remove(&id).unwrap();
        assert_eq!(records.containers().unwrap(), []);
    }

    #[test]
    fn spare_directories_of_older_agents_are_removed() {
        let directory = tempfile::tempdir().unwrap();
        let spare = directory.path().join("containers/.spare-1");
        fs::create_dir_all(&spare).unwrap();
        fs::write(spare.join("exit.tmp"), "").unwrap();
        let records = Records::open(directory.path()).unwrap().unwrap();
        assert_eq!(fs::read_dir(&records.containers).unwrap().count(), 0);
    }

    #[test]
    fn a_supervisor_that_still_writes_does_not_keep_its_directory() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("container");
        for _ in 0..200 {
            fs::create_dir(&path).unwrap();
            fs::write(path.join(STATE_FILE), "").unwrap();
            // As a launcher does it, by the directory it has open.
            let opened = File::open(&path).unwrap();
            let writes = std::thread::spawn(move || {
                let flags = rustix::fs::OFlags::CREATE | rustix::fs::OFlags::WRONLY;
                for (name, temporary) in FILES {
                    let _ = rustix::fs::openat(&opened, temporary, flags, 0o600.into());
                    let _ = rustix::fs::renameat(&opened, temporary, &opened, name);
                }
            });
            remove(&path).unwrap();
            writes.join().unwrap();
            assert!(!path.exists());
        }
    }
}
