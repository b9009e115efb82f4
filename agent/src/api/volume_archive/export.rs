//! The export of a volume as a pax archive (POSIX.1-2001), with GNU tar's extensions for attributes and sparse files.

use std::fmt::Write as _;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use proffer_images::tar::EXTENSION_BYTES_MAX;

use super::walk::{Content, FileData, Node, walk};

const BLOCK_BYTES: usize = 512;
/// The end of a complete archive.
pub(crate) const END_MARKER: [u8; 2 * BLOCK_BYTES] = [0; _];

/// The size of the name and the link target in a ustar header.
const NAME_BYTES: usize = 100;

/// Returns the number of bytes that [`write_entries`] writes, without reading file contents.
pub(crate) fn entries_bytes(volume: &Path) -> io::Result<u64> {
    let mut total = 0;
    walk(volume, |node| {
        total += headers(node)?.len() as u64;
        if let Content::File(data) = &node.content {
            total += data.bytes().next_multiple_of(BLOCK_BYTES as u64);
        }
        Ok(())
    })?;
    Ok(total)
}

/// Writes the archive without its [`END_MARKER`].
pub(crate) fn write_entries(volume: &Path, output: &mut impl Write) -> io::Result<()> {
    walk(volume, |node| {
        output.write_all(&headers(node)?)?;
        if let Content::File(data) = &node.content {
            data.read(|_, chunk| output.write_all(chunk))?;
            let padding = data.bytes().next_multiple_of(BLOCK_BYTES as u64) - data.bytes();
            output.write_all(&END_MARKER[..padding as usize])?;
        }
        Ok(())
    })
}

/// Returns the blocks that precede a node's data.
fn headers(node: &Node) -> io::Result<Vec<u8>> {
    let metadata = &node.metadata;
    let mut name = entry_name(&node.path);
    let mut header = Header::new(metadata.mode() & 0o7777);
    let (mut sparse_map, mut size) = (Vec::new(), 0);
    let (kind, link) = match &node.content {
        Content::Directory => {
            name.extend((!name.ends_with(b"/")).then_some(b'/'));
            (b'5', Vec::new())
        }
        Content::File(data) => {
            if data.bytes() < metadata.len() {
                header.record(b"GNU.sparse.major", b"1");
                header.record(b"GNU.sparse.minor", b"0");
                header.record(b"GNU.sparse.name", &name);
                header.record(b"GNU.sparse.realsize", metadata.len().to_string().as_bytes());
                // A reader that does not know the format must not take the stored form for the file.
                name = format!("./GNUSparseFile.0/{}", metadata.ino()).into_bytes();
                sparse_map = encode_sparse_map(data, metadata.len());
            }
            size = sparse_map.len() as u64 + data.bytes();
            (b'0', Vec::new())
        }
        Content::HardLink(first) => (b'1', entry_name(first)),
        Content::Symlink(target) => (b'2', target.clone()),
        Content::Fifo => (b'6', Vec::new()),
    };
    header.text(0, "path", &name);
    header.text(157, "linkpath", &link);
    header.number(108, 7, "uid", metadata.uid().into());
    header.number(116, 7, "gid", metadata.gid().into());
    header.number(124, 11, "size", size);
    header.time(metadata.mtime(), metadata.mtime_nsec());
    for (name, value) in &node.attributes {
        header.record(&attribute_key(name), value);
    }
    if header.records.len() as u64 > EXTENSION_BYTES_MAX {
        let problem = format!("the extended attributes are larger than {EXTENSION_BYTES_MAX} bytes");
        return Err(io::Error::other(problem));
    }
    Ok([header.encode(kind), sparse_map].concat())
}

fn entry_name(path: &Path) -> Vec<u8> {
    [b"./", path.as_os_str().as_bytes()].concat()
}

