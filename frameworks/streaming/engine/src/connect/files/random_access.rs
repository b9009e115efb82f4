//! Random access to the bytes of a local file or of an S3 object, so that each format needs only one reader.

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::sync::Arc;

use proffer_files::platform::FileExt;

/// Bytes that can be read at any offset.
pub(super) trait RandomAccess: fmt::Debug + Send + Sync {
    /// The current size in bytes.
    fn size(&self) -> io::Result<u64>;

    /// Reads some bytes at `offset`, and returns their number. Returns zero only at the end.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
}

impl RandomAccess for File {
    fn size(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        FileExt::read_at(self, buffer, offset)
    }
}

/// A sequential reader with its own offset. Clones share the file.
#[derive(Debug, Clone)]
pub(super) struct Cursor {
    contents: Arc<dyn RandomAccess>,
    offset: u64,
}

impl Cursor {
    pub(super) fn new(contents: impl RandomAccess + 'static) -> Cursor {
        Cursor {
            contents: Arc::new(contents),
            offset: 0,
        }
    }

    /// A reader of the same file that starts at `offset`.
    pub(super) fn at(&self, offset: u64) -> Cursor {
        Cursor {
            contents: Arc::clone(&self.contents),
            offset,
        }
    }

    pub(super) fn size(&self) -> io::Result<u64> {
        self.contents.size()
    }

    /// Reads exactly `length` bytes at `offset`. A range past the end of the file fails before any memory is allocated.
    pub(super) fn read_range(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        if length as u64 > self.size()?.saturating_sub(offset) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let mut bytes = vec![0; length];
        self.at(offset).read_exact(&mut bytes)?;
        Ok(bytes)
    }
}

impl Read for Cursor {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.contents.read_at(buffer, self.offset)?;
        self.offset += read as u64;
        Ok(read)
    }
}
