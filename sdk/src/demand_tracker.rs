//! Declared demand, and the calls that keep the master's copy of it correct.
//!
//! A scheduler states a [`Demand`] with [`Context::set_demand`](crate::Context::set_demand). The driver shows the
//! tracker every call and subscription, and asks it for the due changes after each round of handlers.
//!
//! The master lowers its counts for each launch, by rules that depend on its version. The tracker does not imitate
//! them: it sends the whole demand again behind the launches, or the [counts] that the scheduler has set.

mod constraint_shares;
mod counts;
mod queue_limit;
mod workloads;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

pub use proffer_proto::demand::RequestOptions;
use proffer_proto::demand::{AVOIDED_MAX, GANG_MAX, REQUESTS_MAX};
use proffer_proto::limits::SHAPES_MAX;
use proffer_proto::resources::Scalar;
use proffer_proto::v1::scheduler::offer_constraints::RoleConstraints;
use proffer_proto::v1::scheduler::offer_constraints::role_constraints::Group;
use proffer_proto::v1::scheduler::{AttributeConstraint, Call, OfferConstraints};
use proffer_proto::v1::{MasterInfo, Request, Resource, value};
use tokio::time::Instant;

pub(crate) use self::workloads::declares_workloads;
use self::workloads::{DeclaredWorkloads, Workloads};
use crate::offer_constraints::{Attribute, demand_for};
use crate::offers::{Constraint, TaskShape, rounded_up};
use crate::operations::scalar;
use crate::tasks::launched_tasks;

/// The first version whose masters read [`RequestOptions`].
const OPTIONS_SINCE: [u64; 3] = [0, 1, 3];
/// The first version whose masters hold resources for the successors of tasks.
const WORKLOADS_SINCE: [u64; 3] = [0, 1, 4];
/// The first version whose masters read the option `count_only`.
const COUNTS_SINCE: [u64; 3] = [0, 1, 4];
/// The interval at which offer filters are cleared while a request needs several offers at the same time.
const REVIVE_INTERVAL: Duration = Duration::from_secs(1);
/// A role whose requests have more distinct conditions than this gets no offer constraints.
const CONSTRAINT_GROUPS_MAX: usize = 16;

/// The tasks that a scheduler wants to launch and has not launched yet. Within a role, the first is the most urgent.
///
/// ```
/// use proffer_sdk::offers::TaskShape;
/// use proffer_sdk::{Demand, RequestOptions};
///
/// let mut options = RequestOptions::default();
/// options.id = Some("solve-17".to_owned());
/// options.gang = true;
/// let mut demand = Demand::new();
/// demand.add_with("batch", &TaskShape::default().cpus(8.0).mem(4096.0), 16, options);
/// demand.add("batch", &TaskShape::default().cpus(1.0).mem(256.0), 500);
/// demand.any_offers("databases");
/// ```
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Demand {
    requests: Vec<TaskRequest>,
    any_offers: BTreeSet<String>,
    workloads: Workloads,
}

#[derive(Debug, Clone, PartialEq)]
struct TaskRequest {
    size: Size,
    count: u32,
    options: RequestOptions,
}

impl TaskRequest {
    /// Returns a key that equal requests share, and few others.
    fn key(&self) -> (&Size, &Option<String>, &Option<String>) {
        (&self.size, &self.options.id, &self.options.workload)
    }
}

/// The role and the resources of one task.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Size {
    role: String,
    /// In thousandths.
    scalars: BTreeMap<String, u64>,
    ports: u64,
    is_revocable: bool,
}

impl Demand {
    /// Creates an empty demand, which stops all offers.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates the demand of `count` equal tasks.
    pub fn of(role: &str, shape: &TaskShape, count: u32) -> Self {
        let mut demand = Self::new();
        demand.add(role, shape, count);
        demand
    }

    /// Appends `count` tasks to the queue of a role. The shape's constraints select the agents.
    pub fn add(&mut self, role: &str, shape: &TaskShape, count: u32) -> &mut Self {
        self.add_with(role, shape, count, RequestOptions::default())
    }

