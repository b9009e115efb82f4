//! The traversal of a volume, in an order that depends only on the names of its files.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::ffi::OsString;
use std::fs::{File, Metadata};
use std::io;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use proffer_images::tar::with_entry_name;
use rustix::fs::SeekFrom;
use rustix::io::Errno;

use super::files::{self, Attribute};

/// The alignment of the data segments of a file.
pub(super) const BLOCK_BYTES: u64 = 4096;
/// The last segment of a file with more holes includes the remaining ones. The tar reader accepts a million.
const SEGMENTS_MAX: usize = 999_999;
const READ_BYTES: u64 = 64 * BLOCK_BYTES;

pub(super) struct Node {
    /// Empty for the root directory.
    pub(super) path: PathBuf,
    pub(super) metadata: Metadata,
    pub(super) attributes: Vec<Attribute>,
    pub(super) content: Content,
}

pub(super) enum Content {
    Directory,
    File(FileData),
    Symlink(Vec<u8>),
    /// A further name of the file at an earlier path.
    HardLink(PathBuf),
    Fifo,
}

/// The data of a regular file.
pub(super) struct FileData {
    file: File,
    /// The ranges that are not holes.
    pub(super) segments: Vec<Range<u64>>,
}

/// Visits each directory before its contents. Skips sockets and devices.
pub(super) fn walk(volume: &Path, mut visit: impl FnMut(&Node) -> io::Result<()>) -> io::Result<()> {
    let mut walk = Walk {
        root: files::open_root(volume)?,
        pending: vec![PathBuf::new()],
        linked: HashMap::new(),
    };
    while let Some(path) = walk.pending.pop() {
        let visited = walk
            .read(&path)
            .and_then(|node| node.as_ref().map_or(Ok(()), &mut visit));
        visited.map_err(|error| with_entry_name(path.as_os_str().as_bytes(), &error))?;
    }
    Ok(())
}

/// Returns true if a volume holds no data.
pub(crate) fn is_empty(volume: &Path) -> io::Result<bool> {
    Ok(children(&files::open_root(volume)?, Path::new(""))?.is_empty())
}

struct Walk {
    root: File,
    /// The paths to visit, last first.
    pending: Vec<PathBuf>,
    /// The first path of each file with several names, by device and inode.
    linked: HashMap<(u64, u64), PathBuf>,
}

impl Walk {
    fn read(&mut self, path: &Path) -> io::Result<Option<Node>> {
        let handle = files::open(&self.root, path)?;
        let metadata = handle.metadata()?;
        let kind = metadata.file_type();
        let content = if kind.is_dir() {
            let children = children(&handle, path)?;
            self.pending.extend(children.iter().rev().map(|name| path.join(name)));
            Content::Directory
        } else if !(kind.is_file() || kind.is_symlink() || kind.is_fifo()) {
            return Ok(None);
        } else if let Some(first) = self.earlier_path(path, &metadata) {
            Content::HardLink(first)
        } else if kind.is_symlink() {
            Content::Symlink(rustix::fs::readlinkat(&handle, "", Vec::new())?.into_bytes())
        } else if kind.is_fifo() {
            Content::Fifo
        } else {
            Content::File(FileData::open(&handle, metadata.len())?)
        };
        let attributes = match content {
            Content::Symlink(_) | Content::HardLink(_) => Vec::new(),
            _ => files::attributes(&handle)?,
        };
        Ok(Some(Node {
            path: path.to_owned(),
            metadata,
            attributes,
            content,
        }))
    }

    fn earlier_path(&mut self, path: &Path, metadata: &Metadata) -> Option<PathBuf> {
        if metadata.nlink() > 1 {
            match self.linked.entry((metadata.dev(), metadata.ino())) {
                Entry::Occupied(first) => return Some(first.get().clone()),
                Entry::Vacant(first) => drop(first.insert(path.to_owned())),
            }
        }
        None
    }
}

/// Returns the sorted names in a directory, without the empty `lost+found` that a file system check leaves.
fn children(directory: &File, path: &Path) -> io::Result<Vec<OsString>> {
    let mut names = Vec::new();
    for entry in std::fs::read_dir(files::proc_path(directory))? {
        let entry = entry?;
        let is_lost_and_found = path.as_os_str().is_empty()
            && entry.file_name() == "lost+found"
            && entry.file_type()?.is_dir()
            && std::fs::read_dir(entry.path())?.next().is_none();
        if !is_lost_and_found {
            names.push(entry.file_name());
        }
    }
    names.sort();
    Ok(names)
}

impl FileData {
    fn open(handle: &File, size: u64) -> io::Result<Self> {
        let file = File::open(files::proc_path(handle))?;
        let (mut segments, mut offset) = (Vec::new(), 0);
        while offset < size {
            let data = match rustix::fs::seek(&file, SeekFrom::Data(offset)) {
                Err(Errno::NXIO) => break,
                data => data?,
            };
            let hole = match segments.len() + 1 {
                SEGMENTS_MAX => size,
                _ => rustix::fs::seek(&file, SeekFrom::Hole(data))?,
            };
            offset = hole.next_multiple_of(BLOCK_BYTES).min(size);
            segments.push((data - data % BLOCK_BYTES).min(offset)..offset);
        }
        Ok(Self { file, segments })
    }

    /// Returns the size without holes.
    pub(super) fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.end - segment.start).sum()
    }

    /// Calls `consume` with the offset and the bytes of each chunk of data. Offsets are multiples of [`BLOCK_BYTES`].
    pub(super) fn read(&self, mut consume: impl FnMut(u64, &[u8]) -> io::Result<()>) -> io::Result<()> {
        let mut buffer = vec![0; self.bytes().min(READ_BYTES) as usize];
        for segment in &self.segments {
            for offset in segment.clone().step_by(READ_BYTES as usize) {
                let chunk = &mut buffer[..(segment.end - offset).min(READ_BYTES) as usize];
                self.file.read_exact_at(chunk, offset)?;
                consume(offset, chunk)?;
            }
        }
        Ok(())
    }
}
