//! The fetcher, which copies or downloads a task's artifacts into its sandbox before it starts.
//!
//! The agent writes each file as its own, verifies the checksum, and only then extracts it or hands it to the task's
//! user. Each fetch has its own thread, so a slow server delays only the tasks that use it.

mod artifact;
mod cache;
mod download;
mod local;
mod progress;
#[cfg(test)]
mod tests;
mod unpack;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use proffer_images::checksum::{self, Checksum};
use proffer_images::transport::{self, Proxies};
use proffer_proto::v1::command_info::Uri;
use proffer_units::format_bytes;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};

use self::artifact::Source;
use self::cache::{Cache, Content};
use self::download::{Downloaded, Order, Version};
use self::unpack::Budget;
use crate::spec::User;
use crate::storage::confined_path::Destination;

pub(crate) use self::artifact::Artifact;
pub(crate) use self::cache::CacheUsage;
pub(crate) use self::progress::{FILE as LOG_FILE, Progress};

#[derive(Debug, Clone)]
pub(crate) struct Settings {
    pub(crate) directory: PathBuf,
    pub(crate) cache_bytes: u64,
    /// The limit on a task's artifacts, after extraction.
    pub(crate) bytes_max: u64,
    /// The timeout for a server that sends nothing.
    pub(crate) stall: Duration,
    /// The first retry delay. It quadruples with each retry.
    pub(crate) pause: Duration,
    /// The CA certificates to trust instead of the host's.
    pub(crate) ca_file: Option<PathBuf>,
    pub(crate) proxies: Proxies,
    /// The maximum number of tasks that fetch at once.
    pub(crate) parallel: usize,
}

#[derive(Debug)]
pub(crate) struct Fetcher {
    settings: Settings,
    connection: transport::Settings,
    cache: Cache,
    permits: Arc<Semaphore>,
    counts: Counts,
}

/// Counters since the agent started.
#[derive(Debug, Default)]
struct Counts {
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
    /// The size of the cache.
    pub(crate) held: CacheUsage,
}

pub(crate) struct FetchRequest<'a> {
    pub(crate) uris: &'a [Uri],
    /// Its sandbox, which exists.
    pub(crate) sandbox: &'a Path,
    pub(crate) user: &'a User,
    pub(crate) disk_bytes: Option<u64>,
    /// Becomes true when the launch is cancelled.
    pub(crate) cancelled: watch::Receiver<bool>,
    /// The fetch log, if it is already open.
    pub(crate) log: Option<File>,
}

/// Creates the fetch log in a sandbox.
///
/// # Errors
/// It exists, or cannot be created.
pub(crate) fn open_log(sandbox: &Path, user: &User) -> io::Result<File> {
    let destination = Destination::open(sandbox, user)?;
    let log = destination.create(Path::new(LOG_FILE))?;
    destination.give(&log, 0o640)?;
    Ok(log)
}

/// The state of one task's fetch.
struct TaskFetch<'a> {
    fetcher: &'a Fetcher,
    runtime: &'a Handle,
    user: &'a User,
    destination: Destination,
    cancelled: watch::Receiver<bool>,
    progress: Progress,
}

impl Fetcher {
    pub(crate) fn open(settings: Settings) -> io::Result<Self> {
        Ok(Fetcher {
            connection: transport::Settings {
                ca_file: settings.ca_file.clone(),
                added_ca_file: None,
                proxies: settings.proxies.clone(),
                stall: settings.stall,
                pause: settings.pause,
            },
            cache: Cache::open(&settings.directory, settings.cache_bytes)?,
            permits: Arc::new(Semaphore::new(settings.parallel)),
            counts: Counts::default(),
            settings,
        })
    }

    /// Returns the semaphore that limits concurrent fetches.
    pub(crate) fn permits(&self) -> Arc<Semaphore> {
        Arc::clone(&self.permits)
    }

    pub(crate) fn figures(&self) -> FetcherMetrics {
        let counts = &self.counts;
        FetcherMetrics {
            running: counts.running.load(Relaxed),
            succeeded: counts.succeeded.load(Relaxed),
            failed: counts.failed.load(Relaxed),
            bytes: counts.bytes.load(Relaxed),
            held: self.cache.held(),
        }
    }

