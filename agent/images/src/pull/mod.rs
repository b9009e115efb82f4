//! Brings one image onto the disk: finds out what it consists of, and makes the layers that are missing, several at a time.

mod layer;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use futures_util::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use proffer_units::format_bytes;
use tokio::sync::Semaphore;

use self::layer::Made;
use crate::aci::Aci;
use crate::checksum::{self, Checksum};
use crate::config::{self, Config};
use crate::layer::{Budget, Ids};
use crate::local::{Local, Part};
use crate::manifest::{self, Descriptor, Document, Manifest};
use crate::name::Name;
use crate::progress::Progress;
use crate::registry::{Found, Problem, Registry};
use crate::shelf::{Image, Layer, Record, Shelf};
use crate::space::Space;
use crate::stack::Stack;

/// How many layers of an image are made at the same time.
const LAYERS_PARALLEL: usize = 3;
/// By how much an image grows when it is unpacked, at most for most.
const GROWTH: u64 = 3;

/// An image, and what its name led to.
pub(crate) type Got = (Arc<Image>, String);

/// One image on its way.
#[derive(Debug)]
pub(crate) struct Pull {
    pub(crate) shelf: Arc<Shelf>,
    pub(crate) ids: Option<Ids>,
    pub(crate) budget: Arc<Budget>,
    pub(crate) progress: Arc<Progress>,
    /// Bounds the layers that the agent makes at the same time.
    pub(crate) permits: Arc<Semaphore>,
    /// One makes a layer; who else wants it waits.
    pub(crate) locks: Arc<layer::Locks>,
    /// The layers of the image that are on disk. They stay while space is freed for the others.
    pub(crate) pinned: Arc<Mutex<Vec<Arc<Layer>>>>,
    /// The mirrors, and the registry itself at the end.
    pub(crate) sources: Vec<Registry>,
    /// The first source that is not known to be of no use.
    pub(crate) first: AtomicUsize,
    /// Under which the image is remembered.
    pub(crate) key: String,
}

pub(crate) use self::layer::Locks;

/// A layer to be made.
#[derive(Debug)]
struct Blob {
    name: String,
    /// Its name if it depends on those below.
    chain_name: String,
    /// The checksum of its archive, uncompressed.
    archive: Option<Checksum>,
    bytes: u64,
    from: From,
    /// The directory of the archive that holds the files.
    prefix: Option<PathBuf>,
}

#[derive(Debug)]
enum From {
    Registry { digest: Checksum, urls: Vec<String> },
    File(Part),
}

impl Pull {
    /// Whether the tag of an image on disk stands for another version by now.
    ///
    /// # Errors
    /// The outer error is the registry's refusal. The inner one is an outage, which leaves the question open.
    pub(crate) async fn has_moved(&self, name: &Name, version: &str) -> Result<Result<bool, String>, String> {
        match self.each(async |source| source.resolve(name.tag()).await).await {
            Ok(digest) => Ok(Ok(digest.to_string() != version)),
            Err((source, problem)) if problem.is_verdict() => Err(problem.describe(source)),
            Err((source, problem)) => Ok(Err(problem.describe(source))),
        }
    }

    /// From a registry.
    pub(crate) async fn of_registry(&self, name: &Name) -> Result<Got, String> {
        let reference = name
            .digest()
            .map_or_else(|| name.tag().to_owned(), |digest| digest.to_string());
        let found = self.manifest(&reference, name.digest()).await?;
        let version = found.digest.to_string();
        let (digest, manifest) = self.choose(found).await?;
        if let Some(image) = self.shelf.image(&digest) {
            return self.keep(image.record().clone(), version);
        }
        let config = parse_digest(&manifest.config)?;
        let document = self.each(async |source| {
            let found = source.document(&config).await?;
            checked(found, Some(config))
        });
        let document = document.await.map_err(|(source, problem)| problem.describe(source))?;
        let (config, archives) = read_config(&document.bytes, manifest.layers.len())?;
        let blob = |(layer, archive): (&Descriptor, &Checksum)| {
            let from = From::Registry {
                digest: parse_digest(layer)?,
                urls: layer.urls.clone(),
            };
            Ok((from, layer.size, *archive))
        };
        let blobs = manifest
            .layers
            .iter()
            .zip(&archives)
            .map(blob)
            .collect::<Result<Vec<_>, String>>()?;
        let layers = self.layers(&named(blobs)).await?;
        self.keep(record(digest, config, &layers), version)
    }

