//! Explanations of why instances are pending or not ready. An instance is `Missing` while it has no task, and `silent`
//! while its agent is unresponsive.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_proto::Rejection;
use proffer_proto::lifecycle::INSTANCE_LABEL;
use proffer_proto::v1::Resource;
use proffer_proto::v1::master::response::get_agents::Agent;
use proffer_sdk::RequestOptions;
use proffer_sdk::offers::Matcher;
use proffer_sdk::unschedulable::Obstacle;
use proffer_sdk::wait_reason::{WaitCause, WaitingTasks, free_offer};
use proffer_task_spec::constraints::first_violated;

use super::{Cluster, Scope, agent_id_of, agent_metadata, by_id, impact, occupied_agent, occupied_agents, per_agent};
use crate::catalogue::{Catalogue, Instance, ServiceStatus, State, VolumeLocation};
use crate::claims::fixed_ports;
use crate::placement::{
    AgentMetadata, ConstraintCheck, InstancePlacement, reservation, settings_obstacle, volume_affinity,
};
use crate::plan::Millis;
use crate::plan::rollout::UpdateBounds;
use crate::scheduler::{DRAIN_LEAD, shape};
use crate::spec::{Constraint, ServiceSpec, Strategy};

/// Returns the reason for each instance that is not ready, by index.
pub fn pending_reasons<'a>(
    status: &ServiceStatus,
    catalogue: &Catalogue,
    cluster: &Cluster,
    scope: impl Into<Scope<'a>>,
    now: Millis,
) -> BTreeMap<u32, String> {
    let scope = scope.into();
    let mut placement_reason = None;
    let has_volumes = false;
    let mut reasons = BTreeMap::new();
    for instance in status
        .instances
        .iter()
        .filter(|instance| !instance.ready || instance.silent)
    {
        let text = match instance.state {
            State::Ending => continue,
            _ if instance.held.is_some() => continue,
            _ if instance.silent => unresponsive_reason(instance),
            State::Missing if status.blocked_reason.is_some() => status.blocked_reason.clone().unwrap_or_default(),
            State::Missing if instance.pending_reason.is_some() => instance.pending_reason.clone().unwrap_or_default(),
            State::Missing if instance.due_ms.is_some_and(|due| due > now) => backoff_reason(instance, now),
            State::Missing => match &instance.volumes {
                Some(volumes) => pinned_reason(&status.spec, volumes, catalogue, cluster, scope),
                None => match &instance.assignment {
                    Some(assignment) => per_agent::explain(&status.spec, assignment, catalogue, cluster, scope),
                    None => placement_reason
                        .get_or_insert_with(|| {
                            explain_placement(&status.spec, catalogue, cluster, scope, has_volumes, &[])
                                + &in_place_remedy(status, cluster).unwrap_or_default()
                        })
                        .clone(),
                },
            },
            State::Starting => {
                let progress = instance.progress.as_ref();
                let progress = progress.map_or_else(String::new, |reasons| format!(" ({reasons})"));
                let failed = failure_suffix(instance);
                format!("it is starting on {}{progress}{failed}", instance.host)
            }
            State::Running => {
                let error = instance.check_error.as_ref().map(|error| format!(" ({error})"));
                let (error, failed) = (error.unwrap_or_default(), failure_suffix(instance));
                format!("it is running, but its checks have not passed{error}{failed}")
            }
            State::Unreachable => format!("its agent {} is unreachable", instance.host),
        };
        reasons.insert(instance.index, text);
    }
    reasons
}

/// Names the setting with which an update needs no spare room, as a suffix for a message. There is none if the new
/// version could not run where the old one does, or if an old instance's agent is not offered, as during a drain.
fn in_place_remedy(status: &ServiceStatus, cluster: &Cluster) -> Option<String> {
    let spec = &status.spec;
    let needed = shape(spec).scalars;
    let could_run_on = |agent: &&Agent| {
        let total = impact::scalar_totals(&agent.total_resources);
        needed
            .iter()
            .all(|(name, amount)| total.get(name.as_str()).is_some_and(|total| total >= amount))
            && first_violated(&spec.constraints)(&agent_metadata(agent)).is_none()
    };
    let agents = by_id(&cluster.snapshot.agents);
    let old = status
        .instances
        .iter()
        .filter(|instance| instance.version != Some(status.instance_version));
    let old_agents: Vec<&Agent> = old
        .filter_map(|instance| agents.get(instance.agent_id.as_deref()?).copied())
        .collect();
    if !old_agents.iter().all(|agent| agent.active) || !old_agents.iter().any(could_run_on) {
        return None;
    }

    let remaining = spec.instances.checked_sub(spec.canary_instances().unwrap_or(1))?;
    let strategy = match spec.update.strategy {
        Strategy::BlueGreen => " --set update.strategy=rolling --set update.retire_after_seconds=null",
        Strategy::Rolling if UpdateBounds::of(spec).min_available > remaining => "",
        Strategy::Rolling => return None,
    };
    let fraction = (100.0 * f64::from(remaining) / f64::from(spec.instances)).floor() / 100.0;
    Some(format!(
        "; the old instances keep running. To replace them in place, run \
         `proffer service update {}{strategy} --set update.minimum_healthy={fraction}`",
        spec.id
    ))
}

