//! Images and their layers on disk.
//!
//! ```text
//! <directory>/              0700
//!   boot                    the boot in which it was last opened
//!   layers/HEX/             a layer, under the SHA-256 of its archive
//!   layers/chain-HEX/       one that depends on those below it, under the ChainID of the image-spec
//!   layers/NAME.written     says that the layer is on the disk, and not only in memory
//!   layers/*.making         removed at start, as is *.going
//!   places/                 the lowest layer of every container, with the places where it mounts something
//!   short/N                 links to layers: the options of a mount have to fit a page
//!   images/HEX.json         an image, under the digest of its manifest; its time is that of its last use
//!   names.json              which image a name stood for
//! ```
//!
//! What somebody holds, an image or a layer, is never removed.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::checksum::Checksum;
use crate::config::Config;
use crate::layer::Ids;
use crate::layer_stack::LayerStack;
use crate::writable_layer::{self, create_mount_point_layer};

const STAGING_SUFFIX: &str = ".making";
const DELETING_SUFFIX: &str = ".going";
const SYNCED_SUFFIX: &str = ".written";
/// The short name of the layer of places.
const MOUNT_POINT_LAYER: &str = "_";
/// The longest file of an image that is read, such as its `/etc/passwd`.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// The images of one access.
#[derive(Debug)]
pub(crate) struct ImageCache {
    directory: PathBuf,
    /// What tells it from others in the ids of its images; empty for what everybody may use.
    prefix: String,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    layers: HashMap<String, Arc<Layer>>,
    images: HashMap<Checksum, Arc<Image>>,
    names: BTreeMap<String, NameEntry>,
    /// Layers that may not be on the disk yet.
    unsynced: Vec<String>,
    count: u64,
}

/// What a name stood for when it was last asked for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NameEntry {
    /// The manifest of this platform.
    pub(crate) image: Checksum,
    /// What the name itself led to: the digest of an index perhaps, or the version of a file.
    pub(crate) version: String,
}

/// The files of one layer.
#[derive(Debug)]
pub(crate) struct Layer {
    name: String,
    pub(crate) path: PathBuf,
    short: String,
}

/// What is kept of an image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) digest: Checksum,
    pub(crate) config: Config,
    /// The names of its layers, lowest first.
    pub(crate) layers: Vec<String>,
}

/// An image that can be used. Its files stay for as long as somebody has it.
#[derive(Debug)]
pub struct Image {
    id: String,
    record: Record,
    /// Uppermost first, each once.
    layers: Vec<Arc<Layer>>,
    short: PathBuf,
    note: PathBuf,
    /// The short files that were read. Each container asks for the same, and images do not change.
    read: Mutex<HashMap<PathBuf, Option<Arc<[u8]>>>>,
    has_places: OnceLock<bool>,
}

impl Layer {
    pub(crate) fn name(&self) -> &str {
        &self.name
    }
}

impl Image {
    pub(crate) fn record(&self) -> &Record {
        &self.record
    }

    /// Finds it again in the store, also after a restart.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// How it wants to be run.
    pub fn config(&self) -> &Config {
        &self.record.config
    }

    /// A directory, and the names in it of the layers, uppermost first.
    pub fn layers(&self) -> (&Path, impl Iterator<Item = &str>) {
        (&self.short, self.layers.iter().map(|layer| layer.short.as_str()))
    }

    /// The name of the layer that goes below them in a container.
    pub fn mount_point_layer(&self) -> &str {
        MOUNT_POINT_LAYER
    }

    /// Whether it has, with that layer, all places that every container needs, and its working directory.
    pub fn has_places(&self) -> bool {
        *self.has_places.get_or_init(|| {
            let mut stack = self.stack();
            stack.0.push(self.short.join(MOUNT_POINT_LAYER));
            writable_layer::has_places(&stack, &self.config().working_directory())
        })
    }

    /// Whether it has something at a path, whatever that is.
    ///
    /// # Errors
    /// The layers cannot be read.
    pub fn has(&self, path: &Path) -> io::Result<bool> {
        Ok(self.stack().find(path, true)?.is_some())
    }

    /// A short file.
    ///
    /// # Errors
    /// The layers cannot be read, or the file is none, or too long.
    pub fn read(&self, path: &Path) -> io::Result<Option<Arc<[u8]>>> {
        let known = || self.read.lock();
        if let Some(read) = known().get(path) {
            return Ok(read.clone());
        }
        let read = self.read_uncached(path)?.map(Arc::from);
        known().insert(path.to_owned(), read.clone());
        Ok(read)
    }

    fn read_uncached(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        let Some(seen) = self.stack().find(path, true)? else {
            return Ok(None);
        };
        if !seen.metadata.is_file() || seen.metadata.len() > FILE_BYTES_MAX {
            return Err(io::Error::other(format!(
                "{} is not a regular file, or is too large",
                path.display()
            )));
        }
        fs::read(seen.path).map(Some)
    }

    fn stack(&self) -> LayerStack {
        LayerStack(self.layers.iter().map(|layer| layer.path.clone()).collect())
    }

