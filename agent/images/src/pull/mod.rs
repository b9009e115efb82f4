//! Image pulls: resolves the manifest, and downloads and unpacks the missing layers in parallel.

mod layer;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use futures_util::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use proffer_units::format_bytes;
use tokio::sync::Semaphore;

use self::layer::UnpackedLayer;
use crate::aci::Aci;
use crate::cache::{Image, ImageCache, Layer, Record};
use crate::checksum::{self, Checksum};
use crate::config::{self, Config};
use crate::eviction::DiskSpace;
use crate::layer::{IdRange, PullBudget};
use crate::layer_stack::LayerStack;
use crate::local::{FileRange, LocalImage};
use crate::manifest::{self, Descriptor, Document, Manifest};
use crate::name::Name;
use crate::progress::Progress;
use crate::registry::{Registry, RegistryDocument, RegistryError};

/// The number of layers of one image that are unpacked in parallel.
const LAYERS_PARALLEL: usize = 3;
/// An estimate of the unpacked size relative to the download. Few images exceed it.
const UNPACKED_SIZE_FACTOR: u64 = 3;

/// An image, and the digest or file version that its name resolved to.
pub(crate) type VersionedImage = (Arc<Image>, String);

/// The state of one attempt to pull an image.
#[derive(Debug)]
pub(crate) struct Pull {
    pub(crate) cache: Arc<ImageCache>,
    pub(crate) ids: Option<IdRange>,
    pub(crate) budget: Arc<PullBudget>,
    pub(crate) progress: Arc<Progress>,
    /// Limits the layers that the agent unpacks in parallel.
    pub(crate) permits: Arc<Semaphore>,
    /// Prevents two pulls from unpacking the same layer.
    pub(crate) locks: Arc<layer::LayerLocks>,
    /// The layers of this image that are already on disk. Holding them protects them from eviction.
    pub(crate) pinned: Arc<Mutex<Vec<Arc<Layer>>>>,
    /// The mirrors, followed by the registry itself.
    pub(crate) sources: Vec<Registry>,
    /// The index of the first entry of `sources` that has not failed.
    pub(crate) first_source: AtomicUsize,
    /// The cache key of the image.
    pub(crate) key: String,
}

pub(crate) use self::layer::LayerLocks;

/// A layer to unpack.
#[derive(Debug)]
struct Blob {
    name: String,
    /// The cache name that is used if the layer's files depend on the lower layers. It is derived from the OCI ChainID.
    chain_name: String,
    /// The digest of the uncompressed archive.
    diff_id: Option<Checksum>,
    bytes: u64,
    from: BlobSource,
    /// If set, only the entries below this directory of the archive are unpacked.
    prefix: Option<PathBuf>,
}

#[derive(Debug)]
enum BlobSource {
    Registry { digest: Checksum, urls: Vec<String> },
    File(FileRange),
}

impl Pull {
    /// Returns true if the tag no longer points to the cached version.
    ///
    /// # Errors
    /// The outer error means that the registry denies the image or no longer has it. The inner error means that the
    /// registry could not be asked, so the caller may use the cached image.
    pub(crate) async fn has_tag_changed(&self, name: &Name, version: &str) -> Result<Result<bool, String>, String> {
        match self.try_sources(async |source| source.resolve(name.tag()).await).await {
            Ok(digest) => Ok(Ok(digest.to_string() != version)),
            Err((source, cause)) if cause.is_authoritative() => Err(cause.describe(source)),
            Err((source, cause)) => Ok(Err(cause.describe(source))),
        }
    }

    pub(crate) async fn pull_from_registry(&self, name: &Name) -> Result<VersionedImage, String> {
        let reference = name
            .digest()
            .map_or_else(|| name.tag().to_owned(), |digest| digest.to_string());
        let found = self.manifest(&reference, name.digest()).await?;
        let version = found.digest.to_string();
        let (digest, manifest) = self.choose(found).await?;
        if let Some(image) = self.cache.image(&digest) {
            return self.store_image(image.record.clone(), version);
        }
        let config = parse_digest(&manifest.config)?;
        let document = self.try_sources(async |source| {
            let found = source.document(&config).await?;
            verify_digest(found, Some(config))
        });
        let document = document.await.map_err(|(source, cause)| cause.describe(source))?;
        let (config, diff_ids) = read_config(&document.bytes, manifest.layers.len())?;
        let blob = |(layer, diff_id): (&Descriptor, &Checksum)| {
            let from = BlobSource::Registry {
                digest: parse_digest(layer)?,
                urls: layer.urls.clone(),
            };
            Ok((layer.size, from, *diff_id))
        };
        let blobs = manifest
            .layers
            .iter()
            .zip(&diff_ids)
            .map(blob)
            .collect::<Result<Vec<_>, String>>()?;
        let layers = self.layers(&name_layers(blobs)).await?;
        self.store_image(record(digest, config, &layers), version)
    }

