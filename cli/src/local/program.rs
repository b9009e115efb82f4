//! The program that a local cluster runs, where tasks of other users can start it as well.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use proffer_files::modes;

/// Where this program is, if every user gets to it; else where a copy of it is, below `directory`.
///
/// # Errors
/// It cannot be copied.
pub fn program_for_all(directory: &Path) -> io::Result<PathBuf> {
    let program = std::env::current_exe()?;
    if is_open_to_all(&program) {
        return Ok(program);
    }
    let copy = directory.join("bin/proffer");
    copy_for_all(&program, &copy)?;
    Ok(copy)
}

/// Whether every user may enter the directories of a program and execute it.
pub fn is_open_to_all(program: &Path) -> bool {
    let open = |path: &Path| std::fs::metadata(path).is_ok_and(|status| status.permissions().mode() & 1 != 0);
    program.ancestors().all(open)
}

/// Copies a program, and opens the copy, its directory and the one above to every user.
///
/// # Errors
/// It cannot be copied.
pub fn copy_for_all(program: &Path, copy: &Path) -> io::Result<()> {
    let directory = copy.parent().unwrap_or(Path::new("/"));
    modes::create_directory(directory, modes::PUBLIC_DIRECTORY)?;
    // A former copy may still run, and cannot be written to then.
    let new = tempfile::Builder::new().prefix(".new-").tempfile_in(directory)?;
    let new = new.into_temp_path();
    std::fs::copy(program, &new)?;
    modes::set(&new, 0o755)?;
    for path in [directory, directory.parent().unwrap_or(directory)] {
        let mode = std::fs::metadata(path)?.permissions().mode();
        std::fs::set_permissions(path, Permissions::from_mode(mode | 0o755))?;
    }
    new.persist(copy)?;
    Ok(())
}
