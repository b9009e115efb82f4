//! The Mesos-compatible `/slaves` endpoint.
//!
//! Mesos calls agents "slaves", so the JSON field names do too. Lists are encoded lazily by a `JsonPlanner`, so that a
//! large response is never fully in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use proffer_master_core::view::{AgentState, List, View};
use proffer_proto::internal::address;
use proffer_proto::json;
use proffer_proto::resources::Resources;
use proffer_proto::v1::master::response::get_agents::Agent;
use proffer_proto::v1::{self, Attribute};
use serde::ser::{Serialize, SerializeMap, Serializer};

use super::Context;
use super::query::{self, IdFilter, PageResult, ParsedQuery, seconds};
use super::resources::{ResourceTotals, format_ranges, format_set, full};
use crate::view::{EntryEncoder, JsonPlanner, LazyList, agent_encoder, entry_encoder};

#[derive(Debug, serde::Deserialize)]
pub(super) struct Parameters {
    slave_id: Option<String>,
}

pub(super) async fn page(context: Context, parsed: ParsedQuery<Parameters>) -> PageResult {
    let parameters = query::read(parsed)?;
    let cache_key = ("/slaves", parameters.slave_id.clone());
    let page = context.page(cache_key, move |view| {
        let selection = IdFilter(parameters.slave_id);
        let selected = |list| {
            let mut entries = view.entries(list);
            entries.retain(|entry| {
                view.agent(*entry)
                    .is_some_and(|agent| selection.accepts(&agent.id().value))
            });
            entries
        };
        let planner = JsonPlanner::default();
        let encoder = agent_encoder(|agent: &Agent, out| json::append(&FullAgentJson(agent), out));
        let page = Page {
            slaves: planner.list(selected(List::Agents), &encoder),
            recovered_slaves: planner.list(selected(List::RecoveredAgents), &recovered()),
        };
        planner.write(&page)
    });
    Ok(page.await?)
}

#[derive(serde::Serialize)]
struct Page<'a> {
    slaves: LazyList<'a>,
    recovered_slaves: LazyList<'a>,
}

/// Returns the encoder for agents that have not reregistered since the election.
pub(super) fn recovered() -> EntryEncoder {
    entry_encoder(|agent: &v1::AgentInfo, out| json::append(&AgentInfoJson(agent), out))
}

pub(super) fn id(agent: &v1::AgentInfo) -> &str {
    agent.id.as_ref().map_or("", |id| &id.value)
}

/// Returns the numbers of active, inactive (disconnected or deactivated) and unreachable agents.
pub(super) fn counts(view: &View) -> (usize, usize, usize) {
    let (mut active, mut inactive, mut unreachable) = (0, 0, 0);
    for agent in view.agents() {
        match agent.state() {
            AgentState::Connected if !agent.is_deactivated() => active += 1,
            AgentState::Connected | AgentState::Disconnected => inactive += 1,
            AgentState::Unreachable { .. } => unreachable += 1,
            AgentState::Recovered => {}
        }
    }
    (active, inactive, unreachable)
}

/// The JSON form of an `AgentInfo`.
#[derive(Debug)]
pub(super) struct AgentInfoJson<'a>(pub(super) &'a v1::AgentInfo);

impl Serialize for AgentInfoJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        write_info(&mut map, self.0)?;
        map.end()
    }
}

fn write_info<M: SerializeMap>(map: &mut M, agent: &v1::AgentInfo) -> Result<(), M::Error> {
    map.serialize_entry("id", id(agent))?;
    map.serialize_entry("hostname", &agent.hostname)?;
    map.serialize_entry("port", &agent.port())?;
    let attributes: BTreeMap<&str, serde_json::Value> = agent.attributes.iter().map(attribute).collect();
    map.serialize_entry("attributes", &attributes)?;
    if let Some(domain) = &agent.domain {
        map.serialize_entry("domain", domain)?;
    }
    Ok(())
}

fn attribute(attribute: &Attribute) -> (&str, serde_json::Value) {
    let ranges = |ranges: &v1::value::Ranges| format_ranges(ranges.range.iter().map(|range| (range.begin, range.end)));
    let value = if let Some(scalar) = &attribute.scalar {
        scalar.value.into()
    } else if let Some(text) = &attribute.text {
        text.value.as_str().into()
    } else if let Some(own) = &attribute.ranges {
        ranges(own).into()
    } else {
        format_set(attribute.set.iter().flat_map(|set| &set.item)).into()
    };
    (&attribute.name, value)
}

/// The JSON form of a registered agent.
#[derive(Debug)]
pub(super) struct AgentJson<'a>(pub(super) &'a Agent);

impl Serialize for AgentJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        write_registered(&mut map, self.0)?;
        map.end()
    }
}

