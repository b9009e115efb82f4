//! The image store: returns images from the cache, or starts one pull that concurrent requests share.

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::Method;
use http::header::HeaderMap;
use parking_lot::{Condvar, Mutex};
use tokio::sync::{Notify, Semaphore};

use crate::aci;
use crate::cache::{Image, ImageCache, Layer};
use crate::checksum::{self, Checksum};
use crate::credentials::{DockerConfig, Login};
use crate::eviction;
use crate::layer::{IdRange, PullBudget};
use crate::local;
use crate::name::Name;
use crate::progress::Progress;
use crate::pull::{LayerLocks, Pull, VersionedImage};
use crate::registry::{ClientContext, Hosts, Registry};
use crate::transport::{self, Downloader};

/// The number of layers that are unpacked in parallel, across all pulls of one team.
const LAYERS_PARALLEL: usize = 6;
/// How often a waiting request checks for progress and cancellation.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The subdirectory with the private caches. Each holds the images that were pulled with one set of task credentials.
const PRIVATE_CACHES: &str = "private";
/// The maximum number of attempts of a pull that runs out of disk space. Evicting cached images once may not be enough,
/// because concurrent pulls can use up the freed space.
const ATTEMPTS_MAX: u32 = 3;

#[derive(Debug, Clone)]
pub struct Settings {
    pub directory: PathBuf,
    /// The mapping of image users to host ids. `None` is the identity mapping.
    pub ids: Option<IdRange>,
    /// The size limit of one unpacked image.
    pub bytes_max: u64,
    /// How long a busy registry is retried.
    pub retry_timeout: Duration,
    /// The directory of local archives and OCI layouts, which take precedence over registries.
    pub local: Option<PathBuf>,
    /// The file with the mirrors, CA and proxy of each registry.
    pub registries: Option<PathBuf>,
    /// The agent's `config.json` with registry credentials.
    pub docker_config: Option<PathBuf>,
    pub transport: transport::Settings,
    pub boot_id: String,
}

