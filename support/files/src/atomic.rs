//! Atomic file replacement: a reader sees the old content or the new content, never a partial write.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use crate::modes::{PRIVATE_FILE, PUBLIC_FILE};
use crate::platform::{self, OpenOptionsExt as _};

/// Replaces a file atomically, without fsync. After a power loss it may be the old file, or empty; see
/// [`write_durably`].
pub fn write_atomically(path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
    let temporary = temporary_path(path);
    create(&temporary, PUBLIC_FILE)?.write_all(content.as_ref())?;
    fs::rename(&temporary, path)
}

/// Replaces a file atomically. When this returns, the new content survives a power loss.
pub fn write_durably(path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
    write_synced(path, content.as_ref(), PUBLIC_FILE)
}

/// Like [`write_durably`], for a file that only its owner may read. On Windows the file's directory must restrict
/// access instead: see [`platform`].
pub fn write_private(path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
    write_synced(path, content.as_ref(), PRIVATE_FILE)
}

fn write_synced(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let temporary = temporary_path(path);
    let mut file = create(&temporary, mode)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    platform::sync_directory(parent.unwrap_or(Path::new(".")))
}

/// Creates a new file with this mode. The umask may remove permissions from the mode.
fn create(path: &Path, mode: u32) -> io::Result<File> {
    // Remove a temporary file left by a crash, because opening it again would keep its old mode.
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    OpenOptions::new().write(true).create_new(true).mode(mode).open(path)
}

fn temporary_path(path: &Path) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(".unfinished");
    path.with_file_name(name)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_file_is_replaced_and_no_temporary_file_remains() {
        let directory = std::env::temp_dir().join(format!("proffer-whole-file-{}", std::process::id()));
        fs::create_dir_all(&directory).unwrap();
        let path = directory.join("address");
        fs::write(temporary_path(&path), "left by a crash").unwrap();
        write_private(&path, "one").unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, PRIVATE_FILE);
        for is_durable in [false, true] {
            let written = match is_durable {
                true => write_durably(&path, "two"),
                false => write_atomically(&path, "two"),
            };
            written.unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), "two");
            assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);
        }
        assert!(write_atomically(&directory.join("none/address"), "three").is_err());
        fs::remove_dir_all(&directory).unwrap();
    }
}