/// Returns true if [`pending_reasons`] needs a cluster snapshot from the masters, because an instance is waiting to be
/// placed.
pub fn needs_masters(status: &ServiceStatus, now: Millis) -> bool {
    let mut missing = status
        .instances
        .iter()
        .filter(|instance| instance.state == State::Missing);
    missing.any(|instance| instance.due_ms.is_none_or(|due| due <= now))
}

/// Explains why an instance cannot start on the agent that has its volumes and its reservation.
fn pinned_reason(
    spec: &ServiceSpec,
    volumes: &VolumeLocation,
    catalogue: &Catalogue,
    cluster: &Cluster,
    scope: Scope<'_>,
) -> String {
    let agents = cluster.snapshot.agents.iter();
    let mut agents: Vec<Agent> = agents
        .filter(|agent| agent_id_of(agent) == volumes.agent_id)
        .cloned()
        .collect();
    // For the instance itself, its reservation is free capacity.
    let (name, mut reserved) = (format!("{}.{}", spec.id, volumes.index), Vec::new());
    for resource in agents.iter_mut().flat_map(|agent| &mut agent.total_resources) {
        if reservation::label_of(resource, INSTANCE_LABEL) == Some(&name) {
            resource.reservations.pop();
            reserved.push(resource.clone());
        }
    }
    let reserved = impact::scalar_totals(&reserved);
    let is_reserved = |(name, amount): (&String, &f64)| reserved.get(name.as_str()).is_some_and(|has| has >= amount);
    let mut cluster = cluster.pinned_to(agents);
    if shape(spec).scalars.iter().all(is_reserved) {
        cluster.snapshot.quota = Default::default();
    }
    let mut spec = spec.clone();
    for port in spec.ports.iter_mut().filter(|port| port.port == 0) {
        let kept = volumes.ports.iter().find(|kept| kept.name == port.name);
        port.port = kept.map_or(0, |kept| kept.port);
    }
    let reason = explain_placement(&spec, catalogue, &cluster, scope, true, &[]);
    match volumes.volumes.is_empty() {
        true => format!("it is placed on {}: {reason}", volumes.host),
        false => format!("its volumes are on {}: {reason}", volumes.host),
    }
}

/// Checks that an instance and new volumes fit on an agent, and that the service's constraints allow it there.
pub fn check_move(
    status: &ServiceStatus,
    index: u32,
    agent_id: &str,
    catalogue: &Catalogue,
    cluster: &Cluster,
) -> Result<AgentMetadata, Rejection> {
    let reject = |problem: &str| {
        Rejection::new(
            "to",
            format!("is an agent that {problem}"),
            "an active agent where the instance can run",
        )
    };
    let agents = by_id(&cluster.snapshot.agents);
    let find = |id: &str| agents.get(id).copied();
    let agent = find(agent_id).ok_or_else(|| reject("is not registered"))?;
    let (spec, metadata) = (&status.spec, agent_metadata(agent));
    let (own, others): (Vec<_>, Vec<_>) = status.instances.iter().partition(|instance| instance.index == index);
    let move_target = |instance: &Instance| Some(instance.moving.as_ref()?.to.agent_id.clone());
    // A repeated request needs no capacity.
    if own
        .iter()
        .any(|own| move_target(own).as_deref().or(occupied_agent(own)) == Some(agent_id))
    {
        return Ok(metadata);
    }
    let others = others
        .into_iter()
        .filter_map(|other| find(move_target(other).as_deref().or(occupied_agent(other))?));
    let others: Vec<AgentMetadata> = others.map(agent_metadata).collect();
    let mut checks = spec.constraints.iter().map(|rule| ConstraintCheck::new(rule, &others));
    if let Some((problem, _)) = checks.find_map(|check| check.violation(&metadata)) {
        return Err(reject(&problem));
    }
    match settings_obstacle(spec, Some(&status.role), &agent.agent_info.attributes) {
        Some(Obstacle::MissingNetwork(network)) => return Err(reject(&format!("has no network `{network}`"))),
        Some(Obstacle::Rule { singular, .. }) => return Err(reject(&singular)),
        _ => {}
    }
    let offer = free_offer(agent, &status.role).ok_or_else(|| reject("is not active"))?;
    let shape = volume_affinity::shape_with(&shape(spec), spec.persistent_volumes().map(|(_, size)| size).sum());
    if Matcher::new([&offer]).place(&shape).is_none() {
        let target = Cluster::from(vec![agent.clone()]);
        let tasks = WaitingTasks::new(&status.role, &shape).port_user(|agent, port| port_owner(catalogue, agent, port));
        return Err(reject(&format!("has no room ({})", target.snapshot.explain(&tasks))));
    }
    Ok(metadata)
}

