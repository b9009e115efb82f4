//! The mounts in the directory of a local cluster.

use std::io;
use std::path::Path;

use proffer_agent::storage::disk::overlay;
use proffer_files::modes;
use proffer_sdk::internal::local::{ClusterOptions, LocalError, is_rootless};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

/// Gives each agent a file system that can hold images, if the cluster's directory is on overlayfs. They stay mounted.
pub(crate) fn replace_overlay(options: &ClusterOptions) -> Result<(), LocalError> {
    if is_rootless() || !overlay::is_on_overlay(&options.directory) {
        return Ok(());
    }
    options.create_directories()?;
    for index in 0..options.agents.len() {
        let directory = options.agent_work_directory(index);
        mount_work_directory(&directory).map_err(LocalError::file("mount a file system on", &directory))?;
    }
    Ok(())
}

fn mount_work_directory(directory: &Path) -> io::Result<()> {
    modes::create_directory(directory, modes::PUBLIC_DIRECTORY)?;
    // A mount would hide the files of an earlier run.
    if directory.read_dir()?.next().is_some() {
        return Ok(());
    }
    let image = directory.with_extension("ext4");
    match overlay::mount_disk_image(&image, directory) {
        Err(error) if !image.exists() => {
            eprintln!(
                "warning: {} is kept in memory, where files count as their task's `mem` and are lost with this \
                 container. Overlayfs cannot hold images, and {error}. To use a disk, mount a volume on the \
                 cluster's directory",
                directory.display()
            );
            Ok(mount(
                "tmpfs",
                directory,
                "tmpfs",
                MountFlags::empty(),
                Some(c"mode=755"),
            )?)
        }
        result => result,
    }
}

/// Detaches the mounts that the agents have left, such as the sandbox of a task that exited while its agent was down.
pub(crate) fn unmount_below(directory: &Path) -> io::Result<()> {
    let directory = directory.canonicalize()?;
    let mounts = std::fs::read("/proc/self/mounts")?;
    // A mount is listed after the one that contains it.
    for line in String::from_utf8_lossy(&mounts).lines().rev() {
        let point = line.split(' ').nth(1).unwrap_or_default().replace("\\040", " ");
        if Path::new(&point).starts_with(&directory) && directory != Path::new(&point) {
            // Unmounts propagate, so it may be gone. One that stays makes the directory's removal fail.
            let _ = unmount(point, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW);
        }
    }
    Ok(())
}
