//! Builds a [`Model`] from the operator API's responses, for both the web UI and `proffer status`.

use std::collections::{BTreeMap, HashMap};

use proffer_proto::masters::MastersList;
use proffer_proto::masters::master::Role as Part;
use proffer_proto::permissions;
use proffer_proto::v1::allocator::inverse_offer_status::Status as Answer;
use proffer_proto::v1::framework_info::capability::Type as Capability;
use proffer_proto::v1::maintenance::{ClusterStatus, Schedule};
use proffer_proto::v1::master::response::get_subjects::Published;
use proffer_proto::v1::master::response::{GetMaster, GetRoles, GetState, get_agents, get_events, get_frameworks};
use proffer_proto::v1::quota::QuotaStatus;
use proffer_proto::v1::task_status::{Reason, Source};
use proffer_proto::v1::value::{Ranges, Scalar};
use proffer_proto::v1::{self, DrainState, MachineId, Metric, TimeInfo, scheduler};

use crate::model::{
    Agent, AgentState, Amounts, Event, Figure, Framework, FrameworkState, Machine, Master, Millis, Model, Offer,
    Part as Piece, Status, Task, TaskList, Workload,
};
use crate::roles;
use crate::task_source::{Active, TaskSource, role_of};

/// The master caches its metrics for a second, and the response takes some more time.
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
    pub subjects: Vec<Published>,
    /// GET_EVENTS, oldest first.
    pub events: Vec<get_events::Event>,
    /// GET_METRICS.
    pub metrics: Vec<Metric>,
    /// True if the caller cannot list all roles, so that fair shares cannot be computed.
    pub hides_roles: bool,
}

/// The names of the metrics that carry data which no other response has.
pub mod metric {
    /// The size of framework state.
    pub const STATE_BYTES: &str = "proffer/state_bytes";
    /// The limit on that size.
    pub const STATE_BYTES_MAX: &str = "proffer/state_bytes_max";

    /// When the metrics were taken, in Unix milliseconds by the leader's clock; 0 on other masters.
    pub const TIME: &str = "proffer/time_ms";

    const SILENT_SINCE: (&str, &str) = ("proffer/agents/", "/silent_since_ms");
    const WAITING: (&str, &str) = ("proffer/roles/", "/waiting");
    const HELD_BACK: (&str, &str) = ("proffer/frameworks/", "/held_back");

    /// Returns the metric that counts a role's frameworks that want offers and have none.
    pub fn waiting(role: &str) -> String {
        format!("{}{role}{}", WAITING.0, WAITING.1)
    }

    /// Returns the metric that is 1 for a throttled framework.
    pub fn held_back(framework_id: &str) -> String {
        format!("{}{framework_id}{}", HELD_BACK.0, HELD_BACK.1)
    }

    /// Returns the metric with the time since which an agent has been unresponsive.
    pub fn silent_since(agent_id: &str) -> String {
        format!("{}{agent_id}{}", SILENT_SINCE.0, SILENT_SINCE.1)
    }

    fn between<'a>(name: &'a str, (begin, end): (&str, &str)) -> Option<&'a str> {
        name.strip_prefix(begin)?.strip_suffix(end)
    }

    pub(super) fn role_of(name: &str) -> Option<&str> {
        between(name, WAITING)
    }

    pub(super) fn framework_of(name: &str) -> Option<&str> {
        between(name, HELD_BACK)
    }
}

impl Model {
    /// Builds a model with only the masters, for a cluster without a leader.
    pub fn of_masters(now: Millis, masters: &MastersList) -> Self {
        let leader = masters.masters.iter().find(|master| master.leads);
        Self {
            at: now,
            cluster: masters.cluster.clone(),
            leader: leader.map(|leader| leader.address.clone()),
            term: masters.term,
            masters: masters.masters.iter().map(master).collect(),
            ..Self::default()
        }
    }

