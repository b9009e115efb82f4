//! The files of an image in place of the host's: an overlay with a writable layer in the sandbox becomes the root.
//!
//! What the container has of the host is taken in hand before, and attached after: `/sys` and the host's names read-only, and the
//! sandbox. Paths are then resolved within the image, so none of its links leads out.

use std::ffi::CStr;
use std::path::Path;

use proffer_images::NAMES;
use proffer_shim::plan::{OWN_SLOT, Step};

use super::NO_SUID;
use crate::container::isolators::{Error, LaunchPlan, text};
use crate::spec::{ContainerSpec, ImageRoot};

/// `RESOLVE_*` of openat2(2).
const NO_MAGIC_LINKS: u64 = 0x02;
const IN_ROOT: u64 = 0x10;

/// Makes the writable layer, and adds the steps to stand on it.
pub(super) fn change_root(container: &ContainerSpec, image: &ImageRoot, plan: &mut LaunchPlan) -> Result<(), Error> {
    image.make_upper(&container.sandbox).map_err(|source| Error::System {
        attempted: "make the writable layer of the image".into(),
        source,
    })?;
    let mut attached = vec![("sys", "sys", true)];
    let names = NAMES.into_iter().filter(|name| Path::new("/").join(name).is_file());
    attached.extend(names.map(|name| (name, name, true)));
    let sandbox = container.sandbox.display().to_string();
    attached.push((&sandbox, &ImageRoot::SANDBOX[1..], false));

    // The overlay covers the directory of its own parts: one more to make would cost a start time.
    let root = container.sandbox.join(ImageRoot::OWN);
    let root = text("sandbox", root.as_os_str().as_encoded_bytes())?;
    for (slot, (from, _, _)) in (OWN_SLOT..).zip(&attached) {
        plan.holds.push(&Step::HoldBeneath {
            slot,
            root: c"/",
            path: &text("image", from.trim_start_matches('/'))?,
            resolve: 0,
        });
    }
    mount(container, image, &root, plan)?;
    plan.mounts.push(&Step::ChangeRoot(&root));
    for (slot, (_, to, read_only)) in (OWN_SLOT..).zip(&attached) {
        plan.mounts.push(&Step::AttachBeneath {
            slot,
            root: c"/",
            path: &text("image", *to)?,
            resolve: IN_ROOT | NO_MAGIC_LINKS,
            read_only: *read_only,
            shifted: false,
        });
    }
    Ok(())
}

/// Adds the steps by which the container mounts the overlay itself.
fn mount(container: &ContainerSpec, image: &ImageRoot, root: &CStr, plan: &mut LaunchPlan) -> Result<(), Error> {
    let own = |name: &str| escaped(&container.sandbox.join(ImageRoot::OWN).join(name));
    // Nothing of it has to be on the disk when it is unmounted, as nobody mounts it again.
    let options = format!(
        "lowerdir={},upperdir={},workdir={},volatile",
        image.layers.join(":"),
        own("upper"),
        own("work")
    );
    // The names of layers are short, and relative to it.
    let layers = text("image", image.directory.as_os_str().as_encoded_bytes())?;
    plan.mounts.push(&Step::WorkingDirectory(&layers));
    plan.mounts.push(&Step::Mount {
        source: c"overlay",
        target: root,
        kind: c"overlay",
        flags: NO_SUID,
        data: &text("image", options)?,
    });
    Ok(())
}

/// Commas divide options.
fn escaped(path: &Path) -> String {
    path.display().to_string().replace('\\', "\\\\").replace(',', "\\,")
}
