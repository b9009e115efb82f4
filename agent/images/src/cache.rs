//! The on-disk cache of images and layers.
//!
//! ```text
//! <directory>/              0700
//!   boot                    the boot id when the cache was last opened
//!   layers/HEX/             a layer, named by the SHA-256 of its archive
//!   layers/chain-HEX/       a layer that depends on its lower layers, named by its OCI ChainID
//!   layers/NAME.written     marks a layer as synced to disk
//!   layers/*.making         a layer being unpacked (*.going: being deleted); removed at start
//!   places/                 the lowest layer of every container, with the standard mount points
//!   short/N                 short links to layers, because mount options must fit in one page
//!   images/HEX.json         image metadata, named by manifest digest; the mtime is the last use
//!   names.json              the image that each name last resolved to
//! ```
//!
//! Images and layers are reference-counted, and are never removed while they are in use.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use proffer_files::atomic::write_atomically;
use serde::{Deserialize, Serialize};

use crate::checksum::Checksum;
use crate::config::Config;
use crate::layer::IdRange;
use crate::layer_stack::LayerStack;
use crate::writable_layer::{self, create_mount_point_layer};

const STAGING_SUFFIX: &str = ".making";
const DELETING_SUFFIX: &str = ".going";
const SYNCED_SUFFIX: &str = ".written";
/// The name of the link in `short/` that points to `places/`, the layer with the standard mount points.
const MOUNT_POINT_LAYER: &str = "_";
/// The size limit for reading a file of an image, such as its `/etc/passwd`.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// One cache directory. The public cache is shared by all tasks. An image that is pulled with a task's own registry
/// credentials goes into a private cache for these credentials.
#[derive(Debug)]
pub(crate) struct ImageCache {
    pub(crate) directory: PathBuf,
    /// The prefix of this cache's image ids. Empty for the public cache.
    pub(crate) prefix: String,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    layers: HashMap<String, Arc<Layer>>,
    images: HashMap<Checksum, Arc<Image>>,
    names: BTreeMap<String, NameEntry>,
    /// The layers that have not been synced to disk.
    unsynced: Vec<String>,
    /// A counter that gives unique names to temporary files and short links.
    name_counter: u64,
}

/// The last resolution of an image name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NameEntry {
    /// The digest of the manifest for this platform.
    pub(crate) image: Checksum,
    /// The digest that the name resolved to, which may be the digest of a multi-platform index. For a local archive, a
    /// string that changes whenever the file does.
    pub(crate) version: String,
}

/// An unpacked layer.
#[derive(Debug)]
pub(crate) struct Layer {
    pub(crate) name: String,
    pub(crate) path: PathBuf,
    /// The name of the layer's link in `short/`.
    link_name: String,
}

/// The stored metadata of an image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) digest: Checksum,
    pub(crate) config: Config,
    /// The names of its layers, lowest first.
    pub(crate) layers: Vec<String>,
}

/// An unpacked image. Its files are kept while a reference to it exists.
#[derive(Debug)]
pub struct Image {
    id: String,
    pub(crate) record: Record,
    /// The layers without duplicates, uppermost first.
    layers: Vec<Arc<Layer>>,
    link_directory: PathBuf,
    record_file: PathBuf,
    /// A cache of small files. Every container reads the same ones, and images are immutable.
    file_cache: Mutex<HashMap<PathBuf, Option<Arc<[u8]>>>>,
    has_mount_points: OnceLock<bool>,
}

impl Image {
    /// Returns the id for [`Store::find`](crate::Store::find). It is stable across restarts.
    pub fn id(&self) -> &str {
        &self.id
    }

    pub fn config(&self) -> &Config {
        &self.record.config
    }

    /// Returns the directory of short links, and the name of each layer's link in it, uppermost layer first.
    pub fn layers(&self) -> (&Path, impl Iterator<Item = &str>) {
        (
            &self.link_directory,
            self.layers.iter().map(|layer| layer.link_name.as_str()),
        )
    }

    /// Returns the name of the layer with the standard mount points, which goes below the image's layers.
    pub fn mount_point_layer(&self) -> &str {
        MOUNT_POINT_LAYER
    }

    /// Returns true if the image, with the mount point layer, has all standard mount points and its working directory.
    pub fn has_mount_points(&self) -> bool {
        *self.has_mount_points.get_or_init(|| {
            let mut stack = self.stack();
            stack.0.push(self.link_directory.join(MOUNT_POINT_LAYER));
            writable_layer::has_mount_points(&stack, &self.config().working_directory())
        })
    }

