//! The *results* of finished tasks: their declared outputs, and their logs. Garbage collection leaves them in their
//! sandboxes while the *lease* of their group lasts. The task's scheduler renews the lease.
//!
//! ```text
//! <work dir>/results
//! ├── <container id>.json     two lines: the `Record`, and the `Manifest` of the outputs
//! ├── leases                  the leases that schedulers have set
//! └── copies                  see `copies`
//! ```

pub(crate) mod copies;
mod index;
pub(crate) mod outputs;
#[cfg(test)]
mod tests;
mod tree;
mod trim;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use proffer_files::atomic::write_private;
use proffer_files::modes::{self, PRIVATE_DIRECTORY};
use proffer_images::checksum;
use proffer_proto::internal::results::{Group, MANIFEST_BYTES_MAX, Manifest};
use proffer_proto::results::Declaration;
use proffer_proto::roles::team;
use proffer_units::{format_bytes, unix_time};

use self::index::{Index, Record};
use self::outputs::Sandbox;
use crate::spec::{CommittedOutputs, OutputsError};
use crate::storage::checkpoint::layout::Layout;
use crate::storage::disk::Disk;
use crate::storage::sandbox::{files, gc};

const SUFFIX: &str = ".json";
const LEASES_FILE: &str = "leases";

/// A team starts tasks with outputs while it keeps less than the room that is left for results. Tasks that have started
/// may bring it to this multiple of that room. So some room always remains for other teams.
const OVERDRAFT_FACTOR: u64 = 4;

/// A task whose container has exited.
#[derive(Debug)]
pub(crate) struct FinishedTask {
    pub(crate) framework: String,
    pub(crate) task: String,
    pub(crate) container: String,
    pub(crate) role: String,
    pub(crate) declaration: Declaration,
}

/// The recorded outputs of a task.
#[derive(Debug)]
pub(crate) struct Outputs {
    pub(crate) sandbox: Sandbox,
    pub(crate) manifest: Manifest,
    /// The manifest as it is stored.
    pub(crate) json: String,
}

/// The results on this agent. Methods block.
#[derive(Debug)]
pub(crate) struct Results {
    layout: Layout,
    /// The agent's `disk` resource.
    disk_bytes: Option<u64>,
    /// See `--gc-headroom`.
    headroom: f64,
    index: Mutex<Index>,
    /// Serializes the writes of the leases.
    leases_lock: Mutex<()>,
}

impl Results {
    pub(crate) fn open(layout: &Layout, disk_bytes: Option<u64>, headroom: f64) -> io::Result<Self> {
        let directory = layout.results();
        modes::create_directory(&directory, PRIVATE_DIRECTORY)?;
        modes::create_directory(&layout.fetched_copies(), PRIVATE_DIRECTORY)?;
        let mut index = Index::default();
        for entry in fs::read_dir(&directory)? {
            let path = entry?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let Some(container) = name.strip_suffix(SUFFIX) else {
                continue;
            };
            match read_record(&path) {
                Ok(record) => index.insert(container, record),
                Err(error) => {
                    tracing::error!(path = %path.display(), %error, "failed to read the record of a task's results")
                }
            }
        }
        match fs::read(directory.join(LEASES_FILE)).and_then(|json| Ok(serde_json::from_slice(&json)?)) {
            Ok(leases) => index.restore_leases(leases),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => tracing::error!(%error, "failed to read the leases of results; schedulers set them again"),
        }
        Ok(Self {
            layout: layout.clone(),
            disk_bytes,
            headroom,
            index: Mutex::new(index),
            leases_lock: Mutex::default(),
        })
    }

    /// Checks that a role may start a task with outputs.
    pub(crate) fn admit(&self, role: &str) -> Result<(), String> {
        match self.usage(role, 0) {
            (kept, room) if kept > 0 && kept >= room => Err(format!(
                "the team `{}` has filled its share of the agent's disk: it keeps {} of results, and {} are left",
                team(role),
                format_bytes(kept),
                format_bytes(room)
            )),
            _ => Ok(()),
        }
    }

