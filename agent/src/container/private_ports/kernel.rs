//! The BPF map and programs of private ports.
//!
//! Attached programs and their map outlive the agent. The next agent process fills a new map, and then replaces each
//! program atomically. Nothing is attached until the cluster has a private port.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};

use proffer_shim::bpf::{self, Hook, trie::Trie};
use rustix::fs::AtFlags;

use super::entries::{self, Entries, INCOMING, Key, Kind, OUTGOING};
use super::program::{self, HOOKS};
use crate::container::cgroups::Hierarchy;
use crate::spec::{ContainerId, Refusals};

const NAME: &str = "proffer_private";

#[derive(Debug)]
pub(super) struct Kernel {
    /// The parent cgroup of all containers.
    root: OwnedFd,
    map: Trie,
    /// The programs that are not attached yet.
    pending: Vec<(Hook, OwnedFd)>,
    /// True if a previous agent process has left its programs attached.
    has_old_programs: bool,
    /// The entries in the map, except those of containers.
    installed: Entries,
}

impl Kernel {
    pub(super) fn open(hierarchy: &Hierarchy) -> io::Result<Self> {
        let root = hierarchy.directory().try_clone_to_owned()?;
        let (map, id) = (Trie::create(NAME)?, rustix::fs::fstat(&root)?.st_ino);
        let load = |hook| {
            Ok((
                hook,
                bpf::load(hook, NAME, &program::build(hook, map.descriptor(), id))?,
            ))
        };
        Ok(Kernel {
            pending: HOOKS.into_iter().map(load).collect::<io::Result<_>>()?,
            has_old_programs: !bpf::attached(root.as_fd(), HOOKS[0], NAME)?.is_empty(),
            root,
            map,
            installed: Entries::new(),
        })
    }

    /// Returns the id of a container's cgroup, which is the inode number of its directory.
    pub(super) fn cgroup(&self, container: &ContainerId) -> io::Result<u64> {
        Ok(rustix::fs::statat(&self.root, container.cgroup(), AtFlags::empty())?.st_ino)
    }

    pub(super) fn add_container(&self, cgroup: u64, role: u64, has_own_network: bool) -> io::Result<()> {
        self.map
            .insert(&container(cgroup), entries::value(role, has_own_network))
    }

    pub(super) fn remove_container(&self, cgroup: u64) -> io::Result<()> {
        self.map.remove(&container(cgroup))
    }

    pub(super) fn is_private(&self, endpoint: SocketAddr) -> bool {
        let key = Key::new(Kind::Endpoint, endpoint.port(), 0).at(endpoint.ip().into());
        !self
            .map
            .get(&key.encode())
            .is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    }

    /// Returns the outgoing and the incoming refusals of a container.
    pub(super) fn refusals(&self, cgroup: u64) -> io::Result<[Option<Refusals>; 2]> {
        let value = self.map.get(&container(cgroup))?;
        Ok([OUTGOING, INCOMING].map(|offset| entries::refusals(&value, offset)))
    }

    /// Makes the kernel enforce `wanted`. May be repeated after a failure.
    pub(super) fn install(&mut self, wanted: &Entries) -> io::Result<()> {
        for (key, number) in wanted {
            if self.installed.get(key) != Some(number) {
                self.map.insert(&key.encode(), entries::value(*number, false))?;
                self.installed.insert(*key, *number);
            }
        }
        let obsolete = self.installed.keys().rev().filter(|key| !wanted.contains_key(key));
        for key in obsolete.copied().collect::<Vec<_>>() {
            self.map.remove(&key.encode())?;
            self.installed.remove(&key);
        }
        while let Some((hook, program)) = self.pending.first()
            && (self.has_old_programs || !wanted.is_empty())
        {
            let old = bpf::attached(self.root.as_fd(), *hook, NAME)?;
            bpf::attach(self.root.as_fd(), *hook, program.as_fd(), old.first().map(AsFd::as_fd))?;
            self.pending.remove(0);
        }
        Ok(())
    }
}

fn container(cgroup: u64) -> bpf::trie::Key {
    Key::new(Kind::Container, 0, cgroup).encode()
}
