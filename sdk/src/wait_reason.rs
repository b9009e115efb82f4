//! The reason why tasks wait, computed from a snapshot of the cluster.
//!
//! Agents, quotas and maintenance windows show whether the tasks fit. The master's EXPLAIN call adds what only the
//! allocator knows: held resources, guarantees, capabilities, and the limits of roles that the caller may not list.
//!
//! ```
//! use proffer_sdk::offers::TaskShape;
//! use proffer_sdk::wait_reason::{ClusterSnapshot, WaitingTasks};
//!
//! let shape = TaskShape::default().cpus(4.0);
//! let reason = ClusterSnapshot::default().explain(&WaitingTasks::new("batch", &shape));
//! assert_eq!(reason.to_string(), "there is no agent");
//! ```

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use proffer_proto::demand::RequestOptions;
use proffer_proto::resources::{Ranges, Resources};
use proffer_proto::roles;
use proffer_proto::v1::master::response::explain::reason::Kind;
use proffer_proto::v1::master::response::explain::{Claim, Holder, Reason};
use proffer_proto::v1::master::response::get_agents::Agent;
use proffer_proto::v1::quota::QuotaStatus;
use proffer_proto::v1::{DomainInfo, FrameworkId, MachineId, Offer, Resource, TimeInfo, maintenance};
use proffer_units::{format_timestamp, unix_time};

use crate::agent_avoidance::is_maintenance_due;
use crate::calls::CallError;
use crate::offers::{Constraint, Matcher, Strategy, TaskShape, WantedPort, is_dedicated, ports};
use crate::operator::OperatorClient;
use crate::unschedulable::{Obstacle, Summary};

/// The margin for floating-point error in amounts.
const EPSILON: f64 = 1e-6;

/// The state of the cluster that decides whether tasks can start.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct ClusterSnapshot {
    /// The Unix time of the snapshot, in milliseconds.
    pub now: u64,
    /// The registered agents.
    pub agents: Vec<Agent>,
    /// The quotas of the roles that the caller may list.
    pub quota: QuotaStatus,
    /// The planned maintenance.
    pub maintenance: maintenance::Schedule,
    /// The master's explanation for each role of the framework.
    pub claims: Vec<Claim>,
    /// The masters' region, if the framework gets no offers from other regions.
    pub only_region: Option<String>,
}

type Rule<'a> = Box<dyn Fn(&Agent) -> Option<Obstacle> + 'a>;
type PortUser<'a> = Box<dyn Fn(&Agent, u16) -> Option<String> + 'a>;

/// Equal tasks that wait for resources.
pub struct WaitingTasks<'a> {
    role: &'a str,
    shape: &'a TaskShape,
    /// The number of tasks that must start together.
    together: u32,
    options: RequestOptions,
    noun: &'a str,
    rule: Rule<'a>,
    port_user: PortUser<'a>,
    hides_quota: Box<dyn Fn(&str) -> bool + 'a>,
}

/// The kind of a [`WaitReason`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum WaitCause {
    /// A quota limit of the role or of an ancestor.
    Quota,
    /// Too few agents are suitable and have the resources free.
    Agents,
    /// The free resources are held for waiting tasks, or kept for the guarantees of other roles.
    Held,
    /// The tasks fit, and an offer is expected.
    Offer,
}

/// The reason why tasks wait. Displays as one line, which has no countdown and so changes only with the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WaitReason {
    /// The kind of reason.
    pub cause: WaitCause,
    /// True if every agent would be too small for one task even when idle.
    pub exceeds_every_agent: bool,
    text: String,
}

impl WaitReason {
    /// Returns the reason, and adds whether no agent is large enough. Unlike the plain reason, this describes the whole
    /// cluster, so it does not suit a snapshot with only some of the agents.
    pub fn describe(&self) -> String {
        match self.exceeds_every_agent {
            true => format!("{self}; no agent is that large"),
            false => self.to_string(),
        }
    }

    /// Returns the [description](Self::describe) as a line for a log, which begins with "waiting for".
    pub fn to_message(&self) -> String {
        format!("waiting for resources: {}", self.describe())
    }
}

impl fmt::Display for WaitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl fmt::Debug for WaitingTasks<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("WaitingTasks");
        fields.field("role", &self.role).field("shape", self.shape);
        fields.finish_non_exhaustive()
    }
}

