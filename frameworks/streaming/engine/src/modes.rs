//! Explicit modes for the files and directories that the engine creates.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

/// The mode of a file or directory that is created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// These bits, whatever the umask.
    Exact(u32),
    /// These bits, less those of the umask.
    AtMost(u32),
}

/// The mode of a file with a job's state.
pub(crate) const PRIVATE: Mode = Mode::Exact(0o600);

impl Mode {
    /// The mode of directories that hold such files: whoever can read a file can enter them.
    pub(crate) fn for_directories(self) -> Mode {
        let searchable = |bits: u32| bits | ((bits & 0o444) >> 2);
        match self {
            Mode::Exact(bits) => Mode::Exact(searchable(bits)),
            Mode::AtMost(bits) => Mode::AtMost(searchable(bits)),
        }
    }

    /// Opens a file for writing with these options. A new file never has more than this mode.
    pub(crate) fn open(self, options: &mut fs::OpenOptions, path: &Path) -> io::Result<File> {
        let file = options.write(true).mode(self.bits()).open(path)?;
        self.correct(&file.metadata()?, |mode| file.set_permissions(mode))?;
        Ok(file)
    }

    /// Creates a directory and its missing parents with this mode. Existing ones stay as they are.
    pub(crate) fn create_directories(self, path: &Path) -> io::Result<()> {
        if path.as_os_str().is_empty() || path.is_dir() {
            return Ok(());
        }
        path.parent().map_or(Ok(()), |parent| self.create_directories(parent))?;
        match DirBuilder::new().mode(self.bits()).create(path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
            created => created.and_then(|()| self.apply(path)),
        }
    }

    /// Gives an exact mode to an existing file or directory.
    pub(crate) fn apply(self, path: &Path) -> io::Result<()> {
        self.correct(&fs::metadata(path)?, |mode| fs::set_permissions(path, mode))
    }

    /// File systems with fixed modes, such as SMB, refuse the change, which is no error.
    fn correct(self, found: &fs::Metadata, set: impl FnOnce(Permissions) -> io::Result<()>) -> io::Result<()> {
        let Mode::Exact(bits) = self else { return Ok(()) };
        let present = found.permissions().mode() & 0o7777;
        // A directory keeps the setgid bit that it has inherited.
        let wanted = bits | (present & 0o2000);
        if present == wanted {
            return Ok(());
        }
        match set(Permissions::from_mode(wanted)) {
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::PermissionDenied | io::ErrorKind::Unsupported
                ) =>
            {
                Ok(())
            }
            set => set,
        }
    }

    fn bits(self) -> u32 {
        match self {
            Mode::Exact(bits) | Mode::AtMost(bits) => bits,
        }
    }
}
