//! File permissions for the files and directories that the engine creates.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::path::Path;

use proffer_files::modes;
use proffer_files::platform::{DirBuilderExt as _, OpenOptionsExt as _};

/// The mode of a file or directory that is created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Exactly these permission bits, regardless of the umask.
    Exact(u32),
    /// These permission bits, masked by the umask.
    AtMost(u32),
}

/// The mode of a file with a job's state.
pub(crate) const PRIVATE: Mode = Mode::Exact(modes::PRIVATE_FILE);

impl Mode {
    /// Derives the mode for directories from this file mode: read permission also grants search permission.
    pub(crate) fn for_directories(self) -> Mode {
        let searchable = |bits: u32| bits | ((bits & 0o444) >> 2);
        match self {
            Mode::Exact(bits) => Mode::Exact(searchable(bits)),
            Mode::AtMost(bits) => Mode::AtMost(searchable(bits)),
        }
    }

    /// Opens a file for writing with these options. A new file never has wider permissions than this mode.
    pub(crate) fn open(self, options: &mut fs::OpenOptions, path: &Path) -> io::Result<File> {
        let file = options.write(true).mode(self.bits()).open(path)?;
        self.apply(path)?;
        Ok(file)
    }

    /// Creates a directory and its missing parents with this mode. Existing ones stay as they are.
    pub(crate) fn create_directories(self, path: &Path) -> io::Result<()> {
        match self {
            Mode::AtMost(bits) => DirBuilder::new().recursive(true).mode(bits).create(path),
            Mode::Exact(bits) => {
                let missing: Vec<_> = path.ancestors().take_while(|parent| !parent.is_dir()).collect();
                let mut from_top = missing.into_iter().rev();
                from_top.try_for_each(|directory| modes::create_directory(directory, bits))
            }
        }
    }

    /// Gives an exact mode to an existing file or directory.
    pub(crate) fn apply(self, path: &Path) -> io::Result<()> {
        match self {
            Mode::Exact(bits) => modes::set_own(path, bits),
            Mode::AtMost(_) => Ok(()),
        }
    }

    fn bits(self) -> u32 {
        match self {
            Mode::Exact(bits) | Mode::AtMost(bits) => bits,
        }
    }
}