fn unresponsive_reason(instance: &Instance) -> String {
    let suffix = match instance.ready {
        true => "; it stays in discovery because no other instance is ready",
        false => "",
    };
    format!("its agent {} is unresponsive{suffix}", instance.host)
}

fn backoff_reason(instance: &Instance, now: Millis) -> String {
    let seconds = instance.due_ms.unwrap_or(now).saturating_sub(now).div_ceil(1_000);
    format!("it restarts in {seconds} s{}", failure_suffix(instance))
}

/// Describes an instance's consecutive failures, as a suffix for a message.
fn failure_suffix(instance: &Instance) -> String {
    let cause = instance
        .last_exit
        .as_deref()
        .map(|end| format!(" with {end}"))
        .unwrap_or_default();
    match instance.failures {
        0 => String::new(),
        1 => format!("; it failed{cause}"),
        failures => format!("; it failed {failures} times in a row, most recently{cause}"),
    }
}

/// Explains why an instance cannot be placed after the `planned` ones of its service, or that it can.
pub(super) fn explain_placement<'a>(
    spec: &ServiceSpec,
    catalogue: &Catalogue,
    cluster: &Cluster,
    scope: impl Into<Scope<'a>>,
    has_volumes: bool,
    planned: &[InstancePlacement],
) -> String {
    let (scope, cluster) = (scope.into(), cluster.after(planned));
    let mut placed = occupied_agents(spec, catalogue, &cluster.snapshot.agents);
    placed.extend(planned.iter().map(|placement| placement.agent.clone()));
    let volumes = spec.volumes.iter().filter_map(|volume| volume.persistent_mib());
    let volumes_mib = if has_volumes { 0.0 } else { volumes.sum() };
    let shape = volume_affinity::shape_with(&shape(spec), volumes_mib);
    // Constraints do not move an instance that has volumes.
    let constraints: &[Constraint] = if has_volumes { &[] } else { &spec.constraints };
    let checks: Vec<ConstraintCheck<'_>> = constraints
        .iter()
        .map(|rule| ConstraintCheck::new(rule, &placed))
        .collect();
    let rule = |agent: &Agent| {
        let metadata = agent_metadata(agent);
        let violated = checks.iter().find_map(|check| check.violation(&metadata));
        let violated = violated.or_else(|| kept_port(spec, catalogue, agent, scope.role));
        let violated = violated.map(|(singular, plural)| Obstacle::Rule { singular, plural });
        violated.or_else(|| settings_obstacle(spec, Some(scope.role), &agent.agent_info.attributes))
    };
    let mut options = RequestOptions::default();
    options.time_limit = Some(Duration::from_millis(DRAIN_LEAD));
    let tasks = WaitingTasks::new(scope.role, &shape)
        .request(1, &options)
        .noun("instance")
        .rule(rule)
        .port_user(|agent, port| port_owner(catalogue, agent, port))
        .hide_quota(|role| scope.hides(role));
    let reason = cluster.snapshot.explain(&tasks);
    let is_offered = |port: &u16| {
        let mut ranges = cluster
            .snapshot
            .agents
            .iter()
            .flat_map(|agent| impact::ports(&agent.total_resources));
        *port == 0 || ranges.any(|range| range.contains(port))
    };
    match spec.ports.iter().map(|port| port.port).find(|port| !is_offered(port)) {
        Some(port) if reason.cause == WaitCause::Agents && !cluster.snapshot.agents.is_empty() => {
            let obstacle = match cluster.snapshot.agents.len() {
                1 => reason.to_string(),
                _ => format!(
                    "no agent offers port {port} (the first offers {})",
                    port_ranges(&cluster.snapshot.agents[0])
                ),
            };
            format!("{obstacle}; add the port to `ports` in an agent's `--resources`, or choose another")
        }
        // The snapshot has only the agent to which the instance is bound.
        _ if reason.exceeds_every_agent && (has_volumes || spec.per_agent) => {
            format!("{reason}; that agent is too small for the instance")
        }
        _ => reason.describe(),
    }
}

