//! Sampling of the load of autoscaled services: CPU use from the agents, or a metric that each instance reports.
//! A *round* takes one sample from each ready instance of the services that are due.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use futures_util::future::{join, join_all};
use futures_util::{StreamExt as _, stream};
use proffer_http::client::Request;
use proffer_proto::internal::address;
use proffer_proto::v1::agent::response::get_containers::Container;
use proffer_proto::v1::master::response::get_agents::Agent;
use proffer_sdk::operator::{AgentClient, AgentTokens, OperatorClient};
use proffer_sdk::{CallError, Masters, Sender};
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior};

use super::Message;
use super::message::LoadSamples;
use crate::autoscaler::STALE_AFTER_MS;
use crate::catalogue::{Catalogue, Instance};
use crate::spec::{AutoscaleTarget, MetricTarget};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The time after which a round continues without the outstanding responses.
const ROUND_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum number of concurrent requests to the agents, and to the instances of one service.
const REQUESTS_MAX: usize = 64;

const BODY_BYTES_MAX: usize = 1024;

/// The highest value that an instance may report.
const VALUE_MAX: f64 = 1e15;

/// The load of each task, or why it is unknown.
type Values = HashMap<String, Result<f64, String>>;

/// A service whose next round is due.
struct DueService {
    id: String,
    target: AutoscaleTarget,
    /// The CPU request of the main task.
    cpus: f64,
    ready: Vec<Instance>,
}

/// Sends samples to the scheduler until it stops.
pub(crate) async fn sample_load(masters: Masters, catalogue: watch::Receiver<Catalogue>, sender: Sender<Message>) {
    let mut cpu = CpuSampler::new(masters);
    let mut ticks = tokio::time::interval(Duration::from_secs(1));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let started = ticks.tick().await;
    let mut second = 0;
    loop {
        let previous = std::mem::replace(&mut second, (ticks.tick().await - started).as_secs());
        // Services with the same interval are due together, and so share the requests to an agent.
        let due = due_services(&catalogue.borrow(), |interval| second / interval != previous / interval);
        let framework_id = catalogue.borrow().framework_id.clone().unwrap_or_default();
        let taken_at = Instant::now();
        let reported: Vec<_> = due.iter().map(fetch_reported).collect();
        let (used, reported) = join(cpu.sample(&framework_id, &due), join_all(reported)).await;
        for (service, values) in due.into_iter().zip(reported) {
            let samples = LoadSamples {
                taken_at,
                values: values.unwrap_or_else(|| cpu_fractions(&service, &used)),
                service: service.id,
                target: service.target,
            };
            if sender.send_bounded(Message::Load(samples)).await.is_err() {
                return;
            }
        }
    }
}

/// The autoscaled services whose interval, in seconds, is due.
fn due_services(catalogue: &Catalogue, is_due: impl Fn(u64) -> bool) -> Vec<DueService> {
    let services = catalogue.services.iter().filter(|(_, service)| !service.removed);
    let due = services.filter_map(|(id, service)| {
        let policy = service.spec.autoscale.as_ref()?;
        is_due(policy.interval_seconds()).then(|| DueService {
            id: id.clone(),
            target: policy.target.clone(),
            cpus: service.spec.cpus,
            ready: service.ready().filter(|instance| !instance.silent).cloned().collect(),
        })
    });
    due.collect()
}

/// Runs requests concurrently, and returns the results that arrive within [`ROUND_TIMEOUT`].
async fn collect_round<F: Future>(mut requests: Vec<F>) -> Vec<F::Output> {
    // A round may time out before it sends its last requests. A random start avoids always skipping the same ones.
    let first = uuid::Uuid::new_v4().as_fields().0 as usize % requests.len().max(1);
    requests.rotate_left(first);
    let results = stream::iter(requests).buffer_unordered(REQUESTS_MAX);
    results.take_until(tokio::time::sleep(ROUND_TIMEOUT)).collect().await
}

/// Fetches the numbers that the instances report; `None` if the service scales by CPU use.
async fn fetch_reported(service: &DueService) -> Option<Values> {
    let AutoscaleTarget::Metric(metric) = &service.target else {
        return None;
    };
    let mut requests = Vec::new();
    for instance in &service.ready {
        let task_id = instance.task_id.clone().unwrap_or_default();
        requests.push(async move { (task_id, fetch_value(instance, metric).await) });
    }
    Some(collect_round(requests).await.into_iter().collect())
}