    /// The time of use is kept on disk, for the agent that comes after this one.
    fn touch(&self) {
        let touched = File::open(&self.note).and_then(|note| note.set_modified(SystemTime::now()));
        if let Err(error) = touched {
            tracing::debug!(%error, "failed to record the last use of an image");
        }
    }

    fn unused_for(&self) -> Duration {
        let used = fs::metadata(&self.note).and_then(|note| note.modified());
        used.ok().and_then(|used| used.elapsed().ok()).unwrap_or_default()
    }
}

impl ImageCache {
    /// Opens the directory, and keeps what is whole in it.
    pub(crate) fn open(directory: &Path, prefix: &str, boot_id: &str, ids: Option<Ids>) -> io::Result<Self> {
        let short = directory.join("short");
        match fs::remove_dir_all(&short) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        for part in ["layers", "images", "short"] {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(directory.join(part))?;
        }
        symlink("../places", short.join(MOUNT_POINT_LAYER))?;
        // An agent that may not give files away can run no image, but it can run.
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
        let is_same_boot = fs::read_to_string(&boot).is_ok_and(|known| known == boot_id);
        cache.find_layers(is_same_boot)?;
        cache.find_images()?;
        let names = fs::read(directory.join("names.json")).unwrap_or_default();
        let mut state = cache.state.lock();
        let names: BTreeMap<String, NameEntry> = serde_json::from_slice(&names).unwrap_or_default();
        state.names = names;
        state.prune_names();
        drop(state);
        fs::write(boot, boot_id)?;
        Ok(cache)
    }

    fn find_layers(&self, is_same_boot: bool) -> io::Result<()> {
        let mut names = HashSet::new();
        for entry in fs::read_dir(self.directory.join("layers"))? {
            names.extend(entry?.file_name().into_string());
        }
        let mut state = self.state.lock();
        for name in names.iter().filter(|name| !name.ends_with(SYNCED_SUFFIX)) {
            let path = self.layer_path(name);
            let is_written = names.contains(&format!("{name}{SYNCED_SUFFIX}"));
            if name.ends_with(STAGING_SUFFIX) || name.ends_with(DELETING_SUFFIX) || !(is_same_boot || is_written) {
                tracing::debug!(path = %path.display(), "removing an incomplete layer");
                fs::remove_dir_all(path)?;
                continue;
            }
            if !is_written {
                state.unsynced.push(name.clone());
            }
            self.add_layer(&mut state, name)?;
        }
        Ok(())
    }

