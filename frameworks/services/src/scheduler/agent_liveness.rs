//! Liveness polling and TCP probes for the agents that have instances.
//!
//! A framework is notified of a lost agent only when the masters mark it unreachable, after more than a minute. The
//! masters notice the disconnection within seconds, so this module polls them. The agent may be healthy and only cut
//! off from the masters, so the module then probes an instance on each disconnected agent. The same poll returns the
//! current host names and attributes of the agents, which of them are drained, and their volumes.
//!
//! GET_AGENTS lists a deactivated or draining agent as inactive whether it is connected or not. While such an agent has
//! instances, the module also polls GET_METRICS, which names the unresponsive agents.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use proffer_proto::v1::Metric;
use proffer_proto::v1::master::response::{GetAgents, get_agents};
use proffer_proto::v1::master::{Call, call};
use proffer_sdk::operator::OperatorClient;
use proffer_sdk::{Masters, Sender};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Message;
use super::maintenance::{drained_agents, ordered_tasks};
use crate::agent_metadata::{AgentMetadata, AgentsById};
use crate::catalogue::Catalogue;
use crate::inventory::InventoryCache;
use crate::per_agent::AgentList;
use crate::placement::reservation::{FRAMEWORK_LABEL, label_of};
use crate::plan::agent_outage::AgentLiveness;
use crate::spec::ContainerOptions;

const INTERVAL: Duration = Duration::from_secs(1);

const INTERVAL_MAX: Duration = Duration::from_secs(10);

/// The poll interval grows with the number of agents.
const INTERVAL_PER_AGENT: Duration = Duration::from_micros(500);

const POLL_TIMEOUT: Duration = Duration::from_secs(5);

/// The connect timeout of a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The maximum number of probes in one poll. Further disconnected agents count as unresponsive without a probe.
const PROBES_MAX: usize = 64;

/// The grace period for a disconnected agent, which may just be restarting.
const DISCONNECT_GRACE: Duration = Duration::from_secs(3);

/// The grace period after an election, in which agents find the new leader.
const ELECTION_GRACE: Duration = Duration::from_secs(10);

/// By agent id, the host and port of an instance to probe, if there is one.
type Endpoints = BTreeMap<String, Option<(String, u16)>>;

/// The poll interval for a cluster of this size. It is not derived from the duration of the last call, because that
/// call may have waited for an election.
pub(crate) fn poll_interval(agents: usize) -> Duration {
    let agents = u32::try_from(agents).unwrap_or(u32::MAX);
    (INTERVAL_PER_AGENT * agents).clamp(INTERVAL, INTERVAL_MAX)
}

