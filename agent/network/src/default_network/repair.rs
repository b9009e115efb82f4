//! Setup and repair of the default network's host state: the agent's nftables table, and IP forwarding. A repair runs
//! the same code as the setup, so it restores everything.

use std::collections::HashMap;
use std::io;
use std::net::Ipv4Addr;

use super::{DefaultNetwork, FORWARDING, Sockets, State, is_forwarding};
use crate::conntrack;
use crate::links::Link;
use crate::nat_table::{Forwards, Table};
use crate::ports::HostPort;

impl DefaultNetwork {
    /// Recovers the state that the previous agent process left.
    pub(crate) fn recover(&self) -> io::Result<()> {
        let sockets = self.sockets()?;
        let mut state = self.state.lock();
        // The marker file says that this agent enabled IP forwarding. It may be left from before a reboot, so it is
        // trusted only if a container is still running.
        let agent_enabled_forwarding = !state.links.is_empty() && self.forwarding_marker.exists();
        let has_containers = !state.links.is_empty() || !state.forwards.is_empty();
        let table_exists = || matches!(self.table(false).forwards(&sockets.nftables), Ok(Some(_)));
        match has_containers || table_exists() {
            true => self.set_up(sockets, &mut state, agent_enabled_forwarding),
            false => Ok(()),
        }
    }

    /// Sets up the host before the first container is connected. Before each later container, checks the setup and
    /// repairs it if needed. The check skips the map of port forwards, which only the periodic reconciliation compares.
    pub(super) fn prepare(&self, sockets: &Sockets) -> io::Result<()> {
        let mut state = self.state.lock();
        match &state.table {
            None => self.set_up(sockets, &mut state, false),
            Some(current) if self.table(current.containers_only).is_intact(&sockets.nftables)? && is_forwarding()? => {
                Ok(())
            }
            Some(_) => self.repair(sockets, &mut state),
        }
    }

    /// Compares the host with the desired state, and repairs it. `containers` maps the addresses of running containers
    /// to their ids.
    pub(crate) fn reconcile(&self, containers: &HashMap<Ipv4Addr, String>) -> io::Result<()> {
        let mut state = self.state.lock();
        let Some(table) = state.table.clone() else {
            return Ok(());
        };
        let sockets = self.sockets()?;
        self.repair(sockets, &mut state)?;
        if !state.has_reported_drops
            && let Some(packets @ 1..) = table.dropped_packets(&sockets.nftables)?
        {
            state.has_reported_drops = true;
            tracing::warn!(
                packets,
                "dropped forwarded packets that do not belong to containers, because net.ipv4.ip_forward was 0 \
                 before the agent enabled it; if Docker, virtual machines or a VPN need forwarding, start the \
                 agent with --host-forwarding all"
            );
        }
        report_lost_links(sockets, &mut state, containers);
        let [recent, previous] = &mut state.stale_links;
        let overdue = std::mem::replace(previous, std::mem::take(recent));
        drop(state);
        overdue.into_iter().try_for_each(|link| link.remove(&sockets.links))
    }

    /// Returns the desired table. It is recomputed, because the host's DNS server may have changed. With
    /// `containers_only`, the table forwards only container traffic. Callers that just query the kernel pass `false`.
    fn table(&self, containers_only: bool) -> Table {
        Table {
            name: self.config.table.clone(),
            subnet: self.config.subnet,
            dns_server: self.resolver.primary(),
            is_dns_explicit: self.resolver.is_explicit(),
            agent: self.config.agent.filter(|agent| !agent.ip().is_unspecified()),
            dns_forwarder: self.config.dns_forwarder,
            task_address: self.config.task_address,
            containers_only,
        }
    }

    fn set_up(&self, sockets: &Sockets, state: &mut State, agent_enabled_forwarding: bool) -> io::Result<()> {
        let was_off = agent_enabled_forwarding
            || !is_forwarding()?
            || self.table(false).dropped_packets(&sockets.nftables)?.is_some();
        let containers_only = was_off && !self.config.forwards_for_others;
        self.mark_forwarding(containers_only)?;
        self.apply(sockets, state, self.table(containers_only))?;
        if enable_forwarding()? {
            tracing::info!(for_containers_only = containers_only, "enabled net.ipv4.ip_forward");
        }
        Ok(())
    }

    pub(super) fn repair(&self, sockets: &Sockets, state: &mut State) -> io::Result<()> {
        let Some(current) = state.table.clone() else {
            return Ok(());
        };
        let table = self.table(current.containers_only);
        let is_outdated = table != current;
        if self.apply(sockets, state, table)? && !is_outdated {
            tracing::warn!(
                table = current.name,
                "repaired the nftables table, which was modified externally"
            );
        }
        if enable_forwarding()? {
            tracing::warn!("re-enabled net.ipv4.ip_forward, which containers need and which was disabled externally");
        }
        Ok(())
    }

    /// Makes the kernel's table match `table`. Returns true if it differed.
    fn apply(&self, sockets: &Sockets, state: &mut State, table: Table) -> io::Result<bool> {
        let differs = match table.forwards(&sockets.nftables)? {
            Some(actual) if table.is_intact(&sockets.nftables)? => {
                let only_in = |left: &Forwards, right: &Forwards| -> Forwards {
                    let other = left.iter().filter(|(port, to)| right.get(port) != Some(to));
                    other.map(|(port, to)| (*port, *to)).collect()
                };
                let (removed, added) = (only_in(&actual, &state.forwards), only_in(&state.forwards, &actual));
                table.change(&sockets.nftables, &removed, &added)?;
                let stale_ports: Vec<HostPort> = removed.into_keys().collect();
                conntrack::flush_udp_ports(&sockets.conntrack, &stale_ports)?;
                !stale_ports.is_empty() || !added.is_empty()
            }
            _ => {
                table.create(&sockets.nftables, &state.forwards)?;
                true
            }
        };
        let is_first = state.table.replace(table).is_none();
        if is_first || !state.exempt.is_empty() {
            self.write_exemptions(state)?;
        }
        if differs && !state.links.is_empty() {
            conntrack::flush_untranslated(
                &sockets.conntrack,
                |address| state.links.contains_key(&address),
                |port| state.forwards.contains_key(&port),
            )?;
        }
        Ok(differs)
    }

    pub(super) fn mark_forwarding(&self, is_ours: bool) -> io::Result<()> {
        let marker = &self.forwarding_marker;
        match (is_ours, marker.exists()) {
            (true, false) => std::fs::write(marker, ""),
            (false, true) => std::fs::remove_file(marker),
            _ => Ok(()),
        }
    }
}

/// Returns true if forwarding was off. The table must already exist, with its rule that drops foreign packets.
fn enable_forwarding() -> io::Result<bool> {
    let is_off = !is_forwarding()?;
    if is_off {
        std::fs::write(FORWARDING, "1")?;
    }
    Ok(is_off)
}

/// Warns once for each container whose link is missing in two consecutive reconciliations. One is not enough: the
/// kernel removes the link when the container's last process exits, and the agent notices that slightly later.
fn report_lost_links(sockets: &Sockets, state: &mut State, containers: &HashMap<Ipv4Addr, String>) {
    let previous = std::mem::take(&mut state.missing_link_counts);
    for (address, container) in containers {
        if Link::find(&sockets.links, *address).is_none() {
            let count = previous.get(container).map_or(1, |count| count.saturating_add(1));
            if count == 2 {
                tracing::warn!(container_id = container, %address, "container lost its network: its veth link was removed externally");
            }
            state.missing_link_counts.insert(container.clone(), count);
        }
    }
}