    /// Like [`add`](Self::add), with options. A request with an id also gets dedicated offers, which
    /// [`Matcher::place_for`](crate::offers::Matcher::place_for) uses.
    pub fn add_with(&mut self, role: &str, shape: &TaskShape, count: u32, mut options: RequestOptions) -> &mut Self {
        if count == 0 {
            return self;
        }
        let mut size = Size::new(role, shape);
        if let Some(executor) = shape.executor_needs() {
            // A hold must also fit the executor. Where that already runs, a smaller offer will do.
            size.add(&executor.resources);
            self.any_offers(role);
        }
        // Revocable resources come in offers of their own, which may have only a part of the shape.
        if shape.revocable || size.scalars.is_empty() {
            self.any_offers(role);
        }
        if size.scalars.is_empty() {
            return self;
        }
        let conditions: Vec<_> = shape.constraints.iter().filter_map(attribute_constraint).collect();
        if !conditions.is_empty() {
            let groups = &mut options.constraints.get_or_insert_default().groups;
            groups.resize_with(groups.len().max(1), Group::default);
            for group in groups {
                group.attribute_constraints.extend(conditions.iter().cloned());
            }
        }
        options.avoid.truncate(AVOIDED_MAX);
        options.avoid.sort_by(|left, right| left.value.cmp(&right.value));
        options.gang &= count <= GANG_MAX;
        self.requests.push(TaskRequest { size, count, options });
        self
    }

    /// Declares a long-running workload of `count` tasks, whether they run or not. When a task that is marked with
    /// [`Task::workload`](crate::Task::workload) terminates, the master holds its resources for the workload. It does so
    /// until a demand omits the workload, or gives it fewer tasks.
    ///
    /// This asks for no offers. Once a successor is due, add a request that names the workload, and place it with
    /// [`Matcher::place_for`](crate::offers::Matcher::place_for) under that name. During an update, call this for both
    /// versions: the workload then keeps the most of each resource, so a rollback fits too.
    ///
    /// ```
    /// use proffer_sdk::offers::TaskShape;
    /// use proffer_sdk::{Demand, RequestOptions};
    ///
    /// let shape = TaskShape::default().cpus(2.0).mem(512.0);
    /// let mut demand = Demand::new();
    /// demand.keep("web", "shop", &shape, 3);
    ///
    /// // One of the three has crashed, and its backoff is over.
    /// let mut options = RequestOptions::default();
    /// options.workload = Some("shop".to_owned());
    /// demand.add_with("web", &shape, 1, options);
    /// ```
    pub fn keep(&mut self, role: &str, workload: &str, shape: &TaskShape, count: u32) -> &mut Self {
        let size = Size::new(role, shape);
        if count == 0 || size.scalars.is_empty() {
            return self;
        }
        let entry = self.workloads.entry((role.to_owned(), workload.to_owned()));
        let (kept, kept_count) = entry.or_insert_with(|| (size.clone(), count));
        *kept_count = count.max(*kept_count);
        kept.ports = kept.ports.max(size.ports);
        for (name, amount) in size.scalars {
            let kept_amount = kept.scalars.entry(name).or_default();
            *kept_amount = amount.max(*kept_amount);
        }
        self
    }

    /// Asks for every offer of a role, for needs that no shape describes, such as a persistent volume. The requests of
    /// this role and of others stay in force.
    pub fn any_offers(&mut self, role: &str) -> &mut Self {
        self.any_offers.insert(role.to_owned());
        self
    }

