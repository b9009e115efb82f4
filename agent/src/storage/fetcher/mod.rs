//! The fetcher, which copies or downloads a task's artifacts into its sandbox before the task starts.
//!
//! Each file belongs to the agent while it is written. The agent verifies the checksum, and only then extracts the file
//! or makes the task's user its owner. Each fetch has its own thread, so a slow server delays only the tasks that use
//! it.

mod artifact;
mod cache;
mod deliveries;
mod download;
#[cfg(fuzzing)]
pub mod fuzzing;
mod inputs;
mod local;
mod progress;
#[cfg(test)]
mod tests;
mod unpack;
mod upload;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use proffer_images::checksum::{self, Checksum};
use proffer_images::{Reclaim, transport};
use proffer_proto::v1::command_info::Uri;
use proffer_units::format_bytes;
use tokio::runtime::Handle;
use tokio::sync::watch;

use self::artifact::Source;
use self::cache::{Cache, Content};
use self::download::{CacheValidators, DownloadRequest, Downloaded};
use self::inputs::Inputs;
use self::unpack::Budget;
use crate::spec::User;
use crate::storage::confined_path::ConfinedDirectory;

pub(crate) use self::artifact::Artifact;
pub(crate) use self::cache::CacheUsage;
pub(crate) use self::progress::{FILE as LOG_FILE, Progress};
pub(crate) use self::upload::{Chunk, Uploads};

/// The free space that a fetch tries to leave on the disk.
const FREE_BYTES_MIN: u64 = 16 << 20;
/// The free space is checked again after this many bytes.
const SPACE_CHECK_BYTES: u64 = 1 << 20;

#[derive(Debug, Clone)]
pub(crate) struct Settings {
    pub(crate) directory: PathBuf,
    pub(crate) cache_bytes: u64,
    /// The limit on a task's artifacts, after extraction.
    pub(crate) bytes_max: u64,
    pub(crate) connection: transport::Settings,
}

#[derive(Debug)]
pub(crate) struct Fetcher {
    settings: Settings,
    cache: Cache,
    pub(crate) uploads: Uploads,
    pub(crate) inputs: Inputs,
    /// The source of further space if evicting the cache does not free enough space.
    other_data: OnceLock<Box<dyn Reclaim>>,
    /// The bytes that were written since the last check of the free space.
    unchecked_bytes: AtomicU64,
    counters: Counters,
}

/// Counters since the agent started.
#[derive(Debug, Default)]
struct Counters {
    running: AtomicU64,
    succeeded: AtomicU64,
    failed: AtomicU64,
    bytes: AtomicU64,
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct FetcherMetrics {
    pub(crate) running: u64,
    pub(crate) succeeded: u64,
    pub(crate) failed: u64,
    pub(crate) bytes: u64,
    pub(crate) cache: CacheUsage,
}

pub(crate) struct FetchRequest<'a> {
    pub(crate) uris: &'a [Uri],
    /// The task's sandbox, which must exist.
    pub(crate) sandbox: &'a Path,
    pub(crate) user: &'a User,
    pub(crate) disk_bytes: Option<u64>,
    /// Becomes true when the launch is cancelled.
    pub(crate) cancelled: watch::Receiver<bool>,
    /// The fetch log, if it is already open.
    pub(crate) log: Option<File>,
    /// The task's framework and role. Tasks share a cached upload only if both match.
    pub(crate) owner: (&'a str, &'a str),
    /// Sends a `TASK_STARTING` update with this message.
    pub(crate) report_progress: &'a dyn Fn(&str),
}

/// Creates the fetch log in a sandbox.
///
/// # Errors
/// Fails if the file exists or cannot be created.
pub(crate) fn open_log(sandbox: &Path, user: &User) -> io::Result<File> {
    let destination = ConfinedDirectory::open(sandbox, user)?;
    let log = destination.create(Path::new(LOG_FILE))?;
    destination.set_owner_and_mode(&log, 0o640)?;
    Ok(log)
}

/// The state of one task's fetch.
struct TaskFetch<'a> {
    fetcher: &'a Fetcher,
    runtime: &'a Handle,
    task: &'a FetchRequest<'a>,
    destination: ConfinedDirectory,
    cancelled: watch::Receiver<bool>,
    progress: Progress,
}

