//! The import of a tar archive into a volume.
//!
//! An import creates only what a task with an image could: files of any owner, but no device, setuid or setgid file, or
//! privileged attribute.

use std::ffi::OsStr;
use std::fs::{File, Permissions};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::{Component, Path, PathBuf};

use proffer_images::tar::{Entry, Kind, Reader, timestamps, with_entry_name};
use proffer_units::format_bytes;
use rustix::fs::{AtFlags, FileType, Gid, Mode, OFlags, Uid, XattrFlags};
use rustix::io::Errno;

use super::files::{self, proc_path, restorable_mode};
use super::walk::BLOCK_BYTES;
use crate::storage::disk::remove::remove;

/// The disk space that an entry without data is assumed to take.
const INODE_BYTES: u64 = 256;
const WRITE_BYTES: usize = 256 << 10;

/// An archive whose first header is valid.
pub(crate) struct Import<R> {
    archive: Reader<R>,
    first: Option<Entry>,
}

/// The summary of an import.
#[derive(Debug, Default, PartialEq, Eq, serde::Serialize)]
pub(crate) struct Imported {
    pub(crate) entries: u64,
    /// The number of files whose setuid or setgid bit was removed.
    pub(crate) setuid_removed: u64,
}

impl<R: Read> Import<R> {
    /// Reads the first header, so that input of another format is rejected before a volume is changed.
    pub(crate) fn open(input: R) -> io::Result<Self> {
        let mut archive = Reader::strict(input);
        let first = archive.next_entry()?;
        first
            .as_ref()
            .ok_or_else(|| io::Error::other("the archive has no entries"))?;
        Ok(Self { archive, first })
    }

    /// Replaces the contents of a volume. `bytes_max` is its size, if the file system does not enforce that. The caller
    /// syncs.
    pub(crate) fn replace(mut self, volume: &Path, bytes_max: Option<u64>) -> io::Result<Imported> {
        let mut extractor = Extractor {
            root: files::open_root(volume)?,
            root_entry: None,
            open_directories: Vec::new(),
            buffer: vec![0; WRITE_BYTES],
            bytes: 0,
            bytes_max: bytes_max.unwrap_or(u64::MAX),
            imported: Imported::default(),
        };
        let previous = extractor.root.metadata()?;
        // Keeps the host's users out, who could otherwise replace the files that root is about to change.
        set_owner(&extractor.root, (0, 0))?;
        set_mode(&extractor.root, 0o700)?;
        clear(volume)?;
        let mut next = self.first;
        while let Some(entry) = next {
            let extracted = extractor.extract(&entry, &mut self.archive);
            extracted.map_err(|error| with_entry_name(&entry.name, &error))?;
            next = self.archive.next_entry()?;
        }
        self.archive.finish()?;
        extractor.close_directories(Path::new(""))?;
        match &extractor.root_entry {
            Some(entry) => set_metadata(&extractor.root, entry)?,
            None => {
                use std::os::unix::fs::MetadataExt as _;
                set_owner(&extractor.root, (previous.uid().into(), previous.gid().into()))?;
                set_mode(&extractor.root, previous.mode())?;
            }
        }
        Ok(extractor.imported)
    }
}

fn clear(volume: &Path) -> io::Result<()> {
    for child in std::fs::read_dir(volume)? {
        let child = child?;
        match child.file_type()?.is_dir() {
            true => remove(&child.path())?,
            false => std::fs::remove_file(child.path())?,
        }
    }
    Ok(())
}

struct Extractor {
    root: File,
    root_entry: Option<Entry>,
    /// The directories that may get more entries, outermost first, with the mode and the time to set afterwards.
    open_directories: Vec<(PathBuf, u32, (i64, u32))>,
    buffer: Vec<u8>,
    /// An estimate of the disk space used.
    bytes: u64,
    bytes_max: u64,
    imported: Imported,
}

