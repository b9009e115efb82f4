//! Builds a [`Model`] from the operator API's responses, for both the web UI and `proffer status`.
//!
//! A few facts are available only as metrics, such as the time at which an agent became unresponsive. The API's term
//! for a workload (a service or job) is "subject".

use std::collections::{BTreeMap, HashMap};
use std::net::Ipv4Addr;

use proffer_proto::internal::address;
use proffer_proto::internal::link::Problem;
use proffer_proto::internal::private_ports::refusals;
use proffer_proto::masters::MastersList;
use proffer_proto::v1::allocator::inverse_offer_status::Status as InverseOfferStatus;
use proffer_proto::v1::framework_info::capability::Type as Capability;
use proffer_proto::v1::maintenance::{ClusterStatus, Schedule};
use proffer_proto::v1::master::response::get_subjects::Published;
use proffer_proto::v1::master::response::{GetMaster, GetRoles, GetState, get_agents, get_events, get_frameworks};
use proffer_proto::v1::quota::QuotaStatus;
use proffer_proto::v1::task_status::{Reason, Source};
use proffer_proto::v1::value::{Ranges, Scalar};
use proffer_proto::v1::{self, DrainState, MachineId, Metric, TimeInfo, scheduler};
use proffer_proto::{permissions, task_labels};

use crate::model::{
    Agent, AgentState, Amounts, Backups, Event, Framework, FrameworkState, Instance, Machine, Master, Millis, Model,
    Offer, QueueDelay, ReachedShare, SchedulerProcess, Stall, Status, Task, TaskList, Workload, WorkloadMetric,
};
use crate::roles;
use crate::task_source::{ActiveTaskCount, TaskSource, role_of};

/// The maximum age of the metrics in a response: the master caches them for a second, and sending the response takes
/// some more time.
const METRICS_AGE_MAX: Millis = 2_000;

type Metrics<'a> = HashMap<&'a str, Millis>;

/// The responses that a model needs besides GET_STATE.
#[derive(Debug, Clone, Default)]
pub struct Responses {
    /// The group of masters, as the leader knows it.
    pub masters: MastersList,
    /// GET_MASTER.
    pub master: GetMaster,
    /// GET_ROLES.
    pub roles: GetRoles,
    /// GET_QUOTA.
    pub quota: QuotaStatus,
    /// GET_MAINTENANCE_SCHEDULE.
    pub schedule: Schedule,
    /// GET_MAINTENANCE_STATUS.
    pub maintenance: ClusterStatus,
    /// GET_SUBJECTS.
    pub workloads: Vec<Published>,
    /// GET_EVENTS, oldest first.
    pub events: Vec<get_events::Event>,
    /// GET_METRICS.
    pub metrics: Vec<Metric>,
    /// The problems of agents, with their ids. Only the leader has them.
    pub agent_problems: Vec<(String, Problem)>,
    /// The stalls of allocation. Only the leader has them.
    pub stalls: Vec<Stall>,
    /// The teams at their shares. Only the leader has them.
    pub reached_shares: Vec<ReachedShare>,
    /// The processes of all schedulers, including those of hidden frameworks. Only the leader has them.
    pub schedulers: Vec<SchedulerProcess>,
    /// True if the cluster key was rotated, and the leader still has the previous one.
    pub has_rotated_key: bool,
    /// The ids of the agents that have missed that rotation.
    pub outdated_agents: Vec<String>,
    /// The resources that are held for waiting tasks, by role. Only the leader has them.
    pub held: Vec<(Option<String>, Amounts)>,
    /// True if the caller cannot list all roles, so that fair shares cannot be computed.
    pub hides_roles: bool,
}

/// The names of the metrics that carry data which no other response has.
pub mod metric {
    /// The size of framework state.
    pub const STATE_BYTES: &str = "proffer/state_bytes";
    /// The limit on that size.
    pub const STATE_BYTES_MAX: &str = "proffer/state_bytes_max";
    /// The time of this master's newest daily backup: 0 if it has failed to write any, and -1 if it takes none.
    pub const LAST_BACKUP: &str = "proffer/last_backup_ms";

