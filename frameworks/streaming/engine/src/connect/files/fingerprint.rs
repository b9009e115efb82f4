//! Content fingerprints for log rotation with `copytruncate`, which copies a log and then truncates it. A reader stores
//! the fingerprint of the bytes that it has read. If the log no longer matches the fingerprint, the log was truncated.
//! Another file that matches it is the rotated copy.

use std::fs::File;
use std::io;

use proffer_files::platform::FileExt;

use crate::key;

/// The size of each of the two hashed samples: the first bytes of the file, and the last bytes that were read.
const SAMPLE_BYTES: u64 = 512;

/// A hash of samples of a file's first `offset` bytes. `offset` is the reader's position, or the length of the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Fingerprint {
    pub(super) offset: u64,
    hash: u64,
}

impl Fingerprint {
    /// Computes the fingerprint. Returns `None` if `offset` is zero or past the end of the file.
    pub(super) fn compute(file: &File, offset: u64) -> io::Result<Option<Fingerprint>> {
        let head_length = offset.min(SAMPLE_BYTES);
        let tail_length = (offset - head_length).min(SAMPLE_BYTES);
        let mut bytes = vec![0; (head_length + tail_length) as usize];
        let (head, tail) = bytes.split_at_mut(head_length as usize);
        let read = file
            .read_exact_at(head, 0)
            .and_then(|()| file.read_exact_at(tail, offset - tail_length));
        match read {
            _ if offset == 0 => Ok(None),
            Ok(()) => Ok(Some(Fingerprint {
                offset,
                hash: key::hash_bytes(&bytes),
            })),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns true if `file` has the same fingerprint at this offset.
    pub(super) fn matches_file(self, file: &File) -> io::Result<bool> {
        Ok(Fingerprint::compute(file, self.offset)? == Some(self))
    }

    pub(super) fn to_bytes(self) -> [u8; 16] {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&self.offset.to_le_bytes());
        bytes[8..].copy_from_slice(&self.hash.to_le_bytes());
        bytes
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> Option<Fingerprint> {
        let (offset, hash) = bytes.split_first_chunk()?;
        Some(Fingerprint {
            offset: u64::from_le_bytes(*offset),
            hash: u64::from_le_bytes(hash.try_into().ok()?),
        })
    }
}
