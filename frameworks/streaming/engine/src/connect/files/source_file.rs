//! A handle to a source file that survives renames, and the classification of its read errors.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::time::Duration;

use super::file_id::FileId;
use super::source::SharedListing;
use crate::connect::{BoxError, ConnectError};

/// An unchanged file counts as corrupt after it has failed to decode for this long.
const CORRUPT_TIMEOUT: Duration = Duration::from_secs(2);
/// An unchanged, truncated file of an unbounded source counts as corrupt after this long. It is longer than
/// [`CORRUPT_TIMEOUT`], because the file's writer may be slow.
const INCOMPLETE_TIMEOUT: Duration = Duration::from_secs(60);

/// A file's identity, with its last known path.
#[derive(Debug)]
pub(super) struct SourceFile {
    identity: FileId,
    listing: SharedListing,
    pub(super) path: PathBuf,
}

impl SourceFile {
    pub(super) fn new(identity: FileId, listing: SharedListing) -> SourceFile {
        SourceFile {
            identity,
            listing,
            path: PathBuf::new(),
        }
    }

    pub(super) fn io_error(&self, error: impl Into<BoxError>) -> ConnectError {
        ConnectError::retriable(format!("failed to read {}", self.path.display()), error)
    }

    /// Classifies an error of the operating system or of a decompressor.
    pub(super) fn read_error(&self, error: io::Error, bounded: bool) -> ConnectError {
        match error.kind() {
            _ if error.raw_os_error().is_some() => self.io_error(error),
            io::ErrorKind::UnexpectedEof => self.incomplete_error(error, bounded),
            _ => self.corrupt_error(error, bounded),
        }
    }

    /// The error for content that cannot be decoded. It is retriable until the unchanged file has failed for
    /// [`CORRUPT_TIMEOUT`].
    pub(super) fn corrupt_error(&self, error: impl Into<BoxError>, bounded: bool) -> ConnectError {
        self.decode_failure("the file is corrupt", error.into(), CORRUPT_TIMEOUT, bounded)
    }

    /// The error for content that ends too early.
    pub(super) fn incomplete_error(&self, error: impl Into<BoxError>, bounded: bool) -> ConnectError {
        let timeout = if bounded { CORRUPT_TIMEOUT } else { INCOMPLETE_TIMEOUT };
        self.decode_failure("the file is truncated", error.into(), timeout, bounded)
    }

    fn decode_failure(&self, message: &str, error: BoxError, timeout: Duration, bounded: bool) -> ConnectError {
        let metadata = std::fs::metadata(&self.path);
        match metadata.is_ok_and(|metadata| self.listing.failing_for(self.identity.split(), &metadata) >= timeout) {
            true => self.mismatch_error(message, error, bounded),
            false => self.io_error(error),
        }
    }

    /// The error for a file that cannot be read as the source declares it. It fails the job if the source is `bounded`
    /// (reads a fixed set of files). Otherwise the job continues with its other files, and retries this file.
    pub(super) fn mismatch_error(&self, message: &str, cause: impl Into<BoxError>, bounded: bool) -> ConnectError {
        let message = format!("{}: {message}", self.path.display());
        match bounded {
            true => ConnectError::fatal(message, cause),
            false => ConnectError::permanent(message, cause),
        }
    }

    /// Opens the file under its current name. Returns `None` if it no longer exists.
    pub(super) fn open(&mut self) -> Result<Option<File>, ConnectError> {
        let listed_path = self.listing.get(&self.identity.split());
        let identity = self.identity.clone();
        for path in listed_path
            .into_iter()
            .chain(std::iter::once_with(|| identity.find()).flatten())
        {
            self.path = path;
            match self.open_path() {
                Ok((id, file)) if id == self.identity => return Ok(Some(file)),
                // The path now refers to another file.
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(self.io_error(error)),
            }
        }
        Ok(None)
    }

    /// Opens a regular file, without blocking if the path has become a pipe.
    fn open_path(&self) -> io::Result<(FileId, File)> {
        let flags = rustix::fs::OFlags::NONBLOCK.bits().cast_signed();
        let file = File::options().read(true).custom_flags(flags).open(&self.path)?;
        let metadata = file.metadata()?;
        if !metadata.is_file() {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file"));
        }
        Ok((FileId::new(&self.path, &metadata), file))
    }

    /// The error for a file that vanished before it was read to its end. `read` says how much of it was read.
    pub(super) fn vanished_error(&self, read: &str) -> ConnectError {
        ConnectError::permanent_msg(format!(
            "file {} no longer exists; only {read} of it were read",
            self.identity.split()
        ))
    }

    /// Returns true if the source's pattern still matches a name of this file.
    pub(super) fn is_matched(&mut self) -> bool {
        match self.listing.get(&self.identity.split()) {
            Some(path) => {
                self.path = path;
                true
            }
            None => false,
        }
    }

    /// The approximate number of open files of the source.
    pub(super) fn open_files(&self) -> usize {
        self.listing.open_file_count()
    }
}
