//! Placement of tasks on offers.
//!
//! A [`Matcher`] tracks the remaining resources of a set of offers while it places tasks one by one. It combines offers
//! from the same agent and role, and uses reserved resources before unreserved ones. It ignores shared resources,
//! and reservations for a specific service instance or for growing a volume. Only [`Matcher::place_with_volume`] uses
//! persistent volumes.
//!
//! A *dedicated offer* is one that the master made for one request of a [`Demand`](crate::Demand). Only
//! [`Matcher::place_for`] uses it. Dedicated and lent offers are never combined with others, so each is accepted apart.

mod executors;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, SystemTime};

pub use proffer_proto::demand::offered_request;
use proffer_proto::lifecycle::{GROWS_VOLUME_LABEL, INSTANCE_LABEL};
use proffer_proto::networks::FIRST_DYNAMIC_PORT;
use proffer_proto::resources::{Ranges, Scalar};
use proffer_proto::v1::scheduler::Call;
use proffer_proto::v1::{
    AgentId, Attribute, ExecutorId, Filters, Offer, OfferId, Resource, TaskInfo, TaskStatus, TimeInfo, offer,
    task_status,
};

use crate::calls::build;
#[allow(deprecated)]
pub use crate::deprecated::patient_until;
use crate::operations::volume_id;

/// Returns the time at which an offer expires, on the master's clock, or `None` if it does not expire.
pub fn deadline(offer: &Offer) -> Option<SystemTime> {
    offer.deadline.map(time)
}

/// Returns the time, on the master's clock, after which the offer is rescinded as soon as another framework is waiting
/// for its resources.
pub fn soft_deadline(offer: &Offer) -> Option<SystemTime> {
    offer.patient_until.map(time)
}

/// Returns true if a launch failed because another framework accepted the same resources first. Retry it on another
/// offer.
pub fn is_conflict(status: &TaskStatus) -> bool {
    status.reason() == task_status::Reason::OfferConflict
}

/// Returns filters that keep declined resources from being offered again for this time.
pub fn filters(duration: Duration) -> Filters {
    Filters {
        refuse_seconds: Some(duration.as_secs_f64()),
    }
}

fn time(time: TimeInfo) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_nanos(time.nanoseconds.try_into().unwrap_or_default())
}

/// A port requirement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WantedPort {
    /// Any free port. A port below 31000 is chosen only if no higher one is offered.
    Any,
    /// A specific port.
    Fixed(u16),
}

/// A condition on an agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Constraint {
    /// The attribute has this value. The attribute `hostname` refers to the host name.
    Equals(String, String),
    /// The attribute is absent or has a different value.
    NotEquals(String, String),
}

impl Constraint {
    /// Requires an attribute to have this value. The attribute `hostname` refers to the host name.
    pub fn equals(attribute: impl Into<String>, value: impl Into<String>) -> Self {
        Constraint::Equals(attribute.into(), value.into())
    }

    /// Requires an attribute to be absent or to have a different value.
    pub fn not_equals(attribute: impl Into<String>, value: impl Into<String>) -> Self {
        Constraint::NotEquals(attribute.into(), value.into())
    }

    pub(crate) fn is_satisfied(&self, hostname: &str, attributes: &[Attribute]) -> bool {
        let value_of = |name: &str| match name {
            "hostname" => Some(hostname.to_owned()),
            _ => attributes
                .iter()
                .find(|attribute| attribute.name == name)
                .and_then(text_of),
        };
        match self {
            Constraint::Equals(name, value) => value_of(name).as_deref() == Some(value),
            Constraint::NotEquals(name, value) => value_of(name).as_deref() != Some(value),
        }
    }
}

/// Returns a text or scalar attribute as a string.
fn text_of(attribute: &Attribute) -> Option<String> {
    let number = || attribute.scalar.as_ref().map(|scalar| scalar.value.to_string());
    attribute.text.as_ref().map(|text| text.value.clone()).or_else(number)
}

