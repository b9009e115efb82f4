//! The settings of an agent's networks, which are fixed at its start.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::PathBuf;

use crate::subnet::Subnet;

#[derive(Clone, Debug)]
pub struct Settings {
    /// The directory of the records that list each container's networks. It must survive a reboot.
    pub records: PathBuf,
    /// The directory for the files of running containers. It need not survive a reboot.
    pub runtime: PathBuf,
    /// The name of the nftables table. It begins with `proffer`, and is unique among the agents of this host.
    pub table: String,
    /// The addresses of the default network.
    pub subnet: Subnet,
    /// The DNS servers for containers. If empty, the host's are used.
    pub dns_servers: Vec<SocketAddrV4>,
    /// The DNS search domains. If empty, the host's are used.
    pub search: Vec<String>,
    /// The agent's listening address. 0.0.0.0 means all addresses of the host.
    pub agent: Option<SocketAddrV4>,
    /// The address of the agent's DNS forwarder. If set, NAT rules let containers in the default network reach it.
    pub dns_forwarder: Option<SocketAddrV4>,
    /// The value of `--task-address`. If set, host ports are forwarded to containers only on this address and on
    /// [`HOST_ADDRESS`](crate::HOST_ADDRESS). If it is a loopback address, containers can also reach its /24 subnet, in
    /// which the other agents of a single-host cluster listen.
    pub task_address: Option<Ipv4Addr>,
    /// The MTU in the default network. `None` uses that of the host's default route.
    pub mtu: Option<u16>,
    /// True if the host should forward all packets when the agent enables IP forwarding, and not only the packets of
    /// containers.
    pub forwards_for_others: bool,
    /// True if a firewall that drops container traffic makes the default network unavailable. If false, the agent only
    /// logs a warning.
    pub enforces_firewall_check: bool,
    /// The directory of CNI configuration files.
    pub cni_configurations: PathBuf,
    /// The directories of CNI plugins.
    pub cni_plugins: Vec<PathBuf>,
}

impl Default for Settings {
    /// Returns the settings for the default network, without directories or CNI plugins.
    fn default() -> Self {
        Settings {
            records: PathBuf::new(),
            runtime: PathBuf::new(),
            table: "proffer".into(),
            subnet: Subnet::new(Ipv4Addr::new(10, 77, 0, 0), 16).expect("10.77.0.0/16 is a subnet"),
            dns_servers: Vec::new(),
            search: Vec::new(),
            agent: None,
            dns_forwarder: None,
            task_address: None,
            mtu: None,
            forwards_for_others: false,
            enforces_firewall_check: true,
            cni_configurations: PathBuf::new(),
            cni_plugins: Vec::new(),
        }
    }
}