    /// Returns what a role's team would keep with `added` bytes more, and the room that would be left for results.
    fn usage(&self, role: &str, added: u64) -> (u64, u64) {
        let (team, all) = self.index.lock().kept_bytes(role);
        let work_dir = self.layout.work_dir();
        let space = gc::disk_space(work_dir).ok().filter(|space| space.size_bytes > 0);
        let usable = space.map_or(u64::MAX, |space| {
            (space.size_bytes as f64 * (1.0 - self.headroom)) as u64
        });
        let capacity = self.disk_bytes.unwrap_or(u64::MAX).min(usable);
        let mut room = capacity.saturating_sub(all.saturating_add(added));
        // Until the disk is nearly full, garbage collection can still make room.
        if let Some(space) = space.filter(|space| space.size_bytes.saturating_sub(space.free_bytes) >= usable) {
            room = room.min(space.free_bytes);
        }
        (team.saturating_add(added), room)
    }

    fn check_room(&self, role: &str, bytes: u64) -> Result<(), OutputsError> {
        let (kept, room) = self.usage(role, bytes);
        if kept <= room.saturating_mul(OVERDRAFT_FACTOR) {
            return Ok(());
        }
        Err(OutputsError::NoRoom(format!(
            "its results of {} do not fit into the share of the team `{}` on the agent's disk, where it keeps {}",
            format_bytes(bytes),
            team(role),
            format_bytes(kept.saturating_sub(bytes))
        )))
    }

