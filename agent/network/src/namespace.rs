//! Networks of containers' own: network_namespaces(7).

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags};
use rustix::mount::{MountPropagationFlags, UnmountFlags, mount_bind, mount_change, unmount};
use rustix::thread::UnshareFlags;

use crate::links;
use crate::netlink::Socket;

/// What is set in a new one, below `/proc/sys/net`. Nobody else has its ports, so every user may take any. IPv6 is there at `::1` only.
const SETTINGS: [(&str, &str); 3] = [
    ("ipv4/ip_unprivileged_port_start", "0"),
    ("ipv4/ping_group_range", "0 2147483647"),
    ("ipv6/conf/default/disable_ipv6", "1"),
];

/// A start is reported within so long after its program runs.
const REFILL_DELAY: Duration = Duration::from_millis(5);

/// A network with nothing but `lo`. It ends with its last process, unless it is bound to a file.
#[derive(Debug)]
pub(crate) struct Namespace {
    file: File,
    /// For its links.
    pub(crate) links: Socket,
}

impl Namespace {
    /// On a thread of its own, as a thread that has left its network cannot be used for anything else. To unpark it ends the pause.
    fn spawn_creation(pause: Duration) -> io::Result<JoinHandle<io::Result<Self>>> {
        thread::Builder::new()
            .name("network".into())
            .stack_size(128 << 10)
            .spawn(move || {
                thread::park_timeout(pause);
                #[allow(
                    deprecated,
                    reason = "its successor is unsafe for flags that share descriptors, which this one is not"
                )]
                rustix::thread::unshare(UnshareFlags::NEWNET)?;
                let made = Namespace {
                    file: File::open("/proc/thread-self/ns/net")?,
                    links: links::open()?,
                };
                for (name, value) in SETTINGS {
                    let written = std::fs::write(Path::new("/proc/sys/net").join(name), value);
                    // A kernel without IPv6 has less to set.
                    written.or_else(|error| {
                        if error.kind() == io::ErrorKind::NotFound {
                            Ok(())
                        } else {
                            Err(error)
                        }
                    })?;
                }
                links::loopback_up(&made.links)?;
                Ok(made)
            })
    }

    /// Where other processes of the host find it for as long as it is open here.
    pub(crate) fn path(&self) -> PathBuf {
        format!("/proc/{}/fd/{}", std::process::id(), self.file.as_raw_fd()).into()
    }
}

impl AsFd for Namespace {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

/// Has the next network ready: to make one takes as long as to connect it.
///
/// The kernel does only one of the two at a time. So the next is made after a start, unless starts follow each other closely.
#[derive(Debug, Default)]
pub(crate) struct NamespacePool {
    next: Mutex<Spare>,
    last_taken: Mutex<Option<Instant>>,
}

#[derive(Debug, Default)]
enum Spare {
    /// Nobody has asked for a network yet.
    #[default]
    NeverRequested,
    Taken,
    Creating(JoinHandle<io::Result<Namespace>>),
}

impl NamespacePool {
    /// Returns the one that is ready, or makes one.
    pub(crate) fn take(&self) -> io::Result<Namespace> {
        let next = std::mem::replace(&mut *self.next.lock(), Spare::Taken);
        let creation = match next {
            Spare::Creating(creation) => creation,
            Spare::NeverRequested | Spare::Taken => Namespace::spawn_creation(Duration::ZERO)?,
        };
        creation.thread().unpark();
        let made = creation
            .join()
            .map_err(|_| io::Error::other("the network namespace thread panicked"))??;
        let now = Instant::now();
        let last = self.last_taken.lock().replace(now);
        if last.is_some_and(|last| now.duration_since(last) < REFILL_DELAY) {
            self.refill_after(Duration::ZERO);
        }
        Ok(made)
    }

    /// A program runs: the next network is made soon, if the last was taken.
    pub(crate) fn refill(&self) {
        self.refill_after(REFILL_DELAY);
    }

    fn refill_after(&self, pause: Duration) {
        let mut next = self.next.lock();
        if matches!(*next, Spare::Taken) {
            *next = Namespace::spawn_creation(pause).map_or(Spare::Taken, Spare::Creating);
        }
    }
}

/// Makes a directory whose files can be networks. What is unmounted there goes from wherever else the host's mounts were copied to:
/// otherwise any program with mounts of its own would keep the networks of containers that have ended.
pub(crate) fn prepare(directory: &Path) -> io::Result<()> {
    crate::create_private(directory)?;
    if !is_mounted(directory) {
        mount_bind(directory, directory)?;
    }
    Ok(mount_change(directory, MountPropagationFlags::SHARED)?)
}

/// Undoes [`prepare`], when no network is kept there.
pub(crate) fn unprepare(directory: &Path) -> io::Result<()> {
    while is_mounted(directory) {
        unmount(directory, UnmountFlags::DETACH)?;
    }
    Ok(())
}

/// Keeps a network at a path.
pub(crate) fn bind(namespace: &Namespace, path: &Path) -> io::Result<()> {
    File::create(path)?;
    Ok(mount_bind(namespace.path(), path)?)
}

/// Whether a network is kept there.
pub(crate) fn is_mounted(path: &Path) -> bool {
    let status = rustix::fs::statx(CWD, path, AtFlags::NO_AUTOMOUNT, StatxFlags::empty());
    status.is_ok_and(|status| status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

/// Lets go of a network, and removes the file. One that is not there is not an error.
pub(crate) fn release(path: &Path) -> io::Result<()> {
    while is_mounted(path) {
        unmount(path, UnmountFlags::DETACH)?;
    }
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