    /// Imports an image from a local archive or OCI layout.
    pub(crate) async fn import_local(
        &self,
        path: &Path,
        name: &Name,
        version: String,
    ) -> Result<VersionedImage, String> {
        let failed = |cause: String| format!("{}: {cause}", path.display());
        let found = LocalImage::open(path)
            .and_then(|local| local.read_image(name))
            .map_err(failed)?;
        // This is no error: the same image has other digests in a registry, and on other architectures.
        if name.digest().is_some_and(|digest| digest != found.digest) {
            tracing::warn!(image = %name, found = %found.digest, "using a local image with another digest");
        }
        let (config, diff_ids) = read_config(&found.config, found.layers.len()).map_err(failed)?;
        let parts = found.layers.into_iter().zip(&diff_ids);
        let blobs = parts.map(|(file_range, diff_id)| (file_range.bytes, BlobSource::File(file_range), *diff_id));
        let layers = self.layers(&name_layers(blobs.collect())).await.map_err(failed)?;
        self.store_image(record(found.digest, config, &layers), version)
    }

    /// Imports AppC images. Each becomes one layer on top of its dependencies.
    pub(crate) async fn import_aci(&self, images: &[Aci]) -> Result<VersionedImage, String> {
        let blobs: Vec<Blob> = images
            .iter()
            .map(|image| Blob {
                name: format!("aci-{}", image.digest.hex()),
                chain_name: format!("aci-chain-{}", image.digest.hex()),
                diff_id: None,
                bytes: image.file_range.bytes,
                from: BlobSource::File(image.file_range.clone()),
                prefix: Some(PathBuf::from("rootfs")),
            })
            .collect();
        let layers = self.layers(&blobs).await?;
        let top = images.last().ok_or("the archive contains no image")?;
        self.store_image(record(top.digest, top.config.clone(), &layers), top.digest.to_string())
    }

    fn store_image(&self, record: Record, version: String) -> Result<VersionedImage, String> {
        let stored = self.cache.store_image(record, &self.key, &version);
        let image = stored.map_err(|error| format!("failed to store the image: {error}"))?;
        Ok((image, version))
    }

    /// Tries the sources in order, and remembers the one that responded.
    async fn try_sources<T>(
        &self,
        request: impl AsyncFn(&Registry) -> Result<T, RegistryError>,
    ) -> Result<T, (&Registry, RegistryError)> {
        let mut index = self.first_source.load(Relaxed);
        loop {
            let source = &self.sources[index];
            match request(source).await {
                Ok(reply) => {
                    self.first_source.store(index, Relaxed);
                    return Ok(reply);
                }
                Err(cause) => index = self.next_source(index, &cause).ok_or((source, cause))?,
            }
        }
    }

    /// Returns the source to try after a mirror has failed, or `None` after the registry itself.
    fn next_source(&self, index: usize, cause: &RegistryError) -> Option<usize> {
        let (failed, next) = (&self.sources[index], self.sources.get(index + 1)?);
        // A mirror with a path has two entries in `sources`: one for `/v2/PATH/NAME`, and one for `/PATH/v2/NAME`.
        let has_second_layout = index + 2 < self.sources.len() && failed.to_string() == next.to_string();
        if has_second_layout && !matches!(cause, RegistryError::Unreachable(_) | RegistryError::Helper(_)) {
            return Some(index + 1);
        }
        let cause = cause.describe(failed);
        tracing::info!(problem = cause, "skipping a registry mirror");
        self.progress.note(&format!("skipping a mirror: {cause}"));
        Some(index + 1 + usize::from(has_second_layout))
    }

    async fn manifest(&self, reference: &str, digest: Option<Checksum>) -> Result<RegistryDocument, String> {
        let found = self
            .try_sources(async |source| verify_digest(source.manifest(reference).await?, digest))
            .await;
        found.map_err(|(source, cause)| cause.describe(source))
    }

    /// Follows indexes to the manifest for this machine's platform.
    async fn choose(&self, mut found: RegistryDocument) -> Result<(Checksum, Manifest), String> {
        for _ in 0..3 {
            match Document::parse(&found.bytes)? {
                Document::Manifest(manifest) => return Ok((found.digest, manifest)),
                Document::Index(entries) => {
                    let digest = parse_digest(manifest::select_platform(&entries)?)?;
                    found = self.manifest(&digest.to_string(), Some(digest)).await?;
                }
            }
        }
        Err("image indexes are nested too deeply".into())
    }