impl<'a> WaitingTasks<'a> {
    /// Describes one task, or several that can start one by one.
    pub fn new(role: &'a str, shape: &'a TaskShape) -> Self {
        Self {
            role,
            shape,
            together: 1,
            options: RequestOptions::default(),
            noun: "task",
            rule: Box::new(|_| None),
            port_user: Box::new(|_, _| None),
            hides_quota: Box::new(|_| false),
        }
    }

    /// Sets the count and the options, as given to [`Demand::add_with`](crate::Demand::add_with). The options'
    /// `constraints` are not evaluated: state them with [`rule`](Self::rule), in the words that the user knows.
    pub fn request(mut self, count: u32, options: &RequestOptions) -> Self {
        self.together = if options.gang { count.max(1) } else { 1 };
        self.options = options.clone();
        self
    }

    /// Sets the word for one task, such as `instance` or `worker`.
    pub fn noun(mut self, noun: &'a str) -> Self {
        self.noun = noun;
        self
    }

    /// Sets the scheduler's own conditions. The function returns the obstacle on an agent that they exclude.
    pub fn rule(mut self, rule: impl Fn(&Agent) -> Option<Obstacle> + 'a) -> Self {
        self.rule = Box::new(rule);
        self
    }

    /// Sets the function that names the user of a fixed port on an agent.
    pub fn port_user(mut self, user: impl Fn(&Agent, u16) -> Option<String> + 'a) -> Self {
        self.port_user = Box::new(user);
        self
    }

    /// Hides the roles for which the function returns true: the amounts in their quotas, and their names as holders of
    /// resources. A scheduler that serves several teams may see more than the reader of the reason.
    pub fn hide_quota(mut self, hides: impl Fn(&str) -> bool + 'a) -> Self {
        self.hides_quota = Box::new(hides);
        self
    }

    fn holders(&self, reason: &Reason) -> String {
        let name = |holder: &Holder| match holder.framework_id.value.is_empty() || (self.hides_quota)(&holder.role) {
            true => "another role".to_owned(),
            false => format!("{} ({})", holder.framework_name, holder.role),
        };
        let names: BTreeSet<String> = reason.holders.iter().map(name).collect();
        Vec::from_iter(names).join(", ")
    }

    fn needs(&self, amount: impl fmt::Display) -> String {
        match self.together {
            1 => format!("the {} needs {amount}", self.noun),
            count => format!("the {count} {}s need {amount}", self.noun),
        }
    }
}

impl ClusterSnapshot {
    /// Reads the cluster with the client's credential. Any token that may run a framework suffices. Without the
    /// framework's id the reasons lack held resources, guarantees and capabilities.
    ///
    /// # Errors
    /// Fails if no master responds, or if the agents may not be listed.
    pub async fn fetch(operator: &mut OperatorClient, framework_id: Option<&FrameworkId>) -> Result<Self, CallError> {
        let mut snapshot = Self {
            now: unix_time::now().as_millis() as u64,
            agents: operator.get_agents().await?.agents,
            quota: unless_rejected(operator.get_quota().await)?,
            maintenance: unless_rejected(operator.get_maintenance_schedule().await)?,
            ..Self::default()
        };
        if let Some(id) = framework_id {
            snapshot.claims = unless_rejected(operator.explain(Some(id.clone()), None).await)?.claims;
        }
        let mut reasons = snapshot.claims.iter().flat_map(|claim| &claim.reasons);
        if reasons.any(|reason| reason.kind() == Kind::Region) {
            let master = unless_rejected(operator.get_master().await)?.master_info;
            snapshot.only_region = master.and_then(|master| region(master.domain.as_ref()?).map(str::to_owned));
        }
        Ok(snapshot)
    }