    /// Returns true if nothing is wanted.
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty() && self.any_offers.is_empty()
    }

    fn roles(&self) -> BTreeSet<&String> {
        let requested = self.requests.iter().map(|request| &request.size.role);
        requested.chain(&self.any_offers).collect()
    }

    /// Returns the part for these roles that fits into one REQUEST. Equal requests are merged into the first. A role
    /// whose queue is cut takes any offers for the rest.
    fn for_master(&self, roles: &BTreeSet<String>) -> Demand {
        let mut any_offers: BTreeSet<String> = self.any_offers.intersection(roles).cloned().collect();
        let mut requests: Vec<TaskRequest> = Vec::new();
        let mut positions: HashMap<_, Vec<usize>> = HashMap::new();
        for request in self
            .requests
            .iter()
            .filter(|request| request.count > 0 && roles.contains(&request.size.role))
        {
            let similar = positions.entry(request.key()).or_default();
            match similar.iter().find(|at| requests[**at].options == request.options) {
                Some(at) => requests[*at].count = requests[*at].count.saturating_add(request.count),
                None => {
                    similar.push(requests.len());
                    requests.push(request.clone());
                }
            }
        }
        constraint_shares::limit_requests(&mut requests, &mut any_offers);
        if requests.len() + any_offers.len() > REQUESTS_MAX {
            queue_limit::cut(&mut requests, &mut any_offers);
        }
        Demand {
            requests,
            any_offers,
            workloads: Workloads::new(),
        }
    }

    fn to_wire(&self) -> Vec<Request> {
        let requests = self.requests.iter().map(|request| {
            let mut wire = request.size.to_wire(request.count);
            request.options.write(&mut wire);
            wire
        });
        let any_offers = self.any_offers.iter().map(|role| {
            let smallest = Request {
                resources: vec![scalar("cpus", 0.001)],
                ..Request::default()
            };
            let (mut wire, mut options) = (demand_for(role, smallest), RequestOptions::default());
            options.any_offers = true;
            options.write(&mut wire);
            wire
        });
        requests.chain(any_offers).collect()
    }

    /// Returns the requests for a master that reads no options. Such a master holds nothing for demand, so declaring
    /// none only costs declined offers.
    fn to_plain_wire(&self) -> Vec<Request> {
        let mut counts: Vec<(&Size, u32)> = Vec::new();
        for request in &self.requests {
            match counts.iter_mut().find(|(size, _)| **size == request.size) {
                Some((_, count)) => *count = count.saturating_add(request.count),
                None => counts.push((&request.size, request.count)),
            }
        }
        if counts.len() > SHAPES_MAX || !self.any_offers.is_empty() {
            return Vec::new();
        }
        counts.into_iter().map(|(size, count)| size.to_wire(count)).collect()
    }

    /// Returns the conditions that cover all requests of a role, or `None` if any agent may do.
    fn constraints(&self, role: &str) -> Option<RoleConstraints> {
        let mut groups: Vec<Group> = Vec::new();
        for request in self.requests.iter().filter(|request| request.size.role == role) {
            let constraints = request.options.constraints.as_ref();
            for group in &constraints.filter(|constraints| !constraints.groups.is_empty())?.groups {
                if !groups.contains(group) {
                    groups.push(group.clone());
                }
            }
            if groups.len() > CONSTRAINT_GROUPS_MAX {
                return None;
            }
        }
        let is_open =
            self.any_offers.contains(role) || groups.iter().any(|group| group.attribute_constraints.is_empty());
        (!is_open).then_some(RoleConstraints { groups })
    }

    /// Returns the roles that want something that they did not want `before`, and that they may thus have declined.
    fn grown_roles(&self, before: &Demand, launched: &BTreeMap<String, u64>) -> BTreeSet<String> {
        let mut grown: BTreeSet<String> = self.any_offers.difference(&before.any_offers).cloned().collect();
        let mut earlier: HashMap<_, Vec<&TaskRequest>> = HashMap::new();
        for request in &before.requests {
            let similar = earlier.entry(request.key());
            similar.or_default().push(request);
        }
        for request in &self.requests {
            let mut similar = earlier.get(&request.key()).into_iter().flatten();
            if !similar.any(|earlier| earlier.options == request.options && earlier.count >= request.count) {
                grown.insert(request.size.role.clone());
            }
        }
        // A new task may have taken the place of a launched one.
        for (role, launched) in launched {
            let total = |demand: &Demand| -> u64 {
                let requests = demand.requests.iter().filter(|request| request.size.role == *role);
                requests.map(|request| u64::from(request.count)).sum()
            };
            if total(self) + launched > total(before) {
                grown.insert(role.clone());
            }
        }
        grown
    }
}

impl Size {
    fn new(role: &str, shape: &TaskShape) -> Self {
        let amounts = shape.scalars.iter();
        let amounts = amounts.filter_map(|(name, amount)| Some((name.clone(), rounded_up(*amount)?.thousandths())));
        Size {
            role: role.to_owned(),
            scalars: amounts.filter(|(_, amount)| *amount > 0).collect(),
            ports: shape.ports.len() as u64,
            is_revocable: shape.revocable,
        }
    }

    fn add(&mut self, resources: &[Resource]) {
        for resource in resources.iter().filter(|resource| resource.disk.is_none()) {
            let amount = resource.scalar.and_then(|scalar| rounded_up(scalar.value));
            if let Some(amount) = amount.filter(|amount| !amount.is_zero()) {
                *self.scalars.entry(resource.name.clone()).or_default() += amount.thousandths();
            }
        }
    }