/// The placement of a group's tasks relative to each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Strategy {
    /// Use as few agents as possible.
    #[default]
    Pack,
    /// Spread tasks evenly across agents.
    Spread,
    /// Place at most one task on each agent.
    Unique,
}

/// A task's resource and placement requirements.
///
/// ```
/// use proffer_sdk::offers::{Constraint, Strategy, TaskShape};
///
/// let shape = TaskShape::default()
///     .cpus(0.5)
///     .mem(128.0)
///     .any_ports(2)
///     .constraint(Constraint::equals("rack", "r1"))
///     .strategy("web", Strategy::Spread);
/// ```
#[derive(Debug, Clone, PartialEq, Default)]
pub struct TaskShape {
    /// Scalar resources by name: `cpus`, `mem` and `disk` (MiB), `gpus`, or any other.
    pub scalars: BTreeMap<String, f64>,
    /// The required ports, in the order in which the task receives them.
    pub ports: Vec<WantedPort>,
    /// Conditions that the agent must all satisfy.
    pub constraints: Vec<Constraint>,
    /// If set, only resources offered to this role are used.
    pub role: Option<String>,
    /// Prefers revocable resources. Revocable and regular resources of the same name are never mixed.
    pub revocable: bool,
    /// The group of tasks that the strategy applies to.
    pub group: String,
    /// How to choose among the agents that fit.
    pub strategy: Strategy,
}

impl TaskShape {
    /// Sets the number of CPUs.
    pub fn cpus(self, cpus: f64) -> Self {
        self.scalar("cpus", cpus)
    }

    /// Sets the memory, in MiB.
    pub fn mem(self, mem_mib: f64) -> Self {
        self.scalar("mem", mem_mib)
    }

    /// Sets the disk space, in MiB.
    pub fn disk(self, disk_mib: f64) -> Self {
        self.scalar("disk", disk_mib)
    }

    /// Sets the amount of a scalar resource.
    pub fn scalar(mut self, name: impl Into<String>, amount: f64) -> Self {
        self.scalars.insert(name.into(), amount);
        self
    }

    /// Adds `count` dynamically assigned ports.
    pub fn any_ports(mut self, count: usize) -> Self {
        self.ports.extend(std::iter::repeat_n(WantedPort::Any, count));
        self
    }

    /// Adds a specific port.
    pub fn fixed_port(mut self, port: u16) -> Self {
        self.ports.push(WantedPort::Fixed(port));
        self
    }

    /// Adds a constraint.
    pub fn constraint(mut self, constraint: Constraint) -> Self {
        self.constraints.push(constraint);
        self
    }

    /// Uses only resources offered to this role.
    pub fn role(mut self, role: impl Into<String>) -> Self {
        self.role = Some(role.into());
        self
    }

    /// Sets the task's group, and how tasks in that group are placed.
    pub fn strategy(mut self, group: impl Into<String>, strategy: Strategy) -> Self {
        self.group = group.into();
        self.strategy = strategy;
        self
    }
}

/// The agent and the resources chosen for a task.
#[derive(Debug, Clone, PartialEq)]
pub struct Placement {
    /// The offers used, all from one agent and role.
    pub offer_ids: Vec<OfferId>,
    /// The agent.
    pub agent_id: AgentId,
    /// The agent's host name.
    pub hostname: String,
    /// The resources for the `TaskInfo`.
    pub resources: Vec<Resource>,
    /// The assigned ports, in the shape's order.
    pub ports: Vec<u16>,
}

/// Places tasks one by one on the remaining resources of a set of offers.
///
/// ```
/// use proffer_sdk::offers::{Matcher, TaskShape};
/// use proffer_sdk::testing;
///
/// let offers = [testing::offer("o1", "agent1", 1.0, 256.0, 31000..=31000)];
/// let mut matcher = Matcher::new(&offers);
/// let shape = TaskShape::default().cpus(0.4).mem(32.0);
/// assert!(matcher.place(&shape).is_some());
/// assert!(matcher.place(&shape.clone().any_ports(1)).is_some());
/// assert!(matcher.place(&shape).is_none(), "0.2 of the cpus are left");
/// ```
#[derive(Debug, Clone)]
pub struct Matcher {
    agents: Vec<Agent>,
    /// The number of tasks by group and agent.
    counts: HashMap<String, HashMap<String, usize>>,
}

