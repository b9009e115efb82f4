//! The root file system of a container with an image: an overlay of the image's layers and a writable layer in the
//! sandbox.
//!
//! This module adds steps to the *launch plan*, which runs in the new container before its program. The steps open
//! the host's name resolution files and the sandbox, and keep each in a numbered *slot*. They then change the
//! root and mount the slots, of which only the sandbox is writable. Mount points are resolved within the image, so the
//! image's symlinks cannot point outside it.

use std::ffi::CStr;
use std::path::Path;

use libc::{MS_NOSUID, RESOLVE_IN_ROOT, RESOLVE_NO_MAGICLINKS};
use proffer_images::NAME_RESOLUTION_FILES;
use proffer_shim::plan::{FIRST_AGENT_SLOT, Step};

use crate::container::isolators::{Error, LaunchPlan, c_string, system_error};
use crate::spec::{ContainerSpec, ImageRoot};
use crate::storage::disk::overlay;

/// Creates the writable layer, and adds the steps that make the overlay the root.
pub(super) fn change_root(container: &ContainerSpec, image: &ImageRoot, plan: &mut LaunchPlan) -> Result<(), Error> {
    if overlay::is_on_overlay(&container.sandbox) {
        return Err(Error::rejected("image", overlay::UNSUPPORTED));
    }
    image
        .create_writable_layer(&container.sandbox)
        .map_err(system_error("create the writable layer of the image"))?;
    let names = NAME_RESOLUTION_FILES
        .into_iter()
        .filter(|name| Path::new("/").join(name).is_file());
    let mut attached: Vec<_> = names.map(|name| (name, name, true)).collect();
    let sandbox = container.sandbox.display().to_string();
    attached.push((&sandbox, &ImageRoot::SANDBOX[1..], false));

    // The overlay is mounted over its own work directory, which saves creating a mount point.
    let root = (plan.staged_root.clone()).unwrap_or_else(|| container.sandbox.join(ImageRoot::LAYER_DIRECTORY));
    let root = c_string("sandbox", root.as_os_str().as_encoded_bytes())?;
    for (slot, (from, _, _)) in (FIRST_AGENT_SLOT..).zip(&attached) {
        plan.mount_sources.push(&Step::CloneMountBeneath {
            slot,
            root: c"/",
            path: &c_string("image", from.trim_start_matches('/'))?,
            resolve: 0,
        });
    }
    mount(container, image, &root, plan)?;
    if plan.staged_root.is_some() {
        plan.mounts.push(&Step::EnterRoot(&root));
        plan.pivot.push(&Step::ChangeRoot(&root));
    } else {
        plan.mounts.push(&Step::ChangeRoot(&root));
    }
    for (slot, (_, to, read_only)) in (FIRST_AGENT_SLOT..).zip(&attached) {
        plan.mounts.push(&Step::AttachBeneath {
            slot,
            root: c"/",
            path: &c_string("image", *to)?,
            resolve: RESOLVE_IN_ROOT | RESOLVE_NO_MAGICLINKS,
            read_only: *read_only,
            id_mapped: false,
        });
    }
    Ok(())
}

/// Adds the steps that mount the overlay.
fn mount(container: &ContainerSpec, image: &ImageRoot, root: &CStr, plan: &mut LaunchPlan) -> Result<(), Error> {
    let layer_directory = |name: &str| escaped(&container.sandbox.join(ImageRoot::LAYER_DIRECTORY).join(name));
    // `volatile` skips the sync at unmount, which is safe because the overlay is never mounted again.
    let options = format!(
        "lowerdir={},upperdir={},workdir={},volatile",
        image.layers.join(":"),
        layer_directory("upper"),
        layer_directory("work")
    );
    // Changing to the layers' directory allows relative layer names, which keep the mount options short.
    let layers = c_string("image", image.directory.as_os_str().as_encoded_bytes())?;
    plan.mounts.push(&Step::WorkingDirectory(&layers));
    plan.mounts.push(&Step::Mount {
        source: c"overlay",
        target: root,
        kind: c"overlay",
        flags: MS_NOSUID,
        data: &c_string("image", options)?,
    });
    Ok(())
}

/// Escapes commas, which separate mount options.
fn escaped(path: &Path) -> String {
    path.display().to_string().replace('\\', "\\\\").replace(',', "\\,")
}
