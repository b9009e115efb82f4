//! Name resolution for tasks, if the agent has `--service-dns`.
//!
//! ```text
//!   task --resolv.conf--> forwarder --+-- the domain of services --> the DNS servers of the services scheduler
//!                                     \-- all other names ---------> the host's resolvers, or --container-dns
//! ```
//!
//! The forwarder listens on port 53 of a loopback address that stays the same across agent restarts. Containers in the
//! default bridge network reach it through NAT. The host's own `resolv.conf` is never changed.

mod forwarder;
mod query;

use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use proffer_files::{atomic, modes};
use proffer_http::internal::learned_addresses::LearnedAddresses;
use proffer_network::{DEFAULT, Network, Networks, Resolver};
use proffer_proto::internal::shares::Tenant;

use crate::auth::caller::Caller;
use crate::config::Config;
use crate::container::containerizer::Containerizer;
use crate::shares::Shares;
use forwarder::{Forwarder, Transport};

const PORT: u16 = 53;
/// The tenant of all clients whose container is unknown.
const UNIDENTIFIED: &str = "(unidentified)";
/// The directory of the generated files, in the runtime directory.
const DIRECTORY: &str = "dns";

/// The running forwarder, and the `resolv.conf` files that name it.
#[derive(Debug)]
pub(crate) struct TaskDns {
    address: SocketAddrV4,
    resolver: Resolver,
    directory: PathBuf,
    /// Serializes the creation of files.
    creation: Mutex<()>,
    _forwarder: Forwarder,
}

/// Returns the forwarder's address, or `None` if it is disabled. The address is `--task-address`, if that is a loopback
/// address. Otherwise it is derived from a hash of the work directory's path, so that agents on one host get different
/// addresses.
pub(crate) fn address(config: &Config) -> Option<SocketAddrV4> {
    let [high, low, ..] = crc32c::crc32c(config.work_dir.as_os_str().as_encoded_bytes()).to_be_bytes();
    let own = config.policy.task_address.filter(Ipv4Addr::is_loopback);
    let ip = own.unwrap_or(Ipv4Addr::new(127, 53, high, low));
    config.network.has_service_dns().then_some(SocketAddrV4::new(ip, PORT))
}

impl TaskDns {
    /// Starts the forwarder at `address`.
    pub(crate) fn start(
        config: &Config,
        address: SocketAddrV4,
        servers: LearnedAddresses,
        shares: &Arc<Shares>,
        containerizer: &Containerizer,
        networks: &Networks,
    ) -> io::Result<Self> {
        let resolver = config.network.resolver();
        let domain = config.network.service_domain.clone();
        let (teams, containerizer, networks) = (Arc::clone(shares), containerizer.clone(), networks.clone());
        let identify = move |client, transport| {
            let caller = Caller::from_addresses(client, address.into(), transport == Transport::Udp);
            if !caller.may_be_in_container(containerizer.hierarchy(), &networks) {
                return Tenant::System;
            }
            let container = caller.container(containerizer.hierarchy(), &networks);
            let team = container.and_then(|container| teams.find_team(&container));
            team.unwrap_or_else(|| Tenant::Principal(UNIDENTIFIED.to_owned()))
        };
        let forwarder = Forwarder::start(
            address.into(),
            domain,
            servers,
            resolver.clone(),
            shares,
            Box::new(identify),
        )?;
        tracing::info!(%address, "dns forwarder is listening");
        Ok(Self {
            address,
            resolver,
            directory: config.runtime_dir.join(DIRECTORY),
            creation: Mutex::default(),
            _forwarder: forwarder,
        })
    }

    /// Returns the path of a container's `resolv.conf`, or `None` if the container has only CNI networks, which cannot
    /// reach the forwarder. Containers with the same settings share a file.
    pub(crate) fn resolv_conf(&self, network: Option<&Network>) -> io::Result<Option<PathBuf>> {
        if network.is_some_and(|network| network.joined.iter().all(|joined| joined.name != DEFAULT)) {
            return Ok(None);
        }
        let text = self.resolver.resolv_conf(self.address, network.is_some());
        let directory = self.directory.join(format!("{:08x}", crc32c::crc32c(text.as_bytes())));
        let path = directory.join("resolv.conf");
        // Replacing the file would unmount it from running containers.
        let _guard = self.creation.lock();
        if !path.exists() {
            modes::create_directory(&directory, modes::PUBLIC_DIRECTORY)?;
            atomic::write_atomically(&path, text)?;
            // Every user of a container must be able to read it, whatever the agent's umask is.
            modes::set(&path, modes::PUBLIC_FILE)?;
        }
        Ok(Some(path))
    }
}