    /// Builds a model from the leader's responses. Tasks come from `tasks`, not from `state`.
    pub fn read(now: Millis, state: &GetState, tasks: impl TaskSource, answers: &Responses) -> Self {
        let metrics: Metrics<'_> = answers
            .metrics
            .iter()
            .map(|metric| (metric.name.as_str(), metric.value.unwrap_or_default() as Millis))
            .collect();
        // All times in the responses are by the leader's clock, which may differ from the local one.
        let taken = metrics.get(metric::TIME).copied().filter(|taken| *taken > 0);
        let now = taken.map_or(now, |taken| now.clamp(taken, taken + METRICS_AGE_MAX));
        let elected = answers.master.elected_time.map(of_seconds);
        let mut model = Self {
            elected,
            subjects: answers.subjects.iter().map(subject).collect(),
            events: answers.events.iter().map(event).collect(),
            ..Self::of_masters(now, &answers.masters)
        };
        for metric in &answers.metrics {
            let value = metric.value.unwrap_or_default() as u64;
            match metric.name.as_str() {
                metric::STATE_BYTES => model.state_bytes.get_or_insert_default().0 = value,
                metric::STATE_BYTES_MAX => model.state_bytes.get_or_insert_default().1 = value,
                _ => {}
            }
        }
        read_agents(&mut model, state);
        read_health(&mut model.agents, &metrics, taken);
        read_frameworks(&mut model, state, &answers.metrics);
        read_roles(&mut model, answers);
        read_tasks(&mut model, tasks);
        read_use(&mut model, state);
        roles::complete(&mut model.roles);
        if answers.hides_roles {
            model.roles.values_mut().for_each(|role| role.fair = None);
        }
        read_machines(&mut model, answers);
        model
    }
}

fn of_seconds(seconds: f64) -> Millis {
    (seconds * 1000.0) as Millis
}

fn of_time(time: &TimeInfo) -> Millis {
    time.nanoseconds / 1_000_000
}

fn of_scalar(amount: &Scalar) -> u64 {
    (amount.value * 1000.0).round() as u64
}

fn length(ranges: &Ranges) -> u64 {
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
            let amount = resource.scalar.as_ref().map_or(0, of_scalar);
            match resource.name.as_str() {
                "cpus" => sum.cpus += amount,
                "mem" => sum.mem += amount,
                "disk" => sum.disk += amount,
                "gpus" => sum.gpus += amount,
                "ports" => sum.ports += resource.ranges.as_ref().map_or(0, length),
                _ => {}
            }
        }
        sum
    }
}

fn master(master: &proffer_proto::masters::Master) -> Master {
    Master {
        address: master.address.clone(),
        role: match master.role() {
            Part::Voter => "voter",
            Part::Learner => "learner",
            Part::Leaving => "leaving",
            Part::Unknown => "unknown",
        },
        leads: master.leads,
        version: master.version.clone(),
        level: master.level,
        answers: if master.leads { Some(true) } else { master.reachable },
        behind: master.behind_entries.filter(|_| !master.leads),
        away_since: None,
    }
}

fn event(event: &get_events::Event) -> Event {
    Event {
        number: event.number,
        at: of_time(&event.time),
        kind: event.kind.clone(),
        subject: event.subject.clone(),
        message: event.message.clone().unwrap_or_default(),
        agent_id: event.agent_id.as_ref().map(|id| id.value.clone()),
        framework_id: event.framework_id.as_ref().map(|id| id.value.clone()),
        framework: event.framework_name.clone(),
    }
}

fn read_agents(model: &mut Model, state: &GetState) {
    let Some(known) = &state.get_agents else { return };
    model.agents.extend(known.agents.iter().map(agent));
    model
        .agents
        .extend(known.unreachable_agents.iter().map(|unreachable| Agent {
            state: AgentState::Unreachable,
            since: unreachable.unreachable_time.as_ref().map(of_time),
            ..agent(unreachable)
        }));
    model.agents.extend(known.recovered_agents.iter().map(|info| Agent {
        state: AgentState::Recovered,
        since: model.elected,
        ..described(info)
    }));
}

/// Adds agent health from the metrics. `taken` is their timestamp, which older masters omit.
fn read_health(agents: &mut [Agent], metrics: &Metrics<'_>, taken: Option<Millis>) {
    for agent in agents.iter_mut().filter(|agent| agent.state != AgentState::Unreachable) {
        let silent_since = metrics.get(&*metric::silent_since(&agent.id)).copied();
        if agent.state == AgentState::Recovered {
            agent.since = silent_since.or(agent.since);
        } else if agent.state == AgentState::Disconnected || silent_since.is_some() {
            (agent.state, agent.since) = (AgentState::Disconnected, silent_since.or(taken));
            agent.disk_full = false;
        } else if agent.disk_full && agent.state == AgentState::Active {
            agent.state = AgentState::DiskFull;
        }
    }
}

