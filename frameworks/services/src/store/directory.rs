//! The store in a local directory (`--state-dir`).
//!
//! ```text
//! <state-dir>/
//!   lock                  held by the one process that may use the directory
//!   framework-id
//!   claims.json           the grants, and the claims that roles keep
//!   services/<id>.json    {"version": 3, "spec": {...}, "history": [...], ...}: a service's versions
//!   homes/<id>.json       the persistent volumes of an instance
//!   locks/<key>.json      the action locks of an installation
//!   restarts/<id>         the restart count of a service
//!   tasks.log             one JSON object a line: {"launch": {...}} or {"forget": "<task id>"}
//! ```
//!
//! A launch (the record of a task) is synced to disk before the task's ACCEPT call is sent. A `forget` line records
//! that the task has terminated. Losing such a line is harmless, because reconciliation with the master reports the
//! termination again.

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use proffer_files::atomic;
use proffer_files::modes::{self, PRIVATE_DIRECTORY, PRIVATE_FILE};
use proffer_files::platform::OpenOptionsExt as _;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::action_locks::ActionLocks;
use crate::claims::Ledger;
use crate::plan::Launch;
use crate::plan::volume_sets::VolumeSet;
use crate::versions::Versions;

use super::{Recovered, StoreError};

/// The scheduler's entries in the directory. Only their owner may read them, because specifications contain environment
/// variables and file contents.
const PRIVATE_ENTRIES: [&str; 8] = [
    "lock",
    "locks",
    "framework-id",
    "claims.json",
    "services",
    "homes",
    "restarts",
    "tasks.log",
];
/// The log is compacted when it has this many obsolete lines.
const STALE_LINES_MAX: usize = 4_096;

/// The state directory of a running scheduler.
#[derive(Debug)]
pub struct Directory {
    directory: PathBuf,
    log: File,
    /// The launches of the tasks that have not terminated, by their sequence number in the log.
    live: BTreeMap<u64, Launch>,
    sequences: HashMap<String, u64>,
    next_sequence: u64,
    lines: usize,
    _lock: File,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum LogLine<'a> {
    Launch(std::borrow::Cow<'a, Launch>),
    Forget(String),
}

impl Directory {
    /// Opens the directory, creating it if needed.
    pub fn open(directory: &Path) -> Result<(Self, Recovered), StoreError> {
        let [services, volume_sets, restarts, locks] =
            ["services", "homes", "restarts", "locks"].map(|name| directory.join(name));
        for path in [directory, &services, &volume_sets, &restarts, &locks] {
            modes::create_directory(path, PRIVATE_DIRECTORY).map_err(io_error("create the directory", path))?;
        }
        let lock = lock(directory)?;
        if let Err(error) = modes::protect_state(directory, &PRIVATE_ENTRIES) {
            tracing::warn!(path = %directory.display(), %error, "failed to make the state directory private; tasks may be able to read it");
        }
        let launches = read_log(&directory.join("tasks.log"))?;
        let recovered = Recovered {
            framework_id: read_framework_id(&directory.join("framework-id"))?,
            services: read_services(&services)?,
            restarts: read_restarts(&restarts)?,
            volume_sets: read_json_files(&volume_sets)?,
            locks: read_json_files(&locks)?,
            launches: launches.clone(),
            claims: read_claims(&directory.join("claims.json"))?,
            ..Recovered::default()
        };
        let path = directory.join("tasks.log");
        let log = OpenOptions::new()
            .create(true)
            .mode(PRIVATE_FILE)
            .append(true)
            .open(&path)
            .map_err(io_error("open", &path))?;
        let mut store = Self {
            directory: directory.to_owned(),
            log,
            live: BTreeMap::new(),
            sequences: HashMap::new(),
            next_sequence: 0,
            lines: 0,
            _lock: lock,
        };
        for launch in launches {
            store.index_launch(launch);
        }
        store.compact()?;
        Ok((store, recovered))
    }

    pub(super) fn save_framework_id(&self, id: &str) -> Result<(), StoreError> {
        write_atomically(&self.directory.join("framework-id"), id.as_bytes())
    }

    pub(super) fn save_service(&self, versions: &Versions) -> Result<(), StoreError> {
        write_json(&self.service_path(&versions.current.spec.id), versions)
    }

    pub(super) fn save_claims(&self, ledger: &Ledger) -> Result<(), StoreError> {
        write_json(&self.directory.join("claims.json"), ledger)
    }

    pub(super) fn save_locks(&self, locks: &ActionLocks) -> Result<(), StoreError> {
        let path = self.directory.join(format!("locks/{}.json", locks.key()));
        if locks.is_empty() {
            return remove(&path);
        }
        write_json(&path, locks)
    }

