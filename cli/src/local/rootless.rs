//! The directories and messages of a rootless local cluster.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use proffer_files::modes;
use proffer_identity::administrators;
use proffer_sdk::internal::local::{ClusterProcesses, LocalError, is_rootless};

use crate::exit::Failure;

const NO_HOME: &str = "this user has no home directory; set HOME or XDG_STATE_HOME to a directory of its own";

/// Returns true for the root of an unprivileged container. All its tasks run as root, so their schedulers need the
/// permission for that.
pub(crate) fn is_container_root() -> bool {
    is_rootless() && rustix::process::geteuid().is_root()
}

/// Returns a path in the user's state directory.
pub(crate) fn state_path(name: &str) -> Result<PathBuf, Failure> {
    let directory = administrators::state_directory().ok_or_else(|| Failure::unsupported(NO_HOME))?;
    Ok(directory.join(name))
}

/// Creates a cluster's directory, or takes over an existing one of this user, and denies other users access.
pub(crate) fn create_private_directory(directory: &Path) -> Result<(), Failure> {
    // Fail early if the user has no link directory. Commands find the cluster's token through a link there.
    administrators::directory().ok_or_else(|| Failure::unsupported(NO_HOME))?;
    let failed = |error| Failure::failed(format!("cannot create {}: {error}", directory.display()));
    modes::create_directory(directory, modes::PRIVATE_DIRECTORY).map_err(failed)?;
    let metadata = directory.metadata().map_err(failed)?;
    let is_shared = rustix::fs::Mode::from_raw_mode(metadata.mode()).contains(rustix::fs::Mode::SVTX);
    if is_shared || metadata.uid() != rustix::process::geteuid().as_raw() {
        let text = format!(
            "{} is shared or belongs to another user; choose another --dir",
            directory.display()
        );
        return Err(Failure::usage(text));
    }
    modes::set(directory, modes::PRIVATE_DIRECTORY).map_err(failed)
}

/// Returns the line that lists the isolators that the agents do not enforce.
pub(crate) fn notice(cluster: &ClusterProcesses) -> Result<String, LocalError> {
    let path = cluster
        .agent_runtime_directory(0)
        .join(proffer_agent::NOT_ENFORCED_FILE);
    let text = std::fs::read_to_string(&path).map_err(LocalError::file("read", &path))?;
    let not_enforced: Vec<&str> = text.lines().collect();
    Ok(format!(
        "rootless: not enforced: {}. Tasks run as your user, without images or networks of their own",
        not_enforced.join(", ")
    ))
}