    /// Returns the first reason among quota, agents and held resources that keeps the tasks waiting.
    pub fn explain(&self, tasks: &WaitingTasks<'_>) -> WaitReason {
        let is_too_small = |agent: &Agent| {
            let mut scalars = tasks.shape.scalars.iter();
            scalars.any(|(name, wanted)| amount(&agent.total_resources, name) + EPSILON < *wanted)
        };
        let exceeds_every_agent = !self.agents.is_empty() && self.agents.iter().all(is_too_small);
        let reason = |cause, text| WaitReason {
            cause,
            exceeds_every_agent,
            text,
        };
        if let Some(text) = self.exceeded_limit(tasks) {
            return reason(WaitCause::Quota, text);
        }
        let (summary, room) = self.count_obstacles(tasks);
        let held = self.held(tasks);
        if room < tasks.together {
            let mut text = match room {
                0 => summary.to_string(),
                _ => {
                    let reasons: String = summary.reasons().map(|reason| format!(", {reason}")).collect();
                    let (count, noun) = (tasks.together, tasks.noun);
                    format!("the agents have room for {room} of the {count} {noun}s{reasons}")
                }
            };
            text.extend(held.filter(|_| !exceeds_every_agent).map(|held| format!("; {held}")));
            return reason(WaitCause::Agents, text);
        }
        if let Some(limit) = self.reported(tasks.role, Kind::Limit) {
            return reason(WaitCause::Quota, too_little_left(limit.role(), limit.resource()));
        }
        if let Some(held) = held {
            return reason(WaitCause::Held, held);
        }
        if self.reported(tasks.role, Kind::Guarantees).is_some() {
            let text = "the free resources are kept for the guarantees of other roles";
            return reason(WaitCause::Held, text.to_owned());
        }
        if let Some(offered) = self.reported(tasks.role, Kind::Held) {
            let text = format!("the free resources are in the offers of {}", tasks.holders(offered));
            return reason(WaitCause::Offer, text);
        }
        let text = match tasks.together {
            1 => summary.to_string(),
            count => format!(
                "the agents have room for the {count} {}s, and will be offered",
                tasks.noun
            ),
        };
        reason(WaitCause::Offer, text)
    }

    fn claim(&self, role: &str) -> Option<&Claim> {
        self.claims.iter().find(|claim| claim.role == role)
    }

    fn reported(&self, role: &str, kind: Kind) -> Option<&Reason> {
        self.claim(role)?.reasons.iter().find(|reason| reason.kind() == kind)
    }

    /// Reserved resources count against a limit whether they are used or not, so tasks may use them at the limit.
    fn exceeded_limit(&self, tasks: &WaitingTasks<'_>) -> Option<String> {
        let configs = self.quota.configs.iter();
        let configs = configs.filter(|config| roles::is_within(tasks.role, &config.role));
        let mut limits = configs.flat_map(|config| config.limits.iter().map(move |limit| (&config.role, limit)));
        limits.find_map(|(role, (resource, limit))| {
            let (needed, limit) = (
                tasks.shape.scalars.get(resource)? * f64::from(tasks.together),
                limit.value,
            );
            let usage = self.quota.usage.iter().filter(|usage| usage.role == *role);
            let amounts = usage.flat_map(|usage| [&usage.allocated, &usage.reserved]);
            let used = amounts.filter_map(|amounts| amounts.get(resource));
            let used = used.fold(0.0, |sum, amount| sum + amount.value);
            if tasks.shape.revocable || used + needed <= limit + EPSILON {
                return None;
            }
            let free = self.agents.iter().filter_map(|agent| free_offer(agent, tasks.role));
            let reserved = free.flat_map(|offer| offer.resources);
            let reserved: Vec<Resource> = reserved.filter(|free| !free.reservations.is_empty()).collect();
            let unreserved = needed - amount(&reserved, resource);
            if unreserved <= EPSILON || used + unreserved <= limit + EPSILON {
                return None;
            }
            let (needs, used) = (tasks.needs(rounded(needed)), rounded(used));
            let quota = format!("the quota of role {role} has {limit} {resource}");
            Some(match () {
                () if (tasks.hides_quota)(role) => too_little_left(role, resource),
                () if needed > limit + EPSILON => format!("{quota}, and {needs}: more than the whole limit"),
                () => format!("{quota}; {used} are in use, and {needs}"),
            })
        })
    }