/// Polls the masters and sends changes in agent liveness to the scheduler, until the scheduler stops.
pub(crate) async fn poll_liveness(
    masters: Masters,
    mut catalogue: watch::Receiver<Catalogue>,
    sender: Sender<Message>,
) {
    let mut operator = OperatorClient::new(masters).timeout(POLL_TIMEOUT);
    let mut missing_since: HashMap<String, Instant> = HashMap::new();
    let mut agent_list: Option<Arc<AgentList>> = None;
    let mut last_liveness = None;
    let mut last_drained = BTreeSet::new();
    let mut draining = BTreeSet::new();
    let mut inventories = InventoryCache::default();
    let mut unresponsive = BTreeSet::new();
    loop {
        let mut interval = INTERVAL;
        let endpoints = probe_endpoints(&catalogue.borrow());
        let volume_agents = volume_agents(&catalogue.borrow());
        // Read before the poll, so that a stale response cannot name a task that was launched after a reactivation.
        let ordered = ordered_tasks(&catalogue.borrow(), &draining);
        let needs_list = catalogue
            .borrow()
            .services
            .values()
            .any(|service| service.spec.per_agent);
        let sends_inventory = needs_inventory(&catalogue.borrow());
        let is_needed = |endpoints: &Endpoints| {
            needs_list
                || sends_inventory
                || !endpoints.is_empty()
                || !volume_agents.is_empty()
                || last_liveness.is_some()
        };
        if let Some(endpoints) = endpoints.filter(is_needed) {
            match operator.get_agents().await {
                Ok(agents) => {
                    interval = poll_interval(agents.agents.len());
                    let list = needs_list.then(|| Arc::new(AgentList::from_response(&agents, agent_list.as_deref())));
                    if list != agent_list {
                        agent_list.clone_from(&list);
                        let _ = sender.send_bounded(Message::AgentList(list)).await;
                    }
                    let used = metadata_of(&agents, |id| endpoints.contains_key(id) || volume_agents.contains(id));
                    if sender.send_bounded(Message::Agents(used)).await.is_err() {
                        return;
                    }
                    if sends_inventory {
                        let own_id = catalogue.borrow().framework_id.clone().unwrap_or_default();
                        let others = other_frameworks(&mut operator, &agents, &own_id).await;
                        let inventory = others.map(|others| inventories.get(&agents, others));
                        let _ = sender
                            .send_bounded(Message::Inventory(inventory.unwrap_or_default()))
                            .await;
                    }
                    let known = std::mem::replace(&mut draining, drained_agents(&agents));
                    if !draining.is_subset(&known) {
                        interval = Duration::ZERO;
                    }
                    let drained = ordered.into_iter().filter(|(agent, _)| draining.contains(agent));
                    let drained: BTreeSet<String> = drained.map(|(_, task_id)| task_id).collect();
                    if drained != last_drained {
                        last_drained.clone_from(&drained);
                        let _ = sender.send_bounded(Message::DrainedTasks(drained)).await;
                    }
                    if !has_deactivated(&agents, &endpoints) {
                        unresponsive.clear();
                    } else if let Some(metrics) = fetch_metrics(&mut operator).await {
                        unresponsive = unresponsive_agents(&metrics);
                    }
                    let liveness = assess_liveness(&agents, &unresponsive, &endpoints, &mut missing_since).await;
                    if last_liveness.as_ref() != Some(&liveness) {
                        if sender
                            .send_bounded(Message::AgentLiveness(liveness.clone()))
                            .await
                            .is_err()
                        {
                            return;
                        }
                        last_liveness = Some(liveness);
                    }
                }
                Err(error) => {
                    tracing::debug!(%error, "failed to fetch the agent list from the masters");
                    let _ = sender.send_bounded(Message::Inventory(Arc::default())).await;
                }
            }
        }
        // The first instance with volumes waits for an inventory, so it must not wait for the interval too.
        let is_awaited = catalogue.wait_for(|catalogue| !sends_inventory && needs_inventory(catalogue));
        if matches!(tokio::time::timeout(interval, is_awaited).await, Ok(Err(_))) {
            return;
        }
    }
}

fn needs_inventory(catalogue: &Catalogue) -> bool {
    let mut specs = catalogue.services.values().map(|service| &service.spec);
    catalogue.connected
        && specs.any(|spec| spec.is_stateful() || spec.containers().any(ContainerOptions::has_privileges))
}

/// The ids of the other services schedulers, if any framework but this one has reservations for instances. An earlier
/// framework with this one's name does not count. Returns `None` if the masters do not respond.
async fn other_frameworks(operator: &mut OperatorClient, agents: &GetAgents, own_id: &str) -> Option<BTreeSet<String>> {
    let all = agents.agents.iter().chain(&agents.unreachable_agents);
    let mut resources = all.flat_map(|agent| &agent.total_resources);
    if resources.all(|resource| label_of(resource, FRAMEWORK_LABEL).is_none_or(|id| id == own_id)) {
        return Some(BTreeSet::new());
    }
    let frameworks = operator.get_frameworks().await.ok()?.frameworks;
    let infos = frameworks.iter().map(|framework| &framework.framework_info);
    let names: BTreeMap<&str, &str> = infos
        .filter_map(|info| Some((info.id.as_ref()?.as_str(), info.name.as_str())))
        .collect();
    let others = names.iter().filter(|(_, name)| Some(*name) != names.get(own_id));
    Some(others.map(|(id, _)| (*id).to_owned()).collect())
}

