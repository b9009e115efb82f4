//! Layer unpacking: converts a tar archive into an overlayfs lower directory (image-spec, `layer.md`; Linux,
//! `overlayfs.rst`).
//!
//! Each layer has its own directory, so layers are unpacked in parallel. Steps that need the lower layers are deferred:
//! see [`PendingLayer`]. The archive is untrusted, and no path may escape the directory. A symbolic link in a path is
//! resolved as if the directory were the root, and the kernel never follows one.

mod directory;
mod pending;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use rustix::fs::{FileType, Timestamps};

use self::directory::LayerDirectory;
pub(crate) use self::pending::PendingLayer;
use crate::tar::{Entry, Kind, Reader, with_entry_name};

const WHITEOUT_PREFIX: &[u8] = b".wh.";
const OPAQUE_MARKER: &[u8] = b".wh..wh..opq";
/// The prefix of aufs metadata files, which are ignored.
const AUFS_PREFIX: &[u8] = b".wh..wh.";
const ENTRIES_MAX: u64 = 1_000_000;
const PATH_BYTES_MAX: usize = 4096;
/// The only device nodes that are unpacked: null, zero, full, random, urandom and tty.
const DEVICES: [(u32, u32); 6] = [(1, 3), (1, 5), (1, 7), (1, 8), (1, 9), (5, 0)];

/// The range of host ids to which the users and groups of images are mapped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct IdRange {
    /// The host id of the image's root user.
    pub first: u32,
    /// The size of the range.
    pub count: u32,
}

impl IdRange {
    /// Maps an id of an image to the host. Returns `None` if it is out of range.
    pub fn host(&self, id: u32) -> Option<u32> {
        (id < self.count).then(|| self.first + id)
    }
}

/// The limit on the unpacked size of one image, and the cancellation state of its pull. All threads that unpack layers
/// of the image share it.
#[derive(Debug, Default)]
pub(crate) struct PullBudget {
    pub(crate) bytes_max: u64,
    bytes_written: AtomicU64,
    /// The reason for the cancellation.
    cancel_reason: OnceLock<String>,
    /// The free disk space that the next attempt of the pull needs, in bytes. Set only if the current attempt failed
    /// for lack of space.
    requested_space: OnceLock<u64>,
}

impl PullBudget {
    pub(crate) fn new(bytes_max: u64) -> Self {
        PullBudget {
            bytes_max,
            ..PullBudget::default()
        }
    }

    pub(crate) fn cancel(&self) {
        self.cancel_with("the pull was cancelled".to_owned());
    }

    /// Cancels the unpacking of all layers. Only the first cause is kept, so every layer reports the same error.
    fn cancel_with(&self, cause: String) {
        self.cancel_reason.get_or_init(|| cause);
    }

    /// Cancels the unpacking of all layers if the error is a full disk. The image's full size is unknown, so the next
    /// attempt asks for twice the bytes written so far.
    pub(crate) fn cancel_if_disk_is_full(&self, error: &io::Error) {
        if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) {
            self.request_space(self.bytes_written.load(Relaxed).saturating_mul(2));
            self.cancel_with(error.to_string());
        }
    }

    pub(crate) fn request_space(&self, bytes: u64) {
        self.requested_space.get_or_init(|| bytes);
    }

    pub(crate) fn requested_space(&self) -> Option<u64> {
        self.requested_space.get().copied()
    }

    pub(crate) fn cause(&self) -> Option<&str> {
        self.cancel_reason.get().map(String::as_str)
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        self.cause().is_some()
    }

    pub(crate) fn charge(&self, bytes: u64) -> io::Result<()> {
        if self.bytes_written.fetch_add(bytes, Relaxed).saturating_add(bytes) > self.bytes_max {
            let mib = self.bytes_max >> 20;
            self.cancel_with(format!(
                "the unpacked image is larger than {mib} MiB (--image-bytes-max)"
            ));
        }
        self.cause().map_or(Ok(()), |cause| Err(io::Error::other(cause)))
    }
}

/// Unpacks an archive into an empty directory. With a `prefix`, only the entries below it are unpacked.
pub(crate) fn unpack(
    input: impl Read,
    directory: &Path,
    prefix: Option<&Path>,
    ids: Option<IdRange>,
    budget: &PullBudget,
) -> io::Result<PendingLayer> {
    let mut unpacker = Unpacker {
        directory: LayerDirectory::open(directory, ids)?,
        budget,
        buffer: vec![0; 128 << 10],
        whiteouts: BTreeSet::new(),
        opaque: BTreeSet::new(),
        links: Vec::new(),
        times: BTreeMap::new(),
    };
    let mut archive = Reader::with_optional_padding(input);
    let mut entries = 0;
    while let Some(entry) = archive.next_entry()? {
        entries += 1;
        if entries > ENTRIES_MAX {
            return Err(io::Error::other(format!("the layer has more than {ENTRIES_MAX} files")));
        }
        budget.charge(0)?;
        let unpacked = normalize_path(&entry.name).and_then(|path| match prefix {
            None => unpacker.entry(&entry, path, &mut archive, None),
            Some(prefix) => match path.strip_prefix(prefix) {
                Ok(inner) => unpacker.entry(&entry, inner.to_owned(), &mut archive, Some(prefix)),
                Err(_) => Ok(()),
            },
        });
        unpacked.map_err(|error| with_entry_name(&entry.name, &error))?;
    }
    archive.finish()?;
    unpacker.finish()
}

