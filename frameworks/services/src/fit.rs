//! The resources that instances need, and whether they could fit if all agents were idle and available.

use std::collections::{BTreeMap, HashSet};

use proffer_proto::Rejection;
use proffer_proto::v1::Offer;
use proffer_proto::v1::master::response::get_agents::Agent;
use proffer_sdk::internal::never_fits;
use proffer_sdk::offers::{TaskShape, is_dedicated};
use proffer_sdk::unschedulable::Obstacle;
use proffer_sdk::wait_reason::{ClusterSnapshot, WaitCause, WaitingTasks, free_offer};
use proffer_sdk::{RequestOptions, operations};
use proffer_task_spec::constraints::first_violated;

use crate::claims::fixed_ports;
use crate::placement::{AgentMetadata, ConstraintCheck, PlacementRound, settings_obstacle, volume_affinity};
use crate::spec::ServiceSpec;

/// The number of instances whose placement is simulated. It bounds the cost of a request.
const SIMULATED_MAX: usize = 256;

/// A specification that awaits admission.
pub(crate) struct Proposal {
    pub(crate) spec: ServiceSpec,
    pub(crate) role: String,
    pub(crate) current: Option<ServiceSpec>,
    /// The agent of each existing instance.
    pub(crate) occupied: Vec<AgentMetadata>,
}

/// The part of a service that can never fit.
pub(crate) enum Misfit {
    /// The successors of the existing instances.
    Successors(Rejection),
    /// The enlarged volumes of the existing instances.
    Volumes(Rejection),
    /// Instances that do not exist yet.
    Additions(Rejection),
}

impl Proposal {
    /// `may_list` returns true for the roles whose quotas the caller may see.
    pub(crate) fn find_misfit(&self, mut cluster: ClusterSnapshot, may_list: impl Fn(&str) -> bool) -> Option<Misfit> {
        cluster.agents.iter_mut().for_each(make_idle);
        let spec = &self.spec;
        let wanted = if spec.per_agent { 1 } else { spec.instances as usize };
        let reject = |reason: String| {
            let accepted = "resources, ports and constraints within `proffer agents` and `proffer quota ls`";
            Rejection::new(
                "instances",
                format!("would not fit even in an idle cluster: {reason}"),
                accepted,
            )
        };
        let with_volumes = volume_affinity::shape_with(&shape(spec), volumes_mib(spec));

        if let Some(current) = &self.current {
            // The instances of a lost agent must not block the change that repairs their service.
            let listed: HashSet<&str> = cluster.agents.iter().map(agent_id).collect();
            let existing = self
                .occupied
                .iter()
                .filter(|agent| listed.contains(agent.agent_id.as_str()));
            let mut existing = existing.count().min(wanted);
            if fits_in_place(spec, current) {
                // They keep their places. Without a reservation, their agents or their quota may have changed since.
                existing = existing.min(usize::from(!spec.is_stateful()));
            }
            let anywhere = || self.misfit_of(existing, &shape(spec), &cluster, &may_list);
            if existing > 0
                && let Some(reason) = self.pinned_misfit(&shape(spec), &cluster).or_else(anywhere)
            {
                return Some(Misfit::Successors(reject(reason)));
            }
            if volumes_mib(spec) > volumes_mib(current)
                && let Some(reason) = self.pinned_misfit(&with_volumes, &cluster)
            {
                return Some(Misfit::Volumes(reject(reason)));
            }
        }
        self.misfit_of(wanted, &with_volumes, &cluster, &may_list)
            .map(reject)
            .map(Misfit::Additions)
    }

    /// Checks the agents that instances cannot leave. Constraints do not move an instance that has volumes.
    fn pinned_misfit(&self, shape: &TaskShape, cluster: &ClusterSnapshot) -> Option<String> {
        let is_pinned = |spec: &ServiceSpec| spec.per_agent || spec.is_stateful() || spec.references().members;
        if !is_pinned(&self.spec) || !self.current.as_ref().is_some_and(is_pinned) {
            return None;
        }
        let violated = first_violated(&self.spec.constraints);
        let staying = self
            .occupied
            .iter()
            .filter(|agent| !self.spec.per_agent || violated(agent).is_none());
        let mut staying: Vec<&str> = staying.map(|agent| agent.agent_id.as_str()).collect();
        if !self.spec.per_agent {
            staying.truncate(self.spec.instances as usize);
        }
        cluster.agents.iter().find_map(|agent| {
            let count = staying.iter().filter(|id| **id == agent_id(agent)).count();
            let mut alone = ClusterSnapshot::default();
            alone.agents.push((count > 0).then(|| agent.clone())?);
            let reason = alone.explain(&self.tasks(count, shape).rule(|agent| self.settings_obstacle(agent)));
            (reason.cause != WaitCause::Offer).then(|| {
                format!(
                    "an instance must stay on {}, and there {reason}",
                    agent.agent_info.hostname
                )
            })
        })
    }