/// Fetches the load that an instance reports. Errors do not quote the body, because API clients see them without the
/// `read` permission.
async fn fetch_value(instance: &Instance, metric: &MetricTarget) -> Result<f64, String> {
    let port = instance.ports.iter().find(|port| port.name == metric.port);
    let port = port.ok_or_else(|| format!("its version has no port `{}`", metric.port))?;
    let address = address::join(&instance.host_for_endpoints(), port.port);
    let request = Request::get(&address, &metric.path).within(REQUEST_TIMEOUT);
    let response = request.body_limit(BODY_BYTES_MAX).send().await;
    let response = response.map_err(|error| format!("the request to {address} failed: {error}"))?;
    if !response.status.is_success() {
        return Err(format!("{address} responded with {}", response.status));
    }
    parse_value(&response.body).ok_or_else(|| format!("the response of {address} is not a number from 0 to 1e15"))
}

fn parse_value(body: &[u8]) -> Option<f64> {
    let value: f64 = std::str::from_utf8(body).ok()?.trim().parse().ok()?;
    (0.0..=VALUE_MAX).contains(&value).then_some(value)
}

/// Converts the CPUs that a service's tasks use to fractions of their request.
fn cpu_fractions(service: &DueService, used: &Values) -> Values {
    let task_ids = service.ready.iter().filter_map(|instance| instance.task_id.as_ref());
    let fractions = task_ids.filter_map(|task_id| {
        let fraction = used.get(task_id)?.clone().map(|cpus| cpus / service.cpus);
        Some((task_id.clone(), fraction))
    });
    fractions.collect()
}

/// Derives the CPU use of tasks from the counters that their agents report.
struct CpuSampler {
    masters: Masters,
    operator: OperatorClient,
    /// By agent id: the connection, and when it was last used.
    clients: HashMap<String, (AgentClient, Instant)>,
    /// By task id: the last reading, and when it arrived.
    readings: HashMap<String, (CpuReading, Instant)>,
}

/// The cumulative CPU time of a container at a time of its agent's clock, both in seconds.
#[derive(Clone, Copy)]
struct CpuReading {
    timestamp: f64,
    cpu_seconds: f64,
}

impl CpuSampler {
    fn new(masters: Masters) -> Self {
        Self {
            operator: OperatorClient::new(masters.clone()).timeout(REQUEST_TIMEOUT),
            masters,
            clients: HashMap::new(),
            readings: HashMap::new(),
        }
    }

    /// Returns the mean number of CPUs that each task has used since its previous reading. A task's first reading has
    /// no result.
    async fn sample(&mut self, framework_id: &str, due: &[DueService]) -> Values {
        let stale_after = Duration::from_millis(STALE_AFTER_MS);
        self.clients.retain(|_, (_, used_at)| used_at.elapsed() < stale_after);
        self.readings.retain(|_, (_, read_at)| read_at.elapsed() < stale_after);
        let tasks = cpu_tasks(due);
        let agent_ids = tasks.iter().map(|(agent_id, _)| agent_id.clone()).collect();
        let responses = self.fetch_containers(framework_id, agent_ids).await;
        let mut values = Values::new();
        for (agent_id, task_id) in tasks {
            let reading = match responses.get(&agent_id) {
                None => Err("its agent did not respond in time".to_owned()),
                Some(Err(error)) => Err(format!("failed to fetch the task's CPU use from its agent: {error}")),
                Some(Ok(containers)) => {
                    CpuReading::of(containers, &task_id).ok_or_else(|| "its agent reports no CPU use for it".to_owned())
                }
            };
            let value = reading.map(|reading| {
                let (earlier, _) = self.readings.insert(task_id.clone(), (reading, Instant::now()))?;
                reading.cpus_since(earlier)
            });
            values.extend(value.transpose().map(|value| (task_id, value)));
        }
        values
    }