    /// Returns true if a path exists in the image.
    pub fn has(&self, path: &Path) -> io::Result<bool> {
        Ok(self.stack().find(path, true)?.is_some())
    }

    /// Reads a small file. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// The layers cannot be read, or the path is not a regular file or is too large.
    pub fn read(&self, path: &Path) -> io::Result<Option<Arc<[u8]>>> {
        let cached = || self.file_cache.lock();
        if let Some(read) = cached().get(path) {
            return Ok(read.clone());
        }
        let read = self.read_uncached(path)?.map(Arc::from);
        cached().insert(path.to_owned(), read.clone());
        Ok(read)
    }

    fn read_uncached(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        let Some(entry) = self.stack().find(path, true)? else {
            return Ok(None);
        };
        if !entry.metadata.is_file() || entry.metadata.len() > FILE_BYTES_MAX {
            return Err(io::Error::other(format!(
                "{} is not a regular file, or is too large",
                path.display()
            )));
        }
        fs::read(entry.path).map(Some)
    }

    fn stack(&self) -> LayerStack {
        LayerStack(self.layers.iter().map(|layer| layer.path.clone()).collect())
    }

    /// Records the time of last use on disk, so that it survives an agent restart.
    fn touch(&self) {
        let touched = File::open(&self.record_file).and_then(|record_file| record_file.set_modified(SystemTime::now()));
        if let Err(error) = touched {
            tracing::debug!(%error, "failed to record the last use of an image");
        }
    }

    fn unused_for(&self) -> Duration {
        let used = fs::metadata(&self.record_file).and_then(|record_file| record_file.modified());
        used.ok().and_then(|used| used.elapsed().ok()).unwrap_or_default()
    }
}

impl ImageCache {
    /// Opens the directory, and removes incomplete layers and images.
    pub(crate) fn open(directory: &Path, prefix: &str, boot_id: &str, ids: Option<IdRange>) -> io::Result<Self> {
        let link_directory = directory.join("short");
        match fs::remove_dir_all(&link_directory) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        for part in ["layers", "images", "short"] {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(directory.join(part))?;
        }
        symlink("../places", link_directory.join(MOUNT_POINT_LAYER))?;
        // An agent that may not change file owners cannot run images, but must still start.
        match create_mount_point_layer(&directory.join("places"), ids) {
            Err(error) if error.kind() != io::ErrorKind::PermissionDenied => return Err(error),
            _ => {}
        }
        let cache = ImageCache {
            directory: directory.to_owned(),
            prefix: prefix.to_owned(),
            state: Mutex::default(),
        };
        let boot = directory.join("boot");
        let is_same_boot = fs::read_to_string(&boot).is_ok_and(|cached| cached == boot_id);
        cache.load_layers(is_same_boot)?;
        cache.load_images()?;
        let names = fs::read(directory.join("names.json")).unwrap_or_default();
        let mut state = cache.state.lock();
        let names: BTreeMap<String, NameEntry> = serde_json::from_slice(&names).unwrap_or_default();
        state.names = names;
        state.prune_names();
        drop(state);
        fs::write(boot, boot_id)?;
        Ok(cache)
    }

    fn load_layers(&self, is_same_boot: bool) -> io::Result<()> {
        let mut names = HashSet::new();
        for entry in fs::read_dir(self.directory.join("layers"))? {
            names.extend(entry?.file_name().into_string());
        }
        let mut state = self.state.lock();
        for name in names.iter().filter(|name| !name.ends_with(SYNCED_SUFFIX)) {
            let path = self.layer_path(name);
            let is_synced = names.contains(&format!("{name}{SYNCED_SUFFIX}"));
            if name.ends_with(STAGING_SUFFIX) || name.ends_with(DELETING_SUFFIX) || !(is_same_boot || is_synced) {
                tracing::debug!(path = %path.display(), "removing an incomplete layer");
                fs::remove_dir_all(path)?;
                continue;
            }
            if !is_synced {
                state.unsynced.push(name.clone());
            }
            self.add_layer(&mut state, name)?;
        }
        Ok(())
    }

    fn load_images(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        for entry in fs::read_dir(self.directory.join("images"))? {
            let path = entry?.path();
            let record = fs::read(&path).ok().and_then(|text| serde_json::from_slice(&text).ok());
            match record.and_then(|record| self.assemble(&state, record)) {
                Some(image) => drop(state.images.insert(image.record.digest, image)),
                None => fs::remove_file(path)?,
            }
        }
        Ok(())
    }