/// The offers of one agent for one role that can be accepted together.
#[derive(Debug, Clone)]
struct Agent {
    agent_id: AgentId,
    hostname: String,
    role: Option<String>,
    /// The request that a dedicated offer was made for.
    request: Option<String>,
    is_lent: bool,
    attributes: Vec<Attribute>,
    offer_ids: Vec<OfferId>,
    offered: Vec<OfferedResource>,
    /// The unused persistent volumes by id, each with the index of its offer.
    volumes: HashMap<String, (usize, Resource)>,
    /// The executors that run or were placed. One that was placed has the indices of the offers that it uses.
    executors: HashMap<ExecutorId, Vec<usize>>,
    placed: usize,
}

#[derive(Debug, Clone)]
struct OfferedResource {
    offer: usize,
    resource: Resource,
    remaining: Portion,
}

/// A part of an offered resource: the part that remains, or the part that a task takes.
#[derive(Debug, Clone)]
enum Portion {
    Scalar(Scalar),
    Ports(Ranges),
}

impl Matcher {
    /// Creates a matcher for these offers.
    pub fn new<'a>(offers: impl IntoIterator<Item = &'a Offer>) -> Self {
        let mut agents: Vec<Agent> = Vec::new();
        let mut indices = HashMap::new();
        for offer in offers {
            let role = offer.allocation_info.as_ref().and_then(|info| info.role.as_ref());
            let request = offered_request(offer);
            let lent_until = offer.lent_until.map(|until| until.nanoseconds);
            let key = (
                &offer.agent_id.value,
                role,
                request.map(|_| &offer.id.value),
                lent_until,
            );
            let index = *indices.entry(key).or_insert_with(|| {
                agents.push(Agent {
                    agent_id: offer.agent_id.clone(),
                    hostname: offer.hostname.clone(),
                    role: role.cloned(),
                    request: request.map(str::to_owned),
                    is_lent: lent_until.is_some(),
                    attributes: offer.attributes.clone(),
                    offer_ids: Vec::new(),
                    offered: Vec::new(),
                    volumes: HashMap::new(),
                    executors: HashMap::new(),
                    placed: 0,
                });
                agents.len() - 1
            });
            agents[index].add(offer);
        }
        Matcher {
            agents,
            counts: HashMap::new(),
        }
    }

    /// Records a task of a group that already runs on an agent.
    pub fn running(&mut self, group: impl Into<String>, agent_id: &AgentId) {
        let counts = self.counts.entry(group.into()).or_default();
        *counts.entry(agent_id.value.clone()).or_default() += 1;
    }

    /// Places a task and deducts its resources. Returns `None` if it fits nowhere. Dedicated offers are not used.
    pub fn place(&mut self, shape: &TaskShape) -> Option<Placement> {
        self.place_among(shape, |agent| agent.request.is_none())
    }

    /// Like [`place`](Self::place), on the agents for which `allows` returns true.
    pub fn place_where(&mut self, shape: &TaskShape, allows: impl Fn(&AgentId) -> bool) -> Option<Placement> {
        self.place_among(shape, |agent| agent.request.is_none() && allows(&agent.agent_id))
    }

    /// Places a task of the request with this id: on the request's dedicated offers, or else on ordinary ones.
    pub fn place_for(&mut self, request: &str, shape: &TaskShape) -> Option<Placement> {
        self.place_dedicated(request, shape)
            .or_else(|| self.place_among(shape, |agent| agent.request.is_none() && !agent.is_lent))
    }

    /// Places a task of the request with this id on the request's dedicated offers only, as the members of a gang need.
    pub fn place_dedicated(&mut self, request: &str, shape: &TaskShape) -> Option<Placement> {
        self.place_among(shape, |agent| agent.request.as_deref() == Some(request))
    }

    /// Places a task on the agent that offers the persistent volume with this id, and adds the volume to the task's
    /// resources. [`operations`](crate::operations) creates volumes.
    pub fn place_with_volume(&mut self, shape: &TaskShape, volume_id: &str) -> Option<Placement> {
        let has_volume = |agent: &Agent| agent.request.is_none() && agent.volumes.contains_key(volume_id);
        let mut placement = self.place_among(shape, has_volume)?;
        let mut agents = self.agents.iter_mut();
        let agent = agents.find(|agent| agent.offer_ids.contains(&placement.offer_ids[0]))?;
        let (offer, volume) = agent.volumes.remove(volume_id)?;
        agent.include_offer(offer, &mut placement);
        placement.resources.push(volume);
        Some(placement)
    }

    fn place_among(&mut self, shape: &TaskShape, is_usable: impl Fn(&Agent) -> bool) -> Option<Placement> {
        let executor = shape.executor_needs();
        let counts = self.counts.get(&shape.group);
        let chosen = self
            .agents
            .iter()
            .enumerate()
            .filter(|(_, agent)| is_usable(agent))
            .filter_map(|(index, agent)| {
                let count = counts.and_then(|counts| counts.get(&agent.agent_id.value));
                let count = count.copied().unwrap_or_default();
                let allowed = shape.strategy != Strategy::Unique || count == 0;
                let agent = match &executor {
                    Some(executor) => Cow::Owned(agent.with_executor(executor)?),
                    None => Cow::Borrowed(agent),
                };
                let portions = allowed.then(|| agent.try_fit(shape)).flatten()?;
                let rank = match shape.strategy {
                    Strategy::Pack => (usize::MAX - agent.placed, agent.remaining_cpus()),
                    Strategy::Spread | Strategy::Unique => (count, u64::MAX - agent.remaining_cpus()),
                };
                Some((rank, index, portions))
            })
            .min_by_key(|(rank, index, _)| (*rank, *index));
        let (_, index, portions) = chosen?;

        let agent = &mut self.agents[index];
        if let Some(executor) = &executor {
            *agent = agent.with_executor(executor)?;
        }
        let mut placement = agent.take(portions, shape);
        // Any of the tasks may be the one that starts the executor.
        for offer in executor
            .iter()
            .flat_map(|executor| &agent.executors[&executor.executor_id])
        {
            agent.include_offer(*offer, &mut placement);
        }
        self.running(shape.group.clone(), &placement.agent_id);
        Some(placement)
    }
}

