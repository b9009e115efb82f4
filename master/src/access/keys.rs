//! The file `cluster.key`, which all masters of a cluster share.
//!
//! The first master of a cluster generates it. A joining master fetches it with a join token. Masters that form a new
//! group together each need a copy beforehand. A work directory from an older release has no key, and its master runs
//! without TLS until an operator adds one.
//!
//! A pin is the fingerprint by which clients recognize a cluster key.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use proffer_files::atomic::write_private;
use proffer_identity::{Authority, KeyError, Pin};

/// The file's name in the work directory.
pub const FILE: &str = proffer_identity::KEY_FILE;
const OWNER_ONLY: u32 = 0o600;

/// A failure to load or store the cluster key.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to {action} {}", path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// The file does not contain a valid key.
    #[error("{}", path.display())]
    Unusable { path: PathBuf, source: KeyError },
    /// The master used a key before, and the file is gone.
    #[error(
        "{} is missing, and agents of this cluster require TLS: copy the file from another master or from a backup. If \
         all copies are lost, generate a new key with `proffer access key` and start all masters once with --new-key",
        path.display()
    )]
    Missing { path: PathBuf },
    #[error("{} is not the key that this cluster used before: copy the file from another master of the cluster. If you \
         replaced the key on purpose, start all masters once with --new-key", path.display())]
    Foreign { path: PathBuf },
}

/// Reads the key if the file exists, and restricts the file to its owner.
///
/// # Errors
/// The file cannot be read or contains no valid key.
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
    restrict_permissions(path);
    // A file copied by hand is not synced, so a power cut could empty it. A read-only mount may refuse the sync.
    for copied in [Some(path), path.parent()].into_iter().flatten() {
        let _ = fs::File::open(copied).and_then(|file| file.sync_all());
    }
    Ok(Some(Arc::new(authority)))
}

/// Reads a file that has any number of keys, if it exists.
pub(super) fn read_all(path: &Path) -> Result<Vec<Arc<Authority>>, Error> {
    if read(path)?.is_none() {
        return Ok(Vec::new());
    }
    let text = fs::read_to_string(path).map_err(io_error("read", path))?;
    let keys = text
        .match_indices("-----BEGIN PRIVATE KEY")
        .map(|(start, _)| Authority::from_pem(&text[start..]).map(Arc::new));
    keys.collect::<Result<_, _>>().map_err(|source| Error::Unusable {
        path: path.to_path_buf(),
        source,
    })
}

/// Adds a key at the start of a file, unless it is there already. The other keys stay.
pub(super) fn prepend(path: &Path, authority: &Authority) -> Result<(), Error> {
    let others = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        result => result.map_err(io_error("read", path))?,
    };
    let key = authority.to_pem().into_bytes();
    if others.starts_with(&key) {
        return Ok(());
    }
    write_private(path, [key, others].concat()).map_err(io_error("write", path))
}

/// Sets mode 0600, which a file copied by hand often lacks.
fn restrict_permissions(path: &Path) {
    let is_exposed = fs::metadata(path).is_ok_and(|metadata| metadata.mode() & 0o077 != 0);
    if !is_exposed {
        return;
    }
    let result = fs::set_permissions(path, fs::Permissions::from_mode(OWNER_ONLY));
    let path = path.display();
    match result {
        Ok(()) => tracing::warn!(%path, "cluster key file was readable by other users; changed its mode to 600"),
        Err(error) => {
            tracing::warn!(%path, %error, "failed to restrict the cluster key file, which other users can read; run `chmod 600` on it")
        }
    }
}

/// Checks that the key matches the one that this master used before.
///
/// # Errors
/// The key is missing or different.
pub fn check(path: &Path, found: Option<&Authority>, expected_pin: Option<Pin>) -> Result<(), Error> {
    let path = path.to_path_buf();
    match (found, expected_pin) {
        (None, Some(_)) => Err(Error::Missing { path }),
        (Some(found), Some(expected_pin)) if found.pin() != expected_pin => Err(Error::Foreign { path }),
        _ => Ok(()),
    }
}

/// Reads the key of a new cluster, or generates one if the file does not exist.
pub fn read_or_generate(path: &Path) -> Result<Arc<Authority>, Error> {
    if let Some(authority) = read(path)? {
        return Ok(authority);
    }
    let authority = Authority::generate();
    write(path, &authority)?;
    Ok(Arc::new(authority))
}

/// Writes a key durably.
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
        let made = read_or_generate(&path).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        let again = read_or_generate(&path).unwrap();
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