/// Returns the agent's libprocess pid, from which tools read its address.
fn pid(agent: &Agent) -> String {
    let port = agent.agent_info.port();
    // Connections come from 127.0.0.1 even if the agent listens on another loopback address, as in `proffer dev`.
    let hostname = agent.agent_info.hostname.parse::<std::net::Ipv4Addr>();
    let is_on_loopback = hostname.is_ok_and(|address| address.is_loopback());
    match agent.pid.as_deref().map(str::parse::<SocketAddr>) {
        Some(Ok(connection)) if !(is_on_loopback && connection.ip().is_loopback()) => format!(
            "slave(1)@{}",
            SocketAddr::new(connection.ip(), port.try_into().unwrap_or_default())
        ),
        _ => format!("slave(1)@{}", address::join(&agent.agent_info.hostname, port)),
    }
}

/// Writes the fields that `/state`, `/state-summary` and `/slaves` share.
pub(super) fn write_registered<M: SerializeMap>(map: &mut M, agent: &Agent) -> Result<(), M::Error> {
    write_info(map, &agent.agent_info)?;
    map.serialize_entry("pid", &pid(agent))?;
    map.serialize_entry("registered_time", &seconds(agent.registered_time.as_ref()))?;
    if let Some(time) = &agent.reregistered_time {
        map.serialize_entry("reregistered_time", &seconds(Some(time)))?;
    }
    map.serialize_entry("resources", &ResourceTotals(&agent.total_resources))?;
    map.serialize_entry("used_resources", &ResourceTotals(&agent.allocated_resources))?;
    map.serialize_entry("offered_resources", &ResourceTotals(&agent.offered_resources))?;
    write_reservations(map, &agent.total_resources)?;
    map.serialize_entry("active", &agent.active)?;
    map.serialize_entry("deactivated", &agent.deactivated())?;
    if let Some(drain) = &agent.drain_info {
        map.serialize_entry("drain_info", drain)?;
    }
    if let Some(time) = &agent.estimated_drain_start_time {
        map.serialize_entry("estimated_drain_start_time_seconds", &seconds(Some(time)))?;
    }
    // Mesos clients parse the version as numbers, so the commit is left out.
    map.serialize_entry("version", &agent.version.split('+').next())?;
    let capabilities = agent.capabilities.iter();
    let capabilities: Vec<&str> = capabilities
        .map(|capability| capability.r#type().as_str_name())
        .collect();
    map.serialize_entry("capabilities", &capabilities)
}

/// Writes an agent's reserved resources by role, and the unreserved ones.
fn write_reservations<M: SerializeMap>(map: &mut M, total: &[v1::Resource]) -> Result<(), M::Error> {
    if total.iter().all(|resource| resource.reservations.is_empty()) {
        map.serialize_entry("reserved_resources", &BTreeMap::<&str, ResourceTotals<'_>>::new())?;
        return map.serialize_entry("unreserved_resources", &ResourceTotals(total));
    }
    let total = Resources::from_wire(total).unwrap_or_default();
    let reserved: Vec<(&str, Vec<v1::Resource>)> = group_by_role(&total)
        .map(|(role, resources)| (role, resources.to_wire()))
        .collect();
    let reserved: BTreeMap<&str, ResourceTotals<'_>> = reserved
        .iter()
        .map(|(role, list)| (*role, ResourceTotals(list)))
        .collect();
    map.serialize_entry("reserved_resources", &reserved)?;
    map.serialize_entry("unreserved_resources", &ResourceTotals(&total.unreserved().to_wire()))
}

fn group_by_role(resources: &Resources) -> impl Iterator<Item = (&str, Resources)> {
    let entries = resources.iter();
    let roles: BTreeSet<&str> = entries.filter_map(|entry| entry.key().reservation_role()).collect();
    roles.into_iter().map(move |role| {
        let value = resources.filter(|entry| entry.key().reservation_role() == Some(role));
        (role, value)
    })
}

/// The JSON form of an agent with full resource objects, as reservation and volume calls need them.
struct FullAgentJson<'a>(&'a Agent);

impl Serialize for FullAgentJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let agent = self.0;
        let mut map = serializer.serialize_map(None)?;
        write_registered(&mut map, agent)?;
        let unallocated = |list: &[v1::Resource]| Resources::from_wire(list).unwrap_or_default().unallocate();
        let total = unallocated(&agent.total_resources);
        let reserved: BTreeMap<&str, Vec<v1::Resource>> = group_by_role(&total)
            .map(|(role, resources)| (role, full(&resources)))
            .collect();
        map.serialize_entry("reserved_resources_full", &reserved)?;
        map.serialize_entry("unreserved_resources_full", &full(&total.unreserved()))?;
        map.serialize_entry("used_resources_full", &full(&unallocated(&agent.allocated_resources)))?;
        map.serialize_entry("offered_resources_full", &full(&unallocated(&agent.offered_resources)))?;
        map.end()
    }
}
