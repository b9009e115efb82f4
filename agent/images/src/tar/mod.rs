//! A tar reader for the V7 and ustar formats, with the GNU and POSIX extensions for long names, large and sparse files,
//! and attributes.
//!
//! The `tar` crate parses the header fields. This module does the rest, because the crate does not limit the size of
//! extensions, reads names of any length into memory, and rejects a newline in an attribute. Where tar implementations
//! differ, this module follows Go's `archive/tar`, with which images are built and tested.

mod sparse;

use std::io::{self, Read};

use ::tar::{EntryType, Header};
use rustix::fs::{Timespec, Timestamps};

pub use self::sparse::Sparse;

const BLOCK_BYTES: u64 = 512;
/// The size limit of a long name, and of all pax headers of one entry together.
pub const EXTENSION_BYTES_MAX: u64 = 1 << 20;
/// The limit on data after the end marker, where tar pads its last record.
const TRAILER_BYTES_MAX: u64 = 16 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    File,
    Directory,
    /// A symbolic link to [`Entry::link`].
    Symlink,
    /// A hard link to [`Entry::link`].
    HardLink,
    CharacterDevice,
    BlockDevice,
    Fifo,
    /// An unsupported type.
    Other,
}

/// The header of an entry.
#[derive(Debug, Clone)]
pub struct Entry {
    /// The path as stored in the archive.
    pub name: Vec<u8>,
    /// The target of a link.
    pub link: Vec<u8>,
    pub kind: Kind,
    /// Permissions, with setuid, setgid and sticky.
    pub mode: u32,
    pub uid: u64,
    pub gid: u64,
    /// The modification time, in seconds and nanoseconds since the Unix epoch.
    pub modified: (i64, u32),
    /// The size of the content in bytes.
    pub size: u64,
    /// The major and the minor number of a device.
    pub device: (u32, u32),
    pub attributes: Vec<(Vec<u8>, Vec<u8>)>,
    pub sparse: Option<Sparse>,
}

/// The values from extended headers, which apply to the next entry.
#[derive(Default)]
struct Extensions {
    path: Option<Vec<u8>>,
    link: Option<Vec<u8>>,
    size: Option<u64>,
    uid: Option<u64>,
    gid: Option<u64>,
    modified: Option<(i64, u32)>,
    attributes: Vec<(Vec<u8>, Vec<u8>)>,
    sparse: sparse::PaxFields,
    /// The size of the pax headers so far. Their attributes and sparse segments accumulate.
    pax_bytes: u64,
}

/// A sequential tar reader. As a [`Read`] it yields the content of the current entry.
#[derive(Debug)]
pub struct Reader<R> {
    input: R,
    /// The unread bytes of the current entry.
    remaining: u64,
    /// The padding after the current entry.
    padding: u64,
    /// The input may end within the padding.
    is_padding_optional: bool,
    /// The input must have an end marker, and only zeros after it.
    is_strict: bool,
    is_finished: bool,
}

impl<R: Read> Reader<R> {
    pub fn new(input: R) -> Self {
        Reader {
            input,
            remaining: 0,
            padding: 0,
            is_padding_optional: false,
            is_strict: false,
            is_finished: false,
        }
    }

    /// Creates a reader that detects an archive that is truncated between two entries, or has a zeroed header.
    pub fn strict(input: R) -> Self {
        Reader {
            is_strict: true,
            ..Reader::new(input)
        }
    }

    /// Creates a reader that also accepts an archive that ends right after the content of its last file, as `umoci
    /// insert` writes it. Such an archive looks truncated, so the caller must verify its digest.
    pub(crate) fn with_optional_padding(input: R) -> Self {
        Reader {
            is_padding_optional: true,
            ..Reader::new(input)
        }
    }

    /// Returns the next entry, or `None` at the end. Skips the unread content of the previous entry.
    pub fn next_entry(&mut self) -> io::Result<Option<Entry>> {
        let mut extensions = Extensions::default();
        while let Some(header) = self.next_header()? {
            let size = header.entry_size()?;
            self.start_entry(size);
            match header.entry_type() {
                EntryType::GNULongName => extensions.path = Some(self.long_name()?),
                EntryType::GNULongLink => extensions.link = Some(self.long_name()?),
                EntryType::XHeader => extensions.read(&self.extension()?)?,
                EntryType::XGlobalHeader => {}
                _ => return self.entry(&header, extensions).map(Some),
            }
        }
        Ok(None)
    }

    /// Reads the input to its end, because decompressors verify their checksums only there.
    pub fn finish(mut self) -> io::Result<()> {
        let mut trailer = Vec::new();
        (&mut self.input).take(TRAILER_BYTES_MAX).read_to_end(&mut trailer)?;
        match trailer.len() as u64 {
            // The second block of the end marker.
            ..BLOCK_BYTES if self.is_strict => Err(truncated()),
            _ if self.is_strict && trailer.iter().any(|byte| *byte != 0) => Err(io::Error::other(
                "the tar archive is damaged: it has data after its end marker",
            )),
            TRAILER_BYTES_MAX => Err(io::Error::other(
                "the tar archive has too much data after its end marker",
            )),
            _ => Ok(()),
        }
    }