    /// When the metrics were taken, in Unix milliseconds by the leader's clock; 0 on other masters.
    pub const TIME: &str = "proffer/time_ms";

    const SILENT_SINCE: (&str, &str) = ("proffer/agents/", "/silent_since_ms");
    const WAITING: (&str, &str) = ("proffer/roles/", "/waiting");
    const THROTTLED: (&str, &str) = ("proffer/frameworks/", "/held_back");
    const QUEUE_DELAY: (&str, &str) = ("proffer/queues/", "/delay_ms");

    /// Returns the metric with a queue's standing delay (a waiting time that stays high). It is otherwise absent.
    pub fn queue_delay(queue: &str) -> String {
        format!("{}{queue}{}", QUEUE_DELAY.0, QUEUE_DELAY.1)
    }

    /// Returns the metric with the time for which that delay has lasted.
    pub fn queue_delayed_for(queue: &str) -> String {
        format!("{}{queue}/delayed_for_ms", QUEUE_DELAY.0)
    }

    /// Returns the metric that counts a role's frameworks that want offers and have none.
    pub fn waiting(role: &str) -> String {
        format!("{}{role}{}", WAITING.0, WAITING.1)
    }

    /// Returns the metric that is 1 for a throttled framework.
    pub fn throttled(framework_id: &str) -> String {
        format!("{}{framework_id}{}", THROTTLED.0, THROTTLED.1)
    }

    /// Returns the metric with the time since which an agent has been unresponsive.
    pub fn silent_since(agent_id: &str) -> String {
        format!("{}{agent_id}{}", SILENT_SINCE.0, SILENT_SINCE.1)
    }

    fn strip_affixes<'a>(name: &'a str, (prefix, suffix): (&str, &str)) -> Option<&'a str> {
        name.strip_prefix(prefix)?.strip_suffix(suffix)
    }

    pub(super) fn queue_of(name: &str) -> Option<&str> {
        strip_affixes(name, QUEUE_DELAY)
    }

    pub(super) fn role_of(name: &str) -> Option<&str> {
        strip_affixes(name, WAITING)
    }

    pub(super) fn framework_of(name: &str) -> Option<&str> {
        strip_affixes(name, THROTTLED)
    }
}

impl Model {
    /// Builds a model with only the masters, for a cluster without a leader.
    pub fn from_masters(now: Millis, masters: &MastersList) -> Self {
        let leader = masters.masters.iter().find(|master| master.leads);
        Self {
            at: now,
            cluster: masters.cluster.clone(),
            leader: leader.map(|leader| leader.address.clone()),
            term: masters.term,
            masters: Master::read_all(now, masters, &Metrics::new()),
            ..Self::default()
        }
    }