    /// Counts each agent under its first obstacle, and returns for how many of the tasks there is room.
    fn count_obstacles(&self, tasks: &WaitingTasks<'_>) -> (Summary, u32) {
        let (mut summary, mut room) = (Summary::default(), 0);
        let shape = TaskShape {
            role: None,
            strategy: Strategy::Pack,
            ..tasks.shape.clone()
        };
        let mut hosts = BTreeSet::new();
        for agent in &self.agents {
            if let Some(obstacle) = (tasks.rule)(agent).or_else(|| self.exclusion(tasks, agent)) {
                summary.add(obstacle);
                continue;
            }
            let offer = free_offer(agent, tasks.role).unwrap_or_default();
            let mut matcher = Matcher::new([&offer]);
            let is_unique = tasks.options.one_per_host || tasks.shape.strategy == Strategy::Unique;
            let most = if is_unique { 1 } else { tasks.together };
            match (0..most).map_while(|_| matcher.place(&shape)).count() as u32 {
                0 => add_shortage(&mut summary, tasks, agent, &offer.resources),
                _ if tasks.options.one_per_host && !hosts.insert(&agent.agent_info.hostname) => {
                    summary.add(rule(
                        "shares its host with another agent",
                        "share their hosts with other agents",
                    ));
                }
                fitting => {
                    room = u32::saturating_add(room, fitting);
                    if tasks.together == 1 {
                        summary.add(Obstacle::AwaitingOffer);
                    }
                }
            }
        }
        (summary, room)
    }

    /// Returns why an agent is out of the question, whatever it has free.
    fn exclusion(&self, tasks: &WaitingTasks<'_>, agent: &Agent) -> Option<Obstacle> {
        let info = &agent.agent_info;
        let mut constraints = tasks.shape.constraints.iter();
        if let Some(unmet) = constraints.find(|constraint| !constraint.is_satisfied(&info.hostname, &info.attributes)) {
            return Some(match unmet {
                Constraint::Equals(name, value) => rule(
                    &format!("does not have {name}={value}"),
                    &format!("do not have {name}={value}"),
                ),
                Constraint::NotEquals(name, value) => {
                    rule(&format!("has {name}={value}"), &format!("have {name}={value}"))
                }
            });
        }
        let regions = self.only_region.as_deref().zip(info.domain.as_ref().and_then(region));
        let lacks_capability = self.reported(tasks.role, Kind::Gpus).is_some();
        Some(match () {
            () if agent.drain_info.is_some() => Obstacle::Unavailable("being drained"),
            () if agent.disk_full() => rule("has a full disk", "have full disks"),
            () if agent.deactivated() => Obstacle::Unavailable("deactivated"),
            () if !agent.active => Obstacle::Unavailable("disconnected"),
            () if lacks_capability && amount(&agent.total_resources, "gpus") > 0.0 => rule(
                "has GPUs, and the framework lacks the capability GPU_RESOURCES",
                "have GPUs, and the framework lacks the capability GPU_RESOURCES",
            ),
            () if regions.is_some_and(|(only, region)| only != region) => Obstacle::Unavailable("in another region"),
            () if self.has_maintenance(agent, tasks.options.time_limit) => {
                Obstacle::Unavailable("scheduled for maintenance")
            }
            () if info.id.as_ref().is_some_and(|id| tasks.options.avoid.contains(id)) => {
                Obstacle::Unavailable("avoided after failures")
            }
            () => return None,
        })
    }

    /// Returns true if a maintenance window of the agent has begun, or begins within the time limit.
    fn has_maintenance(&self, agent: &Agent, time_limit: Option<Duration>) -> bool {
        let is_agent = |machine: &MachineId| machine.hostname().eq_ignore_ascii_case(&agent.agent_info.hostname);
        self.maintenance.windows.iter().any(|window| {
            is_maintenance_due(&window.unavailability, self.now, time_limit.unwrap_or_default())
                && window.machine_ids.iter().any(is_agent)
        })
    }

    /// Describes the resources that the master holds for waiting tasks. Those of the framework role itself come first.
    fn held(&self, tasks: &WaitingTasks<'_>) -> Option<String> {
        let role = tasks.role;
        let (claim, reason) = (self.claim(role)?, self.reported(role, Kind::Gang)?);
        let is_own = |holder: &&Holder| holder.framework_id == claim.framework_id && holder.role == role;
        let expected = |until: Option<TimeInfo>| {
            let start = until.map(|until| format_timestamp(until.nanoseconds / 1_000_000_000));
            start.map_or_else(String::new, |start| format!(", expected to start by {start}"))
        };
        let agents = |count: u32| format!("{count} agent{}", if count == 1 { "" } else { "s" });
        Some(match reason.holders.iter().find(is_own) {
            Some(own) => {
                let (agents, expected) = (agents(own.offers), expected(own.until.or(reason.until)));
                format!("resources on {agents} are held for the first in line of role {role}{expected}")
            }
            None => {
                let (agents, expected) = (agents(reason.agents), expected(reason.until));
                format!("resources on {agents} are held for {}{expected}", tasks.holders(reason))
            }
        })
    }
}

