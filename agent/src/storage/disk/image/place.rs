//! Directories for a task and its sandbox, made before somebody needs them: where many inodes were removed lately, ext4 searches past all
//! of them for each new one (measured: 0.26 ms instead of 0.07), and to rename what is there costs the same always.

use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::super::make_plain;

/// The sandbox, before it has its name.
const SANDBOX: &str = "sandbox";

/// A directory with another one in it. What was not given away is removed with this.
#[derive(Debug)]
pub(super) struct Place(PathBuf);

impl Place {
    /// Makes both.
    pub(super) fn make(directory: PathBuf) -> io::Result<Self> {
        std::fs::create_dir(&directory)?;
        let place = Place(directory);
        make_plain(&place.0.join(SANDBOX))?;
        Ok(place)
    }

    /// Gives the inner one the name of a sandbox that is not there, and the outer one that of its parent where that is missing, too.
    pub(super) fn give(&self, sandbox: &Path) -> io::Result<()> {
        let parent = sandbox.parent().unwrap_or(Path::new("/"));
        let outer = if rename(&self.0, parent).is_ok() {
            parent
        } else {
            &self.0
        };
        let given = rename(&outer.join(SANDBOX), sandbox);
        if given.is_err() && outer == parent {
            let _ = std::fs::remove_dir(outer.join(SANDBOX));
        }
        given
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        for left in [&self.0.join(SANDBOX), &self.0] {
            match std::fs::remove_dir(left) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    tracing::debug!(directory = %left.display(), %error, "a directory of the stock cannot be removed");
                }
                _ => {}
            }
        }
    }
}

fn rename(from: &Path, to: &Path) -> io::Result<()> {
    Ok(renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gives_a_sandbox_and_its_parent_their_names_and_leaves_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let (stock, framework) = (directory.path().join("stock"), directory.path().join("framework"));
        let (first, second) = (framework.join("task/first"), framework.join("task/second"));
        std::fs::create_dir(&stock).unwrap();
        let make = |name: &str| Place::make(stock.join(name)).unwrap();

        assert!(make("0").give(&first).is_err(), "nobody made the framework's");
        std::fs::create_dir(&framework).unwrap();
        make("1").give(&first).unwrap();
        make("2").give(&second).unwrap();
        assert!(make("3").give(&second).is_err(), "it is there");
        assert_eq!(std::fs::read_dir(framework.join("task")).unwrap().count(), 2);
        assert_eq!(std::fs::read_dir(&stock).unwrap().count(), 0);
    }
}