    fn to_wire(&self, count: u32) -> Request {
        let scalars = self.scalars.iter();
        let scalars = scalars.map(|(name, amount)| scalar(name, Scalar::from_thousandths(*amount).as_f64()));
        // Only the number of ports matters.
        let range = vec![value::Range {
            begin: 1,
            end: self.ports,
        }];
        let ports = (self.ports > 0).then(|| Resource {
            name: "ports".to_owned(),
            r#type: value::Type::Ranges.into(),
            ranges: Some(value::Ranges { range }),
            ..Resource::default()
        });
        let request = Request {
            agent_id: None,
            resources: scalars.chain(ports).collect(),
            count: Some(count),
        };
        demand_for(&self.role, request)
    }
}

/// The masters compare only text attributes, so a value that may be a number requires no more than the attribute.
fn attribute_constraint(constraint: &Constraint) -> Option<AttributeConstraint> {
    let (Constraint::Equals(name, value) | Constraint::NotEquals(name, value)) = constraint;
    let (attribute, is_text) = match name.as_str() {
        "hostname" => (Attribute::hostname(), true),
        name => (Attribute::named(name), value.parse::<f64>().is_err()),
    };
    match constraint {
        Constraint::Equals(..) if is_text => Some(attribute.equals(value)),
        Constraint::Equals(..) => Some(attribute.exists()),
        Constraint::NotEquals(..) if constraint.is_executor() => None,
        Constraint::NotEquals(..) => is_text.then(|| attribute.differs(value)),
    }
}

/// The calls that bring the master up to date, in the order in which they must be sent.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Changes {
    pub(crate) suppress: Vec<String>,
    pub(crate) constraints: Option<Option<OfferConstraints>>,
    pub(crate) workloads: Vec<Vec<Request>>,
    pub(crate) requests: Option<Vec<Request>>,
    pub(crate) revive: Vec<String>,
}

/// The framework as the master knows it.
#[derive(Debug)]
pub(crate) struct Subscription<'a> {
    pub(crate) roles: BTreeSet<String>,
    pub(crate) suppressed: &'a BTreeSet<String>,
    pub(crate) constraints: Option<&'a OfferConstraints>,
}

#[derive(Debug, Default)]
pub(crate) struct DemandTracker {
    /// `None` for a scheduler that makes these calls itself.
    stated: Option<Demand>,
    /// True if the scheduler sets its offer constraints itself.
    pub(crate) has_own_constraints: bool,
    /// True if the whole demand must be compared with the master's.
    is_changed: bool,
    /// The counts that were set since the last synchronization, by request id.
    counts: BTreeMap<String, u32>,
    master: MasterState,
}

/// The tracker's knowledge of one subscription.
#[derive(Debug, Default)]
struct MasterState {
    reads_options: bool,
    reads_counts: bool,
    /// `None` if the master is too old for them.
    workloads: Option<DeclaredWorkloads>,
    /// The demand at the last synchronization.
    demand: Demand,
    /// The last REQUEST.
    requests: Vec<Request>,
    /// True if the master's counts may differ from `requests`.
    is_stale: bool,
    /// The number of tasks launched since the last synchronization, by role.
    launched: BTreeMap<String, u64>,
    /// The roles that have declined nothing since they were revived. `None` if no role has declined anything yet.
    unfiltered: Option<BTreeSet<String>>,
    revive_at: Option<Instant>,
    /// Requests that the master rejected. No demand is declared in their place, so that offers keep coming.
    rejected: Option<Vec<Request>>,
    rejects_constraints: bool,
}

impl DemandTracker {
    pub(crate) fn set(&mut self, demand: Demand) {
        self.is_changed |= self.stated.as_ref() != Some(&demand);
        self.stated = Some(demand);
        if let Some(declared) = &mut self.master.workloads {
            declared.amended = None;
        }
    }