    pub(super) fn delete_service(&self, id: &str) -> Result<(), StoreError> {
        remove(&self.service_path(id))?;
        remove(&self.restarts_path(id))
    }

    /// Stores a restart count without syncing, because this runs at every failure.
    pub(super) fn save_restarts(&self, id: &str, restarts: u64) -> Result<(), StoreError> {
        let path = self.restarts_path(id);
        let temporary = path.with_file_name(format!(".{id}"));
        let written = fs::write(&temporary, restarts.to_string()).and_then(|()| modes::set(&temporary, PRIVATE_FILE));
        written.map_err(io_error("write", &temporary))?;
        fs::rename(&temporary, &path).map_err(io_error("replace", &path))
    }

    pub(super) fn save_volume_set(&self, volume_set: &VolumeSet) -> Result<(), StoreError> {
        write_json(&self.volume_set_path(&volume_set.id), volume_set)
    }

    pub(super) fn delete_volume_set(&self, id: &str) -> Result<(), StoreError> {
        remove(&self.volume_set_path(id))
    }

    /// Appends launches and syncs the log.
    pub(super) fn save_launches(&mut self, launches: &[Launch]) -> Result<(), StoreError> {
        let mut lines = Vec::new();
        for launch in launches {
            push_line(&mut lines, &LogLine::Launch(std::borrow::Cow::Borrowed(launch)));
        }
        self.append(&lines)?;
        self.log.sync_data().map_err(io_error("sync", &self.log_path()))?;
        for launch in launches {
            self.index_launch(launch.clone());
        }
        Ok(())
    }

    /// Replaces stored launches. The log is rewritten, since it may name a task only once.
    pub(super) fn replace_launches(&mut self, launches: &[Launch]) -> Result<(), StoreError> {
        for launch in launches {
            match self.sequences.get(&launch.task_id) {
                Some(sequence) => drop(self.live.insert(*sequence, launch.clone())),
                None => self.index_launch(launch.clone()),
            }
        }
        self.compact()
    }

    /// Records that a task has terminated.
    pub(super) fn forget(&mut self, task_id: &str) -> Result<(), StoreError> {
        let Some(sequence) = self.sequences.remove(task_id) else {
            return Ok(());
        };
        self.live.remove(&sequence);
        let mut line = Vec::new();
        push_line(&mut line, &LogLine::Forget(task_id.to_owned()));
        self.append(&line)?;
        self.lines += 1;
        if self.lines.saturating_sub(self.live.len()) > STALE_LINES_MAX {
            self.compact()?;
        }
        Ok(())
    }

    fn index_launch(&mut self, launch: Launch) {
        self.sequences.insert(launch.task_id.clone(), self.next_sequence);
        self.live.insert(self.next_sequence, launch);
        self.next_sequence += 1;
        self.lines += 1;
    }

    fn append(&mut self, lines: &[u8]) -> Result<(), StoreError> {
        self.log
            .write_all(lines)
            .map_err(io_error("append to", &self.log_path()))
    }

    /// Rewrites the log with only the live launches.
    fn compact(&mut self) -> Result<(), StoreError> {
        let path = self.log_path();
        let mut lines = Vec::new();
        for launch in self.live.values() {
            push_line(&mut lines, &LogLine::Launch(std::borrow::Cow::Borrowed(launch)));
        }
        write_atomically(&path, &lines)?;
        self.log = OpenOptions::new()
            .append(true)
            .open(&path)
            .map_err(io_error("open", &path))?;
        self.lines = self.live.len();
        Ok(())
    }

    fn log_path(&self) -> PathBuf {
        self.directory.join("tasks.log")
    }

    fn volume_set_path(&self, id: &str) -> PathBuf {
        self.directory.join("homes").join(format!("{id}.json"))
    }

    fn restarts_path(&self, id: &str) -> PathBuf {
        self.directory.join("restarts").join(id)
    }

