//! File identity by inode and creation time. It survives rotation by renaming, and is the same on every host.

use std::fs::{self, Metadata};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use proffer_files::platform::device_and_inode;

use crate::platform::may_have_inode;

/// Identifies a file within a directory. Each file is one split (unit of input) of a source, and the text form of its
/// id is the split's name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FileId {
    directory: PathBuf,
    /// The creation time in nanoseconds since the Unix epoch, or zero if the file system has none. It is needed because
    /// inode numbers are reused.
    created_ns: u64,
    inode: u64,
}

impl FileId {
    pub(super) fn new(path: &Path, metadata: &Metadata) -> FileId {
        let created = metadata
            .created()
            .ok()
            .and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        FileId {
            directory: path.parent().unwrap_or(path).to_owned(),
            created_ns: created
                .and_then(|created| u64::try_from(created.as_nanos()).ok())
                .unwrap_or(0),
            inode: device_and_inode(path, metadata).map_or(0, |(_, inode)| inode),
        }
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    /// The name of this file as a split. The inode comes last, because the last number in a split's name selects the
    /// worker that reads the split.
    pub(super) fn split_name(&self) -> String {
        format!("{}/:{}.{}", self.directory.display(), self.created_ns, self.inode)
    }

    pub(super) fn parse(split: &str) -> Option<FileId> {
        let (directory, numbers) = split.rsplit_once("/:")?;
        let (created_ns, inode) = numbers.split_once('.')?;
        Some(FileId {
            directory: directory.into(),
            created_ns: created_ns.parse().ok()?,
            inode: inode.parse().ok()?,
        })
    }

    /// Finds the current path of the file in its directory.
    pub(super) fn find(&self) -> Option<PathBuf> {
        let entries = fs::read_dir(&self.directory).ok()?.flatten();
        entries
            .filter(|entry| may_have_inode(entry, self.inode))
            .map(|entry| entry.path())
            .find(|path| fs::metadata(path).is_ok_and(|metadata| FileId::new(path, &metadata) == *self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renamed_file_keeps_its_identity() {
        let dir = tempfile::tempdir().unwrap();
        let (now, before) = (dir.path().join("a:/b.log"), dir.path().join("a:/b.log.1"));
        fs::create_dir(now.parent().unwrap()).unwrap();
        fs::write(&now, "").unwrap();
        let identity = FileId::new(&now, &fs::metadata(&now).unwrap());
        assert_eq!(FileId::parse(&identity.split_name()), Some(identity.clone()));
        fs::rename(&now, &before).unwrap();
        fs::write(&now, "").unwrap();
        assert_eq!(identity.find(), Some(before.clone()));
        fs::remove_file(&before).unwrap();
        assert_eq!(identity.find(), None);
    }
}
