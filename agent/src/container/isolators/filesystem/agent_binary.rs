//! Keeps the agent's binary visible to tasks when it is under `/tmp`. A container's own `/tmp` would hide it.
//!
//! The workers of streaming jobs and the tasks of the example frameworks run the same binary as the agent. A binary
//! that was built for a quick test may be in `/tmp`.

use std::io;
use std::path::{Path, PathBuf};

use libc::{RESOLVE_BENEATH, RESOLVE_NO_SYMLINKS};
use proffer_shim::plan::{FIRST_AGENT_SLOT, Step};

use super::TMP_NAME;
use crate::container::isolators::{Error, LaunchPlan, c_string, system_error};
use crate::spec::ContainerSpec;
use crate::storage::confined_path::ConfinedDirectory;

/// Returns the binary's path relative to `/tmp`, if it is there.
pub(super) fn path_under_tmp() -> Option<PathBuf> {
    let program = std::env::current_exe().ok()?;
    program.strip_prefix("/tmp").ok().map(Path::to_owned)
}

/// Adds the steps that mount the binary at its usual path. An earlier step must have mounted the container's own
/// `/tmp`.
pub(super) fn mount_into(program: &Path, container: &ContainerSpec, plan: &mut LaunchPlan) -> Result<(), Error> {
    // The binary may have been deleted, or be in the middle of a rebuild.
    if !Path::new("/tmp").join(program).is_file() {
        return Ok(());
    }
    create_mount_point(program, container).map_err(system_error(format!(
        "create a mount point for {} in the sandbox",
        program.display()
    )))?;
    let path = c_string("program", program.as_os_str().as_encoded_bytes())?;
    let (slot, root, resolve) = (FIRST_AGENT_SLOT, c"/tmp", RESOLVE_BENEATH | RESOLVE_NO_SYMLINKS);
    plan.mount_sources.push(&Step::CloneMountBeneath {
        slot,
        root,
        path: &path,
        resolve,
    });
    plan.mounts.push(&Step::AttachBeneath {
        slot,
        root,
        path: &path,
        resolve,
        read_only: true,
        id_mapped: false,
    });
    Ok(())
}

fn create_mount_point(program: &Path, container: &ContainerSpec) -> io::Result<()> {
    let sandbox = ConfinedDirectory::open(&container.sandbox, &container.user)?;
    match sandbox.create(&Path::new(TMP_NAME).join(program)) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}
