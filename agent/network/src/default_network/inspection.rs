//! Read-only checks of whether the host supports the default network. They run periodically and before launches.

use std::io;
use std::net::{IpAddr, SocketAddrV4};
use std::time::{Duration, Instant};

use super::{DefaultNetwork, is_forwarding};
use crate::dns::DNS_PORT;
use crate::firewall::{self, Traffic};
use crate::links::HOST_ADDRESS;
use crate::nat_table;
use crate::ports::Protocol;
use crate::routes::Routes;

/// A successful inspection is cached for this multiple of its duration, up to [`CACHE_TTL_MAX`]. This bounds the share
/// of launch time that is spent on inspections.
const CACHE_TTL_FACTOR: u32 = 20;
const CACHE_TTL_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Inspection {
    /// Why the default network cannot be used, with the remedy. `None` if it can.
    unavailability: Option<String>,
    /// A problem that does not block launches.
    warning: Option<String>,
    /// The MTU of the host's uplinks.
    mtu: Option<u32>,
    cached_until: Option<Instant>,
}

impl DefaultNetwork {
    /// Returns why the default network is unavailable, with the remedy. Logs each change.
    pub(crate) fn unavailability(&self, has_cni: bool) -> Option<String> {
        let mut previous = self.inspection.lock();
        let start = Instant::now();
        let mut inspection = Inspection::default();
        inspection.unavailability = self
            .inspect(has_cni, &mut inspection)
            .unwrap_or_else(|error| Some(format!("failed to inspect the host network: {error}")));
        let ttl = (start.elapsed() * CACHE_TTL_FACTOR).min(CACHE_TTL_MAX);
        inspection.cached_until = inspection.unavailability.is_none().then(|| Instant::now() + ttl);
        match &inspection.unavailability {
            same if *same == previous.unavailability => {}
            Some(reason) => tracing::warn!(reason, "the default network is unavailable on this host"),
            None => tracing::info!("the default network is available again"),
        }
        if let Some(reason) = inspection
            .warning
            .as_ref()
            .filter(|_| inspection.warning != previous.warning)
        {
            tracing::warn!(reason, "the default network may not work");
        }
        *previous = inspection;
        previous.unavailability.clone()
    }

    /// Returns true if a successful inspection is recent enough for a launch to reuse.
    pub(crate) fn was_inspected_recently(&self) -> bool {
        self.inspection
            .lock()
            .cached_until
            .is_some_and(|until| Instant::now() < until)
    }

    /// The MTU of a new container.
    pub(super) fn mtu(&self) -> Option<u32> {
        self.config.mtu.map(u32::from).or_else(|| self.inspection.lock().mtu)
    }

    /// Returns why the default network is unavailable, if it is. Stores any warning and the MTU in `inspection`.
    fn inspect(&self, has_cni: bool, inspection: &mut Inspection) -> io::Result<Option<String>> {
        let sockets = self.sockets()?;
        match nat_table::check_support(&sockets.nftables) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                return Ok(Some("the agent lacks CAP_NET_ADMIN; start it as root".to_owned()));
            }
            Err(error) => {
                return Ok(Some(format!(
                    "nf_tables is missing in this kernel ({error}); run: modprobe nf_tables"
                )));
            }
        }
        let subnet = self.config.subnet;
        let routes = Routes::read(&sockets.links)?;
        inspection.mtu = routes.mtu();
        if let Some((route, link)) = routes.find_conflict(&sockets.links, subnet)? {
            return Ok(Some(format!(
                "{subnet} overlaps the route {route} on {link}; start the agent with another --container-subnet"
            )));
        }
        let name_servers = self.resolver.container_config(/* in_default_network */ true).servers;
        if name_servers.is_empty() {
            inspection.warning = Some("the host has no IPv4 DNS server; set one with --container-dns".to_owned());
        }
        match firewall::check(&sockets.nftables, &self.traffic(&routes, name_servers.first())) {
            Ok(None) => {}
            Ok(block) if self.config.enforces_firewall_check => return Ok(block),
            Ok(block) => inspection.warning = block,
            Err(error) => inspection.warning = Some(format!("failed to read the firewall rules: {error}")),
        }
        let would_cut_cni_off = has_cni && !self.config.forwards_for_others && !self.is_set_up() && !is_forwarding()?;
        Ok(would_cut_cni_off.then(|| {
            "IP forwarding is off, and enabling it for the default network only would cut off the host's CNI \
             networks; to keep the setting after a reboot, also add it to a file in /etc/sysctl.d; run: sysctl \
             -w net.ipv4.ip_forward=1"
                .to_owned()
        }))
    }

    fn traffic<'a>(&self, routes: &'a Routes, name_server: Option<&IpAddr>) -> Traffic<'a> {
        let agent = self.config.agent.map(|agent| match agent.ip().is_unspecified() {
            true => (Protocol::Tcp, SocketAddrV4::new(HOST_ADDRESS, agent.port()), false),
            false => (Protocol::Tcp, agent, true),
        });
        let dns_endpoint = match name_server {
            Some(IpAddr::V4(HOST_ADDRESS)) => self.resolver.primary().map(|server| (Protocol::Udp, server, true)),
            Some(IpAddr::V4(server)) => Some((Protocol::Udp, SocketAddrV4::new(*server, DNS_PORT), false)),
            _ => None,
        };
        let dns_endpoint = dns_endpoint.filter(|(_, server, _)| routes.is_local(*server.ip()));
        Traffic {
            subnet: self.config.subnet,
            uplinks: &routes.uplinks,
            servers: agent.into_iter().chain(dns_endpoint).collect(),
        }
    }
}