    /// Like [`Self::set`], but keeps the earlier workloads, except those that are `withdrawn` or declared again.
    pub(crate) fn amend(&mut self, demand: Demand, withdrawn: Vec<(String, String)>) {
        self.is_changed |= self.stated.is_none() || !withdrawn.is_empty() || !demand.workloads.is_empty();
        let stated = self.stated.get_or_insert_default();
        self.is_changed |= stated.requests != demand.requests || stated.any_offers != demand.any_offers;
        stated.requests = demand.requests;
        stated.any_offers = demand.any_offers;

        for key in &withdrawn {
            stated.workloads.remove(key);
        }
        if let Some(DeclaredWorkloads {
            amended: Some(keys), ..
        }) = &mut self.master.workloads
        {
            keys.extend(withdrawn.into_iter().chain(demand.workloads.keys().cloned()));
        }
        stated.workloads.extend(demand.workloads);
    }

    /// Treats the whole demand as new, which clears the offer filters of its roles.
    pub(crate) fn offer_again(&mut self) {
        self.master.demand = Demand::new();
        self.is_changed = true;
    }

    pub(crate) fn is_stated(&self) -> bool {
        self.stated.is_some()
    }

    pub(crate) fn reads_options(&self) -> bool {
        self.master.reads_options
    }

    /// A new subscription has no demand and no offer filters.
    pub(crate) fn subscribed(&mut self, master: Option<&MasterInfo>) {
        let version = master.map_or("", MasterInfo::version);
        let numbers = version
            .split(['.', '-', '+'])
            .map_while(|part| part.parse::<u64>().ok());
        self.master = MasterState {
            reads_options: numbers.clone().take(3).ge(OPTIONS_SINCE),
            reads_counts: numbers.clone().take(3).ge(COUNTS_SINCE),
            workloads: numbers.take(3).ge(WORKLOADS_SINCE).then(DeclaredWorkloads::default),
            ..MasterState::default()
        };
        self.is_changed = true;
    }

    /// Records an outgoing call.
    pub(crate) fn observe_call(&mut self, call: &Call) {
        let master = &mut self.master;
        if call.accept.is_some() || call.decline.is_some() {
            master.unfiltered = Some(BTreeSet::new());
        }
        let launched = launched_tasks(call).count() as u64;
        if launched > 0 && self.stated.is_some() {
            *master.launched.entry(role_of(call).to_owned()).or_default() += launched;
            master.is_stale = true;
        }
    }

    /// Records a status update. Older masters count a launch only after its reservations or its gang are ready.
    pub(crate) fn observe_update(&mut self) {
        if !self.master.reads_options && !self.master.requests.is_empty() {
            (self.master.is_stale, self.is_changed) = (true, true);
        }
    }

    /// Records an UPDATE_FRAMEWORK of the scheduler, which may change its roles.
    pub(crate) fn framework_updated(&mut self) {
        self.master.rejected = None;
        if let Some(workloads) = &mut self.master.workloads {
            workloads.is_doubtful = true;
        }
        self.is_changed = true;
    }

    pub(crate) fn observe_rejection(&mut self, call: &Call) {
        let constraints = call.update_framework.as_ref();
        if constraints.is_some_and(|update| update.offer_constraints.is_some()) {
            (self.master.rejects_constraints, self.is_changed) = (true, true);
        }
        if let Some(call) = call
            .request
            .as_ref()
            .filter(|call| !call.requests.is_empty() && !declares_workloads(&call.requests))
        {
            if counts::sets_counts(&call.requests) {
                self.master.reads_counts = false;
            } else {
                self.master.rejected = Some(call.requests.clone());
            }
            self.is_changed = true;
        }
    }

