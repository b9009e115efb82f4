//! Creation of network namespaces (network_namespaces(7)), and pinning them: a bind mount keeps a namespace alive while
//! it has no process.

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

/// The sysctls of a new namespace, below `/proc/sys/net`. Its ports are private, so any user may bind any port. IPv6 is
/// available only on `::1`.
const SETTINGS: [(&str, &str); 3] = [
    ("ipv4/ip_unprivileged_port_start", "0"),
    ("ipv4/ping_group_range", "0 2147483647"),
    ("ipv6/conf/default/disable_ipv6", "1"),
];

/// The delay between a container's launch and the creation of the next spare namespace, so that the creation does not
/// slow down the report of the launch.
const REFILL_DELAY: Duration = Duration::from_millis(5);

/// A network namespace with only `lo`. It is destroyed with its last process, unless it is bind-mounted.
#[derive(Debug)]
pub(crate) struct Namespace {
    file: File,
    /// An rtnetlink socket inside the namespace.
    pub(crate) links: Socket,
}

impl Namespace {
    /// Creates a namespace after `delay`. This runs on a temporary thread, because `unshare` moves the calling thread
    /// into the new namespace. Unparking the thread skips the delay.
    fn spawn_creation(delay: Duration) -> io::Result<JoinHandle<io::Result<Self>>> {
        thread::Builder::new()
            .name("network".into())
            .stack_size(128 << 10)
            .spawn(move || {
                thread::park_timeout(delay);
                #[allow(
                    deprecated,
                    reason = "the replacement is `unsafe` because of the flag FILES, which is not used here"
                )]
                rustix::thread::unshare(UnshareFlags::NEWNET)?;
                let namespace = Namespace {
                    file: File::open("/proc/thread-self/ns/net")?,
                    links: links::open()?,
                };
                for (name, value) in SETTINGS {
                    let written = std::fs::write(Path::new("/proc/sys/net").join(name), value);
                    // A kernel without IPv6 lacks some of these files.
                    crate::ignore_not_found(written)?;
                }
                links::loopback_up(&namespace.links)?;
                Ok(namespace)
            })
    }

    /// Returns a path by which other processes can open the namespace while this process holds it.
    pub(crate) fn path(&self) -> PathBuf {
        format!("/proc/{}/fd/{}", std::process::id(), self.file.as_raw_fd()).into()
    }
}

impl AsFd for Namespace {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

/// Keeps one spare namespace ready, because creating a namespace takes as long as connecting it to a network.
///
/// The kernel cannot create one namespace while it connects another. So the next spare is created only after the
/// container has started, unless containers are launched in quick succession.
#[derive(Debug, Default)]
pub(crate) struct NamespacePool {
    next: Mutex<SpareNamespace>,
    last_taken: Mutex<Option<Instant>>,
}

#[derive(Debug, Default)]
enum SpareNamespace {
    #[default]
    NeverRequested,
    Taken,
    Creating(JoinHandle<io::Result<Namespace>>),
}

impl NamespacePool {
    /// Returns the spare namespace, or creates one.
    pub(crate) fn take(&self) -> io::Result<Namespace> {
        let next = std::mem::replace(&mut *self.next.lock(), SpareNamespace::Taken);
        let creation = match next {
            SpareNamespace::Creating(creation) => creation,
            SpareNamespace::NeverRequested | SpareNamespace::Taken => Namespace::spawn_creation(Duration::ZERO)?,
        };
        creation.thread().unpark();
        let namespace = creation
            .join()
            .map_err(|_| io::Error::other("the network namespace thread panicked"))??;
        let now = Instant::now();
        let last = self.last_taken.lock().replace(now);
        if last.is_some_and(|last| now.duration_since(last) < REFILL_DELAY) {
            self.refill_after(Duration::ZERO);
        }
        Ok(namespace)
    }

    /// Schedules the creation of a spare if the last one was taken. Called when a container has started.
    pub(crate) fn refill(&self) {
        self.refill_after(REFILL_DELAY);
    }

    fn refill_after(&self, delay: Duration) {
        let mut next = self.next.lock();
        if matches!(*next, SpareNamespace::Taken) {
            *next = Namespace::spawn_creation(delay).map_or(SpareNamespace::Taken, SpareNamespace::Creating);
        }
    }
}

/// Makes the directory for namespace files a shared mount, so that unmounts propagate. Otherwise any process with its
/// own mount namespace would keep the networks of terminated containers alive.
pub(crate) fn prepare(directory: &Path) -> io::Result<()> {
    crate::create_private(directory)?;
    if !is_mounted(directory) {
        mount_bind(directory, directory)?;
    }
    Ok(mount_change(directory, MountPropagationFlags::SHARED)?)
}

/// Removes all mounts on a path. It undoes [`prepare`] once no namespace is pinned in the directory.
pub(crate) fn unmount_all(directory: &Path) -> io::Result<()> {
    while is_mounted(directory) {
        unmount(directory, UnmountFlags::DETACH)?;
    }
    Ok(())
}

/// Pins a namespace by bind-mounting it on a path.
pub(crate) fn pin(namespace: &Namespace, path: &Path) -> io::Result<()> {
    File::create(path)?;
    Ok(mount_bind(namespace.path(), path)?)
}

pub(crate) fn is_mounted(path: &Path) -> bool {
    let status = rustix::fs::statx(CWD, path, AtFlags::NO_AUTOMOUNT, StatxFlags::empty());
    status.is_ok_and(|status| status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

/// Unmounts a pinned namespace and removes its file. Idempotent.
pub(crate) fn unpin(path: &Path) -> io::Result<()> {
    unmount_all(path)?;
    crate::ignore_not_found(std::fs::remove_file(path))
}
