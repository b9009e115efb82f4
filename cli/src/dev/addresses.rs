//! The loopback addresses of a local cluster.
//!
//! Linux answers on all of 127.0.0.0/8, so each cluster takes a /24 of it, and each agent one address in that. The
//! subnet is stored in the cluster's directory and reused after a restart, because a replicated database that runs on
//! the cluster remembers the addresses of its replicas.

use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;

use proffer_files::atomic::write_atomically;

use crate::exit::Failure;

/// The file with the first address of the subnet.
const FILE: &str = "subnet";
/// The host number of the first agent. The masters usually have 127.0.0.1.
const FIRST_AGENT: u8 = 2;
/// The host number and the port of the DNS server that resolves service names.
const DNS: (u8, u16) = (254, 8053);
/// The number of subnets that a new cluster tries.
const ATTEMPTS: usize = 64;

/// A /24 of the loopback network. No other local cluster gets it until this is dropped.
#[derive(Debug)]
pub(super) struct Subnet {
    /// The second and third byte of the addresses.
    number: u16,
    /// An abstract socket, whose name is unique in the network namespace and is freed when the process exits: unix(7).
    _lock: UnixDatagram,
}

impl Subnet {
    /// Locks the subnet that is stored in `directory`, or chooses and stores one. The cluster in the default directory
    /// prefers 127.0.0.0. Others choose at random, so that clusters created at different times can run together.
    pub(super) fn open(directory: &Path, is_default: bool) -> Result<Self, Failure> {
        let file = directory.join(FILE);
        let failed = |action: &str, error| Failure::failed(format!("cannot {action} {}: {error}", file.display()));
        match std::fs::read_to_string(&file) {
            Ok(text) => Self::reopen(&file, &text),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let subnet = Self::choose(is_default).map_err(|error| failed("choose a subnet for", error))?;
                write_atomically(&file, format!("{}\n", subnet.address(0))).map_err(|error| failed("write", error))?;
                Ok(subnet)
            }
            Err(error) => Err(failed("read", error)),
        }
    }

    /// The address of the agent with this index.
    pub(super) fn agent(&self, index: u8) -> Ipv4Addr {
        self.address(FIRST_AGENT + index)
    }

    /// The address of the DNS server that resolves service names.
    pub(super) fn dns(&self) -> SocketAddrV4 {
        SocketAddrV4::new(self.address(DNS.0), DNS.1)
    }

    fn address(&self, host: u8) -> Ipv4Addr {
        let [second, third] = self.number.to_be_bytes();
        Ipv4Addr::new(127, second, third, host)
    }

    fn reopen(file: &Path, text: &str) -> Result<Self, Failure> {
        let (file, text) = (file.display(), text.trim());
        let Ok([127, second, third, 0]) = text.parse::<Ipv4Addr>().map(|address| address.octets()) else {
            let text = format!("{file} must contain an address such as 127.0.0.0; remove it to choose new addresses");
            return Err(Failure::failed(text));
        };
        Self::lock(u16::from_be_bytes([second, third])).map_err(|error| {
            Failure::failed(match error.kind() {
                io::ErrorKind::AddrInUse => format!(
                    "another `proffer dev` uses the addresses {text}/24; stop it, or choose another --dir. If this \
                     directory is a copy, remove {file}"
                ),
                _ => format!("cannot lock the addresses {text}/24: {error}"),
            })
        })
    }

    fn choose(is_default: bool) -> io::Result<Self> {
        // 127.0.1.1 is Debian's address for the host's name, and 127.255.255.255 is the broadcast address.
        let random = std::iter::repeat_with(|| u16::from_be_bytes(proffer_identity::random()));
        let random = random.filter(|number| (2..u16::MAX).contains(number));
        for number in is_default.then_some(0).into_iter().chain(random).take(ATTEMPTS) {
            match Self::lock(number) {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
                result => return result,
            }
        }
        Err(io::ErrorKind::AddrInUse.into())
    }

    fn lock(number: u16) -> io::Result<Self> {
        let name = SocketAddr::from_abstract_name(format!("proffer-dev-subnet-{number}"))?;
        Ok(Self {
            number,
            _lock: UnixDatagram::bind_addr(&name)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_keeps_its_addresses_and_shares_them_with_no_other() {
        let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let open = |directory: &tempfile::TempDir| Subnet::open(directory.path(), false);
        let first = open(&one).unwrap();
        assert!(first.agent(0).is_loopback() && first.agent(49).octets()[3] == 51);
        assert_ne!(first.agent(0), open(&other).unwrap().agent(0));
        let error = open(&one).unwrap_err().to_string();
        assert!(error.contains("another `proffer dev` uses"), "{error}");

        std::fs::write(other.path().join(FILE), "127.255.255.0\n").unwrap();
        assert_eq!(open(&other).unwrap().agent(1), Ipv4Addr::new(127, 255, 255, 3));
        std::fs::write(other.path().join(FILE), "10.0.0.0\n").unwrap();
        assert!(open(&other).unwrap_err().to_string().contains("must contain"));
    }
}
