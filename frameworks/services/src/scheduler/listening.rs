//! Listens to the agents that have instances.
//!
//! A framework is told that an agent is away only when the masters give it up, after more than a minute. They know it after some seconds:
//! this asks them again and again. As the masters may be the ones who are cut off, it then looks itself whether an instance there still
//! takes connections. The same answers have the present names and attributes of the agents.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use futures_util::future::join_all;
use proffer_proto::v1::master::response::GetAgents;
use proffer_sdk::operator::OperatorClient;
use proffer_sdk::{Masters, Sender};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Message;
use crate::agent_metadata::{AgentMetadata, AgentsById};
use crate::catalogue::Catalogue;
use crate::plan::agent_outage::AgentLiveness;

/// The shortest time between two questions.
const INTERVAL: Duration = Duration::from_secs(1);

/// The longest time between two questions.
const INTERVAL_MAX: Duration = Duration::from_secs(10);

/// The masters of a large cluster are asked less often: so much time for each agent in their answer.
const INTERVAL_PER_AGENT: Duration = Duration::from_micros(500);

/// How long they may take.
const ANSWER: Duration = Duration::from_secs(5);

/// How long an instance may take to accept a connection.
const CONNECT: Duration = Duration::from_secs(1);

/// At so many agents it is looked at a time; where more are away the masters are believed of the rest.
const LOOKS_MAX: usize = 64;

/// An agent whose connection broke is away after so long: it may just be started again.
const AWAY_AFTER: Duration = Duration::from_secs(3);

/// After an election the agents need some time to find the new leader.
const ELECTION: Duration = Duration::from_secs(10);

/// Where the instances of an agent may be looked at.
type Endpoints = BTreeMap<String, Option<(String, u16)>>;

/// The time until a list of so many agents is fetched again. It does not depend on how long the last call took, which may include an
/// election.
pub(crate) fn poll_interval(agents: usize) -> Duration {
    let agents = u32::try_from(agents).unwrap_or(u32::MAX);
    (INTERVAL_PER_AGENT * agents).clamp(INTERVAL, INTERVAL_MAX)
}

/// Tells the scheduler what is heard of agents whenever that has changed, until it ends.
pub(crate) async fn listen(masters: Masters, catalogue: watch::Receiver<Catalogue>, sender: Sender<Message>) {
    let mut operator = OperatorClient::new(masters).timeout(ANSWER);
    let mut missed: HashMap<String, Instant> = HashMap::new();
    let mut last = None;
    loop {
        let mut pause = INTERVAL;
        let endpoints = endpoints(&catalogue.borrow());
        let volume_sets = volume_sets(&catalogue.borrow());
        let is_needed = |endpoints: &Endpoints| !endpoints.is_empty() || !volume_sets.is_empty() || last.is_some();
        if let Some(endpoints) = endpoints.filter(is_needed) {
            match operator.get_agents().await {
                Ok(agents) => {
                    pause = poll_interval(agents.agents.len());
                    let used = machines(&agents, |id| endpoints.contains_key(id) || volume_sets.contains(id));
                    if sender.send(Message::Agents(used)).is_err() {
                        return;
                    }
                    let heard = hear(&agents, &endpoints, &mut missed).await;
                    if last.as_ref() != Some(&heard) {
                        if sender.send(Message::AgentLiveness(heard.clone())).is_err() {
                            return;
                        }
                        last = Some(heard);
                    }
                }
                Err(error) => tracing::debug!(%error, "the masters say nothing of agents"),
            }
        }
        tokio::time::sleep(pause).await;
    }
}

/// The agents with instances, each with an endpoint where it has one. Nothing while there is no master.
fn endpoints(catalogue: &Catalogue) -> Option<Endpoints> {
    if !catalogue.connected {
        return None;
    }
    let mut endpoints = Endpoints::new();
    let instances = catalogue.services.values().flat_map(|service| &service.instances);
    for instance in instances {
        let Some(agent) = &instance.agent_id else { continue };
        let known = endpoints.entry(agent.clone()).or_default();
        if known.is_none() && instance.running_since_ms.is_some() {
            *known = instance
                .ports
                .first()
                .map(|port| (instance.host_for_endpoints(), port.port));
        }
    }
    Some(endpoints)
}

/// The agents with persistent volumes.
fn volume_sets(catalogue: &Catalogue) -> BTreeSet<String> {
    let volumes = catalogue.services.values().flat_map(|service| {
        let used = service.instances.iter().filter_map(|one| one.volumes.as_ref());
        used.chain(&service.kept_volumes)
    });
    volumes.map(|volumes| volumes.agent_id.clone()).collect()
}

fn machines(agents: &GetAgents, is_used: impl Fn(&str) -> bool) -> AgentsById {
    let infos = agents.agents.iter().map(|agent| &agent.agent_info);
    let used = infos.filter(|info| info.id.as_ref().is_some_and(|id| is_used(&id.value)));
    let machines = used.map(AgentMetadata::from_agent_info);
    machines.map(|machine| (machine.agent_id.clone(), machine)).collect()
}

async fn hear(agents: &GetAgents, endpoints: &Endpoints, missed: &mut HashMap<String, Instant>) -> AgentLiveness {
    let now = Instant::now();
    let id = |info: &proffer_proto::v1::AgentInfo| info.id.clone().unwrap_or_default().value;
    let abandoned: BTreeSet<String> = agents
        .unreachable_agents
        .iter()
        .map(|agent| id(&agent.agent_info))
        .collect();
    let recovered: BTreeSet<String> = agents.recovered_agents.iter().map(id).collect();
    // What operators keep from being offered is not away for that.
    let is_heard = |agent: &&proffer_proto::v1::master::response::get_agents::Agent| {
        agent.active || agent.deactivated() || agent.drain_info.is_some()
    };
    let heard: BTreeSet<String> = agents
        .agents
        .iter()
        .filter(is_heard)
        .map(|agent| id(&agent.agent_info))
        .collect();
    missed.retain(|agent, _| endpoints.contains_key(agent) && !heard.contains(agent));
    let mut away = BTreeSet::new();
    let mut suspects = Vec::new();
    for (agent, endpoint) in endpoints.iter().filter(|(agent, _)| !heard.contains(*agent)) {
        let since = *missed.entry(agent.clone()).or_insert(now);
        let patience = if recovered.contains(agent) {
            ELECTION
        } else {
            AWAY_AFTER
        };
        let is_away = abandoned.contains(agent) || now.duration_since(since) >= patience;
        if is_away {
            away.insert(agent.clone());
        }
        if is_away || endpoint.is_some() && !recovered.contains(agent) {
            suspects.push((agent, endpoint.as_ref()));
        }
    }
    let looks = suspects.iter().take(LOOKS_MAX).map(|(agent, endpoint)| {
        let (agent, endpoint) = ((*agent).clone(), endpoint.cloned());
        async move {
            let (host, port) = endpoint?;
            answers(&host, port).await.then_some(agent)
        }
    });
    let answering: BTreeSet<String> = join_all(looks).await.into_iter().flatten().collect();
    let silent = suspects.iter().map(|(agent, _)| (*agent).clone());
    AgentLiveness {
        silent: silent.filter(|agent| !answering.contains(agent)).collect(),
        answering,
        away,
        any: !heard.is_empty(),
    }
}

async fn answers(host: &str, port: u16) -> bool {
    let host = host.trim_matches(['[', ']']);
    let connected = tokio::time::timeout(CONNECT, TcpStream::connect((host, port))).await;
    matches!(connected, Ok(Ok(_)))
}
