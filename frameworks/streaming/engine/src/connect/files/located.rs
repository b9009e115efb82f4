//! A file that may get another name while it is read.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::time::Duration;

use super::identity::Identity;
use super::source::Names;
use crate::connect::ConnectError;

/// How long an unchanged file must have failed to decode before it counts as damaged.
const DAMAGED_AFTER: Duration = Duration::from_secs(2);
/// The same for a followed file that lacks its end: its writer may be slow.
const ABANDONED_AFTER: Duration = Duration::from_secs(60);

type Cause = Box<dyn std::error::Error + Send + Sync>;

/// A file, and what it was called last.
#[derive(Debug)]
pub(super) struct Located {
    identity: Identity,
    names: Names,
    pub(super) path: PathBuf,
}

impl Located {
    pub(super) fn new(identity: Identity, names: Names) -> Located {
        Located {
            identity,
            names,
            path: PathBuf::new(),
        }
    }

    /// An error of the system, which may pass.
    pub(super) fn trouble(&self, error: impl Into<Cause>) -> ConnectError {
        ConnectError::again(format!("cannot read {}", self.path.display()), error)
    }

    /// An error of the system, or of a decoder between the file and its lines.
    pub(super) fn unreadable(&self, error: io::Error, bounded: bool) -> ConnectError {
        match error.kind() {
            _ if error.raw_os_error().is_some() => self.trouble(error),
            io::ErrorKind::UnexpectedEof => self.incomplete(error, bounded),
            _ => self.damaged(error, bounded),
        }
    }

    /// The content cannot be decoded. The error is transient until it has recurred while the file did not change.
    pub(super) fn damaged(&self, error: impl Into<Cause>, bounded: bool) -> ConnectError {
        self.undecodable("it is damaged", error.into(), DAMAGED_AFTER, bounded)
    }

    /// The content ends too early.
    pub(super) fn incomplete(&self, error: impl Into<Cause>, bounded: bool) -> ConnectError {
        let timeout = if bounded { DAMAGED_AFTER } else { ABANDONED_AFTER };
        self.undecodable("it is truncated", error.into(), timeout, bounded)
    }

    fn undecodable(&self, what: &str, error: Cause, timeout: Duration, bounded: bool) -> ConnectError {
        let metadata = std::fs::metadata(&self.path);
        match metadata.is_ok_and(|metadata| self.names.failing_for(self.identity.split(), &metadata) >= timeout) {
            true => self.misfit(what, error, bounded),
            false => self.trouble(error),
        }
    }

    /// It is not what the job takes it for. A job that reads so many files and no others ends with that; else somebody may
    /// mend the file while others are read.
    pub(super) fn misfit(&self, what: &str, why: impl Into<Cause>, bounded: bool) -> ConnectError {
        let what = format!("{}: {what}", self.path.display());
        match bounded {
            true => ConnectError::hopeless(what, why),
            false => ConnectError::lost(what, why),
        }
    }

    /// Opens the file, whatever it is called now; none where it is gone.
    pub(super) fn open(&mut self) -> Result<Option<File>, ConnectError> {
        let known = self.names.get(&self.identity.split());
        let identity = self.identity.clone();
        for path in known
            .into_iter()
            .chain(std::iter::once_with(|| identity.find()).flatten())
        {
            self.path = path;
            match self.open_path() {
                Ok((found, file)) if found == self.identity => return Ok(Some(file)),
                // The name stands for another file than a moment ago.
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(self.trouble(error)),
            }
        }
        Ok(None)
    }

    /// Opens a regular file. The open does not block, should the path have become a pipe meanwhile.
    fn open_path(&self) -> io::Result<(Identity, File)> {
        let flags = rustix::fs::OFlags::NONBLOCK.bits().cast_signed();
        let file = File::options().read(true).custom_flags(flags).open(&self.path)?;
        let metadata = file.metadata()?;
        if !metadata.is_file() {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file"));
        }
        Ok((Identity::new(&self.path, &metadata), file))
    }

    /// What is to be said of a file that is gone before it was read to its end.
    pub(super) fn gone(&self, read: &str) -> ConnectError {
        ConnectError::gone(format!(
            "file {} is gone, of which {read} were read",
            self.identity.split()
        ))
    }

    /// Whether a pattern still matches one of its names.
    pub(super) fn is_matched(&mut self) -> bool {
        match self.names.get(&self.identity.split()) {
            Some(path) => {
                self.path = path;
                true
            }
            None => false,
        }
    }

    /// How many files of the source are open, about.
    pub(super) fn open_files(&self) -> usize {
        self.names.users()
    }
}