    /// Returns the image and version that a name last resolved to.
    pub(crate) fn lookup(&self, name: &str) -> Option<(Arc<Image>, String)> {
        let state = self.state.lock();
        let name_entry = state.names.get(name).or_else(|| {
            // For a digest, any name in the same repository that resolved to it will do.
            let (_, digest) = name.split_once('@')?;
            let mut names = state.names.iter();
            let found =
                names.find(|(other, name_entry)| name_entry.version == digest && repository(other) == repository(name));
            found.map(|(_, name_entry)| name_entry)
        })?;
        let image = Arc::clone(state.images.get(&name_entry.image)?);
        let version = name_entry.version.clone();
        drop(state);
        image.touch();
        Some((image, version))
    }

    /// Returns the image with this digest, if a name in the same repository has resolved to it.
    pub(crate) fn lookup_digest(&self, name: &str, digest: Checksum) -> Option<(Arc<Image>, String)> {
        let state = self.state.lock();
        let mut names = state.names.iter();
        names.find(|(other, name_entry)| name_entry.image == digest && repository(other) == repository(name))?;
        let image = Arc::clone(state.images.get(&digest)?);
        drop(state);
        image.touch();
        Some((image, digest.to_string()))
    }

    pub(crate) fn image(&self, digest: &Checksum) -> Option<Arc<Image>> {
        self.state.lock().images.get(digest).cloned()
    }

    pub(crate) fn layer(&self, name: &str) -> Option<Arc<Layer>> {
        self.state.lock().layers.get(name).cloned()
    }

    /// Creates an empty staging directory for a layer.
    pub(crate) fn create_staging_directory(&self) -> io::Result<PathBuf> {
        let mut state = self.state.lock();
        state.name_counter += 1;
        let path = self.layer_path(&format!("{}{STAGING_SUFFIX}", state.name_counter));
        DirBuilder::new().mode(0o755).create(&path)?;
        Ok(path)
    }

    /// Renames a staged layer to its final name. If that layer exists by now, the staged copy is discarded.
    pub(crate) fn commit_layer(&self, staging: &Path, name: &str) -> io::Result<Arc<Layer>> {
        let mut state = self.state.lock();
        if let Some(layer) = state.layers.get(name).cloned() {
            drop(state);
            fs::remove_dir_all(staging)?;
            return Ok(layer);
        }
        fs::rename(staging, self.layer_path(name))?;
        state.unsynced.push(name.to_owned());
        self.add_layer(&mut state, name)
    }

    /// Records an image whose layers are unpacked, and points its name to it.
    pub(crate) fn store_image(&self, record: Record, name: &str, version: &str) -> io::Result<Arc<Image>> {
        let mut state = self.state.lock();
        let digest = record.digest;
        let image = match state.images.get(&digest) {
            Some(image) => Arc::clone(image),
            None => {
                let text = serde_json::to_vec(&record)?;
                let image = self.assemble(&state, record).ok_or(io::ErrorKind::NotFound)?;
                // Not synced: after a power failure the file may be empty, which readers treat as absent.
                write_atomically(&image.record_file, text)?;
                state.images.insert(digest, Arc::clone(&image));
                image
            }
        };
        let name_entry = NameEntry {
            image: digest,
            version: version.to_owned(),
        };
        if state.names.get(name) != Some(&name_entry) {
            if let Some(old) = state.names.insert(name.to_owned(), name_entry) {
                // Services still request the old image by its digest, even while the registry is down.
                let old_digest = old.version.parse::<Checksum>().unwrap_or(old.image);
                state.names.insert(format!("{name}@{old_digest}"), old);
            }
            self.write_names(&state)?;
        }
        Ok(image)
    }

    /// Syncs new layers to disk, so that they survive a power failure. Blocks.
    pub(crate) fn sync_layers(&self) {
        let unsynced = std::mem::take(&mut self.state.lock().unsynced);
        if unsynced.is_empty() {
            return;
        }
        let synced = File::open(&self.directory).and_then(|directory| Ok(rustix::fs::syncfs(directory)?));
        if let Err(error) = synced {
            tracing::warn!(%error, "failed to sync image layers to disk");
            return;
        }
        for name in unsynced.iter().filter(|name| self.layer_path(name).exists()) {
            let _ = File::create(self.layer_path(&format!("{name}{SYNCED_SUFFIX}")));
        }
    }