impl Extractor {
    fn extract(&mut self, entry: &Entry, content: &mut impl Read) -> io::Result<()> {
        let path = relative_path(&entry.name)?;
        self.imported.entries += 1;
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            self.root_entry = Some(entry.clone());
            let is_directory = (entry.kind == Kind::Directory).then_some(());
            return is_directory.ok_or_else(|| io::Error::other("the entry has no name"));
        };
        self.close_directories(parent)?;
        let parent = self.open_or_create(parent, entry)?;
        match entry.kind {
            Kind::Directory => {
                self.charge(BLOCK_BYTES)?;
                if !files::open(&self.root, &path).is_ok_and(|old| old.metadata().is_ok_and(|old| old.is_dir())) {
                    replacing(&parent, name, || rustix::fs::mkdirat(&parent, name, Mode::RWXU))?;
                }
                let directory = files::open(&self.root, &path)?;
                set_owner_and_attributes(&directory, entry)?;
                self.open_directories.push((path, entry.mode, entry.modified));
                Ok(())
            }
            Kind::File => {
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                let create = || rustix::fs::openat(&parent, name, flags, Mode::RUSR | Mode::WUSR);
                let file = File::from(replacing(&parent, name, create)?);
                self.write(&file, entry, content)?;
                self.imported.setuid_removed += u64::from(restorable_mode(entry.mode, false) != entry.mode);
                set_metadata(&file, entry)
            }
            Kind::Symlink => {
                self.charge(INODE_BYTES.max(entry.link.len() as u64))?;
                replacing(&parent, name, || rustix::fs::symlinkat(&entry.link[..], &parent, name))?;
                set_owner(&files::open(&self.root, &path)?, (entry.uid, entry.gid))?;
                let times = timestamps(entry.modified);
                Ok(rustix::fs::utimensat(&parent, name, &times, AtFlags::SYMLINK_NOFOLLOW)?)
            }
            Kind::HardLink => self.link(&relative_path(&entry.link)?, &path, &parent, name),
            Kind::Fifo => {
                self.charge(INODE_BYTES)?;
                let create = || rustix::fs::mknodat(&parent, name, FileType::Fifo, Mode::RUSR, 0);
                replacing(&parent, name, create)?;
                set_metadata(&files::open(&self.root, &path)?, entry)
            }
            Kind::CharacterDevice | Kind::BlockDevice => Err(io::Error::other("a volume cannot contain a device")),
            Kind::Other => Err(io::Error::other("the entry has an unknown type")),
        }
    }

    fn link(&mut self, target: &Path, path: &Path, parent: &File, name: &OsStr) -> io::Result<()> {
        self.charge(INODE_BYTES)?;
        let missing = || io::Error::other("the hard link's target is not an earlier file of the archive");
        let (directory, file) = target.parent().zip(target.file_name()).ok_or_else(missing)?;
        files::open(&self.root, target).map_err(|_| missing())?;
        // Tar stores a file that it was given twice as a link to itself.
        if target != path {
            let directory = files::open(&self.root, directory)?;
            replacing(parent, name, || {
                rustix::fs::linkat(&directory, file, parent, name, AtFlags::empty())
            })?;
        }
        Ok(())
    }

    /// Opens a directory. One that has no entry of its own gets the owner of the first entry below it.
    fn open_or_create(&mut self, path: &Path, below: &Entry) -> io::Result<File> {
        let mut missing = Vec::new();
        let mut ancestors = path.ancestors();
        let mut directory = loop {
            let ancestor = ancestors.next().ok_or(Errno::NOENT)?;
            match files::open(&self.root, ancestor) {
                Ok(found) if found.metadata()?.is_dir() => break found,
                Ok(_) | Err(Errno::LOOP | Errno::NOTDIR) => {
                    return Err(io::Error::other("a parent of the entry is a symlink or a file"));
                }
                Err(Errno::NOENT) => missing.extend(ancestor.file_name()),
                Err(errno) => return Err(errno.into()),
            }
        };
        for name in missing.into_iter().rev() {
            self.charge(BLOCK_BYTES)?;
            rustix::fs::mkdirat(&directory, name, Mode::RWXU)?;
            directory = files::open(&directory, Path::new(name))?;
            set_owner(&directory, (below.uid, below.gid))?;
            set_mode(&directory, 0o755)?;
        }
        Ok(directory)
    }

    /// Completes the directories that do not contain `current`.
    fn close_directories(&mut self, current: &Path) -> io::Result<()> {
        while let Some((path, mode, modified)) = self.open_directories.pop_if(|(path, ..)| !current.starts_with(path)) {
            let directory = files::open(&self.root, &path)?;
            set_mode(&directory, mode)?;
            set_time(&directory, modified)?;
        }
        Ok(())
    }

    fn write(&mut self, file: &File, entry: &Entry, content: &mut impl Read) -> io::Result<()> {
        let whole = [(0, entry.size)];
        let (size, segments) = match &entry.sparse {
            Some(sparse) => (sparse.size, &sparse.parts[..]),
            None => (entry.size, &whole[..]),
        };
        if segments.iter().map(|(_, length)| length).sum::<u64>() != entry.size {
            return Err(io::Error::other("the sparse map does not match the entry's size"));
        }
        self.charge(if entry.size == 0 { INODE_BYTES } else { 0 })?;
        for &(start, length) in segments {
            self.charge(length.div_ceil(BLOCK_BYTES).saturating_mul(BLOCK_BYTES))?;
            for offset in (start..start + length).step_by(WRITE_BYTES) {
                let chunk = &mut self.buffer[..(start + length - offset).min(WRITE_BYTES as u64) as usize];
                content.read_exact(chunk)?;
                file.write_all_at(chunk, offset)?;
            }
        }
        file.set_len(size)
    }

    fn charge(&mut self, bytes: u64) -> io::Result<()> {
        self.bytes = self.bytes.saturating_add(bytes);
        match self.bytes > self.bytes_max {
            true => Err(io::Error::new(
                io::ErrorKind::StorageFull,
                format!("the files take more than the volume's {}", format_bytes(self.bytes_max)),
            )),
            false => Ok(()),
        }
    }
}