    /// Lists the framework's containers on each agent.
    async fn fetch_containers(
        &mut self,
        framework_id: &str,
        agent_ids: BTreeSet<String>,
    ) -> HashMap<String, Result<Vec<Container>, CallError>> {
        let mut addresses = HashMap::new();
        if agent_ids.iter().any(|agent_id| !self.clients.contains_key(agent_id))
            && let Ok(response) = self.operator.get_agents().await
        {
            addresses = response.agents.iter().filter_map(agent_address).collect();
        }
        let mut requests = Vec::new();
        for agent_id in agent_ids {
            let client = self.clients.remove(&agent_id).map(|(client, _)| client);
            let address = addresses.remove(&agent_id);
            // An empty executor id covers all tasks of the framework, which its own principal may list.
            let tokens = AgentTokens::new(&self.masters, agent_id.as_str().into());
            let tokens = tokens.within(&framework_id.into(), &"".into());
            requests.push(async move {
                let response = tokio::time::timeout(REQUEST_TIMEOUT, list_containers(client, address, tokens)).await;
                Some((agent_id, response.ok()?))
            });
        }
        let mut responses = HashMap::new();
        for (agent_id, response) in collect_round(requests).await.into_iter().flatten() {
            let containers = response.map(|(client, containers)| {
                self.clients.insert(agent_id.clone(), (client, Instant::now()));
                containers
            });
            responses.insert(agent_id, containers);
        }
        responses
    }
}

/// The agent id and task id of each ready instance that scales by CPU use.
fn cpu_tasks(due: &[DueService]) -> Vec<(String, String)> {
    let by_cpu = due
        .iter()
        .filter(|service| matches!(service.target, AutoscaleTarget::Cpu(_)));
    let instances = by_cpu.flat_map(|service| &service.ready);
    instances
        .filter_map(|instance| instance.agent_id.clone().zip(instance.task_id.clone()))
        .collect()
}

async fn list_containers(
    client: Option<AgentClient>,
    address: Option<String>,
    tokens: AgentTokens,
) -> Result<(AgentClient, Vec<Container>), CallError> {
    let mut client = match (client, address) {
        (Some(client), _) => client,
        (None, Some(address)) => AgentClient::connect_with(&address, tokens).await?,
        (None, None) => {
            return Err(CallError::Disconnected(
                "the masters did not return its address".to_owned(),
            ));
        }
    };
    let containers = client.get_containers().await?.containers;
    Ok((client, containers))
}

/// The id of an agent, and the address of its API.
fn agent_address(agent: &Agent) -> Option<(String, String)> {
    let address = proffer_sdk::operator::agent_address(agent);
    Some((agent.agent_info.id.clone()?.value, address))
}

impl CpuReading {
    fn of(containers: &[Container], task_id: &str) -> Option<Self> {
        let is_task = |container: &&Container| container.task_id.as_ref().is_some_and(|id| id.value == task_id);
        let statistics = containers.iter().find(is_task)?.resource_statistics.as_ref()?;
        Some(Self {
            timestamp: statistics.timestamp,
            cpu_seconds: statistics.cpus_user_time_secs? + statistics.cpus_system_time_secs?,
        })
    }

    /// The mean number of CPUs in use; `None` if the clock or the counter went backwards.
    fn cpus_since(self, earlier: Self) -> Option<f64> {
        let (elapsed, used) = (
            self.timestamp - earlier.timestamp,
            self.cpu_seconds - earlier.cpu_seconds,
        );
        (elapsed > 0.0 && used >= 0.0).then(|| used / elapsed)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_reported_value_is_one_non_negative_number() {
        for (body, expected) in [("12", 12.0), (" 0.5\r\n", 0.5), ("1e3", 1_000.0), ("0", 0.0)] {
            assert_eq!(parse_value(body.as_bytes()), Some(expected), "{body:?}");
        }
        for body in ["", "-1", "NaN", "inf", "1e16", "1 2", "load 3", "{\"load\": 3}"] {
            assert_eq!(parse_value(body.as_bytes()), None, "{body:?}");
        }
    }

    proptest! {
        #[test]
        fn no_body_gives_a_value_out_of_range(body in "[-+0-9.eEinfNa \n\u{e9}]{0,8}") {
            let value = parse_value(body.as_bytes());
            prop_assert!(value.is_none_or(|value| (0.0..=VALUE_MAX).contains(&value)));
        }
    }

    #[test]
    fn cpu_use_needs_an_advancing_clock_and_counter() {
        let reading = |timestamp, cpu_seconds| CpuReading { timestamp, cpu_seconds };
        let since = |later: CpuReading| later.cpus_since(reading(10.0, 3.0));
        let results = [reading(14.0, 5.0), reading(10.0, 5.0), reading(14.0, 1.0)].map(since);
        assert_eq!(results, [Some(0.5), None, None]);
    }
}