/// If a fixed port is free on the agent but stays with another role, describes that in singular and plural.
fn kept_port(spec: &ServiceSpec, catalogue: &Catalogue, agent: &Agent, role: &str) -> Option<(String, String)> {
    let is_kept = |port: &u16| {
        let unreserved = agent
            .total_resources
            .iter()
            .filter(|resource| resource.reservations.is_empty());
        let mut ranges = unreserved.flat_map(|resource| impact::ports(std::slice::from_ref(resource)));
        ranges.any(|range| range.contains(port))
            && !impact::ports(&agent.allocated_resources).any(|range| range.contains(port))
            && catalogue
                .claims
                .ledger
                .foreign_ports(role, Some(agent_id_of(agent)))
                .contains(port)
    };
    let port = fixed_ports(spec).find(is_kept)?;
    let rest = format!(
        "port {port} for another role, until that role or the administrator runs `proffer service claims release port {port}`"
    );
    Some((format!("keeps {rest}"), format!("keep {rest}")))
}

/// All ports of an agent, as in `31000-31999`.
fn port_ranges(agent: &Agent) -> String {
    let ranges = impact::ports(&agent.total_resources).map(|range| format!("{}-{}", range.start(), range.end()));
    let ranges: Vec<String> = ranges.collect();
    if ranges.is_empty() {
        "none".to_owned()
    } else {
        ranges.join(", ")
    }
}

/// The instance that uses a port on an agent, or else the one that has reserved it.
fn port_owner(catalogue: &Catalogue, agent: &Agent, port: u16) -> Option<String> {
    let instances = catalogue
        .services
        .iter()
        .flat_map(|(id, service)| service.instances.iter().map(move |instance| (id, instance)));
    let mut on_agent = instances.filter(|(_, instance)| instance.agent_id.as_deref() == Some(agent_id_of(agent)));
    let user = on_agent.find(|(_, instance)| instance.ports.iter().any(|assigned| assigned.port == port));
    user.map(|(id, instance)| format!("{id}.{}", instance.index))
        .or_else(|| {
            let has_port = |resource: &&Resource| {
                impact::ports(std::slice::from_ref(*resource)).any(|range| range.contains(&port))
            };
            let resource = agent.total_resources.iter().find(has_port)?;
            let instance = reservation::label_of(resource, INSTANCE_LABEL)?;
            // The catalogue has only the services that the caller may list.
            let (service, _) = instance.split_once('.')?;
            catalogue.services.contains_key(service).then(|| instance.to_owned())
        })
}

#[cfg(test)]
mod tests {
    use proffer_proto::v1::{AgentInfo, Attribute, MachineId, maintenance, value};
    use proffer_sdk::testing;

    use super::*;
    use crate::discovery::directory::tests::web;
    use crate::spec::{Operator, PortSpec};

    /// An agent with 1 GiB of memory and the ports 31000 to 31009.
    fn agent(id: &str, cpus: f64, rack: &str) -> Agent {
        Agent {
            agent_info: AgentInfo {
                id: Some(id.into()),
                hostname: format!("{id}.test"),
                attributes: vec![Attribute {
                    name: "rack".to_owned(),
                    text: Some(value::Text { value: rack.to_owned() }),
                    ..Attribute::default()
                }],
                ..AgentInfo::default()
            },
            active: true,
            total_resources: testing::offer("o", id, cpus, 1024.0, 31_000..=31_009).resources,
            ..Agent::default()
        }
    }

    fn cluster() -> Cluster {
        let mut away = agent("a4", 9.0, "r1");
        away.active = false;
        let agents = vec![
            agent("a0", 4.0, "r1"),
            agent("a1", 3.0, "r1"),
            agent("a2", 4.0, "r2"),
            agent("a3", 2.0, "r3"),
            away,
        ];
        Cluster::from(agents)
    }

