//! A handle to a source's file or S3 object, and the classification of its read errors.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::compression::Compression;
use super::file_id::FileId;
use super::random_access::Cursor;
use super::source::SharedListing;
use crate::connect::{BoxError, ConnectError};

/// An unchanged file counts as corrupt after it has failed to decode for this long.
const CORRUPT_TIMEOUT: Duration = Duration::from_secs(2);
/// An unchanged, truncated file of an unbounded source counts as corrupt after this long. It is longer than
/// [`CORRUPT_TIMEOUT`], because the file's writer may be slow.
const INCOMPLETE_TIMEOUT: Duration = Duration::from_secs(60);

const UNSUPPORTED_COMPRESSION: &str = "unsupported compression";

/// A file or object, with its last known path or its URL.
#[derive(Debug)]
pub(super) struct SourceFile {
    storage: Storage,
    pub(super) path: PathBuf,
    /// True if the file is read only to its current end, and not followed.
    pub(super) bounded: bool,
}

#[derive(Debug)]
enum Storage {
    /// A local file, which keeps its identity when it is renamed.
    Local(FileId, SharedListing),
    /// An immutable object.
    Object(Cursor),
}

#[derive(Debug)]
pub(super) enum OpenFile {
    Local(File),
    Object(Cursor),
}

impl SourceFile {
    pub(super) fn new(file_id: FileId, listing: SharedListing, bounded: bool) -> SourceFile {
        SourceFile {
            storage: Storage::Local(file_id, listing),
            path: PathBuf::new(),
            bounded,
        }
    }

    #[cfg_attr(not(feature = "s3"), expect(dead_code, reason = "only S3 has objects"))]
    pub(super) fn object(url: String, contents: Cursor) -> SourceFile {
        SourceFile {
            storage: Storage::Object(contents),
            path: url.into(),
            bounded: true,
        }
    }

    /// The directory of the file, or the URL of the object's prefix.
    pub(super) fn directory(&self) -> &Path {
        match &self.storage {
            Storage::Local(file_id, _) => file_id.directory(),
            Storage::Object(_) => self.path.parent().unwrap_or(&self.path),
        }
    }

    pub(super) fn io_error(&self, error: impl Into<BoxError>) -> ConnectError {
        ConnectError::retriable(format!("failed to read {}", self.path.display()), error)
    }

    /// Classifies an error of the operating system or of a decompressor.
    pub(super) fn read_error(&self, error: io::Error) -> ConnectError {
        match error.kind() {
            _ if error.raw_os_error().is_some() => self.io_error(error),
            io::ErrorKind::UnexpectedEof => self.incomplete_error(error),
            io::ErrorKind::Unsupported => self.mismatch_error(UNSUPPORTED_COMPRESSION, error),
            _ => self.corrupt_error(error),
        }
    }

    /// Rejects a file of a binary format that is compressed as a whole.
    pub(super) fn check_uncompressed(&self, file: &Cursor) -> Result<(), ConnectError> {
        let mut head = [0; Compression::MAGIC_BYTES];
        let length = file.at(0).read(&mut head).map_err(|error| self.io_error(error))?;
        match Compression::from_magic(&head[..length]) {
            Some(compression) => Err(self.mismatch_error(UNSUPPORTED_COMPRESSION, compression.binary_format_hint())),
            None => Ok(()),
        }
    }

    /// The error for content that cannot be decoded. It is retriable until the unchanged file has failed for
    /// [`CORRUPT_TIMEOUT`].
    pub(super) fn corrupt_error(&self, error: impl Into<BoxError>) -> ConnectError {
        self.decode_failure("the file is corrupt", error.into(), CORRUPT_TIMEOUT)
    }

    /// The error for content that ends too early.
    pub(super) fn incomplete_error(&self, error: impl Into<BoxError>) -> ConnectError {
        let timeout = if self.bounded {
            CORRUPT_TIMEOUT
        } else {
            INCOMPLETE_TIMEOUT
        };
        self.decode_failure("the file is truncated", error.into(), timeout)
    }

    fn decode_failure(&self, message: &str, error: BoxError, timeout: Duration) -> ConnectError {
        let is_permanent = match &self.storage {
            Storage::Local(file_id, listing) => std::fs::metadata(&self.path)
                .is_ok_and(|metadata| listing.failing_for(file_id.split_name(), &metadata) >= timeout),
            Storage::Object(_) => true,
        };
        match is_permanent {
            true => self.mismatch_error(message, error),
            false => self.io_error(error),
        }
    }

    /// The error for a file that cannot be read as the source declares it. It fails the job if the source is `bounded`
    /// (reads a fixed set of files). Otherwise the job continues with its other files, and retries this file.
    pub(super) fn mismatch_error(&self, message: &str, cause: impl Into<BoxError>) -> ConnectError {
        let message = format!("{}: {message}", self.path.display());
        match self.bounded {
            true => ConnectError::fatal(message, cause),
            false => ConnectError::permanent(message, cause),
        }
    }

    /// Opens the file for random access. Returns `None` if it no longer exists.
    pub(super) fn open_cursor(&mut self) -> Result<Option<Cursor>, ConnectError> {
        Ok(self.open()?.map(|opened| match opened {
            OpenFile::Local(file) => Cursor::new(file),
            OpenFile::Object(contents) => contents,
        }))
    }

    /// Opens the file under its current name. Returns `None` if it no longer exists.
    pub(super) fn open(&mut self) -> Result<Option<OpenFile>, ConnectError> {
        let (file_id, listed_path) = match &self.storage {
            Storage::Local(file_id, listing) => (file_id.clone(), listing.get(&file_id.split_name())),
            Storage::Object(contents) => return Ok(Some(OpenFile::Object(contents.clone()))),
        };
        for path in listed_path
            .into_iter()
            .chain(std::iter::once_with(|| file_id.find()).flatten())
        {
            self.path = path;
            match self.open_path() {
                Ok((id, file)) if id == file_id => return Ok(Some(OpenFile::Local(file))),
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
        let file = crate::platform::open_without_blocking(&self.path)?;
        let metadata = file.metadata()?;
        if !metadata.is_file() {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file"));
        }
        Ok((FileId::new(&self.path, &metadata), file))
    }

    /// The error for a file that vanished before it was read to its end. `read` says how much of it was read.
    pub(super) fn vanished_error(&self, read: &str) -> ConnectError {
        // A snapshot has a file's identity, but not its name.
        let file = match self.path.as_os_str().is_empty() {
            true => format!("a file in {}", self.directory().display()),
            false => format!("file {}", self.path.display()),
        };
        ConnectError::permanent_msg(format!("{file} no longer exists; only {read} of it were read"))
    }

    /// Handles a file that vanished after `offset` bytes. That is an error only for a `bounded` source.
    pub(super) fn report_vanished(&self, offset: u64) -> Result<(), ConnectError> {
        let error = self.vanished_error(&format!("{offset} bytes"));
        if self.bounded {
            return Err(error);
        }
        // A log was rotated and removed while the job was not reading it.
        tracing::warn!(error = %error, "stopped following a file that no longer exists");
        Ok(())
    }

    /// Returns true if the source's pattern still matches a name of this local file.
    pub(super) fn is_matched(&mut self) -> bool {
        let Storage::Local(file_id, listing) = &self.storage else {
            return false;
        };
        listing
            .get(&file_id.split_name())
            .map(|path| self.path = path)
            .is_some()
    }

    /// The approximate number of open local files of the source.
    pub(super) fn open_files(&self) -> usize {
        match &self.storage {
            Storage::Local(_, listing) => listing.open_file_count(),
            Storage::Object(_) => 0,
        }
    }
}