    /// Checks that `count` instances fit the quotas, the agents and the constraints.
    fn misfit_of(
        &self,
        count: usize,
        shape: &TaskShape,
        cluster: &ClusterSnapshot,
        may_list: &impl Fn(&str) -> bool,
    ) -> Option<String> {
        let count = (count > 0).then_some(count.min(SIMULATED_MAX))?;
        let explain = |count, placed: &[AgentMetadata]| {
            let checks: Vec<_> = self
                .spec
                .constraints
                .iter()
                .map(|rule| ConstraintCheck::new(rule, placed))
                .collect();
            let tasks = self
                .tasks(count, shape)
                .hide_quota(|role| !may_list(role))
                .rule(|agent| {
                    let metadata = AgentMetadata::from_agent_info(&agent.agent_info);
                    let violated = checks.iter().find_map(|check| check.violation(&metadata));
                    let violated = violated.map(|(singular, plural)| Obstacle::Rule { singular, plural });
                    violated.or_else(|| self.settings_obstacle(agent))
                });
            never_fits(cluster, &tasks)
        };
        if let Some(reason) = explain(count, &[]) {
            return Some(reason);
        }

        // A constraint such as UNIQUE excludes an agent only once other instances are placed.
        self.spec.constraints.first()?;
        let offers: Vec<Offer> = cluster
            .agents
            .iter()
            .filter_map(|agent| free_offer(agent, &self.role))
            .collect();
        let placed = PlacementRound::new(&offers).decide(&self.spec, shape, (0..).take(count), [], |_, _| false);
        let placed: Vec<AgentMetadata> = placed.into_iter().map(|placement| placement.agent).collect();
        let reason = explain(1, &placed).filter(|_| placed.len() < count)?;
        Some(format!("after {} of {count} instances, {reason}", placed.len()))
    }

    fn tasks<'a>(&'a self, count: usize, shape: &'a TaskShape) -> WaitingTasks<'a> {
        let mut together = RequestOptions::default();
        together.gang = true;
        WaitingTasks::new(&self.role, shape)
            .noun("instance")
            .request(count as u32, &together)
    }

    fn settings_obstacle(&self, agent: &Agent) -> Option<Obstacle> {
        settings_obstacle(&self.spec, Some(&self.role), &agent.agent_info.attributes)
    }
}

/// The resources of an instance, including its sidecars.
pub(crate) fn shape(spec: &ServiceSpec) -> TaskShape {
    let scalars = spec.scalars().into_iter();
    let mut shape = scalars.fold(TaskShape::default(), |shape, (name, amount)| shape.scalar(name, amount));
    for port in &spec.ports {
        shape = match port.port {
            0 => shape.any_ports(1),
            number => shape.fixed_port(number),
        };
    }
    shape
}

/// Returns true if an instance of the `new` specification can run wherever one of the `old` does.
pub(crate) fn fits_in_place(new: &ServiceSpec, old: &ServiceSpec) -> bool {
    growth(new, old).scalars.is_empty()
        && fixed_ports(new).eq(fixed_ports(old))
        && new.constraints == old.constraints
        && new.network == old.network
        && !needs_more_privileges(new, old)
        && new.role == old.role
        && new
            .persistent_volumes()
            .all(|(volume, _)| old.volume_size(&volume.path).is_some())
}

/// Returns true if an agent that allows the `old` capabilities and rlimits may not allow the `new` ones.
pub(crate) fn needs_more_privileges(new: &ServiceSpec, old: &ServiceSpec) -> bool {
    new.containers().any(|new| old.containers().all(|old| !old.covers(new)))
}

/// Returns the amounts by which an instance of the `new` specification exceeds one of the `old`.
pub(crate) fn growth(new: &ServiceSpec, old: &ServiceSpec) -> TaskShape {
    excess(new, &shape(old).scalars)
}

/// Returns the amounts by which an instance exceeds the `available` ones.
pub(crate) fn excess(spec: &ServiceSpec, available: &BTreeMap<String, f64>) -> TaskShape {
    let mut scalars = shape(spec).scalars;
    scalars.retain(|name, amount| {
        // Amounts are counted in thousandths, and a request rounds up.
        *amount = (1000.0 * (*amount - available.get(name).unwrap_or(&0.0))).round() / 1000.0;
        *amount > 0.0
    });
    TaskShape {
        scalars,
        ..TaskShape::default()
    }
}

fn volumes_mib(spec: &ServiceSpec) -> f64 {
    spec.persistent_volumes().map(|(_, size)| size).sum()
}

fn agent_id(agent: &Agent) -> &str {
    agent.agent_info.id.as_ref().map_or("", |id| &id.value)
}

/// Frees the tasks, the volumes and the reservations of instances. An operator's reservations stay.
fn make_idle(agent: &mut Agent) {
    *agent = Agent {
        agent_info: std::mem::take(&mut agent.agent_info),
        total_resources: std::mem::take(&mut agent.total_resources),
        active: true,
        ..Agent::default()
    };
    for resource in &mut agent.total_resources {
        if operations::volume_id(resource).is_some() {
            resource.disk = None;
            resource.shared = None;
            resource.reservations.pop();
        } else if is_dedicated(resource) {
            resource.reservations.pop();
        }
    }
}
