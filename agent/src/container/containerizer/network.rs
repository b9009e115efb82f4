//! The steps by which a container joins a network of its own, with its name and the files that go with it.

use std::ffi::CString;
use std::io;
use std::path::{Path, PathBuf};

use proffer_shim::plan::{NETWORK_FILES, NETWORK_SLOT, Step, Steps};

use super::Inner;
use crate::spec::ContainerSpec;

/// Joins the network, takes the name, and takes the files in hand, while all is where the host has it.
pub(super) fn join(spec: &ContainerSpec, steps: &mut Steps) -> io::Result<()> {
    if let Some(network) = &spec.network {
        steps.push(&Step::JoinNetwork(&text(&network.namespace)?));
    }
    if let Some(hostname) = &spec.hostname {
        steps.push(&Step::WriteFile {
            path: c"/proc/sys/kernel/hostname",
            text: &CString::new(hostname.as_str())?,
        });
    }
    for (slot, file) in files(spec) {
        steps.push(&Step::HoldBeneath {
            slot,
            root: c"/",
            path: &text(file)?,
            resolve: 0,
        });
    }
    Ok(())
}

/// Shows the container its files, and lets go of the networks of others: a copy of their mounts would keep them.
pub(super) fn show(inner: &Inner, spec: &ContainerSpec, steps: &mut Steps) -> io::Result<()> {
    for (slot, file) in files(spec) {
        steps.push(&Step::AttachBeneath {
            slot,
            root: c"/",
            path: &text(&place(file))?,
            resolve: 0,
            read_only: true,
            shifted: false,
        });
    }
    let networks = inner.records.networks();
    if networks.exists() {
        steps.push(&Step::Detach(&text(&networks)?));
    }
    Ok(())
}

/// The files that go with the network, but for those that the host does not have: there is no place for them.
fn files(spec: &ContainerSpec) -> impl Iterator<Item = (u32, &Path)> {
    let files = spec.network.iter().flat_map(|network| &network.files);
    let files = files.map(PathBuf::as_path).filter(|file| place(file).exists());
    (NETWORK_SLOT..NETWORK_SLOT + NETWORK_FILES).zip(files)
}

fn place(file: &Path) -> PathBuf {
    Path::new("/etc").join(file.file_name().unwrap_or_default())
}

fn text(path: &Path) -> io::Result<CString> {
    Ok(CString::new(path.as_os_str().as_encoded_bytes())?)
}
