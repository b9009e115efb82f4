//! Snapshot store locations: a directory, or an S3-compatible bucket.

use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;

use object_store::ObjectStore;
use object_store::local::LocalFileSystem;
use object_store::path::Path;

use super::store::StoreError;

/// The location of a snapshot store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoreLocation {
    /// A directory, which is created if it is missing.
    Directory(PathBuf),
    /// A prefix in an S3 bucket.
    Bucket {
        /// The bucket's name.
        name: String,
        /// The prefix; may be empty.
        prefix: Path,
    },
}

impl StoreLocation {
    /// Describes the accepted syntax, for error messages.
    pub const ACCEPTED: &str = "an absolute path that all agents share, or s3://BUCKET/PREFIX";

    /// Opens the location. Buckets are configured by the usual `AWS_*` environment variables.
    pub(super) fn open(&self) -> Result<Arc<dyn ObjectStore>, StoreError> {
        match self {
            StoreLocation::Directory(path) => {
                super::permissions::create_store(path).map_err(|source| StoreError::Directory {
                    path: path.clone(),
                    source,
                })?;
                let objects = LocalFileSystem::new_with_prefix(path).map_err(|source| self.open_error(source))?;
                // Committed snapshots must survive a power failure.
                Ok(Arc::new(objects.with_automatic_cleanup(true).with_fsync(true)))
            }
            StoreLocation::Bucket { name, prefix } => bucket(name, prefix).map_err(|source| self.open_error(source)),
        }
    }

    fn open_error(&self, source: object_store::Error) -> StoreError {
        let path = match self {
            StoreLocation::Directory(path) => path.display().to_string(),
            StoreLocation::Bucket { name, prefix } => format!("s3://{name}/{prefix}"),
        };
        StoreError::Object {
            what: "open",
            path,
            source,
        }
    }
}

#[cfg(feature = "s3")]
fn bucket(name: &str, prefix: &Path) -> Result<Arc<dyn ObjectStore>, object_store::Error> {
    let bucket = super::s3_client::build(super::s3_client::builder(name))?;
    Ok(Arc::new(object_store::prefix::PrefixStore::new(bucket, prefix.clone())))
}

#[cfg(not(feature = "s3"))]
fn bucket(_: &str, _: &Path) -> Result<Arc<dyn ObjectStore>, object_store::Error> {
    Err(object_store::Error::Generic {
        store: "S3",
        source: "this program was built without the feature s3".into(),
    })
}

impl FromStr for StoreLocation {
    type Err = StoreError;

    fn from_str(place: &str) -> Result<StoreLocation, StoreError> {
        let invalid = || StoreError::Place {
            place: place.to_owned(),
        };
        if let Some(rest) = place.strip_prefix("s3://") {
            let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
            let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
            if name.is_empty() || !name.bytes().all(allowed) {
                return Err(invalid());
            }
            return Ok(StoreLocation::Bucket {
                name: name.to_owned(),
                prefix: Path::parse(prefix.trim_end_matches('/')).map_err(|_| invalid())?,
            });
        }
        let path = place.strip_prefix("file://").unwrap_or(place);
        match std::path::Path::new(path).has_root() {
            true => Ok(StoreLocation::Directory(path.into())),
            false => Err(invalid()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_paths_and_buckets_are_locations() {
        let bucket = |name: &str, prefix: &str| StoreLocation::Bucket {
            name: name.to_owned(),
            prefix: prefix.into(),
        };
        assert_eq!(
            "/a/b".parse::<StoreLocation>().unwrap(),
            StoreLocation::Directory("/a/b".into())
        );
        assert_eq!(
            "file:///a".parse::<StoreLocation>().unwrap(),
            StoreLocation::Directory("/a".into())
        );
        assert_eq!("s3://data".parse::<StoreLocation>().unwrap(), bucket("data", ""));
        assert_eq!(
            "s3://data/jobs/eu/".parse::<StoreLocation>().unwrap(),
            bucket("data", "jobs/eu")
        );
        for wrong in [
            "ftp://host",
            "here",
            "",
            "s3://",
            "s3:///x",
            "s3://a b/c",
            "s3://a/b//c",
        ] {
            let error = wrong.parse::<StoreLocation>().unwrap_err().to_string();
            assert!(error.contains(StoreLocation::ACCEPTED), "{wrong}: {error}");
        }
    }
}
