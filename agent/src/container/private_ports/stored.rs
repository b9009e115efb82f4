//! The stored state of private ports. An agent reports only what is in this file, so that other agents can rely on it
//! across restarts and reboots.

use std::collections::BTreeMap;

use proffer_proto::internal::link::peer_host::State;
use proffer_proto::internal::link::{AgentPortTable, PortTable, PrivatePortsUpdate};

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Stored {
    /// The id of the host, which changes with each boot.
    #[prost(string, tag = "1")]
    pub(super) host: String,
    /// This agent's own table.
    #[prost(message, required, tag = "2")]
    pub(super) table: PortTable,
    /// The first version of the table with each address of the host, and with each `CONTAINER:PORT`.
    #[prost(btree_map = "string, uint64", tag = "3")]
    pub(super) since: BTreeMap<String, u64>,
    /// The tables of other agents, by agent id.
    #[prost(btree_map = "string, message", tag = "4")]
    pub(super) tables: BTreeMap<String, AgentPortTable>,
    /// By host id.
    #[prost(btree_map = "string, message", tag = "5")]
    pub(super) peers: BTreeMap<String, Peer>,
    /// The last version for which the master has listed all peers.
    #[prost(uint64, tag = "6")]
    pub(super) listed: u64,
    /// True if the host has no other agent.
    #[prost(bool, tag = "7")]
    pub(super) is_alone: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Peer {
    #[prost(string, repeated, tag = "1")]
    pub(super) addresses: Vec<String>,
    /// The version of this agent's table that the host enforces, or zero.
    #[prost(uint64, tag = "2")]
    pub(super) confirmed: u64,
}

impl Stored {
    /// Returns true if the agent knows of no private port.
    pub(super) fn is_idle(&self) -> bool {
        self.tables.is_empty() && self.table.ports.is_empty()
    }

    /// Forgets all that a reboot has made void.
    pub(super) fn on_host(self, host: &str) -> Self {
        match self.host == host {
            true => self,
            false => Stored {
                host: host.to_owned(),
                tables: self.tables,
                ..Stored::default()
            },
        }
    }

    pub(super) fn apply(&mut self, update: PrivatePortsUpdate) {
        let version = update.version();
        self.is_alone = !update.shares_host;
        let mut unlisted = BTreeMap::new();
        if update.has_all_peers() {
            self.listed = version;
            unlisted = std::mem::take(&mut self.peers);
        }
        for table in update.tables {
            match table.table.ports.is_empty() {
                true => self.tables.remove(&table.agent_id),
                false => self.tables.insert(table.agent_id.clone(), table),
            };
        }
        for host in update.peers {
            let known = self.peers.remove(&host.host).or_else(|| unlisted.remove(&host.host));
            let mut peer = known.unwrap_or_default();
            match host.state() {
                State::Listed => {}
                State::Confirmed => peer.confirmed = version,
                State::Revoked => peer.confirmed = 0,
                State::Removed => continue,
            }
            if !host.addresses.is_empty() {
                peer.addresses = host.addresses;
            }
            self.peers.insert(host.host, peer);
        }
    }
}