impl Fetcher {
    pub(crate) fn open(settings: Settings) -> io::Result<Self> {
        Ok(Fetcher {
            cache: Cache::open(&settings.directory, settings.cache_bytes)?,
            uploads: Uploads::default(),
            inputs: Inputs::default(),
            other_data: OnceLock::new(),
            unchecked_bytes: AtomicU64::new(SPACE_CHECK_BYTES),
            counters: Counters::default(),
            settings,
        })
    }

    /// Sets the data to remove when the disk has no space for a fetch. Later calls are ignored.
    pub(crate) fn reclaim_from(&self, other_data: Box<dyn Reclaim>) {
        let _ = self.other_data.set(other_data);
    }

    /// Frees space for a write if the disk is nearly full: first in the cache, and then in other data. Blocks.
    fn make_room(&self, bytes: u64) {
        let unchecked = self.unchecked_bytes.fetch_add(bytes, Relaxed);
        if unchecked.saturating_add(bytes) < SPACE_CHECK_BYTES {
            return;
        }
        self.unchecked_bytes.store(0, Relaxed);
        let is_free = |margin: u64| {
            let status = rustix::fs::statvfs(&self.settings.directory).ok();
            let free = status
                .filter(|status| status.f_blocks > 0)
                .map(|status| status.f_bavail * status.f_frsize);
            free.is_none_or(|free| free >= bytes.saturating_add(margin))
        };
        if is_free(FREE_BYTES_MIN) {
            return;
        }
        // Freeing more than is needed saves scans of the sandboxes.
        let has_space = || is_free(2 * FREE_BYTES_MIN);
        let reclaim = || {
            self.cache.evict_until(&has_space);
            if let Some(other_data) = self.other_data.get().filter(|_| !has_space()) {
                other_data.reclaim(&has_space);
            }
        };
        // A download calls this within the runtime, where `reclaim` must not block.
        std::thread::scope(|scope| drop(std::thread::Builder::new().spawn_scoped(scope, reclaim)));
    }

    pub(crate) fn metrics(&self) -> FetcherMetrics {
        let counters = &self.counters;
        FetcherMetrics {
            running: counters.running.load(Relaxed),
            succeeded: counters.succeeded.load(Relaxed),
            failed: counters.failed.load(Relaxed),
            bytes: counters.bytes.load(Relaxed),
            cache: self.cache.usage(),
        }
    }

    /// Fetches all artifacts of a task. Blocks; must not be called on a thread of the runtime.
    pub(crate) fn fetch(&self, task: &FetchRequest<'_>, runtime: &Handle) -> Result<(), String> {
        let counters = &self.counters;
        counters.running.fetch_add(1, Relaxed);
        let result = self.fetch_all(task, runtime);
        counters.running.fetch_sub(1, Relaxed);
        let counter = if result.is_ok() {
            &counters.succeeded
        } else {
            &counters.failed
        };
        counter.fetch_add(1, Relaxed);
        result
    }

    fn fetch_all(&self, task: &FetchRequest<'_>, runtime: &Handle) -> Result<(), String> {
        let destination = ConfinedDirectory::open(task.sandbox, task.user);
        let destination = destination.map_err(|error| format!("{}: {error}", task.sandbox.display()))?;
        let log = match &task.log {
            Some(log) => log.try_clone(),
            None => open_log(task.sandbox, task.user),
        };
        let mut fetch = TaskFetch {
            fetcher: self,
            runtime,
            task,
            destination,
            cancelled: task.cancelled.clone(),
            progress: Progress::new(log.ok()),
        };
        let is_wanted = || !*task.cancelled.borrow();
        let bytes_max = task.disk_bytes.unwrap_or(u64::MAX).min(self.settings.bytes_max);
        let make_room = |bytes| self.make_room(bytes);
        let mut budget = Budget::new(bytes_max, &is_wanted).with_room(&make_room);
        for uri in task.uris {
            let artifact = Artifact::parse(uri)?;
            fetch.progress.set_subject(&artifact.to_string());
            fetch.fetch_artifact(&artifact, &mut budget).map_err(|problem| {
                fetch.progress.log(&problem);
                format!("command.uris: `{artifact}`: {problem}")
            })?;
        }
        Ok(())
    }
}