    /// Builds a model from the leader's responses. Tasks come from `tasks`, not from `state`.
    pub fn read(now: Millis, state: &GetState, tasks: impl TaskSource, responses: &Responses) -> Self {
        let metrics: Metrics<'_> = responses
            .metrics
            .iter()
            .map(|metric| (metric.name.as_str(), metric.value.unwrap_or_default() as Millis))
            .collect();
        // All times in the responses are by the leader's clock, which may differ from the local one.
        let metrics_time = metrics
            .get(metric::TIME)
            .copied()
            .filter(|metrics_time| *metrics_time > 0);
        let now = metrics_time.map_or(now, |metrics_time| {
            now.clamp(metrics_time, metrics_time + METRICS_AGE_MAX)
        });
        let elected = responses.master.elected_time.map(seconds_to_millis);
        let mut model = Self {
            elected,
            workloads: responses.workloads.iter().map(workload).collect(),
            events: responses.events.iter().map(event).collect(),
            masters: Master::read_all(now, &responses.masters, &metrics),
            stalls: responses.stalls.clone(),
            backups: metrics.get(metric::LAST_BACKUP).map(|time| match *time {
                ..0 => Backups::Off,
                0 => Backups::Missing,
                time => Backups::Newest(time),
            }),
            reached_shares: responses.reached_shares.clone(),
            held: responses.held.clone(),
            schedulers: responses.schedulers.clone(),
            has_rotated_key: responses.has_rotated_key,
            outdated_agents: responses.outdated_agents.clone(),
            ..Self::from_masters(now, &responses.masters)
        };
        for metric in &responses.metrics {
            let value = metric.value.unwrap_or_default() as u64;
            match metric.name.as_str() {
                metric::STATE_BYTES => model.state_bytes.get_or_insert_default().0 = value,
                metric::STATE_BYTES_MAX => model.state_bytes.get_or_insert_default().1 = value,
                name => model
                    .queue_delays
                    .extend(metric::queue_of(name).map(|queue| QueueDelay {
                        queue: queue.to_owned(),
                        delay: value as Millis,
                        since: now - metrics.get(&*metric::queue_delayed_for(queue)).unwrap_or(&0),
                    })),
            }
        }
        read_agents(&mut model, state);
        read_health(&mut model.agents, &metrics, metrics_time);
        read_problems(&mut model.agents, &responses.agent_problems);
        read_frameworks(&mut model, state, &responses.metrics);
        read_roles(&mut model, responses);
        read_tasks(&mut model, tasks);
        read_usage(&mut model, state);
        roles::aggregate_hierarchy(&mut model.roles);
        if responses.hides_roles {
            model.roles.values_mut().for_each(|role| role.fair_share = None);
        }
        read_machines(&mut model, responses);
        model
    }
}

fn seconds_to_millis(seconds: f64) -> Millis {
    (seconds * 1000.0) as Millis
}

fn time_to_millis(time: &TimeInfo) -> Millis {
    time.nanoseconds / 1_000_000
}

fn to_thousandths(amount: &Scalar) -> u64 {
    (amount.value * 1000.0).round() as u64
}

fn count_values(ranges: &Ranges) -> u64 {
    let lengths = ranges
        .range
        .iter()
        .map(|range| range.end.saturating_sub(range.begin).saturating_add(1));
    lengths.fold(0, u64::saturating_add)
}

impl Amounts {
    /// Sums a list of resources, ignoring reservations.
    pub fn of(resources: &[v1::Resource]) -> Self {
        let mut sum = Self::default();
        for resource in resources {
            let amount = resource.scalar.as_ref().map_or(0, to_thousandths);
            match resource.name.as_str() {
                "cpus" => sum.cpus += amount,
                "mem" => sum.mem += amount,
                "disk" => sum.disk += amount,
                "gpus" => sum.gpus += amount,
                "ports" => sum.ports += resource.ranges.as_ref().map_or(0, count_values),
                _ => {}
            }
        }
        sum
    }
}

/// Converts an event of GET_EVENTS.
pub fn event(event: &get_events::Event) -> Event {
    Event {
        number: event.number,
        at: time_to_millis(&event.time),
        kind: event.kind.clone(),
        subject: event.subject.clone(),
        message: event.message.clone().unwrap_or_default(),
        agent_id: event.agent_id.as_ref().map(|id| id.value.clone()),
        framework_id: event.framework_id.as_ref().map(|id| id.value.clone()),
        framework: event.framework_name.clone(),
    }
}

fn read_agents(model: &mut Model, state: &GetState) {
    let Some(agents) = &state.get_agents else { return };
    model.agents.extend(agents.agents.iter().map(agent));
    model
        .agents
        .extend(agents.unreachable_agents.iter().map(|unreachable| Agent {
            state: AgentState::Unreachable,
            since: unreachable.unreachable_time.as_ref().map(time_to_millis),
            ..agent(unreachable)
        }));
    model.agents.extend(agents.recovered_agents.iter().map(|info| Agent {
        state: AgentState::Recovered,
        since: model.elected,
        ..agent_from_info(info)
    }));
}

