//! Who calls: a process of one of the agent's containers, or somebody else.
//!
//! Most containers share the host's network, so that a caller's address does not tell. The kernel knows the cgroup in which each socket
//! was made, however it was handed on since: whoever connects from this host is looked up there. One with a network of its own is known
//! by its address. Of a caller on the executors' socket the kernel knows the process, whose cgroup is read at once. A caller of whom it
//! cannot be said counts as contained.

use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use proffer_network::{Networks, Origin};
use tokio::net::UnixStream;

use crate::auth::listener::Connection;
use crate::container::cgroups::Hierarchy;
use crate::spec::ContainerId;

/// The other end of a connection.
#[derive(Clone, Debug, Default)]
pub(crate) struct Caller {
    /// Its address, and the agent's.
    addresses: Option<(SocketAddr, SocketAddr)>,
    /// In the unified tree, where it calls on the executors' socket.
    cgroup: Option<String>,
    is_encrypted: bool,
    place: Arc<OnceLock<Place>>,
}

/// Where a caller's socket was made.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Place {
    /// On another host, or on this one in none of the containers.
    Outside,
    /// By the program of this container, or by what it started. A program that entered the container has a cgroup of its own there.
    Container(ContainerId),
    /// Nobody knows.
    Unknown,
}

impl Caller {
    /// Of a connection to the agent's port.
    pub(crate) fn at_port(connection: &Connection, address: SocketAddr) -> Self {
        let own = connection.local_addr();
        Caller {
            addresses: own.ok().map(|own| (unmapped(address), unmapped(own))),
            is_encrypted: connection.is_encrypted(),
            ..Caller::default()
        }
    }

    /// Of a connection to the executors' socket.
    pub(crate) fn at_socket(stream: &UnixStream) -> Self {
        let process = stream.peer_cred().ok().and_then(|peer| peer.pid());
        // Before the process can end, and another have its number.
        let cgroup =
            process.and_then(|process| cgroup_of(&std::fs::read_to_string(format!("/proc/{process}/cgroup")).ok()?));
        Caller {
            cgroup,
            ..Caller::default()
        }
    }

    /// Whether it is in a container of this tree's, or may be.
    pub(crate) fn is_contained(&self, tree: Option<&Hierarchy>, networks: &Networks) -> bool {
        *self.place(tree, networks) != Place::Outside
    }

    /// Whether others on the way can read what is said.
    pub(crate) fn is_encrypted(&self) -> bool {
        self.is_encrypted
    }

    /// Whether it is on this machine, in a container or not.
    pub(crate) fn is_near(&self, tree: Option<&Hierarchy>, networks: &Networks) -> bool {
        self.addresses.is_none_or(|(caller, _)| is_local(caller)) || self.is_contained(tree, networks)
    }

    /// Whether it is sure that it is in no container of this tree's.
    pub(crate) fn is_outside(&self, tree: Option<&Hierarchy>, networks: &Networks) -> bool {
        *self.place(tree, networks) == Place::Outside
    }

    /// The container whose program calls, if that is sure.
    pub(crate) fn container(&self, tree: Option<&Hierarchy>, networks: &Networks) -> Option<ContainerId> {
        match self.place(tree, networks) {
            Place::Container(id) => Some(id.clone()),
            _ => None,
        }
    }

    /// The kernel is asked once for a connection.
    fn place(&self, tree: Option<&Hierarchy>, networks: &Networks) -> &Place {
        self.place.get_or_init(|| {
            if let (Some(cgroup), Some(tree)) = (&self.cgroup, tree) {
                return place_of(&tree.mounted(cgroup), tree.root());
            }
            let Some((caller, own)) = self.addresses else {
                return Place::Unknown;
            };
            match networks.origin(caller.ip()) {
                Origin::Container(id) => Place::Container(ContainerId(id)),
                Origin::Somebody => Place::Unknown,
                Origin::Elsewhere if is_local(caller) => place(caller, own, tree),
                Origin::Elsewhere => Place::Outside,
            }
        })
    }
}

/// Whether an address is one of this host's: nobody binds to another's.
fn is_local(address: SocketAddr) -> bool {
    address.ip().is_loopback() || std::net::UdpSocket::bind(SocketAddr::new(address.ip(), 0)).is_ok()
}

/// Whether it is sure that the socket at one end of a local connection was made in none of the containers.
pub(crate) fn is_outside(caller: SocketAddr, own: SocketAddr, tree: Option<&Hierarchy>) -> bool {
    place(caller, own, tree) == Place::Outside
}

