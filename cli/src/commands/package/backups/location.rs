//! The argument that names a backup location.

use std::{fmt, io};

use super::directory::Directory;
use super::store::Store;
use crate::exit::{Failure, FailureKind};

const BUCKET_SCHEME: &str = "s3://";

/// A directory of this machine, or a prefix in an S3 bucket.
pub(crate) struct Location {
    text: String,
    pub(super) store: Box<dyn Store>,
}

pub(crate) fn is_bucket(location: &str) -> bool {
    location.starts_with(BUCKET_SCHEME)
}

impl Location {
    /// Checks the text. It neither creates nor reads anything. `expected_bytes` estimates the largest file to write.
    pub(crate) fn open(text: &str, expected_bytes: u64) -> Result<Self, Failure> {
        let store = if is_bucket(text) {
            bucket(text, expected_bytes)?
        } else if text.is_empty() || text.contains("://") {
            return Err(Failure::usage(format!(
                "the location {text:?} is invalid; accepted: a directory, or {BUCKET_SCHEME}BUCKET/PREFIX"
            )));
        } else {
            Box::new(Directory(text.into()))
        };
        let text = text.to_owned();
        Ok(Self { text, store })
    }

    /// Describes a failed operation on a path below the location.
    pub(super) fn failure(&self, operation: &str, path: &str, error: &io::Error) -> Failure {
        let kind = match error.kind() {
            io::ErrorKind::NotFound => FailureKind::NotFound,
            _ => FailureKind::Failed,
        };
        let directory = self.text.trim_end_matches('/');
        Failure::new(kind, format!("failed to {operation} {directory}/{path}: {error}"))
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(feature = "s3")]
fn bucket(text: &str, expected_bytes: u64) -> Result<Box<dyn Store>, Failure> {
    Ok(Box::new(super::bucket::Bucket::open(text, expected_bytes)?))
}

#[cfg(not(feature = "s3"))]
fn bucket(text: &str, _expected_bytes: u64) -> Result<Box<dyn Store>, Failure> {
    Err(Failure::unsupported(format!(
        "cannot use {text}: this program was built without the feature s3; use a directory"
    )))
}