/// Adds agent health from the metrics. `metrics_time` is their timestamp, which older masters omit.
fn read_health(agents: &mut [Agent], metrics: &Metrics<'_>, metrics_time: Option<Millis>) {
    for agent in agents.iter_mut().filter(|agent| agent.state != AgentState::Unreachable) {
        let silent_since = metrics.get(&*metric::silent_since(&agent.id)).copied();
        if agent.state == AgentState::Recovered {
            agent.since = silent_since.or(agent.since);
        } else if agent.state == AgentState::Disconnected || silent_since.is_some() {
            (agent.state, agent.since) = (AgentState::Disconnected, silent_since.or(metrics_time));
            agent.disk_full = false;
        } else if agent.disk_full && agent.state == AgentState::Active {
            agent.state = AgentState::DiskFull;
        }
    }
}

fn read_problems(agents: &mut [Agent], problems: &[(String, Problem)]) {
    let mut by_agent: HashMap<&str, Vec<Problem>> = HashMap::new();
    for (id, problem) in problems {
        by_agent.entry(id).or_default().push(problem.clone());
    }
    for agent in agents {
        agent.problems = by_agent.remove(&*agent.id).unwrap_or_default();
    }
}

fn agent_from_info(info: &v1::AgentInfo) -> Agent {
    let mut attributes: BTreeMap<String, String> = info.attributes.iter().map(attribute).collect();
    if let Some(domain) = info.domain.as_ref().and_then(|domain| domain.fault_domain.as_ref()) {
        for (name, value) in [("region", &domain.region.name), ("zone", &domain.zone.name)] {
            attributes.entry(name.to_owned()).or_insert_with(|| value.clone());
        }
    }
    Agent {
        id: info.id.as_ref().map_or_else(String::new, |id| id.value.clone()),
        host: info.hostname.clone(),
        total: Amounts::of(&info.resources),
        attributes,
        ..Agent::default()
    }
}

fn agent(agent: &get_agents::Agent) -> Agent {
    let drain = agent.drain_info.as_ref();
    let state = match drain.map(|drain| drain.state()) {
        Some(DrainState::Drained) => AgentState::Drained,
        Some(_) => AgentState::Draining,
        None if agent.deactivated() => AgentState::Deactivated,
        None if agent.active => AgentState::Active,
        None => AgentState::Disconnected,
    };
    let mut reserved: BTreeMap<String, Amounts> = BTreeMap::new();
    for resource in &agent.total_resources {
        if let Some(role) = resource.reservations.last().and_then(|layer| layer.role.clone()) {
            *reserved.entry(role).or_default() += Amounts::of(std::slice::from_ref(resource));
        }
    }
    let (info, registered) = (&agent.agent_info, agent.reregistered_time.or(agent.registered_time));
    Agent {
        address: address::join(agent_host(agent.pid.as_deref(), &info.hostname), info.port()),
        version: agent.version.clone(),
        disk_full: agent.disk_full(),
        state,
        since: drain.and(agent.estimated_drain_start_time.as_ref()).map(time_to_millis),
        grace: drain.and_then(|drain| Some(drain.config.max_grace_period.as_ref()?.nanoseconds / 1_000_000)),
        registered: registered.as_ref().map(time_to_millis),
        total: Amounts::of(&agent.total_resources),
        used: Amounts::of(&agent.resources_in_use),
        allocated: Amounts::of(&agent.allocated_resources),
        offered: Amounts::of(&agent.offered_resources),
        reserved,
        ..agent_from_info(info)
    }
}

fn attribute(attribute: &v1::Attribute) -> (String, String) {
    let ranges = |ranges: &Ranges| {
        let parts = ranges
            .range
            .iter()
            .map(|range| format!("{}-{}", range.begin, range.end));
        format!("[{}]", parts.collect::<Vec<_>>().join(", "))
    };
    let value = match (&attribute.text, &attribute.scalar, &attribute.ranges, &attribute.set) {
        (Some(text), ..) => text.value.clone(),
        (_, Some(scalar), ..) => scalar.value.to_string(),
        (_, _, Some(values), _) => ranges(values),
        (.., Some(set)) => format!("{{{}}}", set.item.join(", ")),
        _ => String::new(),
    };
    (attribute.name.clone(), value)
}

