//! The writable layer of a container, made while the rest of it is.
//!
//! To make the overlay takes the kernel half a millisecond. Here it is mounted nowhere, so nothing is left of it if the agent dies.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;

use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsconfig_set_flag, fsconfig_set_string, fsmount, fsopen,
};

use crate::container::isolators::kernel_version;
use crate::spec::ImageRoot;

/// The first kernel that takes layers one by one (`lowerdir+`).
const LAYER_BY_LAYER: (u32, u32) = (6, 8);

/// How much of a container's root is there before its plan is written.
#[derive(Debug, Default)]
pub(crate) enum Overlay {
    #[default]
    Nothing,
    /// The directories of the writable layer.
    Upper,
    /// The mount, too.
    Mounted(OwnedFd),
}

impl Overlay {
    /// Makes as much as this kernel can.
    pub(crate) fn make(image: &ImageRoot, sandbox: &Path) -> io::Result<Self> {
        image.make_upper(sandbox)?;
        if kernel_version() < Some(LAYER_BY_LAYER) {
            return Ok(Overlay::Upper);
        }
        let (layers, own) = (File::open(&image.directory)?, File::open(sandbox.join(ImageRoot::OWN))?);
        // A value may have only 255 bytes, and sandboxes have longer paths.
        let below = |directory: &File, name: &str| format!("/proc/self/fd/{}/{name}", directory.as_raw_fd());
        let context = fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC)?;
        fsconfig_set_string(&context, "source", "overlay")?;
        for layer in &image.layers {
            fsconfig_set_string(&context, "lowerdir+", below(&layers, layer))?;
        }
        fsconfig_set_string(&context, "upperdir", below(&own, "upper"))?;
        fsconfig_set_string(&context, "workdir", below(&own, "work"))?;
        fsconfig_set_flag(&context, "volatile")?;
        fsconfig_create(&context)?;
        let mount = fsmount(
            &context,
            FsMountFlags::FSMOUNT_CLOEXEC,
            MountAttrFlags::MOUNT_ATTR_NOSUID,
        )?;
        Ok(Overlay::Mounted(mount))
    }
}
