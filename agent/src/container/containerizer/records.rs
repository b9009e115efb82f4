//! The runtime directory, in which each container's supervisor process stores a state file and an exit file. A
//! restarted agent recovers containers from them.
//!
//! ```text
//! <runtime_dir>/               0700
//!   lock                       held by the running agent
//!   shim-<hash>                the shim binary
//!   containers/<id>/
//!     state                    written by the supervisor before the program is executed, or by an agent that aborted the launch
//!     exit                     written by the supervisor when all processes have exited
//!     state.tmp, exit.tmp      both files, until they are complete
//!     resume                   the FIFO on which the launch waits for hooks and modules
//!   spare/<id>/                the directory of a finished container, with empty `.tmp` files, for a later one to reuse
//!   devices/                   the devices that are assigned to containers
//!   edits/                     the variables, mounts and hooks that devices and modules add to each container
//!   modules/                   the files of isolator modules (the operator's plugin programs)
//!   networks/                  the network files of containers: see `proffer_network`
//! ```

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use proffer_shim::plan::RESUME_FILE;
use proffer_shim::record::{EXIT_FILE, Exit, STATE_FILE, State};
use rustix::fs::{CWD, FileType, Mode, RenameFlags};

use crate::spec::ContainerId;
use crate::storage::{file_lock, file_modes};

/// The name prefix of the spare directories that older agents kept here. They are removed at startup. No container
/// ID starts with a dot.
const SPARE_PREFIX: &str = ".spare-";
/// The number of attempts to remove a directory. A live supervisor can add at most four entries meanwhile: its two
/// files, each under a temporary and a final name.
const REMOVE_ATTEMPTS_MAX: usize = 8;
const SPARE_DIRECTORY: &str = "spare";
const SPARES_MAX: usize = 256;

#[derive(Debug)]
pub(super) struct StateFiles {
    containers: PathBuf,
    spares: Mutex<Vec<PathBuf>>,
    /// Holds the directory's lock.
    _lock: File,
}

impl StateFiles {
    /// Creates and locks the directories. Returns `None` if another process holds the lock.
    pub(super) fn open(runtime_dir: &Path) -> io::Result<Option<Self>> {
        file_modes::create_private(runtime_dir)?;
        let lock = File::create(runtime_dir.join("lock"))?;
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
        // A crash may have left a spare that still has its records.
        let spare_directory = runtime_dir.join(SPARE_DIRECTORY);
        remove(&spare_directory)?;
        // The agent must start on a full disk too, and then reuses nothing.
        let _ = file_modes::create_private(&spare_directory);
        Ok(Some(StateFiles {
            containers,
            spares: Mutex::default(),
            _lock: lock,
        }))
    }

    pub(super) fn directory(&self, id: &ContainerId) -> PathBuf {
        self.containers.join(id.as_str())
    }

    /// Returns the directory of the bind mounts that keep network namespaces alive while no process is in them.
    pub(super) fn networks(&self) -> PathBuf {
        self.containers.with_file_name("networks")
    }

    /// Lists the containers that have a directory.
    pub(super) fn containers(&self) -> io::Result<Vec<ContainerId>> {
        let names = fs::read_dir(&self.containers)?.map(|entry| entry.map(|entry| entry.file_name().into_string()));
        names
            .filter_map(|name| name.map(Result::ok).transpose())
            .map(|name| name.map(ContainerId))
            .collect()
    }

    /// Creates a container's directory. Fails if it exists.
    pub(super) fn create(&self, id: &ContainerId) -> io::Result<()> {
        let directory = self.directory(id);
        let spare = self.spares.lock().pop();
        if let Some(spare) = spare {
            if rustix::fs::renameat_with(CWD, &spare, CWD, &directory, RenameFlags::NOREPLACE).is_ok() {
                return Ok(());
            }
            remove(&spare)?;
        }
        fs::create_dir(directory)
    }

    /// Like [`Self::remove`], but a later container reuses the directory and its files. The supervisor must have exited.
    ///
    /// On a disk, a rename is cheaper than allocating and freeing an inode and its block.
    pub(super) fn recycle(&self, id: &ContainerId) -> io::Result<()> {
        let spare = self.containers.with_file_name(SPARE_DIRECTORY).join(id.as_str());
        let is_full = self.spares.lock().len() >= SPARES_MAX;
        if is_full || fs::rename(self.directory(id), &spare).is_err() {
            return self.remove(id);
        }
        if spare.join(&*RESUME_FILE.to_string_lossy()).exists() || clear_records(&spare).is_err() {
            return remove(&spare);
        }
        self.spares.lock().push(spare);
        Ok(())
    }

