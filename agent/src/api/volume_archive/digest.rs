//! The digest of a volume's files, with their names, owners, modes, times and attributes.
//!
//! A copy has the same digest on any file system. So the digest leaves out what may differ: the layout of holes, fractions
//! of a second, and the mode bits that an import removes. Agents of different releases compare digests, so the encoding
//! must not change.

use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use proffer_images::checksum::{Checksum, Hasher};

use super::files::restorable_mode;
use super::walk::{BLOCK_BYTES, Content, walk};

const ZEROS: [u8; BLOCK_BYTES as usize] = [0; _];

/// Reads a whole volume. Stops when `is_wanted` returns false.
pub(crate) fn digest(volume: &Path, is_wanted: impl Fn() -> bool) -> io::Result<Checksum> {
    let mut hasher = Hasher::new();
    let mut add = |tag: u8, value: &[u8]| {
        hasher.update(&[tag]);
        hasher.update(&(value.len() as u64).to_be_bytes());
        hasher.update(value);
    };
    let check_cancelled = || is_wanted().then_some(()).ok_or(io::ErrorKind::ConnectionAborted);
    walk(volume, |node| {
        check_cancelled()?;
        let metadata = &node.metadata;
        let mode = restorable_mode(metadata.mode(), metadata.is_dir());
        let (uid, gid, modified) = (metadata.uid(), metadata.gid(), metadata.mtime());
        add(b'p', node.path.as_os_str().as_bytes());
        add(b'm', format!("{mode:o} {uid} {gid} {modified}").as_bytes());
        for (name, value) in &node.attributes {
            add(b'a', name);
            add(b'v', value);
        }
        match &node.content {
            Content::Directory => add(b'd', &[]),
            Content::Fifo => add(b'i', &[]),
            Content::Symlink(target) => add(b's', target),
            Content::HardLink(first) => add(b'h', first.as_os_str().as_bytes()),
            Content::File(data) => {
                add(b'f', &metadata.len().to_be_bytes());
                data.read(|offset, chunk| {
                    let blocks = (offset..).step_by(ZEROS.len()).zip(chunk.chunks(ZEROS.len()));
                    for (offset, block) in blocks.filter(|(_, block)| !ZEROS.starts_with(block)) {
                        add(b'o', &offset.to_be_bytes());
                        add(b'b', block);
                    }
                    Ok(check_cancelled()?)
                })?;
            }
        }
        Ok(())
    })?;
    Ok(hasher.finish())
}
