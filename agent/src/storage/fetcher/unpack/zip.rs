//! Extraction of zip archives: stored and deflated entries, and Zip64 (PKWARE's APPNOTE 6.3, sections 4.3 and 4.5.3).
//!
//! The central directory is streamed, so memory use does not depend on its size.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

use flate2::read::DeflateDecoder;
use flate2::{Crc, CrcReader};
use proffer_images::tar::with_entry_name;

use super::{Budget, entry_path};
use crate::storage::confined_path::ConfinedDirectory;

// Signatures: the end of central directory record, its Zip64 form and locator, and the central and local file headers.
const END: [u8; 4] = *b"PK\x05\x06";
const END_64: [u8; 4] = *b"PK\x06\x06";
const LOCATOR_64: [u8; 4] = *b"PK\x06\x07";
const CENTRAL: [u8; 4] = *b"PK\x01\x02";
const LOCAL: [u8; 4] = *b"PK\x03\x04";
/// The end record and the longest comment after it.
const END_BYTES_MAX: u64 = 22 + 0xffff;
const LINK_BYTES_MAX: u64 = 4096;

pub(super) fn unpack(file: &File, destination: &ConfinedDirectory, budget: &mut Budget<'_>) -> io::Result<()> {
    let length = file.metadata()?.len();
    let Directory { offset, count } = find_directory(file, length)?;
    let mut directory = BufReader::with_capacity(64 << 10, PositionalReader { file, position: offset });
    for _ in 0..count {
        budget.charge_entry()?;
        let entry = Entry::read(&mut directory)?;
        let unpacked = entry.unpack(file, destination, budget);
        unpacked.map_err(|error| with_entry_name(&entry.name, &error))?;
    }
    Ok(())
}

struct Directory {
    offset: u64,
    count: u64,
}

fn find_directory(file: &File, length: u64) -> io::Result<Directory> {
    let not_zip = || io::Error::other("the file is not a complete zip archive");
    let start = length.saturating_sub(END_BYTES_MAX);
    let mut tail = vec![0; usize::try_from(length - start).unwrap_or(0)];
    file.read_exact_at(&mut tail, start)?;
    let found = tail.windows(4).rposition(|window| *window == END).ok_or_else(not_zip)?;
    let end = tail.get(found..found + 22).ok_or_else(not_zip)?;
    let (count, offset) = (u64::from(u16_at(end, 10)), u64::from(u32_at(end, 16)));
    let position = start + found as u64;
    if count != 0xffff && offset != 0xffff_ffff {
        return Ok(Directory { offset, count });
    }
    let mut locator = [0; 20];
    file.read_exact_at(&mut locator, position.checked_sub(20).ok_or_else(not_zip)?)?;
    if locator[..4] != LOCATOR_64 {
        return Ok(Directory { offset, count });
    }
    let mut end = [0; 56];
    file.read_exact_at(&mut end, u64_at(&locator, 8))?;
    if end[..4] != END_64 {
        return Err(not_zip());
    }
    Ok(Directory {
        offset: u64_at(&end, 48),
        count: u64_at(&end, 32),
    })
}

#[derive(Debug)]
struct Entry {
    name: Vec<u8>,
    flags: u16,
    method: u16,
    crc: u32,
    packed_bytes: u64,
    bytes: u64,
    /// The Unix mode, if the archive was created on Unix.
    mode: Option<u32>,
    offset: u64,
}

impl Entry {
    fn read(directory: &mut impl Read) -> io::Result<Self> {
        let mut header = [0; 46];
        directory.read_exact(&mut header)?;
        if header[..4] != CENTRAL {
            return Err(io::Error::other("the zip archive has a corrupt central directory"));
        }
        let mut read = |length: u16| -> io::Result<Vec<u8>> {
            let mut bytes = vec![0; usize::from(length)];
            directory.read_exact(&mut bytes)?;
            Ok(bytes)
        };
        let (name, extra) = (read(u16_at(&header, 28))?, read(u16_at(&header, 30))?);
        read(u16_at(&header, 32))?;
        let is_unix = header[5] == 3;
        let mut entry = Entry {
            name,
            flags: u16_at(&header, 8),
            method: u16_at(&header, 10),
            crc: u32_at(&header, 16),
            packed_bytes: u32_at(&header, 20).into(),
            bytes: u32_at(&header, 24).into(),
            mode: is_unix.then(|| u32_at(&header, 38) >> 16),
            offset: u32_at(&header, 42).into(),
        };
        entry.apply_zip64(&extra);
        Ok(entry)
    }

