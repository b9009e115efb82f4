//! The distribution of private ports among agents.
//!
//! Each agent reports the table of its private ports, and the master sends it to all others. Once all agents of a host
//! have applied it, the master confirms that host to the table's owner, which then admits the host's addresses.
//!
//! Nothing here is in the registry. Agents store tables and confirmations, and keep them until a master replaces them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use proffer_proto::internal::link::master_message::Body as ToAgent;
use proffer_proto::internal::link::peer_host::State;
use proffer_proto::internal::link::{AgentPortTable, PeerHost, PrivatePortsReport, PrivatePortsUpdate};
use proffer_proto::internal::private_ports;
use proffer_proto::v1::AgentId;
use prost::Message as _;

use crate::cluster::Cluster;
use crate::state::agent::Agent;
use crate::state::slots::{AgentSlot, Slots};
use crate::state::step::Step;
use crate::state::timers::Timer;

type Agents = Slots<AgentSlot, Agent>;

/// The time for which changes are collected.
const DELAY: Duration = Duration::from_millis(20);
/// The size from which tables continue in another message.
const MESSAGE_BYTES: usize = 1 << 20;
/// The number of versions of a table that can wait for confirmation, so that frequent changes starve none.
const VERSIONS_MAX: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct PrivatePorts {
    /// Counts the changes of tables.
    sequence: u64,
    /// The agents that enforce private ports.
    members: BTreeMap<AgentId, Member>,
    hosts: BTreeMap<String, Host>,
    /// The tables that have ports.
    tables: BTreeMap<AgentId, Table>,
    /// The agents of which others may have stored a table, perhaps from an earlier leader.
    stored: BTreeSet<AgentId>,
    changed_tables: BTreeSet<AgentId>,
    changed_hosts: BTreeSet<String>,
}

#[derive(Debug)]
struct Member {
    slot: AgentSlot,
    host: String,
    /// `None` until it has reported to this master.
    addresses: Option<Vec<String>>,
    /// The sequence number up to which it enforces all tables.
    applied: u64,
}

/// A network namespace. Its agents share their addresses, so a server can only admit all or none.
#[derive(Debug, Default)]
struct Host {
    agents: BTreeSet<AgentId>,
    /// The lowest `applied` of its agents, as last announced.
    applied: u64,
    addresses: Vec<String>,
    is_unreachable: bool,
}

#[derive(Debug, Default)]
struct Table {
    latest: AgentPortTable,
    /// The sequence number and the version of each report on the owner's current stream, newest first.
    versions: VecDeque<(u64, u64)>,
}

/// Adds an agent that a new leader knows from the registry. Its host is not confirmed until it has reported.
pub(crate) fn on_recovered(cluster: &mut Cluster, slot: AgentSlot) {
    let agent = &cluster.allocation.agents[slot];
    let state = &mut cluster.private_ports;
    state.leave(&agent.id);
    let Some(name) = private_ports::host(&agent.info.attributes) else {
        return;
    };
    let member = Member {
        slot,
        host: name.to_owned(),
        addresses: None,
        applied: 0,
    };
    state.members.insert(agent.id.clone(), member);
    let host = state.hosts.entry(name.to_owned()).or_default();
    host.agents.insert(agent.id.clone());
    state.changed_hosts.insert(name.to_owned());
}

/// Sends all tables to an agent that has registered.
pub(crate) fn on_attached(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot) {
    on_recovered(cluster, slot);
    let (agents, state) = (&cluster.allocation.agents, &mut cluster.private_ports);
    let agent = &agents[slot];
    if let Some(table) = state.tables.get_mut(&agent.id) {
        table.versions.clear();
    }
    let siblings = (state.members.get(&agent.id)).map(|member| state.hosts[&member.host].agents.clone());
    for id in siblings.unwrap_or_default().into_iter().filter(|id| *id != agent.id) {
        let other = &agents[state.members[&id].slot];
        let is_same_port = (&other.info.hostname, other.info.port) == (&agent.info.hostname, agent.info.port);
        if is_same_port && other.connection().is_none() {
            // The agent has lost its work directory, and `other` is its earlier id.
            state.leave(&id);
            state.withdraw(&id);
        } else {
            send(View { agents, state }, step, &id, PrivatePortsUpdate::default());
        }
    }
    let ids: Vec<AgentId> = state.tables.keys().cloned().collect();
    send_tables(View { agents, state }, step, &agent.id, &ids);
    schedule(cluster, step);
}

