//! The volume catalog: a record of each persistent volume that was created in this work directory.
//!
//! It shows that a volume is missing, and not new. It also describes the volumes if the journal or the masters have lost
//! them. The tags are the on-disk format and never change their meaning.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use super::checked_file;
use super::checkpoint::record::Volume;

#[derive(Clone, PartialEq, prost::Message)]
struct Entries {
    #[prost(message, repeated, tag = "1")]
    entries: Vec<Entry>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Entry {
    #[prost(message, required, tag = "1")]
    pub(crate) volume: Volume,
    /// The data is in a disk image.
    #[prost(bool, tag = "2")]
    pub(crate) is_image: bool,
    #[prost(enumeration = "Content", tag = "3")]
    pub(crate) content: i32,
}

/// The last known content of a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
pub(crate) enum Content {
    /// It has had no files so far.
    Nothing = 0,
    /// It has files, so an empty directory is a loss.
    Files = 1,
    /// Its tasks have emptied it before, so an empty directory means nothing.
    Varying = 2,
    /// An import has begun and not finished.
    PartialImport = 3,
}

/// The identity of a volume's data: the parts of its path.
type Key = (String, String, i64, u64);

fn key(volume: &Volume) -> Key {
    let (role, id) = (volume.role.clone(), volume.id_on_disk().to_owned());
    (role, id, volume.admission, volume.created_version)
}

#[derive(Debug)]
pub(crate) struct Catalog {
    path: PathBuf,
    entries: BTreeMap<Key, Entry>,
    /// True if the file lacks a change.
    is_dirty: bool,
}

impl Catalog {
    pub(crate) fn open(path: PathBuf) -> io::Result<Self> {
        let Entries { entries } = checked_file::read(&path)?.unwrap_or_default();
        Ok(Self {
            entries: entries.into_iter().map(|entry| (key(&entry.volume), entry)).collect(),
            path,
            is_dirty: false,
        })
    }

    pub(crate) fn volumes(&self) -> impl Iterator<Item = &Volume> {
        self.entries.values().map(|entry| &entry.volume)
    }

    pub(crate) fn get(&self, volume: &Volume) -> Option<&Entry> {
        self.entries.get(&key(volume))
    }

    /// Adds or replaces an entry, in memory.
    pub(crate) fn put(&mut self, entry: Entry) {
        self.is_dirty |= self.get(&entry.volume) != Some(&entry);
        self.entries.insert(key(&entry.volume), entry);
    }

    /// Removes an entry, in memory.
    pub(crate) fn remove(&mut self, volume: &Volume) {
        self.is_dirty |= self.entries.remove(&key(volume)).is_some();
    }

    /// Makes all changes durable. After a failure, the next call tries again.
    pub(crate) fn sync(&mut self) -> io::Result<()> {
        if self.is_dirty {
            let entries = self.entries.values().cloned().collect();
            checked_file::write(&self.path, &Entries { entries })?;
            self.is_dirty = false;
        }
        Ok(())
    }
}