/// Creates a file. As in tar, it replaces an earlier one of the same name, unless that is a directory.
fn replacing<T>(parent: &File, name: &OsStr, create: impl Fn() -> rustix::io::Result<T>) -> rustix::io::Result<T> {
    match create() {
        Err(Errno::EXIST) => rustix::fs::unlinkat(parent, name, AtFlags::empty()).and_then(|()| create()),
        created => created,
    }
}

/// Validates a path of the archive. It is empty for the root directory.
fn relative_path(name: &[u8]) -> io::Result<PathBuf> {
    let parts = Path::new(OsStr::from_bytes(name)).components();
    let parts = parts.filter(|part| *part != Component::CurDir).map(|part| match part {
        Component::Normal(part) => Ok(part),
        _ => Err(io::Error::other("the path is absolute or contains `..`")),
    });
    let path: PathBuf = parts.collect::<io::Result<_>>()?;
    // An export could not open a longer path.
    match path.as_os_str().len() < libc::PATH_MAX as usize {
        true => Ok(path),
        false => Err(Errno::NAMETOOLONG.into()),
    }
}

fn set_metadata(file: &File, entry: &Entry) -> io::Result<()> {
    set_owner_and_attributes(file, entry)?;
    set_mode(file, restorable_mode(entry.mode, entry.kind == Kind::Directory))?;
    set_time(file, entry.modified)
}

fn set_owner_and_attributes(file: &File, entry: &Entry) -> io::Result<()> {
    set_owner(file, (entry.uid, entry.gid))?;
    let path = proc_path(file);
    // A new file inherits ACLs from its directory.
    for (name, _) in files::attributes(file)? {
        rustix::fs::removexattr(&path, name)?;
    }
    for (name, value) in entry.attributes.iter().filter(|(name, _)| files::is_restorable(name)) {
        rustix::fs::setxattr(&path, attribute_name(name), value, XattrFlags::empty()).map_err(|errno| {
            let problem = format!("failed to set the attribute `{}`: {errno}", name.escape_ascii());
            io::Error::new(errno.kind(), problem)
        })?;
    }
    Ok(())
}

/// Reverses GNU tar's escapes.
fn attribute_name(mut key: &[u8]) -> Vec<u8> {
    let mut name = Vec::new();
    loop {
        let (byte, rest) = match key {
            [b'%', b'2', b'5', rest @ ..] => (b'%', rest),
            [b'%', b'3', b'D', rest @ ..] => (b'=', rest),
            [byte, rest @ ..] => (*byte, rest),
            [] => return name,
        };
        name.push(byte);
        key = rest;
    }
}

/// Sets the owner, unless the agent is not root.
fn set_owner(file: &File, (uid, gid): (u64, u64)) -> io::Result<()> {
    let checked = |id: u64| {
        let valid = u32::try_from(id).ok().filter(|id| *id != u32::MAX);
        valid.ok_or_else(|| io::Error::other(format!("{id} is not a valid user or group id")))
    };
    let (uid, gid) = (Uid::from_raw(checked(uid)?), Gid::from_raw(checked(gid)?));
    if rustix::process::geteuid().is_root() {
        rustix::fs::chownat(file, "", Some(uid), Some(gid), AtFlags::EMPTY_PATH)?;
    }
    Ok(())
}

fn set_mode(file: &File, mode: u32) -> io::Result<()> {
    std::fs::set_permissions(proc_path(file), Permissions::from_mode(mode & 0o7777))
}

fn set_time(file: &File, modified: (i64, u32)) -> io::Result<()> {
    let times = timestamps(modified);
    Ok(rustix::fs::utimensat(
        rustix::fs::CWD,
        proc_path(file),
        &times,
        AtFlags::empty(),
    )?)
}
