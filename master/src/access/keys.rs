//! The file `cluster.key`, which all masters of a cluster share.
//!
//! A cluster's first master makes it. Whoever joins fetches it with a token; masters that form a group together get copies beforehand.
//! A work directory of an older release has none: its master speaks no TLS until a person puts the file there.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use proffer_files::atomic::write_private;
use proffer_identity::{Authority, KeyError, Pin};

/// The file's name in the work directory.
pub const FILE: &str = "cluster.key";
const OWNER_ONLY: u32 = 0o600;

/// The key of the cluster cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file system failed.
    #[error("cannot {action} {}", path.display())]
    Io {
        /// What was attempted.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// The file holds something else.
    #[error("{}", path.display())]
    Unusable {
        /// The file.
        path: PathBuf,
        /// What would be accepted.
        source: KeyError,
    },
    /// The master had a key once.
    #[error(
        "{} is missing, and agents speak to this cluster only over TLS: copy the file from another master, or from where it was \
         backed up. If it is lost everywhere, `proffer access key` makes another: see --new-key",
        path.display()
    )]
    Missing {
        /// Where it should be.
        path: PathBuf,
    },
    /// The file is that of another cluster.
    #[error("{} is another key than this master's cluster had: copy the file from another master of it, or see --new-key", path.display())]
    Foreign {
        /// The file.
        path: PathBuf,
    },
}

/// Reads the key, if there is one. Nobody but the owner may read the file from then on.
///
/// # Errors
/// It cannot be read, or is no key.
pub fn read(path: &Path) -> Result<Option<Arc<Authority>>, Error> {
    let text = match fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io_error("read", path)(error)),
    };
    let authority = Authority::from_pem(&text).map_err(|source| Error::Unusable {
        path: path.to_path_buf(),
        source,
    })?;
    close(path);
    Ok(Some(Arc::new(authority)))
}

/// A file that was copied by hand often has the mode of other files.
fn close(path: &Path) {
    let is_open = fs::metadata(path).is_ok_and(|metadata| metadata.mode() & 0o077 != 0);
    if !is_open {
        return;
    }
    let closed = fs::set_permissions(path, fs::Permissions::from_mode(OWNER_ONLY));
    let path = path.display();
    match closed {
        Ok(()) => tracing::warn!(%path, "others could read the key of the cluster; now only its owner can"),
        Err(error) => tracing::warn!(%path, %error, "others can read the key of the cluster: `chmod 600` it"),
    }
}

/// The key that this master knew before must be there.
///
/// # Errors
/// It is missing, or another one is there.
pub fn check(path: &Path, found: Option<&Authority>, known: Option<Pin>) -> Result<(), Error> {
    let path = path.to_path_buf();
    match (found, known) {
        (None, Some(_)) => Err(Error::Missing { path }),
        (Some(found), Some(known)) if found.pin() != known => Err(Error::Foreign { path }),
        _ => Ok(()),
    }
}

/// The key of a new cluster: the one that is there, or a new one.
///
/// # Errors
/// It cannot be read or written.
pub fn read_or_make(path: &Path) -> Result<Arc<Authority>, Error> {
    if let Some(authority) = read(path)? {
        return Ok(authority);
    }
    let authority = Authority::generate();
    write(path, &authority)?;
    Ok(Arc::new(authority))
}

/// Makes a key durable here.
///
/// # Errors
/// The file system failed.
pub fn write(path: &Path, authority: &Authority) -> Result<(), Error> {
    write_private(path, authority.to_pem()).map_err(io_error("write", path))
}

pub(super) fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    let path = path.to_path_buf();
    move |source| Error::Io { action, path, source }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_made_once_and_closed_to_others() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(FILE);
        assert!(read(&path).unwrap().is_none());
        let made = read_or_make(&path).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        let again = read_or_make(&path).unwrap();
        assert_eq!(made.pin(), again.pin());
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, OWNER_ONLY);

        assert!(check(&path, Some(&made), Some(made.pin())).is_ok());
        assert!(check(&path, Some(&made), None).is_ok());
        assert!(check(&path, None, None).is_ok());
        let other = Authority::generate();
        assert!(matches!(
            check(&path, Some(&other), Some(made.pin())),
            Err(Error::Foreign { .. })
        ));
        assert!(matches!(
            check(&path, None, Some(made.pin())),
            Err(Error::Missing { .. })
        ));
        fs::write(&path, "text").unwrap();
        assert!(matches!(read(&path), Err(Error::Unusable { .. })));
    }
}
