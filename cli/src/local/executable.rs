//! Makes the `proffer` executable accessible to tasks that run as other users.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use proffer_files::modes;

/// Returns the path of this executable if every user can run it, or else that of a copy below `directory`.
pub fn program_for_all(directory: &Path) -> io::Result<PathBuf> {
    let program = std::env::current_exe()?;
    if is_open_to_all(&program) {
        return Ok(program);
    }
    let copy = directory.join("bin/proffer");
    copy_for_all(&program, &copy)?;
    Ok(copy)
}

/// Returns true if every user may traverse a program's directories and execute it.
pub fn is_open_to_all(program: &Path) -> bool {
    let is_executable = |path: &Path| std::fs::metadata(path).is_ok_and(|status| status.permissions().mode() & 1 != 0);
    program.ancestors().all(is_executable)
}

/// Copies a program, and makes the copy and its two parent directories accessible to every user.
pub fn copy_for_all(program: &Path, copy: &Path) -> io::Result<()> {
    let directory = copy.parent().unwrap_or(Path::new("/"));
    modes::create_directory(directory, modes::PUBLIC_DIRECTORY)?;
    // Replace the file by a rename, because a running copy cannot be written to.
    let temporary = tempfile::Builder::new().prefix(".new-").tempfile_in(directory)?;
    let temporary = temporary.into_temp_path();
    std::fs::copy(program, &temporary)?;
    modes::set(&temporary, 0o755)?;
    for path in [directory, directory.parent().unwrap_or(directory)] {
        let mode = std::fs::metadata(path)?.permissions().mode();
        std::fs::set_permissions(path, Permissions::from_mode(mode | 0o755))?;
    }
    temporary.persist(copy)?;
    Ok(())
}