    #[test]
    fn agents_are_counted_by_obstacle() {
        let rule = |attribute: &str, operator| vec![Constraint::new(attribute, operator)];
        let spec = || ServiceSpec::command("other", "x");
        for (spec, expected) in [
            (
                ServiceSpec {
                    cpus: 6.0,
                    constraints: rule("rack", Operator::Unlike("r3".to_owned())),
                    ..spec()
                },
                "5 agents: 3 have less than 6 cpus free (largest 4), 1 does not match `rack` UNLIKE r3, 1 is disconnected",
            ),
            (
                ServiceSpec {
                    constraints: rule("rack", Operator::Cluster(Some("r9".to_owned()))),
                    ..spec()
                },
                "5 agents: 5 do not match `rack` = r9",
            ),
            (
                ServiceSpec {
                    constraints: rule("disk", Operator::Like("ssd".to_owned())),
                    ..spec()
                },
                "5 agents: 5 have no `disk`",
            ),
            (
                ServiceSpec {
                    ports: vec![PortSpec {
                        port: 80,
                        ..PortSpec::any("http")
                    }],
                    ..spec()
                },
                "no agent offers port 80 (the first offers 31000-31009); add the port to `ports` in an agent's `--resources`, or choose another",
            ),
            (
                ServiceSpec { mem: 2048.0, ..spec() },
                "5 agents: 4 have less than 2048 MiB of memory free (largest 1024), 1 is disconnected; no agent is that large",
            ),
            (
                spec(),
                "5 agents: 1 is disconnected, 4 have enough capacity and will be offered",
            ),
        ] {
            assert_eq!(
                explain_placement(&spec, &Catalogue::default(), &cluster(), "*", false, &[]),
                expected
            );
        }
        assert_eq!(
            explain_placement(&spec(), &Catalogue::default(), &Cluster::default(), "*", false, &[]),
            "there is no agent"
        );
    }

    #[test]
    fn the_quota_of_a_role_above_has_figures_only_for_callers_who_list_it() {
        let mut cluster = cluster();
        cluster
            .snapshot
            .quota
            .configs
            .push(proffer_proto::v1::quota::QuotaConfig {
                role: "eng".to_owned(),
                limits: [("mem".to_owned(), value::Scalar { value: 7.0 })].into(),
                ..Default::default()
            });
        for (listed, quotas, expected) in [("eng", 1, "has 7 mem"), ("eng/web", 0, "has too little mem left")] {
            let (spec, catalogue) = (ServiceSpec::command("web", "x"), Catalogue::default());
            let scope = Scope::new("eng/web", |role| role == listed);
            assert!(explain_placement(&spec, &catalogue, &cluster, scope, false, &[]).contains(expected));
            let preview = crate::preview::preview(None, &spec, &catalogue, &cluster, scope);
            assert_eq!(preview.quota.len(), quotas);
        }
    }

    #[test]
    fn instances_go_only_to_agents_with_their_network() {
        let mut cluster = cluster();
        cluster.snapshot.agents.truncate(3);
        for (agent, networks) in cluster.snapshot.agents.iter_mut().zip(["default", "office", "default"]) {
            agent.agent_info.attributes.push(Attribute {
                name: "networks".to_owned(),
                set: Some(value::Set {
                    item: vec![networks.to_owned()],
                }),
                ..Attribute::default()
            });
        }
        let preview = |fields: &str| {
            let spec = ServiceSpec::from_yaml(&format!("{{id: a, command: x, instances: 3, {fields}}}")).unwrap();
            crate::preview::preview(None, &spec, &Catalogue::default(), &cluster, "*")
        };
        let mapped = "ports: [{name: http}], port_mappings: [{port: http, container_port: 80}]";
        for (fields, expected) in [
            ("network: office", ["a1", "a1", "a1"]),
            ("network: host", ["a0", "a2", "a1"]),
            (mapped, ["a0", "a2", "a0"]),
        ] {
            let agents: Vec<String> = preview(fields).starts.into_iter().map(|start| start.agent_id).collect();
            assert_eq!(agents, expected, "{fields}");
        }
        let obstacles = preview("network: lab").unplaceable_reason;
        assert_eq!(obstacles.as_deref(), Some("3 agents: 3 have no network `lab`"));
    }