impl Agent {
    fn add(&mut self, offer: &Offer) {
        let index = self.offer_ids.len();
        self.offer_ids.push(offer.id.clone());
        self.executors
            .extend(offer.executor_ids.iter().map(|id| (id.clone(), Vec::new())));
        for resource in &offer.resources {
            if let Some(id) = volume_id(resource) {
                self.volumes.insert(id.to_owned(), (index, resource.clone()));
            }
            let is_plain_disk =
                |disk: &proffer_proto::v1::resource::DiskInfo| disk.persistence.is_none() && disk.source.is_none();
            if resource.shared.is_some()
                || !resource.disk.as_deref().is_none_or(is_plain_disk)
                || is_dedicated(resource)
            {
                continue;
            }
            let remaining = match (resource.name.as_str(), &resource.scalar, &resource.ranges) {
                ("ports", _, Some(_)) => Portion::Ports(ports([resource])),
                // An invalid amount counts as zero.
                (_, Some(scalar), _) => Portion::Scalar(Scalar::from_f64(scalar.value).unwrap_or_default()),
                _ => continue,
            };
            self.offered.push(OfferedResource {
                offer: index,
                resource: resource.clone(),
                remaining,
            });
        }
        self.offered
            .sort_by_key(|offered_resource| !is_reserved(&offered_resource.resource));
    }