/// The kind and name of an image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    /// A Docker or OCI image, from a registry or a local archive.
    Docker(Name),
    /// An AppC image: a URL, or a name with an optional version.
    Appc(String, Option<String>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageRequest {
    pub source: Source,
    /// Use a cached image without checking whether its tag has changed.
    pub cached: bool,
    /// The task's own `config.json` with registry credentials.
    pub credentials: Option<Vec<u8>>,
}

impl ImageRequest {
    pub fn key(&self) -> String {
        match &self.source {
            Source::Docker(name) => {
                let digest = name.digest().map_or_else(String::new, |digest| format!("@{digest}"));
                format!("{}:{}{digest}", name.host_and_path(), name.tag())
            }
            Source::Appc(name, version) => format!("appc:{name}:{}", version.as_deref().unwrap_or_default()),
        }
    }
}

#[derive(Debug, Clone)]
pub struct Pulled {
    pub image: Arc<Image>,
    /// The digest that the name resolved to.
    pub digest: String,
}

impl From<VersionedImage> for Pulled {
    fn from((image, version): VersionedImage) -> Self {
        // The version of a local file is not a digest.
        let digest = match version.parse::<Checksum>() {
            Ok(_) => version,
            Err(_) => image.record.digest.to_string(),
        };
        Pulled { image, digest }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StoreMetrics {
    /// Cached images.
    pub images: u64,
    /// Cached layers.
    pub layers: u64,
    /// Pulls in progress.
    pub pulling: u64,
    /// Pulls that succeeded since the start.
    pub pulled: u64,
    /// Pulls that failed since the start.
    pub failed: u64,
    /// Bytes downloaded since the start.
    pub bytes: u64,
}

/// Other data on the store's disk that can be removed to make space for an image.
pub trait Reclaim: std::fmt::Debug + Send + Sync {
    /// Removes data until `has_space` returns true, and returns the number of items removed. It is called outside any
    /// runtime, and may block.
    fn reclaim(&self, has_space: &dyn Fn() -> bool) -> u64;
}

/// The image store of an agent.
#[derive(Debug)]
pub struct Store {
    settings: Settings,
    /// The caches by name. The public cache has the empty name.
    caches: Mutex<HashMap<String, Arc<ImageCache>>>,
    active_pulls: Mutex<HashMap<String, Arc<SharedPull>>>,
    pull_finished: Condvar,
    /// The permits for layers of each team that pulls, so that a slow registry delays only its users.
    permits: Mutex<HashMap<String, Arc<Semaphore>>>,
    locks: Arc<LayerLocks>,
    other_data: OnceLock<Box<dyn Reclaim>>,
    pulled: AtomicU64,
    failed: AtomicU64,
    bytes: AtomicU64,
}

/// A pull in progress, shared by all requests for the same image.
#[derive(Debug, Default)]
struct SharedPull {
    result: OnceLock<Result<Pulled, String>>,
    waiting: AtomicUsize,
    cancelled: Notify,
    progress: Arc<Progress>,
}

/// A request with its resolved cache and login.
struct Request {
    spec: ImageRequest,
    cache: Arc<ImageCache>,
    key: String,
    login: Option<Login>,
    permits: Arc<Semaphore>,
}

impl Store {
    /// Opens the store, and removes incomplete layers and images.
    pub fn open(settings: Settings) -> io::Result<Arc<Self>> {
        let mut caches = HashMap::new();
        caches.insert(String::new(), open_cache(&settings, "")?);
        for entry in std::fs::read_dir(settings.directory.join(PRIVATE_CACHES))
            .into_iter()
            .flatten()
        {
            if let Ok(name) = entry?.file_name().into_string() {
                caches.insert(name.clone(), open_cache(&settings, &name)?);
            }
        }
        Ok(Arc::new(Store {
            settings,
            caches: Mutex::new(caches),
            active_pulls: Mutex::default(),
            pull_finished: Condvar::new(),
            permits: Mutex::default(),
            locks: Arc::default(),
            other_data: OnceLock::new(),
            pulled: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
        }))
    }

    /// Sets the data to remove when evicting all unused images does not free enough space. Later calls are ignored.
    pub fn reclaim_from(&self, other_data: Box<dyn Reclaim>) {
        let _ = self.other_data.set(other_data);
    }

    pub fn ids(&self) -> Option<IdRange> {
        self.settings.ids
    }

    /// Returns the image if it is cached and needs no registry check. Does not wait for the network.
    pub fn cached(&self, spec: &ImageRequest) -> Option<Pulled> {
        let local = self.local(spec);
        if !spec.cached && local.is_none() {
            return None;
        }
        let name = cache_name(spec, self.login(spec).ok()?.as_ref());
        let cache = Arc::clone(self.caches.lock().get(&name)?);
        // The file may have been replaced since a service recorded its digest.
        if local.is_some()
            && let Source::Docker(reference) = &spec.source
            && let Some(digest) = reference.digest()
            && let Some(pinned) = cache.lookup_digest(&spec.key(), digest)
        {
            return Some(Pulled::from(pinned));
        }
        let cached_image = cache.lookup(&spec.key())?;
        let is_same = local.is_none_or(|(_, version)| version == cached_image.1);
        is_same.then(|| Pulled::from(cached_image))
    }

    pub fn find(&self, id: &str) -> Option<Arc<Image>> {
        let (cache, hex) = id.rsplit_once('/').unwrap_or(("", id));
        let cache = Arc::clone(self.caches.lock().get(cache)?);
        cache.image(&format!("sha256:{hex}").parse().ok()?)
    }

    /// Returns an image, pulling it if necessary. Gives up when `is_wanted` returns false. `report` receives progress and
    /// warnings. Blocks, so do not call it on a runtime thread.
    pub fn get(
        self: &Arc<Self>,
        spec: &ImageRequest,
        team: &str,
        is_wanted: &dyn Fn() -> bool,
        report: &mut dyn FnMut(&str),
    ) -> Result<Pulled, String> {
        if let Some(pulled) = self.cached(spec) {
            return Ok(pulled);
        }
        let request = self.request(spec, team)?;
        let hint = match (&spec.credentials, &request.login) {
            (Some(_), None) => "; the task's login has no entry for this registry in `auths`",
            _ => "",
        };
        // A request that needs a tag check must not share a pull that accepts the cached image.
        let pull_key = format!("{} {} {}", request.cache.prefix, request.key, spec.cached);
        let mut active_pulls = self.active_pulls.lock();
        let shared = match active_pulls.get(&pull_key) {
            Some(shared) => Arc::clone(shared),
            None => {
                let shared = Arc::new(SharedPull::default());
                let (store, pull, key) = (Arc::clone(self), Arc::clone(&shared), pull_key.clone());
                let run_pull = move || store.run_pull(pull, &key, &request);
                let started = std::thread::Builder::new().name("image".into()).spawn(run_pull);
                started.map_err(|error| format!("failed to start the pull thread: {error}"))?;
                active_pulls.insert(pull_key.clone(), Arc::clone(&shared));
                shared
            }
        };
        shared.waiting.fetch_add(1, Relaxed);
        let (mut notes, mut reported) = (0, String::new());
        loop {
            for note in shared.progress.notes_from(notes) {
                notes += 1;
                report(&note);
            }
            if let Some(result) = shared.result.get() {
                return result.clone().map_err(|problem| problem + hint);
            }
            if !is_wanted() {
                if shared.waiting.fetch_sub(1, Relaxed) == 1 {
                    active_pulls.remove(&pull_key);
                    shared.cancelled.notify_one();
                }
                return Err("the pull was cancelled".into());
            }
            let now = shared.progress.to_string();
            if now != reported {
                report(&now);
                reported = now;
            }
            self.pull_finished.wait_for(&mut active_pulls, POLL_INTERVAL);
        }
    }

    /// Garbage-collects unused images, and returns their number. `should_keep` can keep an image; it receives the idle
    /// time and the image's names.
    pub fn sweep(&self, should_keep: &dyn Fn(Duration, &[&str]) -> bool) -> io::Result<u64> {
        let caches = self.caches();
        caches.iter().map(|cache| cache.sweep(should_keep)).sum()
    }

    pub fn metrics(&self) -> StoreMetrics {
        let caches = self.caches();
        let counts = caches.iter().map(|cache| cache.count());
        let (images, layers) = counts.fold((0, 0), |sum, count| (sum.0 + count.0, sum.1 + count.1));
        StoreMetrics {
            images,
            layers,
            pulling: self.active_pulls.lock().len() as u64,
            pulled: self.pulled.load(Relaxed),
            failed: self.failed.load(Relaxed),
            bytes: self.bytes.load(Relaxed),
        }
    }

    fn caches(&self) -> Vec<Arc<ImageCache>> {
        self.caches.lock().values().cloned().collect()
    }

    /// Returns the task's own login for the image.
    fn login(&self, spec: &ImageRequest) -> Result<Option<Login>, String> {
        let (Some(credentials), Source::Docker(name)) = (&spec.credentials, &spec.source) else {
            return Ok(None);
        };
        let hosts = Hosts::read(self.settings.registries.as_deref())?;
        let host = name.host(hosts.default_host());
        DockerConfig::from_task(credentials)?.stored(host, &name.repository(host))
    }

    fn request(&self, spec: &ImageRequest, team: &str) -> Result<Request, String> {
        let login = self.login(spec)?;
        let cache = cache_name(spec, login.as_ref());
        let mut caches = self.caches.lock();
        let cache = match caches.get(&cache) {
            Some(cache) => Arc::clone(cache),
            None => {
                let opened = open_cache(&self.settings, &cache);
                let opened = opened.map_err(|error| format!("failed to open the image cache: {error}"))?;
                caches.insert(cache, Arc::clone(&opened));
                opened
            }
        };
        let mut permits = self.permits.lock();
        permits.retain(|_, permits| Arc::strong_count(permits) > 1);
        let permits = permits.entry(team.to_owned());
        Ok(Request {
            permits: Arc::clone(permits.or_insert_with(|| Arc::new(Semaphore::new(LAYERS_PARALLEL)))),
            spec: spec.clone(),
            cache,
            key: spec.key(),
            login,
        })
    }

    /// Runs a pull on its own thread and runtime.
    fn run_pull(&self, shared: Arc<SharedPull>, pull_key: &str, request: &Request) {
        let result = self.pull_with_space(request, &shared);
        let counter = if result.is_ok() { &self.pulled } else { &self.failed };
        counter.fetch_add(1, Relaxed);
        self.bytes.fetch_add(shared.progress.bytes_received(), Relaxed);
        let pulled = result.map(Pulled::from);
        let mut active_pulls = self.active_pulls.lock();
        let _ = shared.result.set(pulled);
        if active_pulls
            .get(pull_key)
            .is_some_and(|other| Arc::ptr_eq(other, &shared))
        {
            active_pulls.remove(pull_key);
        }
        // From here on only the waiting requests hold the image.
        drop(shared);
        drop(active_pulls);
        self.pull_finished.notify_all();
        request.cache.sync_layers();
    }

    /// Pulls, and tries again after freeing space if the disk was too full.
    fn pull_with_space(&self, request: &Request, shared: &SharedPull) -> Result<VersionedImage, String> {
        let (pinned, mut attempts) = (Arc::default(), 0);
        loop {
            let budget = Arc::new(PullBudget::new(self.settings.bytes_max));
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let runtime = runtime.map_err(|error| error.to_string())?;
            let result = runtime.block_on(async {
                tokio::select! {
                    result = self.pull(request, shared, &budget, &pinned) => result,
                    () = shared.cancelled.notified() => Err("the pull was cancelled".into()),
                }
            });
            // Cancels the unpacking threads, which remove their staging directories. Dropping the runtime waits for
            // them.
            budget.cancel();
            drop(runtime);
            attempts += 1;
            match budget
                .requested_space()
                .filter(|_| result.is_err() && attempts < ATTEMPTS_MAX)
            {
                Some(bytes) if self.free_space(bytes, &shared.progress) => {}
                _ => return result,
            }
        }
    }

    /// Evicts unused images, and then other data, until `bytes` are free. Returns true if another attempt may succeed.
    fn free_space(&self, bytes: u64, progress: &Progress) -> bool {
        let has_space = || eviction::is_free(&self.settings.directory, bytes);
        let images = eviction::evict(&self.caches(), &has_space).unwrap_or_else(|error| {
            progress.note(&format!("failed to remove unused images: {error}"));
            0
        });
        if images > 0 {
            tracing::info!(images, "unused images removed to make space for a pull");
            progress.note(&format!("unused images removed to make space: {images}"));
        }
        has_space() || images + self.other_data.get().map_or(0, |other| other.reclaim(&has_space)) > 0
    }

    async fn pull(
        &self,
        request: &Request,
        shared: &SharedPull,
        budget: &Arc<PullBudget>,
        pinned: &Arc<Mutex<Vec<Arc<Layer>>>>,
    ) -> Result<VersionedImage, String> {
        let cached_image = request.cache.lookup(&request.key);
        let mut pull = Pull {
            cache: Arc::clone(&request.cache),
            ids: self.settings.ids,
            budget: Arc::clone(budget),
            progress: Arc::clone(&shared.progress),
            permits: Arc::clone(&request.permits),
            locks: Arc::clone(&self.locks),
            pinned: Arc::clone(pinned),
            sources: Vec::new(),
            first_source: AtomicUsize::new(0),
            key: request.key.clone(),
        };
        let fall_back = |cached_image: VersionedImage, outage: String| {
            tracing::warn!(
                image = transport::without_query(&request.key),
                outage,
                "failed to check for a newer image; using the cached one"
            );
            shared.progress.note(&format!("{outage}; using the cached image"));
            Ok(cached_image)
        };
        match &request.spec.source {
            Source::Docker(name) => match self.local(&request.spec) {
                Some((path, version)) => match cached_image.filter(|(_, cached_image)| *cached_image == version) {
                    Some(cached_image) => Ok(cached_image),
                    None => pull.import_local(&path, name, version).await,
                },
                None => {
                    let sources = || self.sources(name, request.login.as_ref(), &shared.progress);
                    match cached_image {
                        Some(cached_image) if request.spec.cached || name.digest().is_some() => {
                            return Ok(cached_image);
                        }
                        Some(cached_image) => {
                            pull.sources = match sources() {
                                Ok(sources) => sources,
                                Err(problem) => return fall_back(cached_image, problem),
                            };
                            match pull.has_tag_changed(name, &cached_image.1).await? {
                                Ok(true) => {}
                                Ok(false) => return Ok(cached_image),
                                Err(outage) => return fall_back(cached_image, outage),
                            }
                        }
                        None => pull.sources = sources()?,
                    }
                    pull.pull_from_registry(name).await
                }
            },
            Source::Appc(name, version) => {
                let directory = self.settings.local.as_deref();
                if !name.contains("://") {
                    let directory =
                        directory.ok_or("an AppC image name requires --image-dir, which is not set on this agent")?;
                    let images = aci::read(
                        &aci::archive_path(directory, name, version.as_deref())?,
                        Some(directory),
                    )?;
                    return pull.import_aci(&images).await;
                }
                if let (Some(cached_image), true) = (&cached_image, request.spec.cached) {
                    return Ok(cached_image.clone());
                }
                let (file, redacted_url) = (
                    TemporaryFile(request.cache.temporary_path()),
                    transport::without_query(name),
                );
                match (self.fetch(name, &file.0, budget).await, cached_image) {
                    (Err(transport::Error::Transient(outage)), Some(cached_image)) => {
                        return fall_back(cached_image, format!("{redacted_url}: {outage}"));
                    }
                    (fetched, _) => fetched.map_err(|error| format!("{redacted_url}: {error}"))?,
                }
                let images = aci::read(&file.0, directory)?;
                pull.import_aci(&images).await
            }
        }
    }

    fn local(&self, spec: &ImageRequest) -> Option<(PathBuf, String)> {
        match (&spec.source, &self.settings.local) {
            (Source::Docker(name), Some(directory)) => local::find(directory, name),
            _ => None,
        }
    }

    /// Returns the clients for a registry's mirrors, followed by the registry itself.
    fn sources(
        &self,
        name: &Name,
        task_login: Option<&Login>,
        progress: &Arc<Progress>,
    ) -> Result<Vec<Registry>, String> {
        let context = ClientContext {
            hosts: &Hosts::read(self.settings.registries.as_deref())?,
            docker_config: &DockerConfig::from_agent_file(self.settings.docker_config.as_deref())?,
            settings: &self.settings.transport,
            retry_time: self.settings.retry_timeout,
            progress,
        };
        context.sources(name, task_login)
    }

    async fn fetch(&self, url: &str, to: &Path, budget: &PullBudget) -> Result<(), transport::Error> {
        let failed = |error: io::Error| {
            budget.cancel_if_disk_is_full(&error);
            transport::Error::Permanent(error.to_string())
        };
        let url = transport::parse_url(url).map_err(transport::Error::Permanent)?;
        let downloader = Downloader::new(&self.settings.transport);
        let headers = HeaderMap::new();
        let mut reply = downloader.request(&Method::GET, &url, &headers, false).await?;
        reply.check_status()?;
        let mut file = std::fs::File::create_new(to).map_err(failed)?;
        while let Some(data) = reply.next_chunk().await? {
            budget.charge(data.len() as u64).map_err(failed)?;
            io::Write::write_all(&mut file, &data).map_err(failed)?;
        }
        Ok(())
    }
}

/// A file that is removed on drop.
struct TemporaryFile(PathBuf);

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

/// Selects the cache. An image pulled with a task's login, and its layers, are available only to tasks with that login.
fn cache_name(spec: &ImageRequest, login: Option<&Login>) -> String {
    match (login, &spec.source) {
        (Some(login), Source::Docker(name)) => {
            let secret = format!("{}\n{}", name.host_and_path(), login.secret());
            checksum::of(secret.as_bytes()).hex()
        }
        _ => String::new(),
    }
}

fn open_cache(settings: &Settings, name: &str) -> io::Result<Arc<ImageCache>> {
    let (directory, prefix) = match name {
        "" => (settings.directory.clone(), String::new()),
        name => (settings.directory.join(PRIVATE_CACHES).join(name), format!("{name}/")),
    };
    ImageCache::open(&directory, &prefix, &settings.boot_id, settings.ids).map(Arc::new)
}