impl TaskFetch<'_> {
    fn fetch_artifact(&mut self, artifact: &Artifact, budget: &mut Budget<'_>) -> Result<(), String> {
        self.progress.log("fetching");
        match &artifact.source {
            Source::Inputs(_) => self.fetch_inputs(&artifact.name, budget),
            Source::Remote(_) | Source::Upload(_) if artifact.cache => self.fetch_cached(artifact, budget),
            source => {
                let (mut file, staged) = self.stage(artifact)?;
                let actual = match source {
                    Source::Local(path) => self.copy_local(path, &mut file, budget)?,
                    _ => {
                        let downloaded = self.download(artifact, &mut file, budget.remaining_bytes(), None)?;
                        let downloaded =
                            downloaded.ok_or("the server responded with 304 Not Modified, but nothing is cached")?;
                        budget.deduct(downloaded.bytes);
                        downloaded.checksum
                    }
                };
                check(artifact, actual)?;
                self.install(artifact, &mut file, &staged, budget)
            }
        }
    }

    /// Creates the sandbox file that the artifact is written to.
    fn stage(&self, artifact: &Artifact) -> Result<(File, PathBuf), String> {
        let name = match artifact.unpack {
            // An archive may contain its own name, so use a reserved one.
            Some(_) => PathBuf::from(".fetched"),
            None => artifact.name.clone(),
        };
        let created = self.destination.create(&name);
        let file = created.map_err(|error| format!("failed to create `{}` in the sandbox: {error}", name.display()))?;
        Ok((file, name))
    }

    /// Extracts the staged file, or hands it to the task's user.
    fn install(
        &mut self,
        artifact: &Artifact,
        file: &mut File,
        staged: &Path,
        budget: &mut Budget<'_>,
    ) -> Result<(), String> {
        if let Some(format) = artifact.unpack {
            let unpacked = unpack::unpack(file, format, &artifact.name, &self.destination, budget);
            unpacked.map_err(|error| format!("failed to extract the archive: {error}"))?;
            self.destination.remove(staged).map_err(error_text)?;
            self.progress.log("unpacked");
            return Ok(());
        }
        // Every user of the container may read it; the sandbox keeps other users out.
        let mode = if artifact.executable { 0o755 } else { 0o644 };
        let owner_set = self.destination.set_owner_and_mode(file, mode);
        owner_set.map_err(|error| format!("failed to set the file's owner: {error}"))?;
        self.progress.log(&format!("saved as `{}`", artifact.name.display()));
        Ok(())
    }

    fn copy_local(&mut self, path: &Path, to: &mut File, budget: &mut Budget<'_>) -> Result<Checksum, String> {
        let mut from = local::open(path, self.task.user).map_err(error_text)?;
        let mut charged = 0;
        let copied = checksum::copy(&mut from, to, |total| {
            let new_bytes = total - std::mem::replace(&mut charged, total);
            budget.charge_bytes(new_bytes)
        });
        copied.map_err(|error| format!("failed to copy the file: {error}"))
    }

    /// Fetches through the cache.
    fn fetch_cached(&mut self, artifact: &Artifact, budget: &mut Budget<'_>) -> Result<(), String> {
        let mut last_problem = String::new();
        for _ in 0..2 {
            let content = self.cached(artifact, budget.remaining_bytes())?;
            check(artifact, content.info.checksum.parse()?)?;
            match self.install_cached(artifact, &content, budget)? {
                Ok(()) => return Ok(()),
                // The cached file is damaged, so download it again.
                Err(problem) => {
                    self.progress.log(&problem);
                    self.fetcher.cache.discard(&content);
                    last_problem = problem;
                }
            }
        }
        Err(last_problem)
    }

    fn cached(&mut self, artifact: &Artifact, bytes_max: u64) -> Result<Arc<Content>, String> {
        let (fetcher, cancelled) = (self.fetcher, self.cancelled.clone());
        let is_wanted = || !*cancelled.borrow();
        let checksum = artifact.checksum.map(|checksum| checksum.to_string());
        let team = proffer_proto::roles::team(self.task.owner.1);
        let key = match artifact.source {
            // Knowing a checksum must not give access to another team's files.
            Source::Upload(_) => format!("upload:///\n{}\n{}", self.task.owner.0, self.task.owner.1),
            _ => artifact.uri.clone(),
        };
        fetcher
            .cache
            .get(&key, checksum.as_deref(), team, &is_wanted, |file, cached| {
                let downloaded = self.download(artifact, file, bytes_max, cached)?;
                if let Some(downloaded) = &downloaded {
                    check(artifact, downloaded.checksum)?;
                }
                Ok(downloaded)
            })
    }

    /// Copies or extracts a cached file. The inner error means that it is damaged.
    fn install_cached(
        &mut self,
        artifact: &Artifact,
        content: &Content,
        budget: &mut Budget<'_>,
    ) -> Result<Result<(), String>, String> {
        let mut cached_file = match content.open() {
            Ok(cached_file) => cached_file,
            Err(error) => return Ok(Err(format!("failed to read the cached copy: {error}"))),
        };
        let damaged = || Ok(Err("the cached copy is damaged".to_owned()));
        if let Some(format) = artifact.unpack {
            let actual =
                checksum::copy(&mut cached_file, &mut io::sink(), |_| budget.charge_bytes(0)).map_err(error_text)?;
            if actual.to_string() != content.info.checksum {
                return damaged();
            }
            let unpacked = unpack::unpack(&mut cached_file, format, &artifact.name, &self.destination, budget);
            unpacked.map_err(|error| format!("failed to extract the archive: {error}"))?;
            self.progress.log("unpacked");
            return Ok(Ok(()));
        }
        let (mut file, staged) = self.stage(artifact)?;
        if content.info.bytes > budget.remaining_bytes() {
            return Err(error_text(unpack::over_budget()));
        }
        self.fetcher.make_room(content.info.bytes);
        let copied = checksum::copy(&mut cached_file, &mut file, |_| budget.charge_bytes(0));
        if copied.map_err(error_text)?.to_string() != content.info.checksum {
            self.destination.remove(&staged).map_err(error_text)?;
            return damaged();
        }
        budget.deduct(content.info.bytes);
        self.install(artifact, &mut file, &staged, budget).map(Ok)
    }

    /// Downloads a file or receives an upload, unless the launch is cancelled first.
    fn download(
        &mut self,
        artifact: &Artifact,
        to: &mut File,
        bytes_max: u64,
        cached_version: Option<&CacheValidators>,
    ) -> Result<Option<Downloaded>, String> {
        let (fetcher, progress, cancelled) = (self.fetcher, &mut self.progress, &mut self.cancelled);
        let downloaded = if let Source::Remote(url) = &artifact.source {
            let request = DownloadRequest {
                url,
                file: to,
                bytes_max,
                make_room: &|bytes| fetcher.make_room(bytes),
                cached_version,
                allow_http_redirects: artifact.checksum.is_some(),
            };
            self.runtime.block_on(async {
                tokio::select! {
                    downloaded = download::download(&fetcher.settings.connection, request, progress) => downloaded,
                    // A dropped sender also cancels.
                    _ = cancelled.wait_for(|cancelled| *cancelled) => Err("the download was cancelled".into()),
                }
            })?
        } else {
            Some(upload::receive(fetcher, self.task, self.runtime, to, bytes_max)?)
        };
        if let Some(downloaded) = &downloaded {
            fetcher.counters.bytes.fetch_add(downloaded.bytes, Relaxed);
            progress.log(&format!("{}, {}", format_bytes(downloaded.bytes), downloaded.checksum));
        }
        Ok(downloaded)
    }
}

fn check(artifact: &Artifact, found: Checksum) -> Result<(), String> {
    match artifact.checksum {
        Some(expected) if expected != found => Err(format!(
            "checksum mismatch: the file has the checksum {found}, but {expected} was expected"
        )),
        _ => Ok(()),
    }
}

fn error_text(error: io::Error) -> String {
    error.to_string()
}