    /// Applies the Zip64 extra field. It holds the uncompressed size, the compressed size and the offset, in this
    /// order, but only those that exceed 32 bits.
    fn apply_zip64(&mut self, mut extra: &[u8]) {
        while let (Some(header), Some(rest)) = (extra.get(..4), extra.get(4..)) {
            let length = usize::from(u16_at(header, 2)).min(rest.len());
            if u16_at(header, 0) == 1 {
                let mut values = rest[..length].chunks_exact(8).map(|bytes| u64_at(bytes, 0));
                for field in [&mut self.bytes, &mut self.packed_bytes, &mut self.offset] {
                    if *field == 0xffff_ffff {
                        *field = values.next().unwrap_or(*field);
                    }
                }
            }
            extra = &rest[length..];
        }
    }

    fn unpack(&self, file: &File, destination: &ConfinedDirectory, budget: &mut Budget<'_>) -> io::Result<()> {
        let path = entry_path(&self.name)?;
        if self.name.ends_with(b"/") {
            return destination.directory(&path);
        }
        if path.as_os_str().is_empty() {
            return Err(io::Error::other("the entry has no name"));
        }
        if self.flags & 1 != 0 {
            return Err(io::Error::other("the entry is encrypted, which is not supported"));
        }
        let content = self.content(file)?;
        match self.method {
            0 => self.write(content, &path, destination, budget),
            8 => self.write(DeflateDecoder::new(content), &path, destination, budget),
            other => Err(io::Error::other(format!(
                "the entry uses compression method {other}; only stored and deflated entries are supported"
            ))),
        }
    }

    fn content<'a>(&self, file: &'a File) -> io::Result<io::Take<PositionalReader<'a>>> {
        let mut header = [0; 30];
        file.read_exact_at(&mut header, self.offset)?;
        if header[..4] != LOCAL {
            return Err(io::Error::other(
                "the entry has no header at the offset that the central directory gives",
            ));
        }
        let skip = 30 + u64::from(u16_at(&header, 26)) + u64::from(u16_at(&header, 28));
        let position = self.offset.saturating_add(skip);
        Ok(PositionalReader { file, position }.take(self.packed_bytes))
    }

    fn write(
        &self,
        content: impl Read,
        path: &Path,
        destination: &ConfinedDirectory,
        budget: &mut Budget<'_>,
    ) -> io::Result<()> {
        const KIND: u32 = 0o170_000;
        let mode = self.mode.unwrap_or(0o644);
        let mut content = CrcReader::new(content.take(self.bytes.saturating_add(1)));
        match mode & KIND {
            0 | 0o100_000 => {
                let mut to = destination.replace(path)?;
                budget.copy(&mut content, &mut to)?;
                self.check(content.crc())?;
                destination.set_owner_and_mode(&to, mode | 0o600)
            }
            0o120_000 if self.bytes <= LINK_BYTES_MAX => {
                use std::os::unix::ffi::OsStrExt;
                let mut target = Vec::new();
                content.read_to_end(&mut target)?;
                self.check(content.crc())?;
                destination.symlink(path, Path::new(std::ffi::OsStr::from_bytes(&target)))
            }
            0o040_000 => destination.directory(path),
            _ => Err(io::Error::other(
                "the entry is a device or a pipe, which is not supported",
            )),
        }
    }

    fn check(&self, crc: &Crc) -> io::Result<()> {
        let is_intact = crc.sum() == self.crc && u64::from(crc.amount()) == self.bytes & 0xffff_ffff;
        is_intact
            .then_some(())
            .ok_or_else(|| io::Error::other("the entry is damaged: its CRC or size does not match"))
    }
}

/// A positional reader, which leaves the file's offset unchanged.
struct PositionalReader<'a> {
    file: &'a File,
    position: u64,
}

impl Read for PositionalReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(buffer, self.position)?;
        self.position = self.position.saturating_add(count as u64);
        Ok(count)
    }
}

fn u16_at(bytes: &[u8], position: usize) -> u16 {
    u16::from_le_bytes([bytes[position], bytes[position + 1]])
}

fn u32_at(bytes: &[u8], position: usize) -> u32 {
    u32::from(u16_at(bytes, position)) | u32::from(u16_at(bytes, position + 2)) << 16
}

fn u64_at(bytes: &[u8], position: usize) -> u64 {
    u64::from(u32_at(bytes, position)) | u64::from(u32_at(bytes, position + 4)) << 32
}