    /// Fetches all artifacts of a task. Blocks; must not be called on a thread of the runtime.
    pub(crate) fn fetch(&self, task: &FetchRequest<'_>, runtime: &Handle) -> Result<(), String> {
        let counts = &self.counts;
        counts.running.fetch_add(1, Relaxed);
        let result = self.fetch_all(task, runtime);
        counts.running.fetch_sub(1, Relaxed);
        let counted = if result.is_ok() {
            &counts.succeeded
        } else {
            &counts.failed
        };
        counted.fetch_add(1, Relaxed);
        result
    }

    fn fetch_all(&self, task: &FetchRequest<'_>, runtime: &Handle) -> Result<(), String> {
        let destination = Destination::open(task.sandbox, task.user);
        let destination = destination.map_err(|error| format!("{}: {error}", task.sandbox.display()))?;
        let log = match &task.log {
            Some(log) => log.try_clone(),
            None => open_log(task.sandbox, task.user),
        };
        let mut run = TaskFetch {
            fetcher: self,
            runtime,
            user: task.user,
            destination,
            cancelled: task.cancelled.clone(),
            progress: Progress::new(log.ok()),
        };
        let wanted = || !*task.cancelled.borrow();
        let most = task.disk_bytes.unwrap_or(u64::MAX).min(self.settings.bytes_max);
        let mut budget = Budget::new(most, &wanted);
        for uri in task.uris {
            let artifact = Artifact::parse(uri)?;
            run.progress.of(&artifact.to_string());
            run.fetch_artifact(&artifact, &mut budget).map_err(|problem| {
                run.progress.say(&problem);
                format!("command.uris: `{artifact}`: {problem}")
            })?;
        }
        Ok(())
    }
}