    /// Garbage-collects unused images, and then unreferenced layers. `should_keep` can keep an image; it receives the
    /// idle time and the image's names.
    pub(crate) fn sweep(&self, should_keep: &dyn Fn(Duration, &[&str]) -> bool) -> io::Result<u64> {
        let mut state = self.state.lock();
        let (mut retained, mut removed) = (HashMap::new(), 0);
        for (digest, image) in std::mem::take(&mut state.images) {
            let names = state.names.iter().filter(|(_, name_entry)| name_entry.image == digest);
            let names: Vec<&str> = names.map(|(name, _)| name.as_str()).collect();
            if Arc::strong_count(&image) > 1 {
                image.touch();
            } else if !should_keep(image.unused_for(), &names) && fs::remove_file(&image.record_file).is_ok() {
                removed += 1;
                continue;
            }
            retained.insert(digest, image);
        }
        state.images = retained;
        if removed > 0 {
            state.prune_names();
            self.write_names(&state)?;
        }
        let unused = state.layers.iter().filter(|(_, layer)| Arc::strong_count(layer) == 1);
        let unused: Vec<String> = unused.map(|(name, _)| name.clone()).collect();
        let mut to_delete = Vec::new();
        for name in unused {
            if let Some(layer) = state.layers.remove(&name) {
                state.name_counter += 1;
                let path = self.layer_path(&format!("{}{DELETING_SUFFIX}", state.name_counter));
                fs::rename(&layer.path, &path)?;
                let _ = fs::remove_file(self.directory.join("short").join(&layer.link_name));
                let _ = fs::remove_file(self.layer_path(&format!("{name}{SYNCED_SUFFIX}")));
                to_delete.push(path);
            }
        }
        drop(state);
        to_delete.iter().try_for_each(fs::remove_dir_all)?;
        Ok(removed)
    }

    /// Returns a path for a temporary file. Leftovers are removed at the next start.
    pub(crate) fn temporary_path(&self) -> PathBuf {
        let mut state = self.state.lock();
        state.name_counter += 1;
        self.directory
            .join("short")
            .join(format!(".file-{}", state.name_counter))
    }

    pub(crate) fn count(&self) -> (u64, u64) {
        let state = self.state.lock();
        (state.images.len() as u64, state.layers.len() as u64)
    }

    fn assemble(&self, state: &State, record: Record) -> Option<Arc<Image>> {
        let mut layers: Vec<Arc<Layer>> = Vec::new();
        // If a layer occurs twice, the upper occurrence hides the lower one.
        for name in record.layers.iter().rev() {
            let layer = state.layers.get(name)?;
            if !layers.iter().any(|other| other.name == layer.name) {
                layers.push(Arc::clone(layer));
            }
        }
        let hex = record.digest.hex();
        Some(Arc::new(Image {
            id: format!("{}{hex}", self.prefix),
            layers,
            link_directory: self.directory.join("short"),
            record_file: self.directory.join("images").join(format!("{hex}.json")),
            file_cache: Mutex::default(),
            has_mount_points: OnceLock::new(),
            record,
        }))
    }

    fn add_layer(&self, state: &mut State, name: &str) -> io::Result<Arc<Layer>> {
        state.name_counter += 1;
        let layer = Arc::new(Layer {
            name: name.to_owned(),
            path: self.layer_path(name),
            link_name: short_name(state.name_counter),
        });
        let target = Path::new("..").join("layers").join(name);
        symlink(target, self.directory.join("short").join(&layer.link_name))?;
        state.layers.insert(name.to_owned(), Arc::clone(&layer));
        Ok(layer)
    }

    fn layer_path(&self, name: &str) -> PathBuf {
        self.directory.join("layers").join(name)
    }

    fn write_names(&self, state: &State) -> io::Result<()> {
        write_atomically(&self.directory.join("names.json"), serde_json::to_vec(&state.names)?)
    }
}

impl State {
    fn prune_names(&mut self) {
        let images = &self.images;
        self.names
            .retain(|_, name_entry| images.contains_key(&name_entry.image));
    }
}

/// Returns the repository of `REPOSITORY:TAG[@DIGEST]`.
fn repository(name: &str) -> &str {
    let tagged = name.split('@').next().unwrap_or(name);
    tagged.rsplit_once(':').map_or(tagged, |(repository, _)| repository)
}

/// Encodes a number in base 36.
fn short_name(mut number: u64) -> String {
    const DIGITS: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";
    let mut name = String::new();
    loop {
        name.push(char::from(DIGITS[(number % 36) as usize]));
        number /= 36;
        if number == 0 {
            return name;
        }
    }
}
