//! *Edit mounts*: the mounts that devices and isolator modules add to a container, such as a GPU driver's libraries.
//! They are attached after the task's volumes. Their sources come from the operator, so `--host-volumes` does not
//! restrict them.

use std::path::PathBuf;

use proffer_shim::plan::{FIRST_EDIT_SLOT, SLOTS, Step};

use super::{c_path, create_mount_point, target};
use crate::container::edits::Mount;
use crate::container::isolators::{Error, LaunchPlan, c_string, system_error};
use crate::spec::{ContainerSpec, Volume, VolumeSource};

pub(super) fn prepare(spec: &ContainerSpec, plan: &mut LaunchPlan) -> Result<(), Error> {
    let mut mounts = plan.edit_mounts.clone();
    if mounts.len() > (SLOTS - FIRST_EDIT_SLOT) as usize {
        let reason = format!("{} exceed the limit of {}", mounts.len(), SLOTS - FIRST_EDIT_SLOT);
        return Err(Error::rejected("the mounts of devices and modules", reason));
    }
    // Outer mounts first, so that none covers another.
    mounts.sort_by_key(|mount| mount.container_path.components().count());
    for (slot, mount) in (FIRST_EDIT_SLOT..).zip(&mounts) {
        let volume = Volume {
            source: VolumeSource::Host {
                allowed: PathBuf::from("/"),
                path: mount.host_path.clone(),
            },
            target: mount.container_path.clone(),
            read_only: mount.is_read_only(),
        };
        open_source(slot, mount, plan)?;
        // The `filesystem` isolator creates the mount points in /dev.
        if !volume.target.starts_with("/dev") {
            let action = format!("create the mount point {}", volume.target.display());
            create_mount_point(spec, &volume, mount.is_directory()).map_err(system_error(action))?;
        }
        if mount.has_option("noexec") {
            plan.volumes.push(&Step::DenyExecution(slot));
        }
        let (root, path, resolve) = target(spec, &volume);
        plan.volumes.push(&Step::AttachBeneath {
            slot,
            root: &c_path(&root)?,
            path: &c_path(&path)?,
            resolve,
            read_only: volume.read_only,
            id_mapped: false,
        });
    }
    Ok(())
}

fn open_source(slot: u32, mount: &Mount, plan: &mut LaunchPlan) -> Result<(), Error> {
    let clone = |path| Step::CloneMountBeneath {
        slot,
        root: c"/",
        path,
        resolve: 0,
    };
    let source = c_path(&mount.host_path)?;
    if mount.is_bind() {
        let found = mount.host_path.metadata();
        found.map_err(system_error(format!("find {}", mount.host_path.display())))?;
        plan.mount_sources.push(&clone(&source));
        return Ok(());
    }
    // `mount(2)` would follow the task's symlinks in the target. So the file system is created at a path that no volume
    // covers yet, and moved from there.
    let staging = c"/dev/shm";
    plan.mounts.push(&Step::Mount {
        source: &source,
        target: staging,
        kind: &c_string("mounts", mount.r#type.as_str())?,
        flags: 0,
        data: &c_string("mounts", mount.file_system_options().join(","))?,
    });
    plan.mounts.push(&clone(staging));
    plan.mounts.push(&Step::Detach(staging));
    Ok(())
}
