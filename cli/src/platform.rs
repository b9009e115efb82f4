//! The differences between Linux, macOS and Windows: signals, terminals, standard streams and user directories.

#[cfg_attr(unix, path = "platform/unix.rs")]
#[cfg_attr(windows, path = "platform/windows.rs")]
mod native;
#[cfg(target_os = "linux")]
pub(crate) mod work_directory;

use std::fs::File;
use std::io;
use std::path::PathBuf;

pub(crate) use self::native::*;
#[cfg(not(target_os = "linux"))]
pub(crate) use self::unsupported::{self as work_directory, linux_only};

pub(crate) const IS_LINUX: bool = cfg!(target_os = "linux");

/// A temporary file that this process can open again. On Linux it is unlinked, so a killed process leaves nothing behind.
#[derive(Debug)]
pub(crate) struct TemporaryFile {
    pub(crate) file: File,
    pub(crate) path: PathBuf,
    _remove_on_drop: Option<tempfile::TempPath>,
}

impl TemporaryFile {
    #[cfg(target_os = "linux")]
    pub(crate) fn new() -> io::Result<Self> {
        let file = tempfile::tempfile()?;
        Ok(Self {
            path: format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&file)).into(),
            file,
            _remove_on_drop: None,
        })
    }

    #[cfg(not(target_os = "linux"))]
    pub(crate) fn new() -> io::Result<Self> {
        let (file, path) = tempfile::NamedTempFile::new()?.into_parts();
        Ok(Self {
            file,
            path: path.to_path_buf(),
            _remove_on_drop: Some(path),
        })
    }
}

fn path_from_env(name: &str) -> Option<PathBuf> {
    std::env::var_os(name)
        .filter(|value| !value.is_empty())
        .map(PathBuf::from)
}

#[cfg(not(target_os = "linux"))]
pub(crate) mod unsupported {
    use std::path::Path;

    use proffer_proto::internal::registry::Registry;
    use proffer_proto::masters::BackupHead;

    use crate::exit::Failure;

    pub(crate) fn linux_only(command: &str) -> Failure {
        Failure::unsupported(format!(
            "`proffer {command}` runs only on Linux; run it on a Linux machine, and connect to that cluster with `proffer login`"
        ))
    }

    pub(crate) fn back_up(_directory: &Path) -> Result<Vec<u8>, Failure> {
        Err(linux_only("masters backup --work-dir"))
    }

    pub(crate) fn restore<T>(
        _work_dir: &Path,
        _path: &Path,
        _describe: impl FnOnce(&BackupHead, &Registry) -> T,
    ) -> Result<T, Failure> {
        Err(linux_only("masters restore"))
    }
}