/// Returns the resources of an agent that a role could get now, in the form of an offer, or `None` if the agent accepts
/// no tasks. Revocable allocations can be preempted, so they count as free. Reservations for one instance do not.
pub fn free_offer(agent: &Agent, role: &str) -> Option<Offer> {
    if !agent.active || agent.deactivated() {
        return None;
    }
    let is_usable = |resource: &&Resource| {
        let reserved_for = resource.reservations.last().map(|reservation| reservation.role());
        resource.revocable.is_none()
            && !is_dedicated(resource)
            && reserved_for.is_none_or(|reserved_for| roles::is_within(role, reserved_for))
    };
    let usable = |resources: &[Resource]| {
        let resources: Vec<Resource> = resources.iter().filter(is_usable).cloned().collect();
        Some(Resources::from_wire(&resources).ok()?.unallocate())
    };
    let free = usable(&agent.total_resources)?.checked_sub(&usable(&agent.allocated_resources)?)?;
    let info = &agent.agent_info;
    Some(Offer {
        id: "free".into(),
        agent_id: info.id.clone()?,
        hostname: info.hostname.clone(),
        attributes: info.attributes.clone(),
        domain: info.domain.clone(),
        resources: free.to_wire(),
        ..Offer::default()
    })
}

/// Counts an agent under the first resource that it lacks.
fn add_shortage(summary: &mut Summary, tasks: &WaitingTasks<'_>, agent: &Agent, free: &[Resource]) {
    for (name, wanted) in &tasks.shape.scalars {
        if amount(free, name) + EPSILON < *wanted {
            return summary.add_shortage(name, *wanted, amount(free, name));
        }
    }
    let (all_ports, free_ports) = (ports(&agent.total_resources), ports(free));
    for wanted in &tasks.shape.ports {
        let WantedPort::Fixed(port) = *wanted else { continue };
        if !all_ports.contains_value(port.into()) {
            let offered = describe_ports(&all_ports);
            return summary.add(Obstacle::PortNotOffered { port, offered });
        }
        if !free_ports.contains_value(port.into()) {
            let user = (tasks.port_user)(agent, port);
            return summary.add(Obstacle::PortInUse { port, user });
        }
    }
    match (tasks.shape.ports.len() as u64, free_ports.len()) {
        (wanted, free) if free < wanted => summary.add_shortage("ports", wanted as f64, free as f64),
        // The free resources include volumes or mounted disks, which a task cannot use as plain disk.
        _ => summary.add(Obstacle::Unavailable("too full")),
    }
}

fn describe_ports(ports: &Ranges) -> String {
    let ranges: Vec<String> = ports
        .intervals()
        .map(|(first, last)| format!("{first}-{last}"))
        .collect();
    match ranges.is_empty() {
        true => "none".to_owned(),
        false => ranges.join(", "),
    }
}

fn amount(resources: &[Resource], name: &str) -> f64 {
    let named = resources.iter().filter(|resource| resource.name == name);
    let amounts = named.filter_map(|resource| resource.scalar);
    amounts.fold(0.0, |sum, amount| sum + amount.value)
}

fn rounded(amount: f64) -> f64 {
    (amount * 1_000.0).round() / 1_000.0
}

fn rule(singular: &str, plural: &str) -> Obstacle {
    let (singular, plural) = (singular.to_owned(), plural.to_owned());
    Obstacle::Rule { singular, plural }
}

fn too_little_left(role: &str, resource: &str) -> String {
    format!("the quota of role {role} has too little {resource} left")
}

fn region(domain: &DomainInfo) -> Option<&str> {
    Some(&domain.fault_domain.as_ref()?.region.name)
}

/// A part that the masters refuse to show only makes the reason less detailed.
pub(crate) fn unless_rejected<T: Default>(result: Result<T, CallError>) -> Result<T, CallError> {
    match result {
        Err(CallError::Rejected(_)) => Ok(T::default()),
        result => result,
    }
}
