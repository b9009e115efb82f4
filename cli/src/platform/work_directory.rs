//! Backup and restore of a master's work directory. Masters run only on Linux.

use std::fs::{self, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown};
use std::path::{Path, PathBuf};

use proffer_errors::with_causes;
use proffer_master::access::keys;
use proffer_master::backup::{self, Backup};
use proffer_proto::internal::registry::Registry;
use proffer_proto::masters::BackupHead;
use proffer_settings::version;

use crate::exit::{Failure, FailureKind};

/// Parent of the state directories of systemd units.
const SYSTEMD_STATE_ROOT: &str = "/var/lib";

/// Returns a backup of a stopped master.
pub(crate) fn back_up(directory: &Path) -> Result<Vec<u8>, Failure> {
    if !directory.join("identity").exists() {
        let text = format!("{} is not the work directory of a master", directory.display());
        return Err(Failure::not_found(text));
    }
    let bytes = backup::from_work_directory(directory, version::full()).map_err(failed)?;
    if let Some(reason) = proffer_master::work_directory::refusal(directory) {
        eprintln!(
            "warning: this backup lacks acknowledged changes, so prefer the work directory of another master. This \
             master refused to start, because {reason}"
        );
    }
    Ok(bytes)
}

/// Creates a work directory from the backup at `path`, and returns the result of `describe` for that backup.
pub(crate) fn restore<T>(
    work_dir: &Path,
    path: &Path,
    describe: impl FnOnce(&BackupHead, &Registry) -> T,
) -> Result<T, Failure> {
    let backup = read_backup(path)?;
    let description = describe(&backup.head, &backup.registry);
    let directory = real_directory(&std::path::absolute(work_dir)?, Path::new(SYSTEMD_STATE_ROOT));
    let is_new = !directory.exists();
    create_from(backup, &directory)?;
    if is_new && directory.metadata()?.uid() == 0 {
        eprintln!(
            "{0} belongs to root; for a master of another user, run `chown -R USER: {0}` (the packaged unit does this itself)",
            directory.display()
        );
    }
    let key = directory.join(keys::FILE);
    if !key.exists() {
        eprintln!(
            "copy the cluster's key to {}, if it had one: without it, agents with certificates cannot connect",
            key.display()
        );
    }
    eprintln!(
        "start the master with --work-dir {}; the other masters need empty work directories and --join, then `proffer masters add ADDRESS`",
        work_dir.display()
    );
    Ok(description)
}

pub(crate) fn read_backup(path: &Path) -> Result<Backup, Failure> {
    Backup::read(path).map_err(failed)
}

/// Writes the state of a backup to a work directory that has none.
pub(crate) fn create_from(backup: Backup, directory: &Path) -> Result<(), Failure> {
    // The master often runs as another user than this command. So the restored files get the owner of the directory, or
    // of its nearest existing parent.
    let owner = directory.ancestors().find_map(|path| path.metadata().ok());
    let cancellations = describe_cancellations(&backup);
    backup.restore(directory, "", version::full()).map_err(failed)?;
    let owner = owner.filter(|_| rustix::process::geteuid().is_root());
    protect_work_directory(directory, owner.as_ref()).map_err(|error| {
        let text = format!("cannot set the owner and mode of {}: {error}", directory.display());
        Failure::failed(text)
    })?;
    eprintln!("credentials that were revoked after the backup are valid again: revoke them once more");
    for text in cancellations {
        eprintln!("{}", proffer_pages::text::plain(&text));
    }
    Ok(())
}

/// Describes each drain and each started maintenance that the restore cancels.
fn describe_cancellations(backup: &Backup) -> Vec<String> {
    let drains = backup.agents_with_drain().filter_map(|agent| {
        let (id, host) = (agent.id.as_ref()?, &agent.hostname);
        Some(format!(
            "the agent on {host} had a drain in the backup, and is now only deactivated: \
             run `proffer agents reactivate {id}`, or repeat the drain"
        ))
    });
    let machines = backup.down_machines().map(|machine| {
        let name = machine.hostname.as_deref().unwrap_or(machine.ip());
        format!(
            "the machine {name} was down for maintenance in the backup, and is now only scheduled: \
             run `proffer maintenance unschedule {name}`, or start the maintenance again"
        )
    });
    drains.chain(machines).collect()
}

/// Resolves the directory that a master will use for an absolute path, which need not exist.
///
/// With `DynamicUser=yes`, systemd keeps `/var/lib/NAME` in `/var/lib/private/NAME`, and makes the former a link. If an
/// operator has moved the private directory away, the link dangles. If only the link was moved away, systemd still uses
/// the private directory.
fn real_directory(path: &Path, state: &Path) -> PathBuf {
    if let Ok(real) = path.canonicalize() {
        return real;
    }
    // Remove any trailing slash, which would make the kernel follow the link.
    let path = path.components().as_path();
    if let Ok(target) = path.read_link() {
        return path.with_file_name(target);
    }
    let private = path.strip_prefix(state).map(|name| state.join("private").join(name));
    private
        .ok()
        .filter(|private| private.is_dir())
        .unwrap_or_else(|| path.to_owned())
}

fn failed(error: backup::Error) -> Failure {
    let kind = match error {
        backup::Error::Occupied { .. } => FailureKind::Rejected,
        _ => FailureKind::Failed,
    };
    Failure::new(kind, with_causes(&error))
}

/// Sets the owner and mode of the directory and of the master's files in it. Other files are not changed.
fn protect_work_directory(directory: &Path, owner: Option<&Metadata>) -> io::Result<()> {
    let names = ["lock", "identity", "log", "snapshots", keys::FILE];
    let mut pending: Vec<PathBuf> = names.iter().map(|name| directory.join(name)).collect();
    pending.retain(|path| path.exists());
    while let Some(path) = pending.pop() {
        protect(&path, owner)?;
        if path.symlink_metadata()?.is_dir() {
            for entry in fs::read_dir(&path)? {
                pending.push(entry?.path());
            }
        }
    }
    protect(directory, owner)
}

/// Makes a file or directory accessible to its owner alone, and changes the owner if one is given. A link is not followed.
fn protect(path: &Path, owner: Option<&Metadata>) -> io::Result<()> {
    let kind = path.symlink_metadata()?.file_type();
    if !kind.is_symlink() {
        fs::set_permissions(path, Permissions::from_mode(if kind.is_dir() { 0o700 } else { 0o600 }))?;
    }
    owner.map_or(Ok(()), |owner| lchown(path, Some(owner.uid()), Some(owner.gid())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_private_directory_of_systemd_is_found_without_its_link_or_its_contents() {
        let state = tempfile::tempdir().unwrap();
        let state = state.path().canonicalize().unwrap();
        let (link, private) = (state.join("master"), state.join("private/master"));
        assert_eq!(real_directory(&link, &state), link);
        fs::create_dir_all(&private).unwrap();
        assert_eq!(real_directory(&link, &state), private);
        std::os::unix::fs::symlink("private/master", &link).unwrap();
        assert_eq!(real_directory(&link, &state), private);
        fs::remove_dir(&private).unwrap();
        assert_eq!(real_directory(&link, &state), private);
        assert_eq!(real_directory(&state.join("master/"), &state), private);
    }
}