impl TaskFetch<'_> {
    fn fetch_artifact(&mut self, artifact: &Artifact, budget: &mut Budget<'_>) -> Result<(), String> {
        self.progress.say("fetching");
        match &artifact.source {
            Source::Remote(url) if artifact.cache => self.kept(artifact, url, budget),
            source => {
                let (mut file, staged) = self.stage(artifact)?;
                let sum = match source {
                    Source::Local(path) => self.copy_local(path, &mut file, budget)?,
                    Source::Remote(url) => {
                        let downloaded = self.download(artifact, url, &mut file, budget.left(), None)?;
                        let downloaded =
                            downloaded.ok_or("the server responded with 304 Not Modified, but nothing is cached")?;
                        budget.take(downloaded.bytes).map_err(text)?;
                        downloaded.checksum
                    }
                };
                check(artifact, sum)?;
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
        let made = self.destination.create(&name);
        let file = made.map_err(|error| format!("failed to create `{}` in the sandbox: {error}", name.display()))?;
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
            unpacked.map_err(|error| format!("failed to extract it: {error}"))?;
            self.destination.remove(staged).map_err(text)?;
            self.progress.say("unpacked");
            return Ok(());
        }
        // Every user of the container may read it; the sandbox keeps other users out.
        let mode = if artifact.executable { 0o755 } else { 0o644 };
        let given = self.destination.give(file, mode);
        given.map_err(|error| format!("failed to set its owner: {error}"))?;
        self.progress.say(&format!("saved as `{}`", artifact.name.display()));
        Ok(())
    }

    fn copy_local(&mut self, path: &Path, to: &mut File, budget: &mut Budget<'_>) -> Result<Checksum, String> {
        let mut from = local::open(path, self.user).map_err(text)?;
        let mut seen = 0;
        let copied = checksum::copy(&mut from, to, |total| {
            let more = total - std::mem::replace(&mut seen, total);
            budget.take(more)
        });
        copied.map_err(|error| format!("failed to copy it: {error}"))
    }

    /// Fetches through the cache.
    fn kept(&mut self, artifact: &Artifact, url: &http::Uri, budget: &mut Budget<'_>) -> Result<(), String> {
        let mut last = String::new();
        for _ in 0..2 {
            let content = self.cached(artifact, url, budget.left())?;
            check(artifact, content.note.checksum.parse()?)?;
            match self.use_content(artifact, &content, budget)? {
                Ok(()) => return Ok(()),
                // The cached file is damaged, so download it again.
                Err(problem) => {
                    self.progress.say(&problem);
                    self.fetcher.cache.discard(&content);
                    last = problem;
                }
            }
        }
        Err(last)
    }

    fn cached(&mut self, artifact: &Artifact, url: &http::Uri, bytes_max: u64) -> Result<Arc<Content>, String> {
        let (fetcher, cancelled) = (self.fetcher, self.cancelled.clone());
        let wanted = || !*cancelled.borrow();
        let checksum = artifact.checksum.map(|checksum| checksum.to_string());
        fetcher
            .cache
            .get(&artifact.uri, checksum.as_deref(), &wanted, |file, have| {
                let downloaded = self.download(artifact, url, file, bytes_max, have);
                let downloaded = match (downloaded, have) {
                    (Err(problem), Some(_)) if wanted() => {
                        self.progress.say(&format!("{problem}; using the cached copy"));
                        None
                    }
                    (downloaded, _) => downloaded?,
                };
                if let Some(downloaded) = &downloaded {
                    check(artifact, downloaded.checksum)?;
                }
                Ok(downloaded)
            })
    }

    /// Copies or extracts a cached file. The inner error means that it is damaged.
    fn use_content(
        &mut self,
        artifact: &Artifact,
        content: &Content,
        budget: &mut Budget<'_>,
    ) -> Result<Result<(), String>, String> {
        let mut kept = match content.open() {
            Ok(kept) => kept,
            Err(error) => return Ok(Err(format!("failed to read the cached copy: {error}"))),
        };
        let damaged = || Ok(Err("the cached copy is damaged".to_owned()));
        if let Some(format) = artifact.unpack {
            let sum = checksum::copy(&mut kept, &mut io::sink(), |_| budget.take(0)).map_err(text)?;
            if sum.to_string() != content.note.checksum {
                return damaged();
            }
            let unpacked = unpack::unpack(&mut kept, format, &artifact.name, &self.destination, budget);
            unpacked.map_err(|error| format!("failed to extract it: {error}"))?;
            self.progress.say("unpacked");
            return Ok(Ok(()));
        }
        let (mut file, staged) = self.stage(artifact)?;
        let copied = checksum::copy(&mut kept, &mut file, |_| budget.take(0));
        if copied.map_err(text)?.to_string() != content.note.checksum {
            self.destination.remove(&staged).map_err(text)?;
            return damaged();
        }
        budget.take(content.note.bytes).map_err(text)?;
        self.install(artifact, &mut file, &staged, budget).map(Ok)
    }

    /// Downloads a file, unless the launch is cancelled first.
    fn download(
        &mut self,
        artifact: &Artifact,
        url: &http::Uri,
        to: &mut File,
        bytes_max: u64,
        have: Option<&Version>,
    ) -> Result<Option<Downloaded>, String> {
        let order = Order {
            url,
            to,
            bytes_max,
            have,
            plain_redirects: artifact.checksum.is_some(),
        };
        let (fetcher, progress, cancelled) = (self.fetcher, &mut self.progress, &mut self.cancelled);
        let downloaded = self.runtime.block_on(async {
            tokio::select! {
                downloaded = download::download(&fetcher.connection, order, progress) => downloaded,
                // A dropped sender also cancels.
                _ = cancelled.wait_for(|cancelled| *cancelled) => Err("was cancelled".into()),
            }
        })?;
        if let Some(downloaded) = &downloaded {
            fetcher.counts.bytes.fetch_add(downloaded.bytes, Relaxed);
            progress.say(&format!("{}, {}", format_bytes(downloaded.bytes), downloaded.checksum));
        }
        Ok(downloaded)
    }
}

fn check(artifact: &Artifact, found: Checksum) -> Result<(), String> {
    match artifact.checksum {
        Some(wanted) if wanted != found => Err(format!("has the checksum {found}, but {wanted} was expected")),
        _ => Ok(()),
    }
}

fn text(error: io::Error) -> String {
    error.to_string()
}