pub(crate) fn on_unreachable(cluster: &mut Cluster, step: &mut Step<'_>, id: &AgentId) {
    let state = &mut cluster.private_ports;
    state
        .changed_hosts
        .extend(state.members.get(id).map(|member| member.host.clone()));
    schedule(cluster, step);
}

pub(crate) fn on_removed(cluster: &mut Cluster, step: &mut Step<'_>, id: &AgentId) {
    cluster.private_ports.leave(id);
    cluster.private_ports.withdraw(id);
    schedule(cluster, step);
}

pub(crate) fn on_report(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot, report: PrivatePortsReport) {
    let id = cluster.agents[slot].id.clone();
    let state = &mut cluster.private_ports;
    let Some(member) = state.members.get_mut(&id) else {
        return;
    };
    member.applied = report.applied.min(state.sequence);
    let host = member.host.clone();
    state.changed_hosts.insert(host.clone());
    if let Some(table) = report.table {
        member.addresses = Some(table.addresses.clone());
        if table.ports.is_empty() {
            state.withdraw(&id);
        } else {
            state.sequence += 1;
            let entry = state.tables.entry(id.clone()).or_default();
            entry.versions.push_front((state.sequence, table.version));
            entry.versions.truncate(VERSIONS_MAX);
            let agent_id = id.value.clone();
            entry.latest = AgentPortTable { agent_id, host, table };
            state.stored.insert(id.clone());
            state.changed_tables.insert(id.clone());
        }
    }
    let mut obsolete = Vec::new();
    for known in report.known_agents.into_iter().map(AgentId::from) {
        let has_reported = (state.members.get(&known)).is_some_and(|member| member.addresses.is_some());
        if cluster.allocation.agent_ids.contains_key(&known) && !has_reported {
            state.stored.insert(known);
        } else if !state.tables.contains_key(&known) {
            obsolete.push(AgentPortTable {
                agent_id: known.value,
                ..AgentPortTable::default()
            });
        }
    }
    if !obsolete.is_empty() {
        let update = PrivatePortsUpdate {
            tables: obsolete,
            ..PrivatePortsUpdate::default()
        };
        send(
            View {
                agents: &cluster.allocation.agents,
                state,
            },
            step,
            &id,
            update,
        );
    }
    schedule(cluster, step);
}

fn schedule(cluster: &mut Cluster, step: &Step<'_>) {
    let state = &cluster.private_ports;
    if !state.changed_tables.is_empty() || !(state.changed_hosts.is_empty() || state.tables.is_empty()) {
        cluster.timers.set_if_earlier(Timer::PrivatePorts, step.now.plus(DELAY));
    }
}

/// Sends the collected changes: tables to all agents, and hosts to the agents that have private ports.
pub(crate) fn flush(cluster: &mut Cluster, step: &mut Step<'_>) {
    let (agents, state) = (&cluster.allocation.agents, &mut cluster.private_ports);
    let tables = Vec::from_iter(std::mem::take(&mut state.changed_tables));
    let hosts = std::mem::take(&mut state.changed_hosts).into_iter();
    let changes: Vec<HostChange> = hosts.map(|name| state.refresh_host(agents, name)).collect();
    let view = View { agents, state };
    if !tables.is_empty() {
        view.state
            .members
            .keys()
            .for_each(|id| send_tables(view, step, id, &tables));
    }
    let announced: Vec<PeerHost> = changes
        .iter()
        .filter_map(|change| change.announcement.clone())
        .collect();
    let oldest = changes.iter().map(|change| change.from).min().unwrap_or(u64::MAX);
    for (id, table) in &view.state.tables {
        let Some(&(newest, version)) = table.versions.front() else {
            continue;
        };
        let has_all_peers = tables.binary_search(id).is_ok();
        let peers = match has_all_peers {
            true => view.state.hosts.iter().map(|(name, host)| host.peer(name)).collect(),
            false => announced.clone(),
        };
        let update = |version, peers, has_all_peers| PrivatePortsUpdate {
            version: Some(version),
            peers,
            has_all_peers: Some(has_all_peers),
            ..PrivatePortsUpdate::default()
        };
        if !peers.is_empty() {
            send(view, step, id, update(version, peers, has_all_peers));
        }
        let mut confirmed: BTreeMap<u64, Vec<PeerHost>> = BTreeMap::new();
        for change in changes.iter().take_while(|_| newest > oldest) {
            let applied = table.versions.iter().find(|(sequence, _)| *sequence <= change.to);
            if let Some((_, version)) = applied.filter(|(sequence, _)| *sequence > change.from) {
                confirmed.entry(*version).or_default().push(PeerHost {
                    host: change.name.clone(),
                    state: Some(State::Confirmed.into()),
                    addresses: Vec::new(),
                });
            }
        }
        for (version, peers) in confirmed {
            send(view, step, id, update(version, peers, false));
        }
    }
}