/// Where the socket at one end of a local connection was made.
fn place(caller: SocketAddr, own: SocketAddr, tree: Option<&Hierarchy>) -> Place {
    let Some(tree) = tree else { return Place::Unknown };
    let found = proffer_network::socket_cgroup(caller, own).and_then(|id| {
        let cgroup = proffer_shim::cgroup::open(tree.directory(), id)?;
        std::fs::read_link(format!("/proc/self/fd/{}", cgroup.as_raw_fd()))
    });
    match found {
        Ok(path) => place_of(&path, tree.root()),
        Err(error) => {
            tracing::debug!(%caller, %error, "a local caller's cgroup is not known");
            Place::Unknown
        }
    }
}

/// The place of a cgroup, where those of the containers are below `root`.
fn place_of(cgroup: &Path, root: &Path) -> Place {
    match cgroup.strip_prefix(root) {
        Ok(below) => ContainerId::from_cgroup(below).map_or(Place::Unknown, Place::Container),
        Err(_) if cgroup.starts_with("/") => Place::Outside,
        Err(_) => Place::Unknown,
    }
}

/// The path in the unified tree, of what the kernel tells of a process: cgroups(7).
fn cgroup_of(text: &str) -> Option<String> {
    text.lines()
        .find_map(|line| line.strip_prefix("0::"))
        .map(str::to_owned)
}

/// An IPv4 address is the same in both kinds of sockets.
fn unmapped(address: SocketAddr) -> SocketAddr {
    match address {
        SocketAddr::V6(six) => match six.ip().to_ipv4_mapped() {
            Some(four) => SocketAddr::new(four.into(), six.port()),
            None => address,
        },
        four => four,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_addresses_are_told_from_others() {
        for own in ["127.0.0.1:1", "127.8.8.8:1", "[::1]:1"] {
            assert!(is_local(own.parse().unwrap()), "{own}");
        }
        for other in ["192.0.2.1:1", "[2001:db8::1]:1"] {
            assert!(!is_local(other.parse().unwrap()), "{other}");
        }
        let mapped = unmapped("[::ffff:127.0.0.1]:5".parse().unwrap());
        assert_eq!(mapped, "127.0.0.1:5".parse().unwrap());
    }

    #[test]
    fn of_whom_nothing_is_known_counts_as_contained() {
        let caller = Caller::default();
        let networks = Networks::new(proffer_network::Settings::default());
        assert!(caller.is_contained(None, &networks));
        let own = "127.0.0.1:5".parse().unwrap();
        let caller = |address: &str| Caller {
            addresses: Some((address.parse().unwrap(), own)),
            ..Caller::default()
        };
        assert!(caller("127.0.0.1:1").is_contained(None, &networks));
        assert!(
            !caller("192.0.2.1:1").is_contained(None, &networks),
            "it is another host"
        );
        assert!(
            caller("10.77.0.9:1").is_contained(None, &networks),
            "it is one of a container's"
        );
    }

    #[test]
    fn the_unified_tree_is_told_from_the_others() {
        let text = "12:memory:/a\n1:name=systemd:/b\n0::/proffer/agent/one\n";
        assert_eq!(cgroup_of(text).as_deref(), Some("/proffer/agent/one"));
        assert_eq!(cgroup_of("12:memory:/a\n"), None);
    }

    #[test]
    fn only_a_containers_own_cgroup_is_the_container() {
        let place = |path: &str| place_of(Path::new(path), Path::new("/sys/fs/cgroup/proffer/agent"));
        let container = |id: &str| Place::Container(ContainerId(id.into()));
        assert_eq!(place("/sys/fs/cgroup/proffer/agent/one"), container("one"));
        assert_eq!(place("/sys/fs/cgroup/proffer/agent/pod/task"), container("pod.task"));
        assert_eq!(
            place("/sys/fs/cgroup/proffer/agent/one/enter-1"),
            container("one.enter-1")
        );
        assert_eq!(place("/sys/fs/cgroup/proffer/agent/one (deleted)"), Place::Unknown);
        assert_eq!(place("/sys/fs/cgroup/proffer/agent"), Place::Unknown);
        assert_eq!(place("/sys/fs/cgroup/proffer/agent-2/one"), Place::Outside);
        assert_eq!(place("(unreachable)/x"), Place::Unknown);
    }
}
