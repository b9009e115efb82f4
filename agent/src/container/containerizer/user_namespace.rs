//! The user namespace for containers that have an image. It maps the image's root user to an unprivileged user on the
//! host.
//!
//! The namespace is created when the first container needs it, and all such containers share it. Joining it takes
//! microseconds. It exists while the agent holds a descriptor of it or a container is in it.

use std::ffi::CString;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use parking_lot::Mutex;
use proffer_images::IdRange;
use proffer_shim::plan::USER_NAMESPACE_ARGUMENT;

/// A cache of user namespaces by ID range. An agent normally has only one namespace.
#[derive(Debug)]
pub(super) struct UserNamespaces {
    shim: PathBuf,
    namespaces: Mutex<Vec<(IdRange, OwnedFd)>>,
}

impl UserNamespaces {
    pub(super) fn new(shim: &Path) -> Self {
        UserNamespaces {
            shim: shim.to_owned(),
            namespaces: Mutex::default(),
        }
    }

    /// Returns the path from which a container's supervisor can open the namespace: the agent's descriptor of it, under
    /// `/proc`.
    pub(super) fn path(&self, ids: IdRange) -> io::Result<CString> {
        let mut namespaces = self.namespaces.lock();
        let number = match namespaces.iter().find(|(cached_ids, _)| *cached_ids == ids) {
            Some((_, namespace)) => namespace.as_raw_fd(),
            None => {
                let namespace = OwnedFd::from(self.create(ids)?);
                let number = namespace.as_raw_fd();
                namespaces.push((ids, namespace));
                number
            }
        };
        Ok(CString::new(format!("/proc/{}/fd/{number}", std::process::id()))?)
    }

    fn create(&self, ids: IdRange) -> io::Result<File> {
        let mut child = Command::new(&self.shim)
            .arg(USER_NAMESPACE_ARGUMENT)
            .env_clear()
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()?;
        let namespace = map(&mut child, ids);
        // EOF makes the child exit.
        drop(child.stdin.take());
        child.wait()?;
        namespace
    }
}

/// Writes the ID mappings of the child's new user namespace, and opens that namespace. See user_namespaces(7), "User
/// and group ID mappings".
fn map(child: &mut std::process::Child, ids: IdRange) -> io::Result<File> {
    let mut errno = [0; 4];
    let stdout = child.stdout.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
    stdout.read_exact(&mut errno)?;
    match i32::from_le_bytes(errno) {
        0 => {}
        errno => return Err(io::Error::from_raw_os_error(errno)),
    }
    let file = |name: &str| format!("/proc/{}/{name}", child.id());
    let map = format!("0 {} {}\n", ids.first, ids.count);
    std::fs::write(file("uid_map"), &map)?;
    std::fs::write(file("gid_map"), &map)?;
    File::open(file("ns/user"))
}
