//! The flags of container networks.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::PathBuf;

use proffer_network::{Resolver, Settings, Subnet};

const DNS_PORT: u16 = 53;
/// The entry of `--service-dns` that stands for the servers which the masters name.
const AUTO: &str = "auto";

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
    /// DNS servers of the services scheduler, or `auto` to learn them from the masters. With them, all tasks resolve the
    /// names of services
    #[arg(
        long,
        env = "PROFFER_AGENT_SERVICE_DNS",
        value_delimiter = ',',
        value_name = "HOST:PORT,...",
        value_parser = service_dns
    )]
    pub service_dns: Vec<String>,
    /// Domain of the names of services; the scheduler's `--dns-domain`
    #[arg(
        long,
        env = "PROFFER_AGENT_SERVICE_DOMAIN",
        default_value = "proffer",
        value_name = "NAME",
        value_parser = domain_name
    )]
    pub service_domain: String,
    /// Address that replaces 0.0.0.0 when a task binds one of its ports, so that agents on one host can offer the same
    /// ports. 0.0.0.0 changes nothing
    #[arg(
        long,
        env = "PROFFER_AGENT_TASK_ADDRESS",
        default_value = "0.0.0.0",
        value_name = "IP"
    )]
    pub task_address: Ipv4Addr,
    /// DNS servers for containers with their own network, and for all tasks if there is `--service-dns`; by default the
    /// host's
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
    /// Packets that the host forwards if the agent enabled forwarding: `containers` or `all`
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
    /// Roles that may join a network, with the roles below them. A network that is not listed is open to all
    #[arg(
        long,
        env = "PROFFER_AGENT_NETWORK_ROLES",
        value_delimiter = ',',
        value_name = "NETWORK=ROLE,...",
        value_parser = network_role
    )]
    pub network_roles: Vec<String>,
}

impl NetworkArgs {
    pub(crate) fn task_address(&self) -> Option<Ipv4Addr> {
        Some(self.task_address).filter(|address| !address.is_unspecified())
    }

    pub(crate) fn has_service_dns(&self) -> bool {
        !self.service_dns.is_empty()
    }

    pub(crate) fn learns_dns_servers(&self) -> bool {
        self.service_dns.iter().any(|server| server == AUTO)
    }

    pub(crate) fn configured_dns_servers(&self) -> Vec<String> {
        let servers = self.service_dns.iter().filter(|server| *server != AUTO);
        servers.cloned().collect()
    }

    pub(crate) fn resolver(&self) -> Resolver {
        Resolver::new(self.container_dns.clone(), self.search_domains())
    }

    fn search_domains(&self) -> Vec<String> {
        let domains = self.container_search.iter().filter(|domain| !domain.is_empty());
        domains.cloned().collect()
    }

    fn plugin_directories(&self) -> impl Iterator<Item = PathBuf> {
        std::env::split_paths(&self.cni_plugin_dir).filter(|path| !path.as_os_str().is_empty())
    }

    /// Builds the settings of `proffer_network`. `table` names the agent's nftables table, and `listen` is the address
    /// on which the agent listens.
    pub(crate) fn settings(&self, records: PathBuf, runtime: PathBuf, table: String, listen: SocketAddr) -> Settings {
        Settings {
            records,
            runtime,
            table,
            subnet: self.container_subnet,
            dns_servers: self.container_dns.clone(),
            search: self.search_domains(),
            agent: match listen {
                SocketAddr::V4(address) => Some(address),
                SocketAddr::V6(address) => {
                    let wildcard = SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, address.port());
                    address.ip().is_unspecified().then_some(wildcard)
                }
            },
            dns_forwarder: None,
            task_address: self.task_address(),
            mtu: self.container_mtu,
            forwards_for_others: self.host_forwarding == "all",
            enforces_firewall_check: self.firewall_check == "enforce",
            cni_configurations: self.cni_config_dir.clone(),
            cni_plugins: self.plugin_directories().collect(),
        }
    }

    pub(super) fn flags(&self) -> Vec<(&'static str, String)> {
        let names: Vec<String> = self.container_dns.iter().map(SocketAddrV4::to_string).collect();
        let plugins: Vec<String> = self
            .plugin_directories()
            .map(|path| path.display().to_string())
            .collect();
        vec![
            ("container-subnet", self.container_subnet.to_string()),
            ("service-dns", self.service_dns.join(",")),
            ("service-domain", self.service_domain.clone()),
            ("task-address", self.task_address.to_string()),
            ("container-dns", names.join(",")),
            ("container-search", self.search_domains().join(",")),
            (
                "container-mtu",
                self.container_mtu.map(|mtu| mtu.to_string()).unwrap_or_default(),
            ),
            ("firewall-check", self.firewall_check.clone()),
            ("host-forwarding", self.host_forwarding.clone()),
            ("cni-config-dir", self.cni_config_dir.display().to_string()),
            ("cni-plugin-dir", plugins.join(":")),
            ("network-roles", self.network_roles.join(",")),
        ]
    }
}

fn service_dns(text: &str) -> Result<String, String> {
    if text.trim() == AUTO {
        return Ok(AUTO.to_owned());
    }
    super::host_port(text).map_err(|accepted| format!("`{AUTO}` or {accepted}"))
}

fn domain_name(text: &str) -> Result<String, String> {
    let name = text.trim().trim_end_matches('.');
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let is_label = |label: &str| (1..=63).contains(&label.len()) && label.bytes().all(is_allowed);
    let name = name.split('.').all(is_label).then(|| name.to_owned());
    name.ok_or_else(|| "a domain name, such as proffer or services.example.org, is accepted".to_owned())
}

fn network_role(text: &str) -> Result<String, String> {
    let grant = text.trim().split_once('=').filter(|(network, _)| !network.is_empty());
    let (network, role) = grant.ok_or("NETWORK=ROLE, such as office=data,office=web, is accepted")?;
    if network == "host" {
        return Err("the host's network cannot be restricted".to_owned());
    }
    if role == proffer_proto::permissions::ALL {
        return Err(format!(
            "`all` means every role only in permissions; list each role, or omit `{network}` to open it to every role"
        ));
    }
    proffer_proto::roles::check(role, "role").map_err(|rejection| rejection.to_string())?;
    Ok(format!("{network}={role}"))
}

fn dns_server(text: &str) -> Result<SocketAddrV4, String> {
    let text = text.trim();
    let with_default_port = text
        .parse::<Ipv4Addr>()
        .map(|address| SocketAddrV4::new(address, DNS_PORT));
    let dns_server = with_default_port.or_else(|_| text.parse::<SocketAddrV4>());
    dns_server.map_err(|_| "IPv4 addresses, such as 10.0.0.2 or 127.0.0.1:8053, are accepted".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_is_granted_to_roles_by_name() {
        assert_eq!(network_role("office=data/all").unwrap(), "office=data/all");
        assert!(network_role("office=all").unwrap_err().contains("omit `office`"));
    }
}