    fn include_offer(&self, index: usize, placement: &mut Placement) {
        if !placement.offer_ids.contains(&self.offer_ids[index]) {
            placement.offer_ids.push(self.offer_ids[index].clone());
        }
    }

    /// In thousandths.
    fn remaining_cpus(&self) -> u64 {
        let cpus = self
            .offered
            .iter()
            .filter(|offered_resource| offered_resource.resource.name == "cpus");
        let remaining = cpus.filter_map(|offered_resource| match offered_resource.remaining {
            Portion::Scalar(remaining) => Some(remaining),
            Portion::Ports(_) => None,
        });
        remaining.sum::<Scalar>().thousandths()
    }

    /// Returns what the task would take from each resource, or `None` if it does not fit.
    fn try_fit(&self, shape: &TaskShape) -> Option<Vec<(usize, Portion)>> {
        let is_satisfied = |constraint: &Constraint| constraint.is_satisfied(&self.hostname, &self.attributes);
        if (shape.role.is_some() && shape.role != self.role) || !shape.constraints.iter().all(is_satisfied) {
            return None;
        }
        // Whether to use revocable resources, in order of preference.
        let kinds = || shape.revocable.then_some(true).into_iter().chain([false]);
        let mut portions = Vec::new();
        for (name, amount) in &shape.scalars {
            let wanted = rounded_up(*amount)?;
            portions.extend(kinds().find_map(|revocable| self.scalar_portions(name, wanted, revocable))?);
        }
        portions.extend(kinds().find_map(|revocable| self.port_portions(&shape.ports, revocable))?);
        Some(portions)
    }

    fn scalar_portions(&self, name: &str, wanted: Scalar, revocable: bool) -> Option<Vec<(usize, Portion)>> {
        let mut missing = wanted;
        let mut portions = Vec::new();
        for (index, offered_resource) in self.offered.iter().enumerate() {
            if missing.is_zero() {
                break;
            }
            let Portion::Scalar(remaining) = offered_resource.remaining else {
                continue;
            };
            if offered_resource.resource.name == name
                && offered_resource.resource.revocable.is_some() == revocable
                && !remaining.is_zero()
            {
                let portion = remaining.min(missing);
                missing = missing.saturating_sub(portion);
                portions.push((index, Portion::Scalar(portion)));
            }
        }
        missing.is_zero().then_some(portions)
    }

    fn port_portions(&self, wanted: &[WantedPort], revocable: bool) -> Option<Vec<(usize, Portion)>> {
        let fixed = fixed_ports(wanted)?;
        let free = self.offered.iter().enumerate().filter_map(|(index, offered_resource)| {
            let Portion::Ports(free) = &offered_resource.remaining else {
                return None;
            };
            (offered_resource.resource.revocable.is_some() == revocable).then_some((index, free))
        });
        let mut taken = Vec::with_capacity(wanted.len());
        for port in &fixed {
            let (index, _) = free.clone().find(|(_, free)| free.contains_value(*port))?;
            taken.push((index, *port));
        }
        let within = |first: u64, last: u64| {
            free.clone().flat_map(move |(index, free)| {
                let ports = free
                    .intervals()
                    .flat_map(move |(begin, end)| begin.max(first)..=end.min(last));
                ports.map(move |port| (index, port))
            })
        };
        let dynamic =
            within(u64::from(FIRST_DYNAMIC_PORT), u64::MAX).chain(within(0, u64::from(FIRST_DYNAMIC_PORT) - 1));
        let dynamic = dynamic.filter(|(_, port)| !fixed.contains(port));
        taken.extend(dynamic.take(wanted.len() - fixed.len()));
        if taken.len() < wanted.len() {
            return None;
        }
        taken.sort_unstable();
        let portions = taken.chunk_by(|left, right| left.0 == right.0).map(|ports| {
            let ranges = Ranges::from_intervals(ports.iter().map(|(_, port)| (*port, *port)));
            (ports[0].0, Portion::Ports(ranges.unwrap_or_default()))
        });
        Some(portions.collect())
    }