/// The agents with instances and an endpoint on each; `None` while there is no master.
fn probe_endpoints(catalogue: &Catalogue) -> Option<Endpoints> {
    if !catalogue.connected {
        return None;
    }
    let mut endpoints = Endpoints::new();
    let instances = catalogue.services.values().flat_map(|service| &service.instances);
    for instance in instances {
        let Some(agent) = &instance.agent_id else { continue };
        let endpoint = endpoints.entry(agent.clone()).or_default();
        if endpoint.is_none() && instance.running_since_ms.is_some() {
            *endpoint = instance
                .ports
                .first()
                .map(|port| (instance.host_for_endpoints(), port.port));
        }
    }
    Some(endpoints)
}

/// The agents with persistent volumes.
fn volume_agents(catalogue: &Catalogue) -> BTreeSet<String> {
    let volumes = catalogue.services.values().flat_map(|service| {
        let used = service
            .instances
            .iter()
            .filter_map(|instance| instance.volumes.as_ref());
        used.chain(&service.retained_volumes)
    });
    volumes.map(|volumes| volumes.agent_id.clone()).collect()
}

fn metadata_of(agents: &GetAgents, is_used: impl Fn(&str) -> bool) -> AgentsById {
    let infos = agents.agents.iter().map(|agent| &agent.agent_info);
    let used = infos.filter(|info| info.id.as_ref().is_some_and(|id| is_used(&id.value)));
    let all_metadata = used.map(AgentMetadata::from_agent_info);
    all_metadata
        .map(|metadata| (metadata.agent_id.clone(), metadata))
        .collect()
}

fn is_deactivated(agent: &get_agents::Agent) -> bool {
    agent.deactivated() || agent.drain_info.is_some()
}

/// Returns true if a deactivated or draining agent has instances.
fn has_deactivated(agents: &GetAgents, endpoints: &Endpoints) -> bool {
    let deactivated = agents.agents.iter().filter(|agent| is_deactivated(agent));
    let mut ids = deactivated.filter_map(|agent| agent.agent_info.id.as_ref());
    ids.any(|id| endpoints.contains_key(&id.value))
}

async fn fetch_metrics(operator: &mut OperatorClient) -> Option<Vec<Metric>> {
    let request = Call {
        r#type: Some(call::Type::GetMetrics.into()),
        ..Call::default()
    };
    match operator.submit(request).await {
        Ok(response) => Some(response.get_metrics?.metrics),
        Err(error) => {
            tracing::warn!(%error, "failed to fetch the liveness of deactivated agents from the masters");
            None
        }
    }
}

/// The ids of the agents that the masters' metrics report as unresponsive.
fn unresponsive_agents(metrics: &[Metric]) -> BTreeSet<String> {
    let names = metrics.iter().map(|metric| metric.name.as_str());
    let ids = names.filter_map(|name| name.strip_prefix("proffer/agents/")?.strip_suffix("/silent_since_ms"));
    ids.map(str::to_owned).collect()
}