    fn start_entry(&mut self, size: u64) {
        (self.remaining, self.padding) = (size, (BLOCK_BYTES - size % BLOCK_BYTES) % BLOCK_BYTES);
    }

    fn next_header(&mut self) -> io::Result<Option<Header>> {
        let (remaining, padding) = (std::mem::take(&mut self.remaining), std::mem::take(&mut self.padding));
        let rest = remaining.saturating_add(padding);
        let required = if self.is_padding_optional { remaining } else { rest };
        if io::copy(&mut (&mut self.input).take(rest), &mut io::sink())? < required {
            return Err(truncated());
        }
        if self.is_finished {
            return Ok(None);
        }
        let mut header = Header::new_old();
        let mut bytes = Vec::with_capacity(BLOCK_BYTES as usize);
        (&mut self.input).take(BLOCK_BYTES).read_to_end(&mut bytes)?;
        // Like tar, accept an archive without the two zero blocks at the end.
        if bytes.iter().all(|byte| *byte == 0) {
            self.is_finished = true;
            return Ok(None);
        }
        if bytes.len() as u64 != BLOCK_BYTES {
            return Err(truncated());
        }
        header.as_mut_bytes().copy_from_slice(&bytes);
        // The checksum field counts as spaces. Some writers sum signed bytes.
        bytes[148..156].fill(b' ');
        let unsigned: i64 = bytes.iter().map(|byte| i64::from(*byte)).sum();
        let signed: i64 = bytes.iter().map(|byte| i64::from(*byte as i8)).sum();
        if !header.cksum().is_ok_and(|sum| [unsigned, signed].contains(&sum.into())) {
            return Err(io::Error::other("the tar archive is damaged, or has another format"));
        }
        Ok(Some(header))
    }

    fn entry(&mut self, header: &Header, extensions: Extensions) -> io::Result<Entry> {
        let kind = header.entry_type();
        if let Some(size) = extensions.size {
            self.start_entry(size);
        }
        let name = extensions.path.unwrap_or_else(|| header.path_bytes().into_owned());
        let kind = match kind {
            // Old archives store a directory as a file whose name ends in a slash.
            EntryType::Regular | EntryType::Continuous if name.ends_with(b"/") => Kind::Directory,
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => Kind::File,
            EntryType::Directory => Kind::Directory,
            EntryType::Symlink => Kind::Symlink,
            EntryType::Link => Kind::HardLink,
            EntryType::Char => Kind::CharacterDevice,
            EntryType::Block => Kind::BlockDevice,
            EntryType::Fifo => Kind::Fifo,
            _ => Kind::Other,
        };
        // These have no content, whatever size the header gives.
        if !matches!(kind, Kind::File | Kind::Other) {
            self.start_entry(0);
        }
        let sparse = match header.entry_type() {
            EntryType::GNUSparse => Some(Sparse::from_gnu_header(header, &mut self.input)?),
            _ => extensions.sparse.finish(self)?,
        };
        let link = extensions.link;
        let link = link.or_else(|| header.link_name_bytes().map(|name| name.into_owned()));
        let seconds = || i64::try_from(header.mtime().unwrap_or(0)).unwrap_or(0);
        Ok(Entry {
            name: sparse.as_ref().and_then(|sparse| sparse.name.clone()).unwrap_or(name),
            link: link.unwrap_or_default(),
            kind,
            mode: header.mode().unwrap_or(0o644) & 0o7777,
            // Some writers leave these fields empty.
            uid: extensions.uid.or(header.uid().ok()).unwrap_or(0),
            gid: extensions.gid.or(header.gid().ok()).unwrap_or(0),
            modified: extensions.modified.unwrap_or_else(|| (seconds(), 0)),
            size: self.remaining,
            device: (
                header.device_major().ok().flatten().unwrap_or(0),
                header.device_minor().ok().flatten().unwrap_or(0),
            ),
            attributes: extensions.attributes,
            sparse,
        })
    }

    fn long_name(&mut self) -> io::Result<Vec<u8>> {
        let mut name = self.extension()?;
        name.truncate(name.iter().position(|byte| *byte == 0).unwrap_or(name.len()));
        Ok(name)
    }

    fn extension(&mut self) -> io::Result<Vec<u8>> {
        if self.remaining > EXTENSION_BYTES_MAX {
            return Err(header_too_large());
        }
        let mut bytes = Vec::new();
        self.read_to_end(&mut bytes)?;
        Ok(bytes)
    }
}

impl<R: Read> Read for Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let limit = usize::try_from(self.remaining).unwrap_or(usize::MAX).min(buffer.len());
        if limit == 0 {
            return Ok(0);
        }
        let count = self.input.read(&mut buffer[..limit])?;
        if count == 0 {
            return Err(truncated());
        }
        self.remaining -= count as u64;
        Ok(count)
    }
}