    fn find_images(&self) -> io::Result<()> {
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

    /// The image and the version that a name last stood for.
    pub(crate) fn named(&self, name: &str) -> Option<(Arc<Image>, String)> {
        let state = self.state.lock();
        let named = state.names.get(name).or_else(|| {
            // Any name of the repository that stands for the digest will do.
            let (_, digest) = name.split_once('@')?;
            let mut names = state.names.iter();
            let found = names.find(|(other, named)| named.version == digest && repository(other) == repository(name));
            found.map(|(_, named)| named)
        })?;
        let image = Arc::clone(state.images.get(&named.image)?);
        let version = named.version.clone();
        drop(state);
        image.touch();
        Some((image, version))
    }

    pub(crate) fn image(&self, digest: &Checksum) -> Option<Arc<Image>> {
        self.state.lock().images.get(digest).cloned()
    }

    pub(crate) fn layer(&self, name: &str) -> Option<Arc<Layer>> {
        self.state.lock().layers.get(name).cloned()
    }

    /// An empty directory for a layer in the making.
    pub(crate) fn make(&self) -> io::Result<PathBuf> {
        let mut state = self.state.lock();
        state.count += 1;
        let path = self.layer_path(&format!("{}{STAGING_SUFFIX}", state.count));
        DirBuilder::new().mode(0o755).create(&path)?;
        Ok(path)
    }

    /// Gives a layer that was made its name. One of that name may have been made meanwhile.
    pub(crate) fn commit_layer(&self, made: &Path, name: &str) -> io::Result<Arc<Layer>> {
        let mut state = self.state.lock();
        if let Some(layer) = state.layers.get(name).cloned() {
            drop(state);
            fs::remove_dir_all(made)?;
            return Ok(layer);
        }
        fs::rename(made, self.layer_path(name))?;
        state.unsynced.push(name.to_owned());
        self.add_layer(&mut state, name)
    }

    /// Keeps an image whose layers are there, and what its name stands for now.
    pub(crate) fn keep(&self, record: Record, name: &str, version: &str) -> io::Result<Arc<Image>> {
        let mut state = self.state.lock();
        let digest = record.digest;
        let image = match state.images.get(&digest) {
            Some(image) => Arc::clone(image),
            None => {
                let text = serde_json::to_vec(&record)?;
                let image = self.assemble(&state, record).ok_or(io::ErrorKind::NotFound)?;
                replace_file(&image.note, &text)?;
                state.images.insert(digest, Arc::clone(&image));
                image
            }
        };
        let named = NameEntry {
            image: digest,
            version: version.to_owned(),
        };
        if state.names.get(name) != Some(&named) {
            if let Some(old) = state.names.insert(name.to_owned(), named)
                && old.version.parse::<Checksum>().is_ok()
            {
                // Services still ask for the old image by its digest, also while the registry is down.
                state.names.insert(format!("{name}@{}", old.version), old);
            }
            self.write_names(&state)?;
        }
        Ok(image)
    }

    /// Makes sure that what was added outlives a power cut. Takes as long as the disk does.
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

    /// Removes the images that nobody uses and that `is_wanted` does not keep, told for how long they have not been used and by which
    /// names they are known; then the layers that no image has.
    pub(crate) fn sweep(&self, is_wanted: &dyn Fn(Duration, &[&str]) -> bool) -> io::Result<u64> {
        let mut state = self.state.lock();
        let (mut kept, mut removed) = (HashMap::new(), 0);
        for (digest, image) in std::mem::take(&mut state.images) {
            let names = state.names.iter().filter(|(_, named)| named.image == digest);
            let names: Vec<&str> = names.map(|(name, _)| name.as_str()).collect();
            if Arc::strong_count(&image) > 1 {
                image.touch();
            } else if !is_wanted(image.unused_for(), &names) && fs::remove_file(&image.note).is_ok() {
                removed += 1;
                continue;
            }
            kept.insert(digest, image);
        }
        state.images = kept;
        if removed > 0 {
            state.prune_names();
            self.write_names(&state)?;
        }
        let unused = state.layers.iter().filter(|(_, layer)| Arc::strong_count(layer) == 1);
        let unused: Vec<String> = unused.map(|(name, _)| name.clone()).collect();
        let mut going = Vec::new();
        for name in unused {
            if let Some(layer) = state.layers.remove(&name) {
                state.count += 1;
                let path = self.layer_path(&format!("{}{DELETING_SUFFIX}", state.count));
                fs::rename(&layer.path, &path)?;
                let _ = fs::remove_file(self.directory.join("short").join(&layer.short));
                let _ = fs::remove_file(self.layer_path(&format!("{name}{SYNCED_SUFFIX}")));
                going.push(path);
            }
        }
        drop(state);
        going.iter().try_for_each(fs::remove_dir_all)?;
        Ok(removed)
    }

    pub(crate) fn prefix(&self) -> &str {
        &self.prefix
    }

    /// A name for a file that is removed at the next start, if it is still there.
    pub(crate) fn file(&self) -> PathBuf {
        let mut state = self.state.lock();
        state.count += 1;
        self.directory.join("short").join(format!(".file-{}", state.count))
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    pub(crate) fn count(&self) -> (u64, u64) {
        let state = self.state.lock();
        (state.images.len() as u64, state.layers.len() as u64)
    }

    fn assemble(&self, state: &State, record: Record) -> Option<Arc<Image>> {
        let mut layers: Vec<Arc<Layer>> = Vec::new();
        // Of one that is there twice the upper one hides the lower one.
        for name in record.layers.iter().rev() {
            let layer = state.layers.get(name)?;
            if !layers.iter().any(|other| other.name == layer.name) {
                layers.push(Arc::clone(layer));
            }
        }
        let digits = record.digest.digits();
        Some(Arc::new(Image {
            id: format!("{}{digits}", self.prefix),
            layers,
            short: self.directory.join("short"),
            note: self.directory.join("images").join(format!("{digits}.json")),
            read: Mutex::default(),
            has_places: OnceLock::new(),
            record,
        }))
    }

    fn add_layer(&self, state: &mut State, name: &str) -> io::Result<Arc<Layer>> {
        state.count += 1;
        let layer = Arc::new(Layer {
            name: name.to_owned(),
            path: self.layer_path(name),
            short: short_name(state.count),
        });
        let target = Path::new("..").join("layers").join(name);
        symlink(target, self.directory.join("short").join(&layer.short))?;
        state.layers.insert(name.to_owned(), Arc::clone(&layer));
        Ok(layer)
    }

    fn layer_path(&self, name: &str) -> PathBuf {
        self.directory.join("layers").join(name)
    }

    fn write_names(&self, state: &State) -> io::Result<()> {
        replace_file(&self.directory.join("names.json"), &serde_json::to_vec(&state.names)?)
    }
}

impl State {
    fn prune_names(&mut self) {
        let images = &self.images;
        self.names.retain(|_, named| images.contains_key(&named.image));
    }
}

/// The first part of `REPOSITORY:TAG[@DIGEST]`.
fn repository(name: &str) -> &str {
    let tagged = name.split('@').next().unwrap_or(name);
    tagged.rsplit_once(':').map_or(tagged, |(repository, _)| repository)
}

/// A number in as few letters as a path allows.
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

/// A file is there whole or not at all; after a power cut it may be empty, which counts as not at all.
fn replace_file(path: &Path, text: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("new");
    fs::write(&temporary, text)?;
    fs::rename(temporary, path)
}