/// Escapes the name of an attribute as GNU tar does.
fn attribute_key(name: &[u8]) -> Vec<u8> {
    let mut key = b"SCHILY.xattr.".to_vec();
    for byte in name {
        match byte {
            b'%' => key.extend(b"%25"),
            b'=' => key.extend(b"%3D"),
            byte => key.push(*byte),
        }
    }
    key
}

/// Encodes the map of the sparse format 1.0. GNU tar takes the file's size from the last segment, so that one is empty.
fn encode_sparse_map(data: &FileData, size: u64) -> Vec<u8> {
    let mut map = format!("{}\n", data.segments.len() + 1);
    for segment in data.segments.iter().chain([&(size..size)]) {
        let _ = write!(map, "{}\n{}\n", segment.start, segment.end - segment.start);
    }
    padded(map.into_bytes())
}

fn padded(mut bytes: Vec<u8>) -> Vec<u8> {
    bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES), 0);
    bytes
}

/// A ustar header, and the pax records for the values that do not fit in it.
struct Header {
    block: [u8; BLOCK_BYTES],
    records: Vec<u8>,
}

impl Header {
    fn new(mode: u32) -> Self {
        let mut header = Self {
            block: [0; _],
            records: Vec::new(),
        };
        header.block[257..265].copy_from_slice(b"ustar\x0000");
        for (offset, digits, value) in [(100, 7, mode), (108, 7, 0), (116, 7, 0), (124, 11, 0), (136, 11, 0)] {
            header.octal(offset, digits, value.into());
        }
        header
    }

    /// Returns false if the value does not fit.
    fn octal(&mut self, offset: usize, digits: usize, value: u64) -> bool {
        let text = format!("{value:0digits$o}");
        let fits = text.len() == digits;
        if fits {
            self.block[offset..][..digits].copy_from_slice(text.as_bytes());
        }
        fits
    }

    fn number(&mut self, offset: usize, digits: usize, key: &str, value: u64) {
        if !self.octal(offset, digits, value) {
            self.record(key.as_bytes(), value.to_string().as_bytes());
        }
    }

    fn text(&mut self, offset: usize, key: &str, value: &[u8]) {
        let length = value.len().min(NAME_BYTES);
        self.block[offset..][..length].copy_from_slice(&value[..length]);
        if length < value.len() {
            self.record(key.as_bytes(), value);
        }
    }

    fn time(&mut self, seconds: i64, nanoseconds: i64) {
        let fits = u64::try_from(seconds).is_ok_and(|seconds| self.octal(136, 11, seconds));
        let text = match (seconds, nanoseconds) {
            (_, 0) if fits => return,
            (..0, 1..) => format!("-{}.{:09}", -(seconds + 1), 1_000_000_000 - nanoseconds),
            _ => format!("{seconds}.{nanoseconds:09}"),
        };
        self.record(b"mtime", text.as_bytes());
    }

    /// Appends `LENGTH KEY=VALUE\n`. The length includes its own digits.
    fn record(&mut self, key: &[u8], value: &[u8]) {
        let rest = [b" ", key, b"=", value, b"\n"].concat();
        let with_digits_of = |length: usize| rest.len() + length.to_string().len();
        self.records
            .extend(with_digits_of(with_digits_of(rest.len())).to_string().bytes());
        self.records.extend(rest);
    }

    fn encode(mut self, kind: u8) -> Vec<u8> {
        let mut blocks = Vec::new();
        if !self.records.is_empty() {
            let mut extension = Self::new(0o644);
            extension.text(0, "path", b"./PaxHeaders");
            extension.number(124, 11, "size", self.records.len() as u64);
            blocks = [extension.encode(b'x'), padded(std::mem::take(&mut self.records))].concat();
        }
        self.block[156] = kind;
        // The checksum field counts as spaces.
        self.block[148..156].fill(b' ');
        self.octal(148, 6, self.block.iter().copied().map(u64::from).sum());
        self.block[154] = 0;
        blocks.extend(self.block);
        blocks
    }
}
