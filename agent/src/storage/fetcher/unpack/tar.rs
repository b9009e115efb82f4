//! Extraction of tar archives.

use std::ffi::OsStr;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use proffer_images::tar::{Entry, Kind, Reader, with_entry_name};

use super::{Budget, entry_path};
use crate::storage::confined_path::ConfinedDirectory;

pub(super) fn unpack(input: impl Read, destination: &ConfinedDirectory, budget: &mut Budget<'_>) -> io::Result<()> {
    let mut archive = Reader::new(input);
    let mut is_empty = true;
    while let Some(entry) = archive.next_entry()? {
        is_empty = false;
        budget.charge_entry()?;
        extract_entry(&entry, &mut archive, destination, budget)
            .map_err(|error| with_entry_name(&entry.name, &error))?;
    }
    if is_empty {
        return Err(io::Error::other("the file has no entries: is it a tar archive?"));
    }
    archive.finish()
}

fn extract_entry(
    entry: &Entry,
    content: &mut impl Read,
    destination: &ConfinedDirectory,
    budget: &mut Budget<'_>,
) -> io::Result<()> {
    let path = entry_path(&entry.name)?;
    if entry.kind == Kind::Directory {
        return destination.directory(&path);
    }
    if path.as_os_str().is_empty() {
        return Err(io::Error::other("the entry has no name"));
    }
    if matches!(entry.kind, Kind::Symlink | Kind::HardLink) && entry.link.is_empty() {
        return Err(io::Error::other("the entry is a link with an empty target"));
    }
    match entry.kind {
        Kind::File if entry.sparse.is_some() => {
            Err(io::Error::other("the entry is a sparse file, which is not supported"))
        }
        Kind::File => {
            let mut file = destination.replace(&path)?;
            budget.copy(content, &mut file)?;
            destination.set_owner_and_mode(&file, entry.mode | 0o600)
        }
        Kind::Symlink => destination.symlink(&path, Path::new(OsStr::from_bytes(&entry.link))),
        Kind::HardLink => destination.hard_link(&path, &entry_path(&entry.link)?),
        Kind::CharacterDevice | Kind::BlockDevice | Kind::Fifo => Err(io::Error::other(
            "the entry is a device or a pipe, which is not supported",
        )),
        Kind::Directory | Kind::Other => Err(io::Error::other("the entry has an unknown type")),
    }
}