    fn take(&mut self, portions: Vec<(usize, Portion)>, shape: &TaskShape) -> Placement {
        self.placed += 1;
        let mut offers = Vec::new();
        let mut resources = Vec::new();
        let mut ports = Ranges::new();
        for (index, portion) in portions {
            let offered_resource = &mut self.offered[index];
            offers.push(offered_resource.offer);
            resources.push(offered_resource.resource_of(&portion));
            offered_resource.subtract(&portion);
            if let Portion::Ports(taken) = portion {
                ports = ports.union(&taken);
            }
        }
        if offers.is_empty() {
            offers.push(0);
        }
        offers.sort_unstable();
        offers.dedup();
        Placement {
            offer_ids: offers.iter().map(|index| self.offer_ids[*index].clone()).collect(),
            agent_id: self.agent_id.clone(),
            hostname: self.hostname.clone(),
            resources,
            ports: in_order_of(&shape.ports, &ports),
        }
    }
}

impl OfferedResource {
    /// Returns the portion as a resource with the same reservations and role.
    fn resource_of(&self, portion: &Portion) -> Resource {
        let mut resource = self.resource.clone();
        match portion {
            Portion::Scalar(amount) => resource.scalar = Some((*amount).into()),
            Portion::Ports(ports) => resource.ranges = Some(ports.into()),
        }
        resource
    }

    fn subtract(&mut self, portion: &Portion) {
        match (&mut self.remaining, portion) {
            (Portion::Scalar(remaining), Portion::Scalar(amount)) => *remaining = remaining.saturating_sub(*amount),
            (Portion::Ports(free), Portion::Ports(ports)) => *free = free.difference(ports),
            _ => unreachable!("a portion has the same type as its offered resource"),
        }
    }
}

#[derive(Debug)]
pub(crate) enum Launch {
    Task(Box<TaskInfo>),
    Pod(Vec<offer::Operation>),
}

/// Launches that share offers.
#[derive(Debug, Default)]
struct Batch {
    offer_ids: Vec<OfferId>,
    tasks: Vec<TaskInfo>,
    pods: Vec<offer::Operation>,
}

impl Batch {
    fn add(&mut self, launch: Launch) {
        match launch {
            Launch::Task(info) => self.tasks.push(*info),
            Launch::Pod(operations) => self.pods.extend(operations),
        }
    }

    fn join(&mut self, other: Batch) {
        self.offer_ids.extend(other.offer_ids);
        self.tasks.extend(other.tasks);
        self.pods.extend(other.pods);
    }

    fn accept(self, filters: Option<Filters>) -> Call {
        let tasks = (!self.tasks.is_empty()).then(|| launch(self.tasks));
        build::accept(self.offer_ids, tasks.into_iter().chain(self.pods).collect(), filters)
    }
}

/// Groups launches into one ACCEPT per agent and role.
pub(crate) fn accepts(launches: Vec<(Placement, Launch)>, filters: Option<Filters>) -> Vec<Call> {
    // A batch that was joined to a later one is `None`.
    let mut batches: Vec<Option<Batch>> = Vec::new();
    let mut batch_of_offer: HashMap<String, usize> = HashMap::new();
    for (placement, launch) in launches {
        let sharing = placement
            .offer_ids
            .iter()
            .filter_map(|id| batch_of_offer.get(&id.value));
        let sharing: BTreeSet<usize> = sharing.copied().collect();
        let mut sharing = sharing.into_iter().filter_map(|index| batches[index].take());
        let mut batch = sharing.next().unwrap_or_default();
        sharing.for_each(|other| batch.join(other));
        batch.add(launch);
        batch.offer_ids.extend(placement.offer_ids);
        batch.offer_ids.sort_by(|a, b| a.value.cmp(&b.value));
        batch.offer_ids.dedup();
        batch_of_offer.extend(batch.offer_ids.iter().map(|id| (id.value.clone(), batches.len())));
        batches.push(Some(batch));
    }
    let batches = batches.into_iter().flatten();
    batches.map(|batch| batch.accept(filters)).collect()
}

