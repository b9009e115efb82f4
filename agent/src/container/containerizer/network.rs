//! The steps of a container's launch plan that join a network namespace, set the hostname, and mount the network's
//! files (such as `hosts` and `resolv.conf`) in `/etc`. The container's supervisor process runs the steps before it
//! executes the program.

use std::ffi::CString;
use std::io;
use std::path::{Path, PathBuf};

use proffer_shim::plan::{FIRST_NETWORK_SLOT, NETWORK_FILES, Step, Steps};

use super::Inner;
use crate::spec::ContainerSpec;

/// Adds the steps that join the network namespace, set the hostname, and open the network's files while the host's
/// mounts are still visible. Each opened file is kept in a numbered *slot* for [`mount_files`].
pub(super) fn join(spec: &ContainerSpec, steps: &mut Steps) -> io::Result<()> {
    if let Some(network) = &spec.network {
        steps.push(&Step::JoinNetwork(&c_path(&network.namespace)?));
    }
    if let Some(hostname) = &spec.hostname {
        steps.push(&Step::WriteFile {
            path: c"/proc/sys/kernel/hostname",
            text: &CString::new(hostname.as_str())?,
        });
    }
    for (slot, file) in files(spec) {
        steps.push(&Step::CloneMountBeneath {
            slot,
            root: c"/",
            path: &c_path(file)?,
            resolve: 0,
        });
    }
    Ok(())
}

/// Adds the steps that mount the network's files. Also unmounts the container's copies of the bind mounts that pin
/// network namespaces, because the copies would keep the namespaces of other containers alive.
pub(super) fn mount_files(inner: &Inner, spec: &ContainerSpec, steps: &mut Steps) -> io::Result<()> {
    for (slot, file) in files(spec) {
        steps.push(&Step::AttachBeneath {
            slot,
            root: c"/",
            path: &c_path(&mount_point(file))?,
            resolve: 0,
            read_only: true,
            id_mapped: false,
        });
    }
    let networks = inner.records.networks();
    if networks.exists() {
        steps.push(&Step::Detach(&c_path(&networks)?));
    }
    Ok(())
}

/// Returns the network's files, each with its slot. A file is skipped if the host's `/etc` has no file of that name to
/// mount it on.
fn files(spec: &ContainerSpec) -> impl Iterator<Item = (u32, &Path)> {
    let files = spec.network.iter().flat_map(|network| &network.files);
    let is_replaced = move |file: &Path| (spec.resolv_conf.iter()).any(|own| own.file_name() == file.file_name());
    let files = files.filter(move |file| !is_replaced(file)).chain(&spec.resolv_conf);
    let files = files.map(PathBuf::as_path).filter(|file| mount_point(file).exists());
    (FIRST_NETWORK_SLOT..FIRST_NETWORK_SLOT + NETWORK_FILES).zip(files)
}

fn mount_point(file: &Path) -> PathBuf {
    Path::new("/etc").join(file.file_name().unwrap_or_default())
}

pub(super) fn c_path(path: &Path) -> io::Result<CString> {
    Ok(CString::new(path.as_os_str().as_encoded_bytes())?)
}