    /// Unpacks the missing layers, and returns all layers, lowest first.
    async fn layers(&self, blobs: &[Blob]) -> Result<Vec<Arc<Layer>>, String> {
        let cached_layer = blobs.iter().filter_map(|blob| self.cached_layer(blob));
        cached_layer.for_each(|layer| self.pin(layer));
        let missing = blobs.iter().filter(|blob| self.cached_layer(blob).is_none());
        let bytes = missing.clone().map(|blob| blob.bytes).fold(0, u64::saturating_add);
        self.check_space(bytes)?;
        self.progress.begin(blobs.len(), blobs.len() - missing.count(), bytes);
        let unpack_tasks = blobs.iter().enumerate().map(|(index, blob)| async move {
            let unpacked_layer = self.ensure_layer(blob).await;
            let unpacked_layer =
                unpacked_layer.map_err(|cause| format!("layer {} of {}: {cause}", index + 1, blobs.len()))?;
            if let UnpackedLayer::Complete(layer) = &unpacked_layer {
                self.pin(Arc::clone(layer));
            }
            self.progress.layer_done();
            Ok::<_, String>((index, unpacked_layer))
        });
        let unpack_tasks = futures_util::stream::iter(unpack_tasks).buffer_unordered(LAYERS_PARALLEL);
        let mut unpacked_layer: Vec<(usize, UnpackedLayer)> = unpack_tasks.try_collect().await?;
        unpacked_layer.sort_by_key(|(index, _)| *index);
        let mut layers: Vec<Arc<Layer>> = Vec::new();
        for (index, unpacked_layer) in unpacked_layer {
            let layer = match unpacked_layer {
                UnpackedLayer::Complete(layer) => layer,
                UnpackedLayer::Staged(staged) => {
                    let lower_layers = LayerStack(layers.iter().rev().map(|layer| layer.path.clone()).collect());
                    let (cache, name) = (Arc::clone(&self.cache), blobs[index].chain_name.clone());
                    let finished =
                        tokio::task::spawn_blocking(move || staged.finish(&lower_layers, &cache, &name)).await;
                    let finished = finished.map_err(|error| error.to_string())?;
                    let finished = finished.inspect_err(|error| self.budget.cancel_if_disk_is_full(error));
                    finished.map_err(|error| format!("layer {} of {}: {error}", index + 1, blobs.len()))?
                }
            };
            layers.push(layer);
        }
        Ok(layers)
    }

    fn cached_layer(&self, blob: &Blob) -> Option<Arc<Layer>> {
        let layer = self.cache.layer(&blob.name);
        layer.or_else(|| self.cache.layer(&blob.chain_name))
    }

    fn pin(&self, layer: Arc<Layer>) {
        self.pinned.lock().push(layer);
    }

    fn check_space(&self, bytes: u64) -> Result<(), String> {
        let needed = bytes.saturating_mul(UNPACKED_SIZE_FACTOR);
        match DiskSpace::of(&self.cache.directory) {
            Ok(space) if space.free < needed => {
                // Nothing is evicted for an image that can never fit.
                if needed <= space.size {
                    self.budget.request_space(needed);
                }
                Err(format!(
                    "not enough disk space: the image needs {}, and {} are free",
                    format_bytes(needed),
                    format_bytes(space.free)
                ))
            }
            _ => Ok(()),
        }
    }
}

fn verify_digest(found: RegistryDocument, digest: Option<Checksum>) -> Result<RegistryDocument, RegistryError> {
    match digest {
        Some(digest) if digest != found.digest => Err(RegistryError::Rejected(format!(
            "returned content that does not match {digest}"
        ))),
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
        layers: layers.iter().map(|layer| layer.name.clone()).collect(),
    }
}

/// Parses the configuration, and the digests of the uncompressed layers.
fn read_config(bytes: &[u8], layers: usize) -> Result<(Config, Vec<Checksum>), String> {
    let document = config::ImageConfigFile::parse(bytes)?;
    let expected = manifest::architecture();
    if let (Some(os), Some(architecture)) = (&document.os, &document.architecture)
        && !architecture.is_empty()
        && (os != "linux" || architecture != expected)
    {
        return Err(format!(
            "the image is built for {os}/{architecture}, not for linux/{expected}"
        ));
    }
    let diff_ids = document.layers().iter().map(|digest| digest.parse());
    let diff_ids = diff_ids.collect::<Result<Vec<Checksum>, String>>()?;
    if diff_ids.len() != layers {
        return Err(format!(
            "the manifest has {layers} layers, but the image configuration lists {}",
            diff_ids.len()
        ));
    }
    Ok((document.into_config(), diff_ids))
}

/// Names each layer by its digest and by its chain id (image-spec, `config.md`, "Layer ChainID").
fn name_layers(blobs: Vec<(u64, BlobSource, Checksum)>) -> Vec<Blob> {
    let mut chain: Option<Checksum> = None;
    let name = |(bytes, from, diff_id): (u64, BlobSource, Checksum)| {
        let chain_id = match chain {
            None => diff_id,
            Some(parent) => checksum::of(format!("{parent} {diff_id}").as_bytes()),
        };
        chain = Some(chain_id);
        Blob {
            name: diff_id.hex(),
            chain_name: format!("chain-{}", chain_id.hex()),
            diff_id: Some(diff_id),
            bytes,
            from,
            prefix: None,
        }
    };
    blobs.into_iter().map(name).collect()
}