/// The progress of a host from one sequence number to another.
struct HostChange {
    name: String,
    from: u64,
    to: u64,
    /// Set if its addresses or its reachability have changed.
    announcement: Option<PeerHost>,
}

impl Host {
    fn peer(&self, name: &str) -> PeerHost {
        let state = if self.is_unreachable {
            State::Revoked
        } else {
            State::Listed
        };
        PeerHost {
            host: name.to_owned(),
            state: Some(state.into()),
            addresses: self.addresses.clone(),
        }
    }
}

impl PrivatePorts {
    fn leave(&mut self, id: &AgentId) {
        let Some(member) = self.members.remove(id) else { return };
        if let Some(host) = self.hosts.get_mut(&member.host) {
            host.agents.remove(id);
            if host.agents.is_empty() && self.tables.is_empty() {
                // No server needs to learn of it.
                self.hosts.remove(&member.host);
                self.changed_hosts.remove(&member.host);
                return;
            }
        }
        self.changed_hosts.insert(member.host);
    }

    fn withdraw(&mut self, id: &AgentId) {
        self.tables.remove(id);
        if self.stored.remove(id) {
            self.changed_tables.insert(id.clone());
        }
    }

    fn refresh_host(&mut self, agents: &Agents, name: String) -> HostChange {
        let mut host = self.hosts.remove(&name).unwrap_or_default();
        let (from, before) = (host.applied, host.peer(&name));
        let members = || host.agents.iter().map(|id| &self.members[id]);
        let addresses: BTreeSet<&String> = members().flat_map(|member| &member.addresses).flatten().collect();
        let addresses = addresses.into_iter().cloned().collect();
        let is_unreachable = members().all(|member| agents[member.slot].unreachable_since().is_some());
        let to = members().map(|member| member.applied).min();
        let to = to.filter(|_| !is_unreachable).unwrap_or(0);
        (host.addresses, host.is_unreachable, host.applied) = (addresses, is_unreachable, to);
        let mut after = host.peer(&name);
        if host.agents.is_empty() {
            after.set_state(State::Removed);
        } else {
            self.hosts.insert(name.clone(), host);
        }
        let announcement = (after != before).then_some(after);
        HostChange {
            name,
            from,
            to,
            announcement,
        }
    }
}

#[derive(Clone, Copy)]
struct View<'a> {
    agents: &'a Agents,
    state: &'a PrivatePorts,
}

/// Sends the tables of `owners`, or their removal. The receiver must have got all other changes.
fn send_tables(view: View<'_>, step: &mut Step<'_>, to: &AgentId, owners: &[AgentId]) {
    let (mut update, mut bytes) = (PrivatePortsUpdate::default(), 0);
    for owner in owners.iter().filter(|owner| *owner != to) {
        let removal = || AgentPortTable {
            agent_id: owner.value.clone(),
            ..AgentPortTable::default()
        };
        let table = (view.state.tables.get(owner)).map_or_else(removal, |table| table.latest.clone());
        bytes += table.encoded_len();
        update.tables.push(table);
        if bytes > MESSAGE_BYTES {
            bytes = 0;
            send(view, step, to, std::mem::take(&mut update));
        }
    }
    update.sequence = Some(view.state.sequence);
    send(view, step, to, update);
}

fn send(view: View<'_>, step: &mut Step<'_>, to: &AgentId, mut update: PrivatePortsUpdate) {
    if let Some(member) = view.state.members.get(to)
        && let Some(connection) = view.agents[member.slot].connection()
    {
        update.shares_host = view.state.hosts[&member.host].agents.len() > 1;
        step.effects.send_agent(connection, ToAgent::PrivatePorts(update));
    }
}
