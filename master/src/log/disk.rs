//! The file system interface of the write-ahead log. Tests implement it to simulate crashes.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _};
use std::os::unix::fs::{FileExt, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use proffer_files::modes;
use rustix::fs::{FallocateFlags, fallocate};

const CHUNK: usize = 16 << 10;

/// Space is low below a tenth of the disk, within these bounds.
const LOW_BYTES_MIN: u64 = 32 << 20;
const LOW_BYTES_MAX: u64 = 2 << 30;
/// Inodes are low below a tenth of all, up to this number.
const LOW_INODES_MAX: u64 = 20_000;

/// The free space on the disk of a master's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FreeSpace {
    /// The space available to unprivileged users.
    pub bytes: u64,
    /// True if space or inodes are about to run out.
    pub is_low: bool,
}

/// One directory of files.
pub trait Disk: Send {
    /// An open file.
    type File: Send;
    /// Lists the file names.
    ///
    /// # Errors
    /// Every method returns the file system's errors.
    fn list(&self) -> io::Result<Vec<String>>;
    /// Reads a file. Trailing zeros may be omitted.
    fn read(&self, name: &str) -> io::Result<Vec<u8>>;
    /// Creates a new file, and preallocates `reserve` bytes if possible.
    fn create(&self, name: &str, reserve: u64) -> io::Result<Self::File>;
    /// Opens an existing file for writing.
    fn open(&self, name: &str) -> io::Result<Self::File>;
    /// Writes at an offset.
    fn write_at(&self, file: &Self::File, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Truncates a file, or extends it with zeros.
    fn set_length(&self, file: &Self::File, length: u64) -> io::Result<()>;
    /// Makes a file's content durable.
    fn sync(&self, file: &Self::File) -> io::Result<()>;
    /// Makes file creations and removals durable.
    fn sync_directory(&self) -> io::Result<()>;
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Allocates the first `bytes` of a file, without changing its length. Truncation releases them.
    fn allocate(&self, _file: &Self::File, _bytes: u64) -> io::Result<()> {
        Ok(())
    }
    /// Returns the length up to which a file can be written even on a full disk.
    fn allocated(&self, _file: &Self::File) -> u64 {
        0
    }
    /// Returns the free space, if the file system reports it.
    fn free_space(&self) -> Option<FreeSpace> {
        None
    }
}

/// A [`Disk`] backed by a real directory.
#[derive(Debug)]
pub struct Directory {
    path: PathBuf,
}

impl Directory {
    /// Opens the directory, and creates it if it is missing.
    pub fn create(path: &Path) -> io::Result<Self> {
        if !path.is_dir() {
            modes::create_directory(path, modes::PRIVATE_DIRECTORY)?;
            if let Some(parent) = path.parent() {
                File::open(parent)?.sync_all()?;
            }
        }
        Ok(Self {
            path: path.to_path_buf(),
        })
    }
}

impl Disk for Directory {
    type File = File;

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&self.path)? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        Ok(names)
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let mut file = File::open(self.path.join(name))?;
        let mut content = Vec::new();
        let mut chunk = [0; CHUNK];
        let mut zeros = 0;
        loop {
            let length = file.read(&mut chunk)?;
            if length == 0 {
                return Ok(content);
            }
            // A new segment is mostly preallocated zeros, which should not be held in memory.
            if chunk[..length].iter().all(|byte| *byte == 0) {
                zeros += length;
            } else {
                content.resize(content.len() + zeros, 0);
                content.extend_from_slice(&chunk[..length]);
                zeros = 0;
            }
        }
    }

    fn create(&self, name: &str, reserve: u64) -> io::Result<File> {
        let file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(modes::PRIVATE_FILE)
            .open(self.path.join(name))?;
        // Preallocation makes syncs cheaper, but is optional.
        let _ = fallocate(&file, FallocateFlags::empty(), 0, reserve);
        Ok(file)
    }

    fn open(&self, name: &str) -> io::Result<File> {
        OpenOptions::new().write(true).open(self.path.join(name))
    }

    fn write_at(&self, file: &File, offset: u64, bytes: &[u8]) -> io::Result<()> {
        file.write_all_at(bytes, offset)
    }

    fn set_length(&self, file: &File, length: u64) -> io::Result<()> {
        file.set_len(length)
    }

    fn sync(&self, file: &File) -> io::Result<()> {
        file.sync_data()
    }

    fn sync_directory(&self) -> io::Result<()> {
        File::open(&self.path)?.sync_all()
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        std::fs::remove_file(self.path.join(name))
    }

    fn allocate(&self, file: &File, bytes: u64) -> io::Result<()> {
        // A failed `fallocate` would keep what it got, and leave the disk full.
        let missing = bytes.saturating_sub(self.allocated(file));
        if self.free_space().is_some_and(|free| free.bytes < missing) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(fallocate(file, FallocateFlags::KEEP_SIZE, 0, bytes)?)
    }

    fn allocated(&self, file: &File) -> u64 {
        file.metadata().map_or(0, |metadata| metadata.blocks() * 512)
    }

    fn free_space(&self) -> Option<FreeSpace> {
        let status = rustix::fs::statvfs(&self.path)
            .ok()
            .filter(|status| status.f_blocks > 0)?;
        let size = status.f_blocks.saturating_mul(status.f_frsize);
        let bytes = status.f_bavail.saturating_mul(status.f_frsize);
        let lacks_space = bytes < (size / 10).clamp(LOW_BYTES_MIN, LOW_BYTES_MAX);
        let lacks_inodes = status.f_favail < (status.f_files / 10).min(LOW_INODES_MAX);
        Some(FreeSpace {
            bytes,
            is_low: lacks_space || lacks_inodes,
        })
    }
}

/// Returns true if an operation failed for lack of space or inodes.
pub(super) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