    /// Creates and opens the FIFO on which a paused launch waits. A byte resumes the launch, and closing the file aborts
    /// it.
    pub(super) fn create_resume_fifo(&self, id: &ContainerId) -> io::Result<File> {
        let path = self.directory(id).join(&*RESUME_FILE.to_string_lossy());
        rustix::fs::mknodat(CWD, &path, FileType::Fifo, Mode::from_raw_mode(0o600), 0)?;
        OpenOptions::new().read(true).write(true).open(path)
    }

    /// Removes a container's directory, even while a supervisor writes to it. Idempotent.
    pub(super) fn remove(&self, id: &ContainerId) -> io::Result<()> {
        remove(&self.directory(id))
    }

    /// Reads the exit file, if it exists.
    pub(super) fn exit(&self, id: &ContainerId) -> io::Result<Option<Exit>> {
        Ok(self.read(id, EXIT_FILE)?.and_then(|text| Exit::parse(&text)))
    }

    /// Reads the state file, if it exists and is complete.
    pub(super) fn state(&self, id: &ContainerId) -> io::Result<Option<State>> {
        Ok(self.read(id, STATE_FILE)?.and_then(|text| State::parse(&text)))
    }

    /// Prevents a container that has no state file from ever starting, by creating an empty state file. A supervisor
    /// that is still starting cannot replace that file, and gives up. Returns false if the state file already exists.
    pub(super) fn prevent_start(&self, id: &ContainerId) -> io::Result<bool> {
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

/// Gives both files their temporary names. It empties them, so that no power cut can expose an earlier container's exit.
fn clear_records(directory: &Path) -> io::Result<()> {
    for name in [STATE_FILE, EXIT_FILE] {
        let path = directory.join(name);
        OpenOptions::new().write(true).truncate(true).open(&path)?;
        fs::rename(&path, path.with_extension("tmp"))?;
    }
    Ok(())
}

fn remove(directory: &Path) -> io::Result<()> {
    // A live supervisor may add a file between the listing and the removal.
    for _ in 0..REMOVE_ATTEMPTS_MAX {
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
        let records = StateFiles::open(directory.path()).unwrap().unwrap();
        let id = ContainerId("first".into());
        records.create(&id).unwrap();
        assert_eq!(records.create(&id).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(records.containers().unwrap(), std::slice::from_ref(&id));
        assert!(records.exit(&id).unwrap().is_none() && records.state(&id).unwrap().is_none());
        assert!(records.prevent_start(&id).unwrap());
        fs::write(records.directory(&id).join(EXIT_FILE), "proffer-exit 1\ncode 0\nend\n").unwrap();
        assert!(records.exit(&id).unwrap().is_some());
        records.remove(&id).unwrap();
        records.remove(&id).unwrap();
        assert_eq!(records.containers().unwrap(), []);
    }

    #[test]
    fn a_later_container_reuses_the_files_and_inherits_no_record() {
        let directory = tempfile::tempdir().unwrap();
        let records = StateFiles::open(directory.path()).unwrap().unwrap();
        let [first, second, third] = ["first", "second", "third"].map(|id| ContainerId(id.into()));
        records.create(&first).unwrap();
        for (name, _) in FILES {
            fs::write(records.directory(&first).join(name), "proffer-exit 1\ncode 0\nend\n").unwrap();
        }
        records.recycle(&first).unwrap();
        records.recycle(&first).unwrap();
        assert_eq!(records.containers().unwrap(), []);

        records.create(&second).unwrap();
        for (_, temporary) in FILES {
            assert_eq!(fs::read(records.directory(&second).join(temporary)).unwrap(), b"");
        }
        assert!(records.exit(&second).unwrap().is_none());
        assert!(records.prevent_start(&second).unwrap());

        // A directory without an exit file is not reused.
        records.recycle(&second).unwrap();
        records.create(&third).unwrap();
        assert_eq!(fs::read_dir(records.directory(&third)).unwrap().count(), 0);
    }

    #[test]
    fn spare_directories_of_older_agents_are_removed() {
        let directory = tempfile::tempdir().unwrap();
        let spare = directory.path().join("containers/.spare-1");
        fs::create_dir_all(&spare).unwrap();
        fs::write(spare.join("exit.tmp"), "").unwrap();
        let records = StateFiles::open(directory.path()).unwrap().unwrap();
        assert_eq!(fs::read_dir(&records.containers).unwrap().count(), 0);
    }

    #[test]
    fn a_supervisor_that_still_writes_does_not_keep_its_directory() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("container");
        for _ in 0..200 {
            fs::create_dir(&path).unwrap();
            fs::write(path.join(STATE_FILE), "").unwrap();
            // Like a supervisor, through an open directory descriptor.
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