    fn service_path(&self, id: &str) -> PathBuf {
        self.directory.join("services").join(format!("{id}.json"))
    }
}

fn lock(directory: &Path) -> Result<File, StoreError> {
    let path = directory.join("lock");
    let file = OpenOptions::new()
        .create(true)
        .truncate(false)
        .mode(PRIVATE_FILE)
        .write(true)
        .open(&path)
        .map_err(io_error("open", &path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(fs::TryLockError::WouldBlock) => Err(StoreError::Locked(directory.to_owned())),
        Err(fs::TryLockError::Error(error)) => Err(io_error("lock", &path)(error)),
    }
}

fn read_framework_id(path: &Path) -> Result<Option<String>, StoreError> {
    match fs::read_to_string(path) {
        Ok(id) => Ok(Some(id.trim().to_owned()).filter(|id| !id.is_empty())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io_error("read", path)(error)),
    }
}

fn read_claims(path: &Path) -> Result<Ledger, StoreError> {
    match read_json(path) {
        Err(StoreError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(Ledger::default()),
        result => result,
    }
}

fn read_services(directory: &Path) -> Result<Vec<Versions>, StoreError> {
    let mut services: Vec<Versions> = read_json_files(directory)?;
    for versions in &mut services {
        // Older releases stored no `instance_version`.
        if versions.current.instance_version == 0 {
            versions.current.instance_version = versions.current.version;
        }
    }
    services.sort_by(|a, b| a.current.spec.id.cmp(&b.current.spec.id));
    Ok(services)
}

/// Reads the restart counts. A file that a power loss has corrupted is ignored.
fn read_restarts(directory: &Path) -> Result<BTreeMap<String, u64>, StoreError> {
    let mut restarts = BTreeMap::new();
    for entry in fs::read_dir(directory).map_err(io_error("read the directory", directory))? {
        let path = entry.map_err(io_error("read the directory", directory))?.path();
        let number = fs::read_to_string(&path).ok().and_then(|text| text.parse().ok());
        if let (Some(id), Some(number)) = (path.file_name().and_then(|name| name.to_str()), number) {
            restarts.insert(id.to_owned(), number);
        }
    }
    Ok(restarts)
}

/// Parses all JSON files in a directory.
fn read_json_files<T: DeserializeOwned>(directory: &Path) -> Result<Vec<T>, StoreError> {
    let mut all = Vec::new();
    for entry in fs::read_dir(directory).map_err(io_error("read the directory", directory))? {
        let path = entry.map_err(io_error("read the directory", directory))?.path();
        if path.extension().is_none_or(|extension| extension != "json") {
            continue;
        }
        all.push(read_json(&path)?);
    }
    Ok(all)
}

fn read_json<T: DeserializeOwned>(path: &Path) -> Result<T, StoreError> {
    let text = fs::read(path).map_err(io_error("read", path))?;
    serde_json::from_slice(&text).map_err(|error| StoreError::Corrupt {
        path: path.to_owned(),
        reason: error.to_string(),
    })
}

fn remove(path: &Path) -> Result<(), StoreError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io_error("remove", path)(error)),
        _ => sync_directory(path),
    }
}

/// Reads the live launches. An incomplete last line is ignored, because it was never acted on.
fn read_log(path: &Path) -> Result<Vec<Launch>, StoreError> {
    let text = match fs::read(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(io_error("read", path)(error)),
    };
    let complete_len = text.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
    let mut launches: BTreeMap<usize, Launch> = BTreeMap::new();
    let mut sequences = HashMap::new();
    for (number, line) in text[..complete_len]
        .split(|byte| *byte == b'\n')
        .enumerate()
        .filter(|(_, line)| !line.is_empty())
    {
        let line = serde_json::from_slice(line).map_err(|error| StoreError::Corrupt {
            path: path.to_owned(),
            reason: format!("line {}: {error}", number + 1),
        })?;
        match line {
            LogLine::Launch(launch) => {
                sequences.insert(launch.task_id.clone(), number);
                launches.insert(number, launch.into_owned());
            }
            LogLine::Forget(task_id) => {
                sequences.remove(&task_id).and_then(|number| launches.remove(&number));
            }
        }
    }
    Ok(launches.into_values().collect())
}

fn push_line(lines: &mut Vec<u8>, line: &LogLine<'_>) {
    serde_json::to_writer(&mut *lines, line).expect("a log line is serializable");
    lines.push(b'\n');
}

fn write_json(path: &Path, value: &impl Serialize) -> Result<(), StoreError> {
    let text = serde_json::to_vec_pretty(value).map_err(|error| io_error("encode", path)(error.into()))?;
    write_atomically(path, &text)
}

/// Replaces a file atomically and durably.
fn write_atomically(path: &Path, bytes: &[u8]) -> Result<(), StoreError> {
    atomic::write_private(path, bytes).map_err(io_error("replace", path))
}

fn sync_directory(path: &Path) -> Result<(), StoreError> {
    let parent = path.parent().unwrap_or(path);
    File::open(parent)
        .and_then(|directory| directory.sync_all())
        .map_err(io_error("sync", parent))
}

fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StoreError {
    let path = path.to_owned();
    move |source| StoreError::Io { action, path, source }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::InstanceId;

    fn launch(task_id: &str) -> Launch {
        Launch {
            task_id: task_id.to_owned(),
            instance: InstanceId::from_task_id(task_id).unwrap(),
            version: 1,
            agent: crate::placement::AgentMetadata {
                agent_id: "a1".to_owned(),
                hostname: "h1".to_owned(),
                ..Default::default()
            },
            gates: Default::default(),
            ports: Vec::new(),
            sidecars: Vec::new(),
            addresses: Default::default(),
        }
    }

    fn first(id: &str, version: u64) -> Versions {
        Versions::first(crate::spec::ServiceSpec::command(id, "serve"), version, version, 0)
    }

    fn task_ids(recovered: &Recovered) -> Vec<&str> {
        recovered
            .launches
            .iter()
            .map(|launch| launch.task_id.as_str())
            .collect()
    }

    #[test]
    fn state_survives_reopening() {
        let directory = tempfile::tempdir().unwrap();
        let (mut store, empty) = Directory::open(directory.path()).unwrap();
        assert!(empty.framework_id.is_none() && empty.services.is_empty() && empty.launches.is_empty());
        store.save_framework_id("f1").unwrap();
        store.save_service(&first("web", 7)).unwrap();
        store.save_service(&first("old", 8)).unwrap();
        store.save_restarts("web", 3).unwrap();
        store.save_restarts("web", 4).unwrap();
        store.save_restarts("old", 1).unwrap();
        store.delete_service("old").unwrap();
        store.delete_service("never").unwrap();
        store
            .save_launches(&[launch("web.0.b"), launch("web.1.a"), launch("web.2.c")])
            .unwrap();
        store.forget("web.1.a").unwrap();
        store.forget("web.9.z").unwrap();
        drop(store);
        for _ in 0..2 {
            let (_, recovered) = Directory::open(directory.path()).unwrap();
            assert_eq!(recovered.framework_id.as_deref(), Some("f1"));
            assert_eq!(recovered.services, [first("web", 7)]);
            assert_eq!(recovered.restarts, [("web".to_owned(), 4)].into());
            assert_eq!(task_ids(&recovered), ["web.0.b", "web.2.c"]);
        }
    }

    #[test]
    fn a_torn_last_line_is_left_out_and_a_broken_one_is_named() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("tasks.log");
        let (mut store, _) = Directory::open(directory.path()).unwrap();
        store.save_launches(&[launch("web.0.a")]).unwrap();
        drop(store);
        let mut text = fs::read(&path).unwrap();
        text.extend(b"{\"launch\":{\"task_");
        fs::write(&path, &text).unwrap();
        let (store, recovered) = Directory::open(directory.path()).unwrap();
        assert_eq!(task_ids(&recovered), ["web.0.a"]);
        drop(store);
        fs::write(&path, "{}\n{\n").unwrap();
        let error = Directory::open(directory.path()).unwrap_err().to_string();
        assert!(error.contains("tasks.log") && error.contains("line 1"), "{error}");
    }

    #[test]
    fn the_log_does_not_grow_for_ever() {
        let directory = tempfile::tempdir().unwrap();
        let (mut store, _) = Directory::open(directory.path()).unwrap();
        store.index_launch(launch("web.0.kept"));
        for number in 0..STALE_LINES_MAX {
            let task_id = format!("web.1.{number}");
            store.index_launch(launch(&task_id));
            store.forget(&task_id).unwrap();
        }
        assert!(store.lines < STALE_LINES_MAX);
        assert_eq!(
            task_ids(&Recovered {
                launches: read_log(&store.log_path()).unwrap(),
                ..Recovered::default()
            }),
            ["web.0.kept"]
        );
    }

    #[test]
    fn new_and_existing_state_is_private() {
        use std::os::unix::fs::MetadataExt as _;
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let (store, _) = Directory::open(directory.path()).unwrap();
        store.save_service(&first("web", 7)).unwrap();
        store.save_restarts("web", 3).unwrap();
        drop(store);
        let names = ["", "services", "services/web.json", "restarts/web", "tasks.log", "lock"];
        let found = || names.map(|name| path(name).metadata().unwrap().mode() & 0o777);
        let private = [0o700, 0o700, 0o600, 0o600, 0o600, 0o600];
        assert_eq!(found(), private);
        names.iter().for_each(|name| modes::set(&path(name), 0o777).unwrap());
        Directory::open(directory.path()).unwrap();
        assert_eq!(found(), private);
    }

    #[test]
    fn a_directory_has_one_process() {
        let directory = tempfile::tempdir().unwrap();
        let _first = Directory::open(directory.path()).unwrap();
        assert!(matches!(Directory::open(directory.path()), Err(StoreError::Locked(_))));
    }
}
