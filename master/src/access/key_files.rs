//! The files next to `cluster.key` during key rotation. The master may crash between any two writes.
//!
//! | file | contents |
//! |---|---|
//! | `cluster.key.next` | the staged key; this master switches to it once another master has done so |
//! | `cluster.key.new` | the committed key, installed at the next start |
//! | `cluster.key.old` | the earlier keys, for backups and for secrets that are not re-encrypted yet |
//!
//! A new key is first staged, which means that it is stored but not used, then committed, and finally installed as
//! `cluster.key`.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use proffer_identity::Authority;

use super::keys::{self, Error, io_error};
use crate::faults;

/// The key rotation files of one master.
#[derive(Debug, Clone)]
pub struct KeyFiles(PathBuf);

impl KeyFiles {
    /// Returns the files next to the given `cluster.key`.
    pub fn beside(key: &Path) -> Self {
        Self(key.to_owned())
    }

    /// Reads the staged key.
    ///
    /// # Errors
    /// The file cannot be read, or holds no key.
    pub fn next(&self) -> Result<Option<Arc<Authority>>, Error> {
        keys::read(&self.path("next"))
    }

    /// Reads the earlier keys.
    ///
    /// # Errors
    /// The file cannot be read, or holds no key.
    pub fn old(&self) -> Result<Vec<Arc<Authority>>, Error> {
        keys::read_all(&self.path("old"))
    }

    /// Stages a key for rotation.
    pub fn stage(&self, next: &Authority) -> Result<(), Error> {
        keys::write(&self.path("next"), next)?;
        faults::KEY_STAGED.pass();
        Ok(())
    }

    /// Commits to using this key from the next start on.
    pub fn commit(&self, new: &Authority) -> Result<(), Error> {
        keys::write(&self.path("new"), new)?;
        faults::KEY_DECIDED.pass();
        Ok(())
    }

    /// Installs the committed key, if any, and returns it. Idempotent until [`KeyFiles::finish_rotation`].
    ///
    /// # Errors
    /// The file system failed, or a file holds no key.
    pub fn install_committed(&self) -> Result<Option<Arc<Authority>>, Error> {
        let Some(new) = keys::read(&self.path("new"))? else {
            return Ok(None);
        };
        if let Some(old) = keys::read(&self.0)?.filter(|old| old.pin() != new.pin()) {
            keys::prepend(&self.path("old"), &old)?;
        }
        keys::write(&self.0, &new)?;
        faults::KEY_REPLACED.pass();
        Ok(Some(new))
    }

    /// Removes the staged and committed keys once the new key is installed.
    pub fn finish_rotation(&self) -> Result<(), Error> {
        for path in ["next", "new"].map(|suffix| self.path(suffix)) {
            // The directory of an operator-provided key may be read-only.
            if path.exists() {
                fs::remove_file(&path).map_err(io_error("remove", &path))?;
            }
        }
        Ok(())
    }

    fn path(&self, suffix: &str) -> PathBuf {
        let mut name = OsString::from(&self.0);
        name.push(format!(".{suffix}"));
        name.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_earlier_keys_stay_and_an_older_release_reads_the_newest() {
        let directory = tempfile::tempdir().unwrap();
        let files = KeyFiles::beside(&directory.path().join(keys::FILE));
        let all = [(); 3].map(|()| Authority::generate());
        for key in &all {
            files.commit(key).unwrap();
            files.install_committed().unwrap();
        }
        // A crash repeats this step.
        keys::prepend(&files.path("old"), &all[1]).unwrap();

        let pins = Vec::from_iter(files.old().unwrap().iter().map(|key| key.pin()));
        assert_eq!(pins, [all[1].pin(), all[0].pin()]);
        assert_eq!(keys::read(&files.path("old")).unwrap().unwrap().pin(), all[1].pin());
    }
}