    /// From an archive or a layout of the host.
    pub(crate) async fn of_files(&self, path: &Path, name: &Name, version: String) -> Result<Got, String> {
        let failed = |problem: String| format!("{}: {problem}", path.display());
        let found = Local::open(path)
            .and_then(|local| local.describe(name))
            .map_err(failed)?;
        let (config, archives) = read_config(&found.config, found.layers.len()).map_err(failed)?;
        let parts = found.layers.into_iter().zip(&archives);
        let blobs = parts.map(|(part, archive)| (part.bytes, From::File(part), *archive));
        let blobs = blobs.map(|(bytes, from, archive)| (from, bytes, archive)).collect();
        let layers = self.layers(&named(blobs)).await.map_err(failed)?;
        self.keep(record(found.digest, config, &layers), version)
    }

    /// From application container images, of which each is one layer on those that it depends on.
    pub(crate) async fn of_aci(&self, images: &[Aci], version: String) -> Result<Got, String> {
        let blobs: Vec<Blob> = images
            .iter()
            .map(|image| Blob {
                name: format!("aci-{}", image.digest.digits()),
                chain_name: format!("aci-chain-{}", image.digest.digits()),
                archive: None,
                bytes: image.part.bytes,
                from: From::File(image.part.clone()),
                prefix: Some(PathBuf::from("rootfs")),
            })
            .collect();
        let layers = self.layers(&blobs).await?;
        let top = images.last().ok_or("has no image")?;
        self.keep(record(top.digest, top.config.clone(), &layers), version)
    }

    fn keep(&self, record: Record, version: String) -> Result<Got, String> {
        let kept = self.shelf.keep(record, &self.key, &version);
        let image = kept.map_err(|error| format!("cannot be kept: {error}"))?;
        Ok((image, version))
    }

    /// Asks the sources in order, and remembers which one answered.
    async fn each<T>(&self, ask: impl AsyncFn(&Registry) -> Result<T, Problem>) -> Result<T, (&Registry, Problem)> {
        let mut at = self.first.load(Relaxed);
        loop {
            let source = &self.sources[at];
            match ask(source).await {
                Ok(answer) => {
                    self.first.store(at, Relaxed);
                    return Ok(answer);
                }
                Err(problem) => at = self.next_source(at, &problem).ok_or((source, problem))?,
            }
        }
    }

    /// The source to ask after a mirror has failed; none after the registry itself.
    fn next_source(&self, at: usize, problem: &Problem) -> Option<usize> {
        let (failed, next) = (&self.sources[at], self.sources.get(at + 1)?);
        // A mirror with a path has two clients, one for each layout of URLs.
        let has_twin = at + 2 < self.sources.len() && failed.to_string() == next.to_string();
        if has_twin && !matches!(problem, Problem::Broken(_) | Problem::Helper(_)) {
            return Some(at + 1);
        }
        let problem = problem.describe(failed);
        tracing::info!(problem, "a mirror is skipped");
        self.progress.note(&format!("a mirror is skipped: {problem}"));
        Some(at + 1 + usize::from(has_twin))
    }

    async fn manifest(&self, reference: &str, digest: Option<Checksum>) -> Result<Found, String> {
        let found = self
            .each(async |source| checked(source.manifest(reference).await?, digest))
            .await;
        found.map_err(|(source, problem)| problem.describe(source))
    }

    /// The manifest for this machine.
    async fn choose(&self, mut found: Found) -> Result<(Checksum, Manifest), String> {
        for _ in 0..3 {
            match Document::parse(&found.bytes)? {
                Document::Manifest(manifest) => return Ok((found.digest, manifest)),
                Document::Index(entries) => {
                    let digest = parse_digest(manifest::choose(&entries)?)?;
                    found = self.manifest(&digest.to_string(), Some(digest)).await?;
                }
            }
        }
        Err("its indexes lead nowhere".into())
    }