fn read_frameworks(model: &mut Model, state: &GetState, metrics: &[Metric]) {
    let throttled: Vec<&str> = metrics
        .iter()
        .filter_map(|metric| metric::framework_of(&metric.name))
        .collect();
    for entry in state.get_frameworks.iter().flat_map(|list| &list.frameworks) {
        let mut framework = framework(entry);
        if entry.connected && throttled.contains(&framework.id.as_str()) {
            framework.state = FrameworkState::Throttled;
        }
        if matches!(
            framework.state,
            FrameworkState::Disconnected | FrameworkState::Recovered
        ) {
            let latest = model.events.iter().rfind(|event| {
                event.kind.starts_with("framework-") && event.framework_id.as_ref() == Some(&framework.id)
            });
            framework.since = latest
                .filter(|event| event.kind == "framework-away")
                .map(|event| event.at);
        }
        let index = model.frameworks.len();
        model.offers.extend(entry.offers.iter().map(|offer| {
            Offer {
                id: offer.id.value.clone(),
                framework: index,
                agent_id: offer.agent_id.value.clone(),
                host: offer.hostname.clone(),
                role: offer
                    .allocation_info
                    .as_ref()
                    .map_or_else(String::new, |info| info.role().to_owned()),
                resources: Amounts::of(&offer.resources),
                until: offer.deadline.as_ref().map(time_to_millis),
            }
        }));
        model.frameworks.push(framework);
    }
}

