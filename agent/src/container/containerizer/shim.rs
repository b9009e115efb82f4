//! The shim, the program that supervises each container. Its binary is embedded in the agent and written to disk at
//! startup.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use rustix::fs::{StatVfsMountFlags, statvfs};

const BINARY: &[u8] = include_bytes!(env!("PROFFER_SHIM"));
const NAME_PREFIX: &str = "shim-";
const NAME: &str = concat!("shim-", env!("PROFFER_SHIM_HASH"));

// The embedded shim and the agent must use the same format for launch plans.
const _: () = assert!(
    matches!(
        u64::from_str_radix(env!("PROFFER_SHIM_FORMAT"), 16),
        Ok(proffer_shim::plan::FORMAT)
    ),
    "the embedded shim and the agent were built from different sources, which changed during the build; build \
     again"
);

/// Unpacks the shim into the first directory that allows execution, creating it if necessary. Returns `None` if neither
/// does.
pub(super) fn install(runtime_dir: &Path, fallback_shim_dir: &Path) -> io::Result<Option<PathBuf>> {
    for directory in [runtime_dir, fallback_shim_dir] {
        fs::create_dir_all(directory)?;
        if !statvfs(directory)?.f_flag.contains(StatVfsMountFlags::NOEXEC) {
            return unpack(directory).map(Some);
        }
    }
    Ok(None)
}

/// Writes the shim to a file named by its content hash, so a running binary is never overwritten. Older versions are
/// unlinked, which does not affect running supervisors.
fn unpack(runtime_dir: &Path) -> io::Result<PathBuf> {
    let path = runtime_dir.join(NAME);
    if fs::read(&path).is_ok_and(|existing| existing == BINARY) {
        return Ok(path);
    }
    for entry in fs::read_dir(runtime_dir)?.flatten() {
        if entry.file_name().to_string_lossy().starts_with(NAME_PREFIX) {
            fs::remove_file(entry.path())?;
        }
    }
    let temporary = runtime_dir.join("shim-new");
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o755)
        .open(&temporary)?;
    file.write_all(BINARY)?;
    file.sync_all()?;
    drop(file);
    fs::rename(&temporary, &path)?;
    Ok(path)
}

#[cfg(test)]
mod tests {
    use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

    use super::*;

    #[test]
    fn the_shim_is_not_installed_on_a_noexec_mount() {
        if !rustix::process::geteuid().is_root() {
            proffer_skip::skip!("not root");
            return;
        }
        let root = tempfile::tempdir().unwrap();
        let (run, work) = (root.path().join("run"), root.path().join("work"));
        fs::create_dir(&run).unwrap();
        mount("proffer-test", &run, "tmpfs", MountFlags::NOEXEC, None).unwrap();
        let placed = (install(&run, &work), install(&run, &run));
        unmount(&run, UnmountFlags::empty()).unwrap();
        assert_eq!(placed.0.unwrap(), Some(work.join(NAME)));
        assert_eq!(placed.1.unwrap(), None);
        assert_eq!(install(&run, &work).unwrap(), Some(run.join(NAME)));
    }
}