/// Builds a LAUNCH operation.
///
/// ```
/// let operation = proffer_sdk::offers::launch(vec![]);
/// assert!(operation.launch.is_some());
/// ```
pub fn launch(task_infos: Vec<TaskInfo>) -> offer::Operation {
    crate::operations::launch(task_infos)
}

fn is_reserved(resource: &Resource) -> bool {
    !resource.reservations.is_empty() || resource.reservation.is_some()
}

/// Returns true if the resource is reserved for one instance of a service, or for the growth of one volume.
///
/// ```
/// use proffer_sdk::offers::{Matcher, TaskShape, is_dedicated};
/// use proffer_sdk::proto::v1::{Label, Labels};
/// use proffer_sdk::{operations, testing};
///
/// let mut cpus = operations::reserved(operations::scalar("cpus", 1.0), "db");
/// let label = Label { key: "proffer/instance".into(), value: Some("db.0".into()) };
/// cpus.reservations[0].labels = Some(Labels { labels: vec![label] });
/// assert!(is_dedicated(&cpus));
///
/// let mut offer = testing::offer("o1", "agent1", 0.5, 64.0, 31000..=31000);
/// offer.resources.push(cpus);
/// assert!(Matcher::new([&offer]).place(&TaskShape::default().cpus(1.0)).is_none());
/// ```
pub fn is_dedicated(resource: &Resource) -> bool {
    let reservations = resource.reservations.iter().chain(resource.reservation.as_deref());
    let labels = reservations.flat_map(|reservation| &reservation.labels);
    let mut labels = labels.flat_map(|labels| &labels.labels);
    labels.any(|label| matches!(label.key.as_str(), INSTANCE_LABEL | GROWS_VOLUME_LABEL))
}

/// Rounds up to thousandths. Returns `None` for an invalid amount.
pub(crate) fn rounded_up(amount: f64) -> Option<Scalar> {
    let nearest = Scalar::from_f64(amount).ok()?;
    // Well above the floating-point error.
    let was_rounded_down = amount * 1000.0 - nearest.thousandths() as f64 > 1e-6;
    Some(nearest + Scalar::from_thousandths(u64::from(was_rounded_down)))
}

/// Returns the ports among the resources, clamped to valid port numbers.
pub fn ports<'a>(resources: impl IntoIterator<Item = &'a Resource>) -> Ranges {
    let ports = resources.into_iter().filter(|resource| resource.name == "ports");
    let ranges = ports.flat_map(|ports| &ports.ranges).flat_map(|ranges| &ranges.range);
    let intervals = ranges.map(|range| (range.begin, range.end.min(u16::MAX.into())));
    Ranges::from_intervals(intervals.filter(|(begin, end)| begin <= end)).unwrap_or_default()
}

/// Returns the fixed ports, or `None` if one is listed twice.
fn fixed_ports(wanted: &[WantedPort]) -> Option<Vec<u64>> {
    let mut fixed = Vec::new();
    for port in wanted {
        if let WantedPort::Fixed(port) = port {
            let port = u64::from(*port);
            if fixed.contains(&port) {
                return None;
            }
            fixed.push(port);
        }
    }
    Some(fixed)
}

/// Orders the assigned ports like the requested ones.
fn in_order_of(wanted: &[WantedPort], taken: &Ranges) -> Vec<u16> {
    let taken = taken.values().filter_map(|port| u16::try_from(port).ok());
    let mut any = taken.filter(|port| !wanted.contains(&WantedPort::Fixed(*port)));
    wanted
        .iter()
        .filter_map(|port| match port {
            WantedPort::Fixed(port) => Some(*port),
            WantedPort::Any => any.next(),
        })
        .collect()
}
