//! The flags of container networks.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::PathBuf;

use proffer_network::{Settings, Subnet};

/// The DNS port.
const DNS_PORT: u16 = 53;

/// The flags of container networks.
#[derive(Debug, Clone, clap::Args)]
pub struct NetworkArgs {
    /// Subnet of the default network
    #[arg(
        long,
        env = "PROFFER_AGENT_CONTAINER_SUBNET",
        default_value = "10.77.0.0/16",
        value_name = "SUBNET",
        value_parser = |text: &str| text.parse::<Subnet>()
    )]
    pub container_subnet: Subnet,
    /// DNS servers for containers with their own network; by default the host's
    #[arg(
        long,
        env = "PROFFER_AGENT_CONTAINER_DNS",
        value_delimiter = ',',
        value_name = "IP[:PORT],...",
        value_parser = dns_server
    )]
    pub container_dns: Vec<SocketAddrV4>,
    /// DNS search domains for containers with their own network; by default the host's
    #[arg(
        long,
        env = "PROFFER_AGENT_CONTAINER_SEARCH",
        value_delimiter = ',',
        value_name = "DOMAIN,..."
    )]
    pub container_search: Vec<String>,
    /// MTU of containers in the default network; by default that of the host's default route
    #[arg(
        long,
        env = "PROFFER_AGENT_CONTAINER_MTU",
        value_name = "BYTES",
        value_parser = clap::value_parser!(u16).range(576..)
    )]
    pub container_mtu: Option<u16>,
    /// Action if the host's firewall drops packets of the default network: `enforce` disables the network, `warn` only
    /// logs it
    #[arg(
        long,
        env = "PROFFER_AGENT_FIREWALL_CHECK",
        default_value = "enforce",
        value_name = "MODE",
        value_parser = ["enforce", "warn"]
    )]
    pub firewall_check: String,
    /// Packets that the host forwards if the agent enabled forwarding: `containers` or `wildcard`
    #[arg(
        long,
        env = "PROFFER_AGENT_HOST_FORWARDING",
        default_value = "containers",
        value_name = "WHOSE",
        value_parser = ["containers", "all"]
    )]
    pub host_forwarding: String,
    /// Directory of CNI network configuration files
    #[arg(
        long,
        env = "PROFFER_AGENT_CNI_CONFIG_DIR",
        default_value = "/etc/cni/net.d",
        value_name = "DIR"
    )]
    pub cni_config_dir: PathBuf,
    /// Directories of CNI plugins
    #[arg(
        long,
        env = "PROFFER_AGENT_CNI_PLUGIN_DIR",
        default_value = "/usr/lib/cni:/opt/cni/bin:/usr/libexec/cni",
        value_name = "DIR:..."
    )]
    pub cni_plugin_dir: String,
}

/// The validated settings.
#[derive(Debug, Clone)]
pub struct Network {
    pub subnet: Subnet,
    pub dns_servers: Vec<SocketAddrV4>,
    pub search: Vec<String>,
    pub mtu: Option<u16>,
    pub enforces_firewall_check: bool,
    pub forwards_for_others: bool,
    pub cni_configurations: PathBuf,
    pub cni_plugins: Vec<PathBuf>,
}

impl Network {
    pub(super) fn resolve(args: NetworkArgs) -> Self {
        Network {
            subnet: args.container_subnet,
            dns_servers: args.container_dns,
            search: args
                .container_search
                .into_iter()
                .filter(|domain| !domain.is_empty())
                .collect(),
            mtu: args.container_mtu,
            enforces_firewall_check: args.firewall_check == "enforce",
            forwards_for_others: args.host_forwarding == "all",
            cni_configurations: args.cni_config_dir,
            cni_plugins: std::env::split_paths(&args.cni_plugin_dir)
                .filter(|path| !path.as_os_str().is_empty())
                .collect(),
        }
    }

    /// Builds the settings of `proffer_network`. `table` names the agent's nftables table, and `listen_address` is its
    /// address.
    pub(crate) fn settings(
        &self,
        records: PathBuf,
        runtime: PathBuf,
        table: String,
        listen_address: SocketAddr,
    ) -> Settings {
        Settings {
            records,
            runtime,
            table,
            subnet: self.subnet,
            names: self.dns_servers.clone(),
            search: self.search.clone(),
            agent: match listen_address {
                SocketAddr::V4(address) => Some(address),
                SocketAddr::V6(address) => {
                    let wildcard = SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, address.port());
                    address.ip().is_unspecified().then_some(wildcard)
                }
            },
            mtu: self.mtu,
            forwards_for_others: self.forwards_for_others,
            enforces_firewall_check: self.enforces_firewall_check,
            cni_configurations: self.cni_configurations.clone(),
            cni_plugins: self.cni_plugins.clone(),
        }
    }

    pub(super) fn flags(&self) -> Vec<(&'static str, String)> {
        let names: Vec<String> = self.dns_servers.iter().map(SocketAddrV4::to_string).collect();
        let plugins: Vec<String> = self.cni_plugins.iter().map(|path| path.display().to_string()).collect();
        let check = if self.enforces_firewall_check {
            "enforce"
        } else {
            "warn"
        };
        let forwarding = if self.forwards_for_others { "all" } else { "containers" };
        vec![
            ("container-subnet", self.subnet.to_string()),
            ("container-dns", names.join(",")),
            ("container-search", self.search.join(",")),
            ("container-mtu", self.mtu.map(|mtu| mtu.to_string()).unwrap_or_default()),
            ("firewall-check", check.to_owned()),
            ("host-forwarding", forwarding.to_owned()),
            ("cni-config-dir", self.cni_configurations.display().to_string()),
            ("cni-plugin-dir", plugins.join(":")),
        ]
    }
}

fn dns_server(text: &str) -> Result<SocketAddrV4, String> {
    let text = text.trim();
    let with_default_port = text
        .parse::<Ipv4Addr>()
        .map(|address| SocketAddrV4::new(address, DNS_PORT));
    let dns_server = with_default_port.or_else(|_| text.parse::<SocketAddrV4>());
    dns_server.map_err(|_| "IPv4 addresses, such as 10.0.0.2 or 127.0.0.1:8053, are accepted".to_owned())
}