impl Extensions {
    /// POSIX.1-2001, pax Extended Header.
    fn read(&mut self, mut text: &[u8]) -> io::Result<()> {
        self.pax_bytes += text.len() as u64;
        if self.pax_bytes > EXTENSION_BYTES_MAX {
            return Err(header_too_large());
        }
        while text.first().is_some_and(|byte| *byte != 0) {
            let (key, value) = next_record(&mut text).ok_or_else(|| io::Error::other("a pax header is malformed"))?;
            match key {
                // The field of the ordinary header applies.
                b"path" | b"linkpath" | b"size" | b"uid" | b"gid" if value.is_empty() => {}
                b"path" => self.path = Some(value.to_vec()),
                b"linkpath" => self.link = Some(value.to_vec()),
                b"size" => self.size = Some(number(value)?),
                b"uid" => self.uid = Some(number(value)?),
                b"gid" => self.gid = Some(number(value)?),
                b"mtime" => self.modified = time(value),
                key => {
                    if let Some(name) = key.strip_prefix(b"SCHILY.xattr.") {
                        self.attributes.push((name.to_vec(), value.to_vec()));
                    } else if let Some(key) = key.strip_prefix(b"GNU.sparse.") {
                        self.sparse.read(key, value)?;
                    }
                }
            }
        }
        Ok(())
    }
}

/// Adds the name of an archive's entry to an error.
pub fn with_entry_name(name: &[u8], error: &io::Error) -> io::Error {
    let excerpt: String = String::from_utf8_lossy(name).chars().take(200).collect();
    io::Error::new(error.kind(), format!("entry `{}`: {error}", excerpt.escape_debug()))
}

/// Converts an entry's modification time to the times to set on its file.
pub fn timestamps((seconds, nanoseconds): (i64, u32)) -> Timestamps {
    let time = Timespec {
        tv_sec: seconds,
        tv_nsec: nanoseconds.into(),
    };
    Timestamps {
        last_access: time,
        last_modification: time,
    }
}

pub(crate) fn truncated() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the archive is truncated")
}

fn header_too_large() -> io::Error {
    io::Error::other(format!("a tar header is larger than {EXTENSION_BYTES_MAX} bytes"))
}

/// Parses `LENGTH KEY=VALUE\n`. The length covers the whole record, and the value may contain any byte.
fn next_record<'a>(text: &mut &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    let digits = text.iter().position(|byte| *byte == b' ')?;
    let length = usize::try_from(number(&text[..digits]).ok()?).ok()?;
    let (record, rest) = text.split_at_checked(length)?;
    let pair = record.get(digits + 1..)?.strip_suffix(b"\n")?;
    let equals = pair.iter().position(|byte| *byte == b'=')?;
    *text = rest;
    Some((&pair[..equals], &pair[equals + 1..]))
}

fn number(text: &[u8]) -> io::Result<u64> {
    let number = std::str::from_utf8(text).ok().and_then(|text| text.trim().parse().ok());
    number.ok_or_else(|| io::Error::other("invalid number in a tar header"))
}

/// Decimal seconds with a fraction.
fn time(text: &[u8]) -> Option<(i64, u32)> {
    let text = std::str::from_utf8(text).ok()?;
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits: String = fraction.chars().chain("000000000".chars()).take(9).collect();
    let (seconds, nanoseconds): (i64, u32) = (seconds.parse().ok()?, digits.parse().ok()?);
    match (text.starts_with('-'), nanoseconds) {
        (true, 1..) => Some((seconds.checked_sub(1)?, 1_000_000_000 - nanoseconds)),
        _ => Some((seconds, nanoseconds)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_pax_header_never_panics() {
        let whole = b"12 path=a\nb\n8 uid=7\n7 gid=\n";
        let mut read = Extensions::default();
        read.read(whole).unwrap();
        assert_eq!((read.path, read.uid, read.gid), (Some(b"a\nb".into()), Some(7), None));
        for at in 0..whole.len() {
            let is_boundary = [0, 12, 20].contains(&at);
            assert_eq!(Extensions::default().read(&whole[..at]).is_ok(), is_boundary, "{at}");
            for byte in 0..=u8::MAX {
                let mut damaged = *whole;
                damaged[at] = byte;
                let _ = Extensions::default().read(&damaged);
            }
        }
    }

    #[test]
    fn times_are_before_and_after_1970() {
        for (text, expected) in [
            ("12.5", Some((12, 500_000_000))),
            ("12", Some((12, 0))),
            ("-1.25", Some((-2, 750_000_000))),
            ("1.1234567891", Some((1, 123_456_789))),
            ("x", None),
            ("-9223372036854775808.5", None),
        ] {
            assert_eq!(time(text.as_bytes()), expected, "{text}");
        }
    }

    #[test]
    fn the_pax_headers_of_one_entry_share_a_size_limit() {
        let header = b"20 SCHILY.xattr.a=b\n".repeat(30_000);
        let mut extensions = Extensions::default();
        extensions.read(&header).unwrap();
        let error = extensions.read(&header).unwrap_err();
        assert!(error.to_string().contains("larger than"), "{error}");
    }
}
