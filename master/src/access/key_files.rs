//! The files beside `cluster.key` while a key is replaced. A master may end between any two writes.
//!
//! | file | holds |
//! |---|---|
//! | `cluster.key.next` | a key that the master takes as soon as another master has it |
//! | `cluster.key.new` | a key that the master takes when it starts |
//! | `cluster.key.old` | the earlier key, for secrets that are not encrypted anew yet |

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use proffer_identity::Authority;

use super::keys::{self, Error, io_error};
use crate::faults;

/// The files of one master.
#[derive(Debug, Clone)]
pub struct KeyFiles(PathBuf);

impl KeyFiles {
    /// Beside this `cluster.key`.
    pub fn beside(key: &Path) -> Self {
        Self(key.to_owned())
    }

    /// The key that was staged.
    ///
    /// # Errors
    /// The file cannot be read, or holds no key.
    pub fn next(&self) -> Result<Option<Arc<Authority>>, Error> {
        keys::read(&self.path("next"))
    }

    /// The earlier key.
    ///
    /// # Errors
    /// The file cannot be read, or holds no key.
    pub fn old(&self) -> Result<Option<Arc<Authority>>, Error> {
        keys::read(&self.path("old"))
    }

    /// Keeps a key that may become the cluster's.
    ///
    /// # Errors
    /// The file system failed.
    pub fn stage(&self, next: &Authority) -> Result<(), Error> {
        keys::write(&self.path("next"), next)?;
        faults::KEY_STAGED.pass();
        Ok(())
    }

    /// Decides that the master has this key from its next start on.
    ///
    /// # Errors
    /// The file system failed.
    pub fn decide(&self, new: &Authority) -> Result<(), Error> {
        keys::write(&self.path("new"), new)?;
        faults::KEY_DECIDED.pass();
        Ok(())
    }

    /// Puts the key in place that was decided on, if there is one, and returns it. Until [`KeyFiles::taken`] this can be done again.
    ///
    /// # Errors
    /// The file system failed, or a file holds no key.
    pub fn take(&self) -> Result<Option<Arc<Authority>>, Error> {
        let Some(new) = keys::read(&self.path("new"))? else {
            return Ok(None);
        };
        if let Some(old) = keys::read(&self.0)?.filter(|old| old.pin() != new.pin()) {
            keys::write(&self.path("old"), &old)?;
        }
        keys::write(&self.0, &new)?;
        faults::KEY_REPLACED.pass();
        Ok(Some(new))
    }

    /// The master has its new key for good: no other one waits any more.
    ///
    /// # Errors
    /// The file system failed.
    pub fn taken(&self) -> Result<(), Error> {
        for path in ["next", "new"].map(|ending| self.path(ending)) {
            // The directory of a key that a person has put there may be read-only.
            if path.exists() {
                fs::remove_file(&path).map_err(io_error("remove", &path))?;
            }
        }
        Ok(())
    }

    fn path(&self, ending: &str) -> PathBuf {
        let mut name = OsString::from(&self.0);
        name.push(format!(".{ending}"));
        name.into()
    }
}