    /// Makes the declared outputs of a task durable, and records them. `is_wanted` returns false to cancel.
    pub(crate) fn commit(
        &self,
        disk: &Disk,
        task: &FinishedTask,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<CommittedOutputs, OutputsError> {
        // An earlier agent process may have stopped before it reported the exit.
        self.index.lock().remove(&task.container);
        let failed = |error: io::Error| OutputsError::Failed(format!("its outputs could not be stored: {error}"));
        let sandbox = self.sandbox(&task.framework, &task.task, &task.container);
        let sandbox = sandbox.map_err(failed)?;
        let _mount = disk.mount_for_reading(sandbox.directory()).map_err(failed)?;
        let listing = sandbox.list(&task.declaration.outputs).map_err(OutputsError::Failed)?;
        let bytes = listing
            .disk_bytes()
            .saturating_add(sandbox.log_bytes().map_err(failed)?);
        self.check_room(&task.role, bytes)?;
        let manifest = sandbox.measure(&listing, is_wanted).map_err(OutputsError::Failed)?;
        let json = serde_json::to_string(&manifest).map_err(|error| failed(error.into()))?;
        if json.len() > MANIFEST_BYTES_MAX {
            let text = "the paths of its outputs are too long; let the task write an archive";
            return Err(OutputsError::Failed(text.to_owned()));
        }
        sandbox.sync(disk, &listing).map_err(failed)?;
        let manifest = digest(json.as_bytes());
        self.store(task, bytes, Some(manifest.clone()), &json).map_err(failed)?;
        Ok(CommittedOutputs { manifest, bytes })
    }

    /// Makes the logs of a task that did not succeed durable, and records them, if its team has room.
    pub(crate) fn keep_logs(&self, disk: &Disk, task: &FinishedTask) -> io::Result<()> {
        let sandbox = self.sandbox(&task.framework, &task.task, &task.container)?;
        if !sandbox.directory().exists() {
            return Ok(());
        }
        let _mount = disk.mount_for_reading(sandbox.directory())?;
        let bytes = sandbox.log_bytes()?;
        if self.check_room(&task.role, bytes).is_err() {
            return Ok(());
        }
        sandbox.sync(disk, &outputs::Listing::default())?;
        self.store(task, bytes, None, "")
    }

    fn store(&self, task: &FinishedTask, bytes: u64, manifest: Option<String>, json: &str) -> io::Result<()> {
        let finished_ms = now_ms();
        let record = Record {
            framework: task.framework.clone(),
            task: task.task.clone(),
            role: task.role.clone(),
            group: task.declaration.group.clone(),
            finished_ms,
            until_ms: finished_ms + unix_time::milliseconds(task.declaration.lease),
            bytes,
            manifest,
        };
        let text = format!("{}\n{json}", serde_json::to_string(&record)?);
        write_private(&self.record_path(&task.container), text)?;
        self.index.lock().insert(&task.container, record);
        Ok(())
    }

    /// Returns the outputs of the sandbox with this virtual path. The error says why there are none.
    pub(crate) fn outputs(&self, disk: &Disk, path: &str) -> Result<Outputs, String> {
        let removed = || "the sandbox was removed".to_owned();
        let container = files::container(&self.layout, path).map_err(|_| removed())?;
        let record = self.index.lock().get(container.as_str());
        // The caller's token covers the path's task, whatever container the path names.
        let record = record.filter(|record| files::owner_of(path) == Some((&record.framework, &record.task)));
        let record = record.filter(|record| record.manifest.is_some());
        let record = record.ok_or("the agent has no record of the outputs")?;
        let outputs = self
            .load(container.as_str(), &record)
            .map_err(|error| error.to_string())?;
        let mounted = disk.mount_for_reading(outputs.sandbox.directory());
        mounted.map_err(|error| format!("failed to mount the sandbox: {error}"))?;
        Ok(outputs)
    }

    /// Returns true if a task still has the outputs with this manifest. Without one, its sandbox must at least exist.
    pub(crate) fn is_intact(&self, disk: &Disk, framework: &str, task: &str, manifest: Option<&str>) -> bool {
        let path = format!("/frameworks/{framework}/executors/{task}/runs/latest");
        if files::owner_of(&path) != Some((framework, task)) {
            return false;
        }
        match self.outputs(disk, &path) {
            Ok(outputs) => {
                manifest.is_none_or(|expected| expected == digest(outputs.json.as_bytes()))
                    && self.verify(disk, &outputs).is_ok()
            }
            Err(_) => manifest.is_none() && files::container(&self.layout, &path).is_ok(),
        }
    }

    /// Checks that each file has its size and, if it was modified after the task, its checksum.
    pub(crate) fn verify(&self, disk: &Disk, outputs: &Outputs) -> Result<(), String> {
        let container = outputs.sandbox.directory().file_name().unwrap_or_default();
        let recorded = fs::metadata(self.record_path(&container.to_string_lossy())).and_then(|file| file.modified());
        outputs.sandbox.verify(disk, &outputs.manifest, recorded.ok())
    }

    fn load(&self, container: &str, record: &Record) -> io::Result<Outputs> {
        let text = fs::read_to_string(self.record_path(container))?;
        let json = text.split_once('\n').map_or("", |(_, json)| json).to_owned();
        let manifest = match &record.manifest {
            None => Manifest::default(),
            Some(expected) if *expected == digest(json.as_bytes()) => serde_json::from_str(&json)?,
            Some(_) => return Err(io::Error::other("the agent's record of the outputs is damaged")),
        };
        Ok(Outputs {
            sandbox: self.sandbox(&record.framework, &record.task, container)?,
            manifest,
            json,
        })
    }

    pub(crate) fn groups(&self, framework: &str) -> BTreeMap<String, Group> {
        self.index.lock().groups(framework, now_ms())
    }

    /// Sets the leases of groups, in seconds from now.
    pub(crate) fn set_leases(&self, framework: &str, leases: &BTreeMap<String, u64>) -> io::Result<()> {
        if leases.is_empty() {
            return Ok(());
        }
        let _guard = self.leases_lock.lock();
        let all = {
            let mut index = self.index.lock();
            for (group, seconds) in leases {
                index.set_lease(framework, group, now_ms(), Duration::from_secs(*seconds));
            }
            index.leases()
        };
        write_private(&self.layout.results().join(LEASES_FILE), serde_json::to_vec(&all)?)
    }

    /// Returns the ids of the tasks with outputs in each of these groups.
    pub(crate) fn tasks(&self, framework: &str, groups: &BTreeSet<String>) -> BTreeMap<String, Vec<String>> {
        let is_listed = |record: &Record| {
            record.framework == framework && record.manifest.is_some() && groups.contains(&record.group)
        };
        let records = self.index.lock().records(is_listed);
        let mut tasks: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (_, record) in records {
            tasks.entry(record.group).or_default().push(record.task);
        }
        tasks
    }

    /// Removes the sandboxes of whole groups and of single tasks, and returns the size of their results.
    pub(crate) fn remove(
        &self,
        disk: &Disk,
        framework: &str,
        groups: &[String],
        tasks: &BTreeSet<String>,
    ) -> io::Result<u64> {
        let groups = BTreeSet::from_iter(groups);
        let is_member = |record: &Record| {
            record.framework == framework && (groups.contains(&record.group) || tasks.contains(&record.task))
        };
        let members = self.index.lock().records(is_member);
        let mut bytes = 0;
        for (container, record) in members {
            match disk.remove(self.sandbox(framework, &record.task, &container)?.directory()) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => self.forget(&container),
            }
            bytes += record.bytes;
        }
        Ok(bytes)
    }