    #[test]
    fn a_reservation_is_capacity_only_for_its_own_instance() {
        let mut cluster = cluster();
        cluster.snapshot.agents.truncate(1);
        for resource in &mut cluster.snapshot.agents[0].total_resources {
            *resource = reservation::labelled(resource.clone(), "db", &[(INSTANCE_LABEL, "db.0")]);
            resource.allocation_info = None;
        }
        let spec = ServiceSpec::from_yaml("{id: db, command: x, volumes: [{persistent: {size: 8}, path: d}]}").unwrap();
        let reason = |index| {
            let volumes = VolumeLocation {
                index,
                agent_id: "a0".to_owned(),
                host: "a0.test".to_owned(),
                volumes: vec!["v".to_owned()],
                ports: Vec::new(),
            };
            pinned_reason(&spec, &volumes, &Catalogue::default(), &cluster, "db".into())
        };
        assert!(reason(0).ends_with("will be offered"), "{}", reason(0));
        assert!(reason(1).contains("less than 0.1 cpus free"), "{}", reason(1));
    }

    #[test]
    fn constraints_count_members_that_are_placed_but_not_started() {
        let mut catalogue = web(&[false, false]);
        let service = catalogue.services.get_mut("web").unwrap();
        service.spec.constraints = vec![Constraint::new("hostname", Operator::Unique)];
        for instance in &mut service.instances {
            (instance.state, instance.agent_id, instance.ports) = (State::Missing, None, Vec::new());
        }
        service.instances[0].volumes = Some(VolumeLocation {
            index: 0,
            agent_id: "a0".to_owned(),
            host: "a0.test".to_owned(),
            volumes: Vec::new(),
            ports: Vec::new(),
        });
        let mut cluster = cluster();
        cluster.snapshot.agents.truncate(1);
        let reasons = pending_reasons(&catalogue.services["web"], &catalogue, &cluster, "*", 5_000);
        assert!(reasons[&0].ends_with("will be offered"), "{reasons:?}");
        assert!(reasons[&1].ends_with("UNIQUE allows"), "{reasons:?}");
    }

    #[test]
    fn an_agent_with_imminent_maintenance_is_not_promised() {
        let mut cluster = Cluster::from(vec![agent("a0", 4.0, "r1")]);
        for (minutes, expected) in [(5, "is scheduled for maintenance"), (50, "will be offered")] {
            let mut window = maintenance::Window::default();
            window.unavailability.start.nanoseconds = minutes * 60_000_000_000;
            window.machine_ids.push(MachineId {
                hostname: Some("a0.test".to_owned()),
                ip: None,
            });
            cluster.snapshot.maintenance.windows = vec![window];
            let spec = ServiceSpec::command("web", "x");
            let reason = explain_placement(&spec, &Catalogue::default(), &cluster, "*", false, &[]);
            assert!(reason.ends_with(expected), "{reason}");
        }
    }

    #[test]
    fn an_update_in_place_is_not_suggested_while_an_old_instance_is_drained() {
        let mut status = web(&[true, true]).services["web"].clone();
        (status.spec.instances, status.instance_version) = (2, 2);
        let mut cluster = cluster();
        let remedy = in_place_remedy(&status, &cluster).unwrap();
        assert!(remedy.contains("update.minimum_healthy=0.5"), "{remedy}");
        cluster.snapshot.agents[1].active = false;
        assert_eq!(in_place_remedy(&status, &cluster), None);
    }

    #[test]
    fn a_port_conflict_in_an_update_names_the_holder() {
        let mut catalogue = web(&[true, false]);
        let service = catalogue.services.get_mut("web").unwrap();
        service.spec.ports[0].port = 31_000;
        let missing = &mut service.instances[1];
        (missing.state, missing.agent_id, missing.ports) = (State::Missing, None, Vec::new());
        let mut cluster = cluster();
        cluster.snapshot.agents.truncate(1);
        let mut taken = testing::offer("o", "a0", 0.5, 64.0, 31_000..=31_000).resources;
        std::mem::swap(&mut cluster.snapshot.agents[0].allocated_resources, &mut taken);
        let pending_reasons =
            |catalogue: &Catalogue| pending_reasons(&catalogue.services["web"], catalogue, &cluster, "*", 5_000);
        assert_eq!(
            pending_reasons(&catalogue)[&1],
            "the only agent has port 31000 in use by web.0"
        );
        let instance = &mut catalogue.services.get_mut("web").unwrap().instances[1];
        (instance.due_ms, instance.failures, instance.last_exit) = (Some(7_500), 3, Some("TASK_FAILED".to_owned()));
        assert_eq!(
            pending_reasons(&catalogue)[&1],
            "it restarts in 3 s; it failed 3 times in a row, most recently with TASK_FAILED"
        );
    }
}