    /// Makes what is missing of the layers, and returns all of them, lowest first.
    async fn layers(&self, blobs: &[Blob]) -> Result<Vec<Arc<Layer>>, String> {
        let present = blobs.iter().filter_map(|blob| self.present(blob));
        present.for_each(|layer| self.pin(layer));
        let missing = blobs.iter().filter(|blob| self.present(blob).is_none());
        let bytes = missing.clone().map(|blob| blob.bytes).fold(0, u64::saturating_add);
        self.check_space(bytes)?;
        self.progress.begin(blobs.len(), blobs.len() - missing.count(), bytes);
        let makings = blobs.iter().enumerate().map(|(at, blob)| async move {
            let made = self.layer(blob).await;
            let made = made.map_err(|problem| format!("layer {} of {}: {problem}", at + 1, blobs.len()))?;
            if let Made::Whole(layer) = &made {
                self.pin(Arc::clone(layer));
            }
            self.progress.layer();
            Ok::<_, String>((at, made))
        });
        let makings = futures_util::stream::iter(makings).buffer_unordered(LAYERS_PARALLEL);
        let mut made: Vec<(usize, Made)> = makings.try_collect().await?;
        made.sort_by_key(|(at, _)| *at);
        let mut layers: Vec<Arc<Layer>> = Vec::new();
        for (at, made) in made {
            let layer = match made {
                Made::Whole(layer) => layer,
                Made::Open(open) => {
                    let below = Stack(layers.iter().rev().map(|layer| layer.path.clone()).collect());
                    let (shelf, name) = (Arc::clone(&self.shelf), blobs[at].chain_name.clone());
                    let finished = tokio::task::spawn_blocking(move || open.finish(&below, &shelf, &name)).await;
                    let finished = finished.map_err(|error| error.to_string())?;
                    let finished = finished.inspect_err(|error| self.budget.stop_if_disk_is_full(error));
                    finished.map_err(|error| format!("layer {} of {}: {error}", at + 1, blobs.len()))?
                }
            };
            layers.push(layer);
        }
        Ok(layers)
    }

    fn present(&self, blob: &Blob) -> Option<Arc<Layer>> {
        let layer = self.shelf.layer(&blob.name);
        layer.or_else(|| self.shelf.layer(&blob.chain_name))
    }

    fn pin(&self, layer: Arc<Layer>) {
        self.pinned.lock().push(layer);
    }

    fn check_space(&self, bytes: u64) -> Result<(), String> {
        let needed = bytes.saturating_mul(GROWTH);
        match Space::of(self.shelf.directory()) {
            Ok(space) if space.free < needed => {
                // Nothing is evicted for an image that can never fit.
                if needed <= space.size {
                    self.budget.request_space(needed);
                }
                Err(format!(
                    "needs {}, and {} are free",
                    format_bytes(needed),
                    format_bytes(space.free)
                ))
            }
            _ => Ok(()),
        }
    }
}

fn checked(found: Found, digest: Option<Checksum>) -> Result<Found, Problem> {
    match digest {
        Some(digest) if digest != found.digest => Err(Problem::Refused(format!("gives something else than {digest}"))),
        _ => Ok(found),
    }
}

fn parse_digest(descriptor: &Descriptor) -> Result<Checksum, String> {
    descriptor.digest.parse()
}

fn record(digest: Checksum, config: Config, layers: &[Arc<Layer>]) -> Record {
    Record {
        digest,
        config,
        layers: layers.iter().map(|layer| layer.name().to_owned()).collect(),
    }
}

/// The configuration, and the checksums of the layers' archives.
fn read_config(bytes: &[u8], layers: usize) -> Result<(Config, Vec<Checksum>), String> {
    let document = config::Document::parse(bytes)?;
    let own = manifest::architecture();
    if let (Some(os), Some(architecture)) = (&document.os, &document.architecture)
        && !architecture.is_empty()
        && (os != "linux" || architecture != own)
    {
        return Err(format!("is there for {os}/{architecture}, not for linux/{own}"));
    }
    let archives = document.layers().iter().map(|digest| digest.parse());
    let archives = archives.collect::<Result<Vec<Checksum>, String>>()?;
    if archives.len() != layers {
        return Err(format!(
            "has {layers} layers, but its configuration names {}",
            archives.len()
        ));
    }
    Ok((document.run(), archives))
}

/// Names layers by their archives, and by those below (image-spec, `config.md`, "Layer ChainID").
fn named(blobs: Vec<(From, u64, Checksum)>) -> Vec<Blob> {
    let mut chain: Option<Checksum> = None;
    let name = |(from, bytes, archive): (From, u64, Checksum)| {
        let own = match chain {
            None => archive,
            Some(below) => checksum::of(format!("{below} {archive}").as_bytes()),
        };
        chain = Some(own);
        Blob {
            name: archive.digits(),
            chain_name: format!("chain-{}", own.digits()),
            archive: Some(archive),
            bytes,
            from,
            prefix: None,
        }
    };
    blobs.into_iter().map(name).collect()
}