async fn assess_liveness(
    agents: &GetAgents,
    unresponsive: &BTreeSet<String>,
    endpoints: &Endpoints,
    missing_since: &mut HashMap<String, Instant>,
) -> AgentLiveness {
    let now = Instant::now();
    let id = |info: &proffer_proto::v1::AgentInfo| info.id.clone().unwrap_or_default().value;
    let unreachable: BTreeSet<String> = agents
        .unreachable_agents
        .iter()
        .map(|agent| id(&agent.agent_info))
        .collect();
    let recovered: BTreeSet<String> = agents.recovered_agents.iter().map(id).collect();
    let is_connected = |agent: &&get_agents::Agent| {
        agent.active || is_deactivated(agent) && !unresponsive.contains(&id(&agent.agent_info))
    };
    let connected_agents: BTreeSet<String> = agents
        .agents
        .iter()
        .filter(is_connected)
        .map(|agent| id(&agent.agent_info))
        .collect();
    missing_since.retain(|agent, _| endpoints.contains_key(agent) && !connected_agents.contains(agent));
    let mut disconnected = BTreeSet::new();
    let mut suspects = Vec::new();
    for (agent, endpoint) in endpoints.iter().filter(|(agent, _)| !connected_agents.contains(*agent)) {
        let since = *missing_since.entry(agent.clone()).or_insert(now);
        let grace = if recovered.contains(agent) {
            ELECTION_GRACE
        } else {
            DISCONNECT_GRACE
        };
        let is_disconnected = unreachable.contains(agent) || now.duration_since(since) >= grace;
        if is_disconnected {
            disconnected.insert(agent.clone());
        }
        if is_disconnected || endpoint.is_some() && !recovered.contains(agent) {
            suspects.push((agent, endpoint.as_ref()));
        }
    }
    let probes = suspects.iter().take(PROBES_MAX).map(|(agent, endpoint)| {
        let (agent, endpoint) = ((*agent).clone(), endpoint.cloned());
        async move {
            let (host, port) = endpoint?;
            probe(&host, port).await.then_some(agent)
        }
    });
    let answering: BTreeSet<String> = join_all(probes).await.into_iter().flatten().collect();
    let silent = suspects.iter().map(|(agent, _)| (*agent).clone());
    AgentLiveness {
        silent: silent.filter(|agent| !answering.contains(agent)).collect(),
        answering,
        disconnected,
        has_connected_agent: !connected_agents.is_empty(),
    }
}

async fn probe(host: &str, port: u16) -> bool {
    let host = host.trim_matches(['[', ']']);
    let connected = tokio::time::timeout(PROBE_TIMEOUT, TcpStream::connect((host, port))).await;
    matches!(connected, Ok(Ok(_)))
}

#[cfg(test)]
mod tests {
    use proffer_proto::v1::{AgentInfo, DrainInfo};

    use super::*;

    fn inactive(id: &str, is_draining: bool) -> get_agents::Agent {
        get_agents::Agent {
            agent_info: AgentInfo {
                id: Some(id.into()),
                ..AgentInfo::default()
            },
            deactivated: Some(true),
            drain_info: is_draining.then(DrainInfo::default),
            ..get_agents::Agent::default()
        }
    }

    #[tokio::test]
    async fn a_draining_or_deactivated_agent_is_silent_once_the_masters_lose_contact() {
        let agents = GetAgents {
            agents: vec![inactive("a1", true), inactive("a2", false), inactive("a3", true)],
            ..GetAgents::default()
        };
        let ids = ["a1", "a2", "a3"].map(str::to_owned);
        let endpoints: Endpoints = ids.iter().map(|id| (id.clone(), None)).collect();
        assert!(has_deactivated(&agents, &endpoints) && !has_deactivated(&agents, &Endpoints::new()));
        let names = [
            "proffer/agents/a1/silent_since_ms",
            "proffer/agents/a2/silent_since_ms",
            "proffer/time_ms",
        ];
        let metrics = names.map(|name| Metric {
            name: name.to_owned(),
            value: Some(1.0),
        });
        let since = Instant::now() - DISCONNECT_GRACE;
        let mut missing_since: HashMap<String, Instant> = ids.iter().map(|id| (id.clone(), since)).collect();
        let unresponsive = unresponsive_agents(&metrics);
        let liveness = assess_liveness(&agents, &unresponsive, &endpoints, &mut missing_since).await;
        assert_eq!(Vec::from_iter(liveness.silent), ["a1", "a2"]);
        assert!(liveness.has_connected_agent);
    }
}