struct Unpacker<'a> {
    directory: LayerDirectory,
    budget: &'a PullBudget,
    buffer: Vec<u8>,
    /// Paths to hide in the lower layers.
    whiteouts: BTreeSet<PathBuf>,
    /// Directories that hide the contents of the lower layers.
    opaque: BTreeSet<PathBuf>,
    /// Hard links whose targets are not in this layer so far.
    links: Vec<(PathBuf, PathBuf)>,
    /// Directory timestamps, which are set last.
    times: BTreeMap<PathBuf, Timestamps>,
}

impl Unpacker<'_> {
    fn entry(
        &mut self,
        entry: &Entry,
        path: PathBuf,
        content: &mut impl Read,
        prefix: Option<&Path>,
    ) -> io::Result<()> {
        let times = crate::tar::timestamps(entry.modified);
        let path = self.directory.resolve_parent(path)?;
        let Some(name) = path.file_name().map(OsStr::as_bytes) else {
            // The layer's root.
            return match entry.kind {
                Kind::Directory => self.directory.set_root_metadata(entry).map(|()| {
                    self.times.insert(path, times);
                }),
                _ => Err(io::Error::other("the archive entry has an empty file name")),
            };
        };
        if name.starts_with(WHITEOUT_PREFIX) {
            return self.whiteout(&path, name);
        }
        let directory = &mut self.directory;
        match entry.kind {
            Kind::Directory => {
                directory.create_directory(&path, entry)?;
                self.times.insert(path, times);
                Ok(())
            }
            Kind::File => {
                let mut file = directory.create_file(&path)?;
                let written = match &entry.sparse {
                    None => copy(content, &mut file, u64::MAX, &mut self.buffer, self.budget),
                    Some(sparse) => {
                        for (offset, length) in &sparse.parts {
                            file.seek(SeekFrom::Start(*offset))?;
                            copy(content, &mut file, *length, &mut self.buffer, self.budget)?;
                        }
                        file.set_len(sparse.size)
                    }
                };
                written?;
                directory.set_metadata(&file, entry)?;
                Ok(rustix::fs::futimens(&file, &times)?)
            }
            Kind::Symlink => directory.create_symlink(&path, entry, &times),
            Kind::HardLink => {
                let target = normalize_path(&entry.link)?;
                let target = match prefix.map(|prefix| target.strip_prefix(prefix)) {
                    Some(inner) => inner
                        .map_err(|_| io::Error::other("hard link target is outside the image"))?
                        .to_owned(),
                    None => target,
                };
                let target = directory.resolve_parent(target)?;
                if !directory.create_hard_link(&path, &target)? {
                    self.links.push((path, target));
                }
                Ok(())
            }
            Kind::Fifo => directory.create_node(&path, FileType::Fifo, entry),
            Kind::CharacterDevice if DEVICES.contains(&entry.device) => {
                directory.create_node(&path, FileType::CharacterDevice, entry)
            }
            Kind::CharacterDevice | Kind::BlockDevice | Kind::Other => {
                tracing::debug!(path = %path.display(), "skipping a device node in an image layer");
                Ok(())
            }
        }
    }

    fn whiteout(&mut self, path: &Path, name: &[u8]) -> io::Result<()> {
        let parent = path.parent().unwrap_or(Path::new(""));
        if name == OPAQUE_MARKER {
            self.opaque.insert(parent.to_owned());
        } else if !name.starts_with(AUFS_PREFIX) {
            let hidden = &name[WHITEOUT_PREFIX.len()..];
            if matches!(hidden, b"" | b"." | b"..") {
                return Err(io::Error::other("the whiteout entry does not name a file"));
            }
            self.whiteouts.insert(parent.join(OsStr::from_bytes(hidden)));
        }
        Ok(())
    }

    /// Applies whiteouts last. They affect only lower layers, whatever the order of the entries.
    fn finish(mut self) -> io::Result<PendingLayer> {
        for path in &self.whiteouts {
            if self.directory.create_whiteout(path)? {
                self.opaque.insert(path.clone());
            }
        }
        for path in &self.opaque {
            self.directory.set_opaque(path)?;
        }
        // A target may follow its link in the archive.
        let mut missing = Vec::new();
        for (path, target) in self.links {
            if !self.directory.create_hard_link(&path, &target)? {
                missing.push((path, target));
            }
        }
        Ok(PendingLayer {
            directory: self.directory,
            links: missing,
            times: self.times,
        })
    }
}

/// Copies up to `limit` bytes. `u64::MAX` copies to the end.
fn copy(
    from: &mut impl Read,
    to: &mut impl Write,
    mut limit: u64,
    buffer: &mut [u8],
    budget: &PullBudget,
) -> io::Result<()> {
    while limit > 0 {
        let chunk_size = usize::try_from(limit).unwrap_or(usize::MAX).min(buffer.len());
        let count = match from.read(&mut buffer[..chunk_size]) {
            Ok(0) if limit == u64::MAX => return Ok(()),
            Ok(0) => return Err(crate::tar::truncated()),
            Ok(count) => count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(error),
        };
        budget.charge(count as u64)?;
        to.write_all(&buffer[..count])?;
        if limit != u64::MAX {
            limit -= count as u64;
        }
    }
    Ok(())
}

/// Returns a relative path without `.` and `..`.
fn normalize_path(name: &[u8]) -> io::Result<PathBuf> {
    if name.contains(&0) || name.len() > PATH_BYTES_MAX {
        return Err(io::Error::other(format!(
            "the path contains NUL or is longer than {PATH_BYTES_MAX} bytes"
        )));
    }
    let mut path = PathBuf::new();
    for part in Path::new(OsStr::from_bytes(name)).components() {
        match part {
            Component::Normal(part) => path.push(part),
            Component::CurDir | Component::RootDir => {}
            Component::ParentDir if path.pop() => {}
            _ => return Err(io::Error::other("the path escapes the image with `..`")),
        }
    }
    Ok(path)
}
