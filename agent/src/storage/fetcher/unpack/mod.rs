//! Safe extraction of untrusted archives: no path traversal, no special files, and bounded size.
//!
//! Owners in archives are ignored: everything belongs to the task's user. Devices, FIFOs, absolute paths, `..`, and
//! links that escape the directory are errors. The setuid, setgid and sticky bits are dropped.

mod tar;
#[cfg(test)]
mod tests;
mod zip;

use std::fs::File;
use std::io::{self, BufReader, Read, Seek};
use std::path::{Component, Path, PathBuf};

use proffer_images::compression::Compression;

use super::artifact::Format;
use crate::storage::confined_path::ConfinedDirectory;

const ENTRIES_MAX: u64 = 1_000_000;

/// Extracts an archive and charges its contents to `budget`. The task must not be able to modify `file`.
pub(super) fn unpack(
    file: &mut File,
    format: Format,
    name: &Path,
    destination: &ConfinedDirectory,
    budget: &mut Budget<'_>,
) -> io::Result<()> {
    file.rewind()?;
    let input = BufReader::with_capacity(128 << 10, file);
    match format {
        Format::Zip => zip::unpack(input.into_inner(), destination, budget),
        Format::Tar => tar::unpack(input, destination, budget),
        Format::TarGz => tar::unpack(Compression::Gzip.read(input)?, destination, budget),
        Format::TarXz => tar::unpack(Compression::Xz.read(input)?, destination, budget),
        Format::TarZst => tar::unpack(Compression::Zstd.read(input)?, destination, budget),
        Format::Gz => {
            // Strips `.gz` like gunzip(1). An `output_file` without that suffix is used as it is.
            let has_gz_suffix = name.extension().is_some_and(|ending| ending.eq_ignore_ascii_case("gz"));
            let name = if has_gz_suffix {
                name.with_extension("")
            } else {
                name.to_owned()
            };
            let mut to = destination.create(&name)?;
            budget.copy(&mut Compression::Gzip.read(input)?, &mut to)?;
            destination.set_owner_and_mode(&to, 0o644)
        }
    }
}

/// The limits of one task's fetch: the bytes and archive entries that it may still write, and a check for cancellation.
pub(super) struct Budget<'a> {
    bytes_left: u64,
    entries_left: u64,
    /// Returns false once the fetch is cancelled.
    is_wanted: &'a dyn Fn() -> bool,
    /// Is called with the bytes that are charged.
    make_room: &'a dyn Fn(u64),
}

impl<'a> Budget<'a> {
    pub(super) fn new(bytes: u64, is_wanted: &'a dyn Fn() -> bool) -> Self {
        Budget {
            bytes_left: bytes,
            entries_left: ENTRIES_MAX,
            is_wanted,
            make_room: &|_| {},
        }
    }

    pub(super) fn with_room(self, make_room: &'a dyn Fn(u64)) -> Self {
        Budget { make_room, ..self }
    }

    /// Deducts written bytes that were checked against [`Self::remaining_bytes`].
    pub(super) fn deduct(&mut self, bytes: u64) {
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
    }

    pub(super) fn remaining_bytes(&self) -> u64 {
        self.bytes_left
    }

    fn charge_entry(&mut self) -> io::Result<()> {
        self.entries_left = self
            .entries_left
            .checked_sub(1)
            .ok_or_else(|| io::Error::other(format!("the archive has more than {ENTRIES_MAX} entries")))?;
        self.check_cancelled()
    }

    pub(super) fn charge_bytes(&mut self, bytes: u64) -> io::Result<()> {
        self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or_else(over_budget)?;
        (self.make_room)(bytes);
        self.check_cancelled()
    }

    fn check_cancelled(&self) -> io::Result<()> {
        if (self.is_wanted)() {
            Ok(())
        } else {
            Err(io::Error::other("the fetch was cancelled"))
        }
    }

    /// Copies until EOF, and charges the bytes.
    fn copy(&mut self, from: &mut impl Read, to: &mut impl io::Write) -> io::Result<u64> {
        let (mut buffer, mut total) = (vec![0; 64 << 10], 0);
        loop {
            let count = match from.read(&mut buffer) {
                Ok(0) => return Ok(total),
                Ok(count) => count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            self.charge_bytes(count as u64)?;
            to.write_all(&buffer[..count])?;
            total += count as u64;
        }
    }
}

pub(super) fn over_budget() -> io::Error {
    io::Error::other("the artifact is larger than the task's fetch limit, which its `disk` and --fetch-bytes-max set")
}

/// Validates an entry's path. It is empty for the root directory.
fn entry_path(name: &[u8]) -> io::Result<PathBuf> {
    use std::os::unix::ffi::OsStrExt;
    let mut path = PathBuf::new();
    for part in Path::new(std::ffi::OsStr::from_bytes(name)).components() {
        match part {
            Component::Normal(part) => path.push(part),
            Component::CurDir => {}
            _ => return Err(io::Error::other("the name is an absolute path or contains `..`")),
        }
    }
    if name.contains(&0) {
        return Err(io::Error::other("the name contains a NUL character"));
    }
    Ok(path)
}