fn framework(framework: &get_frameworks::Framework) -> Framework {
    let info = &framework.framework_info;
    let is_multi_role = info
        .capabilities
        .iter()
        .any(|capability| capability.r#type() == Capability::MultiRole);
    #[allow(deprecated)]
    let roles = match info.roles.is_empty() && !is_multi_role {
        true => vec![info.role().to_owned()],
        false => info.roles.clone(),
    };
    let capabilities = info.capabilities.iter();
    Framework {
        id: info.id.as_ref().map_or_else(String::new, |id| id.value.clone()),
        name: info.name.clone(),
        user: info.user.clone(),
        principal: info.principal().to_owned(),
        host: info.hostname().to_owned(),
        page: info.webui_url().to_owned(),
        state: match framework {
            framework if framework.recovered => FrameworkState::Recovered,
            framework if !framework.connected => FrameworkState::Disconnected,
            framework if !framework.active => FrameworkState::Removing,
            _ => FrameworkState::Active,
        },
        since: None,
        failover_timeout: seconds_to_millis(info.failover_timeout()),
        registered: framework.registered_time.as_ref().map(time_to_millis),
        roles,
        is_shared: permissions::is_shared(info),
        capabilities: capabilities
            .map(|capability| capability.r#type().as_str_name().to_owned())
            .collect(),
        allocated: Amounts::of(&framework.allocated_resources),
        offers: framework.offers.len() as u64,
        tasks: 0,
    }
}

/// Counts the tasks now, and defers loading them.
fn read_tasks(model: &mut Model, source: impl TaskSource) {
    let agents: HashMap<String, usize> = model.agents.iter().map(|agent| agent.id.clone()).zip(0..).collect();
    let frameworks = model.frameworks.iter().map(|framework| framework.id.clone());
    let frameworks: HashMap<String, usize> = frameworks.zip(0..).collect();
    let mut all_running = 0;
    for active in source.active() {
        match active {
            ActiveTaskCount::OnAgent { agent_id, tasks } => {
                if let Some(agent) = agents.get(agent_id) {
                    model.agents[*agent].tasks += tasks;
                }
            }
            ActiveTaskCount::OfFramework {
                framework_id,
                role,
                tasks,
                running,
            } => {
                all_running += running;
                if let Some(framework) = frameworks.get(framework_id) {
                    model.frameworks[*framework].tasks += tasks;
                }
                if let Some(role) = model.roles.get_mut(role) {
                    role.tasks += tasks;
                }
            }
        }
    }
    model.tasks = TaskList::lazy(all_running, move || {
        let convert = |message: &v1::Task| Task {
            agent: agents.get(&message.agent_id.value).copied(),
            framework: frameworks.get(&message.framework_id.value).copied(),
            ..task(message)
        };
        source.all().map(|message| convert(&message)).collect()
    });
}

/// Returns the host at which the master reaches an agent: the source of its connection, if that is known.
fn agent_host<'a>(pid: Option<&'a str>, hostname: &'a str) -> &'a str {
    let connection = pid.and_then(|pid| pid.rsplit('@').next()?.rsplit_once(':'));
    let is_loopback = |host: &str| host.parse::<Ipv4Addr>().is_ok_and(|address| address.is_loopback());
    match connection {
        // Connections come from 127.0.0.1 even if the agent listens on another loopback address, as in `proffer dev`.
        Some((source, _)) if !(is_loopback(source) && is_loopback(hostname)) => source,
        _ => hostname,
    }
}

pub(crate) fn task(task: &v1::Task) -> Task {
    let ranges = task.resources.iter().filter(|resource| resource.name == "ports");
    let ranges = ranges
        .filter_map(|resource| resource.ranges.as_ref())
        .flat_map(|ranges| &ranges.range);
    let in_pod = |status: &v1::TaskStatus| {
        let container = status
            .container_status
            .as_ref()
            .and_then(|status| status.container_id.as_ref());
        container.is_some_and(|container| container.parent.is_some())
    };
    let labels = task.labels.iter().flat_map(|labels| &labels.labels);
    Task {
        refused_binds: (task.statuses.iter().rev()).find_map(|status| refusals(status.labels.as_ref())),
        id: task.task_id.value.clone(),
        name: task.name.clone(),
        framework_id: task.framework_id.value.clone(),
        agent_id: task.agent_id.value.clone(),
        role: role_of(task).to_owned(),
        state: task.state(),
        resources: Amounts::of(&task.resources),
        // Limit the list, in case a task took a whole port range.
        ports: ranges.flat_map(|range| range.begin..=range.end).take(16).collect(),
        executor: task
            .executor_id
            .as_ref()
            .map(|id| id.value.clone())
            .filter(|id| !id.is_empty()),
        in_pod: task.statuses.iter().any(in_pod),
        statuses: task.statuses.iter().map(status).collect(),
        labels: labels
            .map(|label| (label.key.clone(), label.value().to_owned()))
            .collect(),
        ..Task::default()
    }
}

fn status(status: &v1::TaskStatus) -> Status {
    let reason = status.reason.map_or("", |_| status.reason().as_str_name());
    Status {
        state: status.state(),
        at: status.timestamp.map(seconds_to_millis),
        source: status.source.map_or("", |_| match status.source() {
            Source::Master => "master",
            Source::Agent => "agent",
            Source::Executor => "executor",
        }),
        reason: reason.trim_start_matches("REASON_"),
        message: message(status),
        exit: status.exit_status,
        healthy: status.healthy,
        cpu_time: task_labels::cpu_time(status).and_then(|time| time.as_millis().try_into().ok()),
        memory_peak: task_labels::memory_peak_bytes(status),
    }
}

/// Returns a status message with the output of its check, which the master sends only to callers with `read`.
fn message(status: &v1::TaskStatus) -> String {
    let is_check = matches!(
        status.reason(),
        Reason::TaskHealthCheckStatusUpdated | Reason::TaskCheckStatusUpdated
    );
    let output = String::from_utf8_lossy(if is_check { status.data() } else { &[] });
    let parts = [status.message(), &output];
    let parts: Vec<&str> = parts.into_iter().filter(|part| !part.is_empty()).collect();
    parts.join(": ")
}

fn read_roles(model: &mut Model, responses: &Responses) {
    for role in &responses.roles.roles {
        let entry = model.roles.entry(role.name.clone()).or_default();
        entry.weight = (role.weight * 1000.0) as u64;
        entry.frameworks = role.frameworks.iter().map(|id| id.value.clone()).collect();
        // This includes offered resources, which are subtracted below.
        entry.allocated = Amounts::of(&role.resources);
    }
    for offer in &model.offers {
        if let Some(role) = model.roles.get_mut(&offer.role) {
            role.offered += offer.resources;
            role.allocated = role.allocated.saturating_sub(&offer.resources);
        }
    }
    for metric in &responses.metrics {
        if let Some(role) = metric::role_of(&metric.name).and_then(|name| model.roles.get_mut(name)) {
            role.waiting = metric.value.unwrap_or_default() as u64;
        }
    }
    let amounts = |amounts: &BTreeMap<String, Scalar>| -> BTreeMap<String, u64> {
        amounts
            .iter()
            .map(|(name, amount)| (name.clone(), to_thousandths(amount)))
            .collect()
    };
    for config in &responses.quota.configs {
        let role = model.roles.entry(config.role.clone()).or_default();
        role.guarantees = amounts(&config.guarantees);
        role.limits = amounts(&config.limits);
    }
    for usage in &responses.quota.usage {
        let Some(role) = model.roles.get_mut(&usage.role) else {
            continue;
        };
        role.used = amounts(&usage.allocated);
        for (name, amount) in amounts(&usage.reserved).into_iter().chain(amounts(&usage.offered)) {
            *role.used.entry(name).or_default() += amount;
        }
    }
}

/// Adds each role's usage, as the agents report it.
fn read_usage(model: &mut Model, state: &GetState) {
    let agents = state.get_agents.iter().flat_map(|response| &response.agents);
    for resource in agents.flat_map(|agent| &agent.resources_in_use) {
        let info = resource.allocation_info.as_ref();
        if let Some(role) = info.and_then(|info| model.roles.get_mut(info.role())) {
            role.in_use += Amounts::of(std::slice::from_ref(resource));
        }
    }
}

fn read_machines(model: &mut Model, responses: &Responses) {
    let name = |machine: &MachineId| match machine.hostname() {
        "" => machine.ip().to_owned(),
        name => name.to_owned(),
    };
    for window in &responses.schedule.windows {
        let times = &window.unavailability;
        model.machines.extend(window.machine_ids.iter().map(|machine| Machine {
            name: name(machine),
            from: Some(time_to_millis(&times.start)),
            duration: times.duration.as_ref().map(|duration| duration.nanoseconds / 1_000_000),
            ..Machine::default()
        }));
    }
    for down in &responses.maintenance.down_machines {
        let name = name(down);
        match model.machines.iter_mut().find(|machine| machine.name == name) {
            Some(machine) => machine.down = true,
            None => model.machines.push(Machine {
                name,
                down: true,
                ..Machine::default()
            }),
        }
    }
    for draining in &responses.maintenance.draining_machines {
        let machine_name = name(&draining.id);
        let Some(machine) = model.machines.iter_mut().find(|machine| machine.name == machine_name) else {
            continue;
        };
        machine.running = draining.running.unwrap_or_default().into();
        for response in &draining.statuses {
            let id = &response.framework_id.value;
            let framework = model.frameworks.iter().find(|framework| framework.id == *id);
            let framework = framework.map_or_else(|| id.clone(), |framework| framework.name.clone());
            match response.status() {
                InverseOfferStatus::Accept => machine.accepted.push(framework),
                InverseOfferStatus::Decline => machine.declined.push(framework),
                InverseOfferStatus::Unknown => {}
            }
        }
    }
}

fn workload(published: &Published) -> Workload {
    let subject = &published.subject;
    let metric = |metric: &scheduler::subject::Figure| WorkloadMetric {
        name: metric.name.clone(),
        value: metric.value,
        unit: metric.unit().to_owned(),
    };
    let part = |part: &scheduler::subject::Part| Instance {
        name: part.name.clone(),
        task: part.task_id.as_ref().map_or_else(String::new, |id| id.value.clone()),
        condition: part.condition(),
        state: part.state().to_owned(),
        text: part.text().to_owned(),
    };
    Workload {
        kind: subject.kind.clone(),
        name: subject.name.clone(),
        framework_id: published.framework_id.value.clone(),
        framework: published.framework_name.clone(),
        role: subject.role().to_owned(),
        condition: subject.condition(),
        state: subject.state().to_owned(),
        text: subject.text().to_owned(),
        reason: subject.reason().to_owned(),
        finding: subject.finding().to_owned(),
        since: subject.since.as_ref().map(time_to_millis),
        metrics: subject.figures.iter().map(metric).collect(),
        instances: subject.parts.iter().map(part).collect(),
        path: subject.path().to_owned(),
        // Invalid JSON is ignored.
        details: serde_json::from_str(subject.details()).unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use proffer_proto::v1::master::response::GetAgents;
    use proffer_proto::v1::resource::AllocationInfo;

    use super::*;

    #[test]
    fn an_agent_is_reached_at_its_source_address_or_its_own_loopback_address() {
        assert_eq!(agent_host(Some("10.0.0.7:4711"), "127.0.0.2"), "10.0.0.7");
        assert_eq!(agent_host(Some("slave(1)@127.0.0.1:4711"), "node7"), "127.0.0.1");
        assert_eq!(agent_host(Some("127.0.0.1:4711"), "127.9.9.2"), "127.9.9.2");
        assert_eq!(agent_host(None, "node7"), "node7");
    }

    #[test]
    fn silence_counts_by_the_clock_of_the_leader_also_for_deactivated_agents() {
        let agent = |id: &str, active, deactivated| get_agents::Agent {
            agent_info: v1::AgentInfo {
                id: Some(id.into()),
                hostname: id.to_owned(),
                ..v1::AgentInfo::default()
            },
            active,
            deactivated: Some(deactivated),
            disk_full: Some(id == "full"),
            ..get_agents::Agent::default()
        };
        let agents = vec![
            agent("dead", false, false),
            agent("deactivated-dead", false, true),
            agent("deactivated", false, true),
            agent("restarting", false, false),
            agent("full", true, false),
        ];
        let state = GetState {
            get_agents: Some(GetAgents {
                agents,
                ..GetAgents::default()
            }),
            ..GetState::default()
        };
        let metrics = [
            (metric::TIME.to_owned(), 500_000.0),
            (metric::silent_since("dead"), 490_000.0),
            (metric::silent_since("deactivated-dead"), 490_000.0),
        ];
        let metric = |(name, value)| Metric {
            name,
            value: Some(value),
        };
        let responses = Responses {
            metrics: metrics.map(metric).into(),
            ..Responses::default()
        };
        for readers_time in [0, 500_100, 900_000] {
            let mut model = Model::read(
                readers_time,
                &state,
                v1::master::response::GetTasks::default(),
                &responses,
            );
            model.leader = Some(String::new());
            let findings = crate::findings::findings(&model, model.at);
            let names: Vec<String> = findings.iter().map(|finding| finding.names.join(" ")).collect();
            assert_eq!(names, ["dead deactivated-dead", "full"], "at {readers_time}");
        }
    }

    #[test]
    fn roles_have_what_agents_say_of_them() {
        let cpus = |role: &str, value| v1::Resource {
            name: "cpus".to_owned(),
            scalar: Some(Scalar { value }),
            allocation_info: Some(AllocationInfo {
                role: Some(role.to_owned()),
            }),
            ..v1::Resource::default()
        };
        let agent = |resources_in_use| get_agents::Agent {
            resources_in_use,
            ..get_agents::Agent::default()
        };
        let state = GetState {
            get_agents: Some(GetAgents {
                agents: vec![
                    agent(vec![cpus("ads/etl", 0.5), cpus("shop", 1.0)]),
                    agent(vec![cpus("ads/etl", 0.25)]),
                ],
                ..GetAgents::default()
            }),
            ..GetState::default()
        };
        let role = |name: &str| v1::Role {
            name: name.to_owned(),
            ..v1::Role::default()
        };
        let responses = Responses {
            roles: GetRoles {
                roles: vec![role("ads/etl"), role("shop")],
            },
            ..Responses::default()
        };
        let model = Model::read(0, &state, v1::master::response::GetTasks::default(), &responses);
        let in_use: Vec<(&str, u64)> = model
            .roles
            .iter()
            .map(|(name, role)| (&**name, role.in_use.cpus))
            .collect();
        assert_eq!(in_use, [("ads", 750), ("ads/etl", 750), ("shop", 1000)]);
        assert_eq!(model.agents[0].used.cpus, 1500);
    }
}