    /// Releases the groups whose leases have been over for `grace`. A lease may end while the agent is down, or because
    /// its clock is wrong; the grace lets a scheduler renew it first.
    pub(crate) fn expire(&self, grace: Duration) {
        self.index.lock().expire(now_ms(), Instant::now(), grace);
    }

    /// Forgets the results whose sandboxes no longer exist.
    pub(crate) fn prune(&self) {
        let records = self.index.lock().records(|_| true);
        for (container, record) in records {
            let sandbox = self.layout.sandbox(&record.framework, &record.task, &container);
            if sandbox.is_ok_and(|sandbox| matches!(sandbox.try_exists(), Ok(false))) {
                self.forget(&container);
            }
        }
    }

    /// Returns true if garbage collection must leave a sandbox. It is then reduced to its results.
    pub(crate) fn spare(&self, disk: &Disk, sandbox: &Path) -> bool {
        let container = sandbox.file_name().unwrap_or_default().to_string_lossy();
        let untrimmed = {
            let mut index = self.index.lock();
            if !index.is_kept(&container) {
                return false;
            }
            index.take_untrimmed(&container)
        };
        if let Some(record) = untrimmed {
            let outputs = self.load(&container, &record);
            let trimmed = outputs.and_then(|outputs| disk.modify(sandbox, &|root| trim::trim(root, &outputs.manifest)));
            if let Err(error) = trimmed {
                tracing::warn!(sandbox = %sandbox.display(), %error, "failed to reduce a sandbox to its results");
            }
        }
        true
    }

    pub(crate) fn is_kept(&self, sandbox: &Path) -> bool {
        let container = sandbox.file_name().unwrap_or_default().to_string_lossy();
        self.index.lock().is_kept(&container)
    }

    /// Removes all files of a finished sandbox, except its logs and the outputs that are kept.
    pub(crate) fn trim(&self, disk: &Disk, sandbox: &Path) -> io::Result<()> {
        if self.spare(disk, sandbox) {
            return Ok(());
        }
        disk.modify(sandbox, &|root| trim::trim(root, &Manifest::default()))
    }

    /// Removes the fetched files that a container has not changed, unless they are its outputs.
    pub(crate) fn remove_copies(&self, container: &str) -> io::Result<()> {
        let Some(copies) = copies::take(&self.layout, container)? else {
            return Ok(());
        };
        let record = self.index.lock().get(container);
        let manifest = record.map(|record| self.load(container, &record)).transpose()?;
        copies.remove(&manifest.map(|outputs| outputs.manifest).unwrap_or_default())
    }

    fn forget(&self, container: &str) {
        self.index.lock().remove(container);
        if let Err(error) = fs::remove_file(self.record_path(container)) {
            tracing::debug!(container_id = container, %error, "failed to remove the record of a task's results");
        }
    }

    fn sandbox(&self, framework: &str, task: &str, container: &str) -> io::Result<Sandbox> {
        Sandbox::new(&self.layout, framework, task, container).map_err(io::Error::other)
    }

    fn record_path(&self, container: &str) -> PathBuf {
        self.layout.results().join(format!("{container}{SUFFIX}"))
    }
}

fn read_record(path: &Path) -> io::Result<Record> {
    let mut line = String::new();
    BufReader::with_capacity(1024, File::open(path)?).read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}

/// Returns the digest of a manifest's JSON.
fn digest(json: &[u8]) -> String {
    checksum::of(json).hex()[..Manifest::DIGEST_DIGITS].to_owned()
}

fn now_ms() -> i64 {
    unix_time::milliseconds(unix_time::now())
}