    /// Returns true if [`changes`](Self::changes) may return any.
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        let has_new_counts = !self.counts.is_empty() || !self.master.launched.is_empty();
        self.stated.is_some() && (has_new_counts || self.needs_comparison(now))
    }

    fn needs_comparison(&self, now: Instant) -> bool {
        self.is_changed || self.wake_at().is_some_and(|at| at <= now)
    }

    pub(crate) fn wake_at(&self) -> Option<Instant> {
        self.master.revive_at
    }

    /// Returns the calls to send, and assumes that they are sent.
    pub(crate) fn changes(&mut self, now: Instant, subscription: &Subscription<'_>) -> Changes {
        let Some(stated) = &self.stated else {
            return Changes::default();
        };
        let counts = std::mem::take(&mut self.counts);
        if !counts.is_empty() && !self.needs_comparison(now) && self.master.can_set_counts() {
            return self.master.set_counts(&counts);
        }

        self.is_changed = false;
        let demand = stated.for_master(&subscription.roles);
        let active = demand.roles();
        let idle = subscription.roles.iter().filter(|role| !active.contains(role));
        let workloads = self.master.workloads.as_mut();
        let changes = Changes {
            workloads: workloads.map_or_else(Vec::new, |sent| sent.changes(&stated.workloads, &subscription.roles)),
            suppress: idle
                .filter(|role| !subscription.suppressed.contains(*role))
                .cloned()
                .collect(),
            constraints: self.changed_constraints(&demand, subscription),
            requests: self.master.changed_requests(&demand),
            revive: self.master.roles_to_revive(now, &demand, subscription),
        };
        self.master.demand = demand;
        changes
    }

    /// An idle role keeps its constraints, because each change is an UPDATE_FRAMEWORK.
    fn changed_constraints(
        &self,
        demand: &Demand,
        subscription: &Subscription<'_>,
    ) -> Option<Option<OfferConstraints>> {
        if self.has_own_constraints {
            return None;
        }
        let current = subscription.constraints.cloned().unwrap_or_default();
        let mut next = current.clone();
        for role in demand.roles() {
            match demand.constraints(role) {
                Some(constraints) => next.role_constraints.insert(role.clone(), constraints),
                None => next.role_constraints.remove(role),
            };
        }
        constraint_shares::limit_roles(&mut next, &demand.roles());
        if self.master.rejects_constraints {
            next.role_constraints.clear();
        }
        (next != current).then(|| (!next.role_constraints.is_empty()).then_some(next))
    }
}

impl MasterState {
    fn changed_requests(&mut self, demand: &Demand) -> Option<Vec<Request>> {
        let mut requests = match self.reads_options {
            true => demand.to_wire(),
            false => demand.to_plain_wire(),
        };
        if self.rejected.as_ref() == Some(&requests) {
            requests.clear();
        }
        let is_stale = std::mem::take(&mut self.is_stale) && !requests.is_empty();
        (is_stale || requests != self.requests).then(|| {
            self.requests.clone_from(&requests);
            requests
        })
    }

    fn roles_to_revive(&mut self, now: Instant, demand: &Demand, subscription: &Subscription<'_>) -> Vec<String> {
        let mut launched = std::mem::take(&mut self.launched);
        // A gang that names no role belongs to the framework's only one, or to that of its offers.
        if let Some(count) = launched.remove("") {
            for role in &subscription.roles {
                *launched.entry(role.clone()).or_default() += count;
            }
        }
        let mut grown = demand.grown_roles(&self.demand, &launched);
        let combines_offers = |request: &&TaskRequest| {
            request.size.is_revocable || request.options.gang && request.count > 1 && !self.reads_options
        };
        let combining: Vec<&TaskRequest> = demand.requests.iter().filter(combines_offers).collect();
        if self
            .revive_at
            .take_if(|at| *at <= now || combining.is_empty())
            .is_some()
        {
            grown.extend(combining.iter().map(|request| request.size.role.clone()));
        }
        if !combining.is_empty() {
            self.revive_at.get_or_insert(now + REVIVE_INTERVAL);
        }
        let has_filters = |role: &String| self.unfiltered.as_ref().is_some_and(|roles| !roles.contains(role));
        let needs_revive =
            |role: &&String| subscription.suppressed.contains(*role) || grown.contains(*role) && has_filters(role);
        let roles: Vec<String> = demand.roles().into_iter().filter(needs_revive).cloned().collect();
        if let Some(unfiltered) = &mut self.unfiltered {
            unfiltered.extend(roles.iter().cloned());
        }
        roles
    }
}

/// Returns the role in which an ACCEPT launches, or an empty text if it names none.
fn role_of(call: &Call) -> &str {
    let gang = call.accept.iter().flat_map(|accept| &accept.gang);
    let operations = call.accept.iter().flat_map(|accept| &accept.operations);
    let tasks = operations.flat_map(|operation| {
        let single = operation.launch.iter().flat_map(|launch| &launch.task_infos);
        single.chain(operation.launch_group.iter().flat_map(|group| &group.task_group.tasks))
    });
    let resources = tasks.flat_map(|task| &task.resources);
    let allocated = resources.filter_map(|resource| resource.allocation_info.as_ref()?.role.as_deref());
    let mut roles = gang.filter_map(|gang| gang.role.as_deref()).chain(allocated);
    roles.next().unwrap_or_default()
}