/// Converts an `AgentInfo`.
fn described(info: &v1::AgentInfo) -> Agent {
    let mut attributes: BTreeMap<String, String> = info.attributes.iter().map(attribute).collect();
    if let Some(place) = info.domain.as_ref().and_then(|domain| domain.fault_domain.as_ref()) {
        attributes
            .entry("region".to_owned())
            .or_insert_with(|| place.region.name.clone());
        attributes
            .entry("zone".to_owned())
            .or_insert_with(|| place.zone.name.clone());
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
    let mut reserved: BTreeMap<String, Vec<v1::Resource>> = BTreeMap::new();
    for resource in &agent.total_resources {
        if let Some(role) = resource
            .reservations
            .last()
            .and_then(|reservation| reservation.role.clone())
        {
            reserved.entry(role).or_default().push(resource.clone());
        }
    }
    let port = agent.agent_info.port();
    let address = agent
        .pid
        .as_deref()
        .map(|pid| pid.rsplit_once('@').map_or(pid, |(_, address)| address));
    Agent {
        // The connection has an ephemeral source port, so use the agent's own port.
        address: match address.and_then(|address| address.rsplit_once(':')) {
            Some((host, _)) => format!("{host}:{port}"),
            None => format!("{}:{port}", agent.agent_info.hostname),
        },
        version: agent.version.clone(),
        disk_full: agent.disk_full(),
        state,
        since: drain.and(agent.estimated_drain_start_time.as_ref()).map(of_time),
        grace: drain.and_then(|drain| Some(drain.config.max_grace_period.as_ref()?.nanoseconds / 1_000_000)),
        registered: agent
            .reregistered_time
            .as_ref()
            .or(agent.registered_time.as_ref())
            .map(of_time),
        total: Amounts::of(&agent.total_resources),
        used: Amounts::of(&agent.resources_in_use),
        allocated: Amounts::of(&agent.allocated_resources),
        offered: Amounts::of(&agent.offered_resources),
        reserved: reserved
            .into_iter()
            .map(|(role, list)| (role, Amounts::of(&list)))
            .collect(),
        ..described(&agent.agent_info)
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
    let value = match attribute {
        v1::Attribute { text: Some(text), .. } => text.value.clone(),
        v1::Attribute {
            scalar: Some(scalar), ..
        } => scalar.value.to_string(),
        v1::Attribute { ranges: Some(own), .. } => ranges(own),
        v1::Attribute { set: Some(set), .. } => format!("{{{}}}", set.item.join(", ")),
        _ => String::new(),
    };
    (attribute.name.clone(), value)
}

fn read_frameworks(model: &mut Model, state: &GetState, metrics: &[Metric]) {
    let held_back: Vec<&str> = metrics
        .iter()
        .filter_map(|metric| metric::framework_of(&metric.name))
        .collect();
    let known = state.get_frameworks.as_ref().map_or(&[][..], |known| &known.frameworks);
    for known in known {
        let mut framework = framework(known);
        if known.connected && held_back.contains(&framework.id.as_str()) {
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
        let place = model.frameworks.len();
        model.offers.extend(known.offers.iter().map(|offer| {
            Offer {
                id: offer.id.value.clone(),
                framework: place,
                agent_id: offer.agent_id.value.clone(),
                host: offer.hostname.clone(),
                role: offer
                    .allocation_info
                    .as_ref()
                    .map_or_else(String::new, |info| info.role().to_owned()),
                resources: Amounts::of(&offer.resources),
                until: offer.deadline.as_ref().map(of_time),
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
        .any(|known| known.r#type() == Capability::MultiRole);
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
        failover_timeout: of_seconds(info.failover_timeout()),
        registered: framework.registered_time.as_ref().map(of_time),
        roles,
        is_shared: permissions::is_shared(info),
        capabilities: capabilities
            .map(|known| known.r#type().as_str_name().to_owned())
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
            Active::OnAgent { agent_id, tasks } => {
                if let Some(agent) = agents.get(agent_id) {
                    model.agents[*agent].tasks += tasks;
                }
            }
            Active::OfFramework {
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
    model.tasks = TaskList::later(all_running, move || {
        let placed = |wire: &v1::Task| Task {
            agent: agents.get(&wire.agent_id.value).copied(),
            framework: frameworks.get(&wire.framework_id.value).copied(),
            ..task(wire)
        };
        source.all().map(|wire| placed(&wire)).collect()
    });
}

fn task(task: &v1::Task) -> Task {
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
    Status {
        state: status.state(),
        at: status.timestamp.map(of_seconds),
        source: match status.source {
            Some(_) => match status.source() {
                Source::Master => "master",
                Source::Agent => "agent",
                Source::Executor => "executor",
            },
            None => "",
        },
        reason: match status.reason {
            Some(_) => status.reason().as_str_name().trim_start_matches("REASON_"),
            None => "",
        },
        message: message(status),
        exit: status.exit_status,
        healthy: status.healthy,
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

fn read_roles(model: &mut Model, answers: &Responses) {
    for role in &answers.roles.roles {
        let known = model.roles.entry(role.name.clone()).or_default();
        known.weight = (role.weight * 1000.0) as u64;
        known.frameworks = role.frameworks.iter().map(|id| id.value.clone()).collect();
        // This includes offered resources, which are subtracted below.
        known.allocated = Amounts::of(&role.resources);
    }
    for offer in &model.offers {
        if let Some(role) = model.roles.get_mut(&offer.role) {
            role.offered += offer.resources;
            role.allocated = role.allocated.without(&offer.resources);
        }
    }
    for metric in &answers.metrics {
        if let Some(role) = metric::role_of(&metric.name).and_then(|name| model.roles.get_mut(name)) {
            role.waiting = metric.value.unwrap_or_default() as u64;
        }
    }
    let amounts = |amounts: &BTreeMap<String, Scalar>| -> BTreeMap<String, u64> {
        amounts
            .iter()
            .map(|(name, amount)| (name.clone(), of_scalar(amount)))
            .collect()
    };
    for config in &answers.quota.configs {
        let role = model.roles.entry(config.role.clone()).or_default();
        role.guarantees = amounts(&config.guarantees);
        role.limits = amounts(&config.limits);
    }
    for usage in &answers.quota.usage {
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
fn read_use(model: &mut Model, state: &GetState) {
    let agents = state.get_agents.iter().flat_map(|known| &known.agents);
    for resource in agents.flat_map(|agent| &agent.resources_in_use) {
        let info = resource.allocation_info.as_ref();
        if let Some(role) = info.and_then(|info| model.roles.get_mut(info.role())) {
            role.in_use += Amounts::of(std::slice::from_ref(resource));
        }
    }
}

fn read_machines(model: &mut Model, answers: &Responses) {
    let name = |machine: &MachineId| match machine {
        MachineId {
            hostname: Some(name), ..
        } if !name.is_empty() => name.clone(),
        machine => machine.ip.clone().unwrap_or_default(),
    };
    for window in &answers.schedule.windows {
        let times = &window.unavailability;
        model.machines.extend(window.machine_ids.iter().map(|machine| Machine {
            name: name(machine),
            from: Some(of_time(&times.start)),
            lasts: times.duration.as_ref().map(|duration| duration.nanoseconds / 1_000_000),
            ..Machine::default()
        }));
    }
    for down in &answers.maintenance.down_machines {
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
    for draining in &answers.maintenance.draining_machines {
        let named = name(&draining.id);
        let Some(machine) = model.machines.iter_mut().find(|machine| machine.name == named) else {
            continue;
        };
        machine.running = draining.running.unwrap_or_default().into();
        for answer in &draining.statuses {
            let id = &answer.framework_id.value;
            let framework = model.frameworks.iter().find(|framework| framework.id == *id);
            let framework = framework.map_or_else(|| id.clone(), |framework| framework.name.clone());
            match answer.status() {
                Answer::Accept => machine.accepted.push(framework),
                Answer::Decline => machine.declined.push(framework),
                Answer::Unknown => {}
            }
        }
    }
}

fn subject(published: &Published) -> Workload {
    let subject = &published.subject;
    let figure = |figure: &scheduler::subject::Figure| Figure {
        name: figure.name.clone(),
        value: figure.value,
        unit: figure.unit().to_owned(),
    };
    let part = |part: &scheduler::subject::Part| Piece {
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
        since: subject.since.as_ref().map(of_time),
        figures: subject.figures.iter().map(figure).collect(),
        parts: subject.parts.iter().map(part).collect(),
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
        let answers = Responses {
            metrics: metrics.map(metric).into(),
            ..Responses::default()
        };
        for readers_time in [0, 500_100, 900_000] {
            let mut model = Model::read(
                readers_time,
                &state,
                v1::master::response::GetTasks::default(),
                &answers,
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
        let answers = Responses {
            roles: GetRoles {
                roles: vec![role("ads/etl"), role("shop")],
            },
            ..Responses::default()
        };
        let model = Model::read(0, &state, v1::master::response::GetTasks::default(), &answers);
        let in_use: Vec<(&str, u64)> = model
            .roles
            .iter()
            .map(|(name, role)| (&**name, role.in_use.cpus))
            .collect();
        assert_eq!(in_use, [("ads", 750), ("ads/etl", 750), ("shop", 1000)]);
        assert_eq!(model.agents[0].used.cpus, 1500);
    }
}
