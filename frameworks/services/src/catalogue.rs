//! What runs where, for those who want to find it.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::plan::homes::Home;
use crate::plan::min_ready::MinReady;
use crate::plan::silence::Outage;
use crate::plan::{InstanceId, Launch, Millis, Observed, Phase, Plan, PortAssignment, RolloutState, Service, Slot};
use crate::proxy_labels::Claimed;
use crate::spec::ServiceSpec;
use crate::versions::Versions;

/// All services with their instances. A new one is published whenever something changed.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Catalogue {
    /// The id of the framework, once it was registered; part of the paths of sandboxes.
    pub framework_id: Option<String>,
    /// Whether the scheduler is subscribed at a master now.
    pub connected: bool,
    /// Instances that an earlier scheduler launched and of which nothing was heard yet.
    pub unheard: u32,
    /// That most agents with instances are silent: then their endpoints are kept, and replacements wait.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outage: Option<Outage>,
    /// The services by id.
    pub services: BTreeMap<String, ServiceStatus>,
    /// What was counted.
    pub counts: Counts,
}

/// What a scheduler did since it started, and how often instances were replaced.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Counts {
    /// Tasks launched.
    pub launched: u64,
    /// Instances replaced because they ended, were lost or became unreachable, of services that are there now; also before the scheduler
    /// started.
    pub restarts: u64,
    /// The latest times from the placement of a task to the news that it runs, in microseconds, oldest first.
    pub launch_us: Vec<u64>,
}

/// One service.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct ServiceStatus {
    /// What is wanted.
    pub spec: ServiceSpec,
    /// Its role, also where the specification names none.
    pub role: String,
    /// Why no instance can start, if the scheduler's credential lacks the role.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub blocked: Option<String>,
    /// The version of what is wanted.
    pub version: u64,
    /// The version that instances are to have.
    pub instance_version: u64,
    /// Grows from one service to the next that is made.
    pub created: u64,
    /// When it claimed the host names and listeners that it did not have at its creation. The earlier claim wins at a proxy.
    #[serde(skip_serializing_if = "Claimed::is_empty")]
    pub claimed: Claimed,
    /// Where the update to that version stands.
    pub update: Update,
    /// Whether it is to end.
    pub removed: bool,
    /// How many instances run.
    pub running: u32,
    /// How many instances take requests, without those on silent agents.
    pub ready: u32,
    /// Instances replaced because they ended, were lost or became unreachable, since the service was made.
    pub restarts: u64,
    /// The instances by index.
    pub instances: Vec<Instance>,
    /// That most agents with instances are silent, where some of this service are there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outage: Option<Outage>,
    /// The persistent volumes of indices that have no instance now.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub kept_volumes: Vec<KeptVolumes>,
}

/// Where the persistent volumes of an index lie.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct KeptVolumes {
    /// The index.
    pub index: u32,
    /// The agent.
    pub agent_id: String,
    /// Its host.
    pub host: String,
    /// Their ids.
    pub volumes: Vec<String>,
}

/// Where an update stands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Update {
    /// What it is doing.
    pub state: UpdateState,
    /// How many instances have an older version.
    pub outdated: u32,
    /// How long the version has to stay ready, while it has not passed that observation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min_ready_ms: Option<Millis>,
    /// When the observation ends, if an instance is ready and stays so; in milliseconds since the epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_until_ms: Option<Millis>,
    /// Why it made no progress.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Why it goes, or went, back to an older version by itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reverts: Option<String>,
}

/// What an update is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum UpdateState {
    /// Instances are being replaced, or started.
    Rolling,
    /// All instances have the version and were ready.
    Done,
    /// It made no progress and waits for somebody.
    Paused,
}

/// One instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Instance {
    /// Its index within the service.
    pub index: u32,
    /// What it is doing.
    pub state: State,
    /// Its task.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub task_id: Option<String>,
    /// The agent of its task.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub agent_id: Option<String>,
    /// The host of its agent; empty where that is not known.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub host: String,
    /// Its own addresses, where no host port leads to it: its ports are reached there.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<IpAddr>,
    /// Whether it takes requests: it runs, and its checks, where it has any, say so. One on a silent agent does where there is no better
    /// one.
    pub ready: bool,
    /// Whether nothing is heard of its agent, and nothing answers there.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub silent: bool,
    /// Its ports.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<PortAssignment>,
    /// The version of its specification.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// Since when it runs, in milliseconds since the epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub running_since_ms: Option<Millis>,
    /// Failures in a row.
    pub failures: u32,
    /// Whether it failed so often in a row that it will hardly do by itself.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub crash_looping: bool,
    /// How often it ended by itself after a stable run in the last ten minutes, up to 100.
    pub recent_restarts: u32,
    /// When its back-off ends, in milliseconds since the epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub due_ms: Option<Millis>,
    /// What was said about the end of its last task.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_end: Option<String>,
    /// When that was, in milliseconds since the epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_end_ms: Option<Millis>,
    /// What its last failed check printed. It needs the permission `read`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check_output: Option<String>,
    /// What is said of its start, such as how much of its image has come.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<String>,
    /// The digest of the image that it runs from.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// What it waits for, where it is not ready; told of one service at a time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<String>,
    /// What runs beside it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sidecars: Vec<SidecarStatus>,
    /// Where its persistent volumes lie, to which it always comes back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volumes: Option<KeptVolumes>,
}

/// A task beside that of an instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SidecarStatus {
    /// The name of the sidecar.
    pub name: String,
    /// Its task.
    pub task_id: String,
    /// What it is doing; `missing` when it has ended.
    pub state: State,
}

/// What an instance is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// It has no task: it waits for its back-off or for an offer.
    Missing,
    /// Its task is on its way.
    Starting,
    /// It runs.
    Running,
    /// Its agent is away.
    Unreachable,
    /// It is being ended.
    Ending,
}

/// Where one port of an instance that takes requests is reached.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Endpoint {
    /// The id of the service.
    pub service: String,
    /// The index of the instance.
    pub index: u32,
    /// The name of the port.
    pub name: String,
    /// The host of the agent, or the instance's own address where no host port leads to it.
    pub host: String,
    /// The port.
    pub port: u16,
    /// The task.
    pub task_id: String,
    /// Its agent.
    pub agent_id: Option<String>,
}

impl Catalogue {
    pub(crate) fn of(
        plan: &Plan,
        versions: &BTreeMap<String, Versions>,
        default_role: &str,
        framework_id: Option<String>,
        connected: bool,
        counts: &Counts,
    ) -> Self {
        let services = plan.services().iter().map(|(id, service)| {
            let instances: Vec<_> = service
                .slots
                .iter()
                .map(|(index, slot)| {
                    let id = InstanceId {
                        service: id.clone(),
                        index: *index,
                    };
                    instance(&id, service, slot, plan.homes().of(&id))
                })
                .collect();
            let kept = plan
                .homes()
                .of_service(id)
                .filter(|home| !service.slots.contains_key(&home.instance.index));
            let running = instances
                .iter()
                .filter(|instance| instance.state == State::Running)
                .count();
            let silent = instances.iter().any(|instance| instance.silent);
            let status = ServiceStatus {
                outage: plan.outage().filter(|_| silent).cloned(),
                spec: service.spec.clone(),
                role: service.spec.role_or(default_role).to_owned(),
                blocked: None,
                version: service.version,
                instance_version: service.instance_version,
                // One that is to end has nothing to say any more.
                created: versions.get(id).map_or(u64::MAX, |versions| versions.created),
                claimed: versions
                    .get(id)
                    .map(|versions| versions.claimed.clone())
                    .unwrap_or_default(),
                update: update(service),
                ready: service.serving(),
                removed: service.removed,
                running: u32::try_from(running).unwrap_or(u32::MAX),
                restarts: service.restarts,
                instances,
                kept_volumes: kept.map(kept_volumes).collect(),
            };
            (id.clone(), status)
        });
        let services: BTreeMap<_, _> = services.collect();
        let restarts = services.values().map(|service| service.restarts).sum();
        let slots = plan.services().values().flat_map(|service| service.slots.values());
        let unheard = slots.filter(|slot| slot.task.is_some() && !slot.known).count();
        Self {
            framework_id,
            connected,
            unheard: u32::try_from(unheard).unwrap_or(u32::MAX),
            outage: plan.outage().cloned(),
            services,
            counts: Counts {
                restarts,
                ..counts.clone()
            },
        }
    }

    /// The ports of all instances that take requests.
    pub fn endpoints(&self) -> Vec<Endpoint> {
        let instances = self
            .services
            .iter()
            .flat_map(|(id, service)| service.ready().map(move |one| (id, one)));
        let endpoints = instances.flat_map(|(id, instance)| {
            instance.ports.iter().map(move |port| Endpoint {
                service: id.clone(),
                index: instance.index,
                name: port.name.clone(),
                host: instance.reached_at(),
                port: port.port,
                task_id: instance.task_id.clone().unwrap_or_default(),
                agent_id: instance.agent_id.clone(),
            })
        });
        endpoints.collect()
    }

    /// Where a named port of those instances of a service is reached, as `host:port`.
    pub fn addresses(&self, service: &str, port_name: &str) -> Vec<String> {
        let endpoints = self.endpoints().into_iter();
        endpoints
            .filter(|endpoint| endpoint.service == service && endpoint.name == port_name)
            .map(|endpoint| format!("{}:{}", endpoint.host, endpoint.port))
            .collect()
    }
}

impl Instance {
    /// The host at which its ports are reached, as in `host:port`.
    pub(crate) fn reached_at(&self) -> String {
        match self.addresses.first() {
            Some(IpAddr::V6(address)) => format!("[{address}]"),
            Some(IpAddr::V4(address)) => address.to_string(),
            None => self.host.clone(),
        }
    }
}

impl ServiceStatus {
    /// The instances that run and are not being ended.
    pub fn running(&self) -> impl Iterator<Item = &Instance> {
        self.instances
            .iter()
            .filter(|instance| instance.state == State::Running)
    }

    /// The instances that take requests.
    pub fn ready(&self) -> impl Iterator<Item = &Instance> {
        self.instances.iter().filter(|instance| instance.ready)
    }

    /// Whether exactly the wanted instances run, all at the wanted version.
    pub fn is_settled(&self) -> bool {
        let wanted = if self.removed { 0 } else { self.spec.instances };
        let current =
            |instance: &Instance| instance.state == State::Running && instance.version == Some(self.instance_version);
        self.running == wanted && self.instances.iter().all(current)
    }
}

fn update(service: &Service) -> Update {
    let (state, reason) = match &service.rollout.state {
        RolloutState::Rolling { .. } => (UpdateState::Rolling, None),
        RolloutState::Done => (UpdateState::Done, None),
        RolloutState::Stuck { reason } => (UpdateState::Paused, Some(reason.clone())),
    };
    let rollout = &service.rollout;
    let min_ready = rollout.min_ready.as_ref().filter(|_| rollout.is_observing());
    Update {
        state,
        min_ready_ms: min_ready.map(|min_ready| min_ready.duration),
        observed_until_ms: min_ready.and_then(MinReady::until),
        outdated: service.outdated(),
        reason,
        reverts: rollout.reverts.clone(),
    }
}

fn kept_volumes(home: &Home) -> KeptVolumes {
    KeptVolumes {
        index: home.instance.index,
        agent_id: home.machine.agent_id.clone(),
        host: home.machine.hostname.clone(),
        volumes: home.volumes.iter().map(|volume| volume.id.clone()).collect(),
    }
}

fn instance(id: &InstanceId, service: &Service, slot: &Slot, home: Option<&Home>) -> Instance {
    let (state, running_since_ms, due_ms) = match slot.phase {
        Phase::Missing { due } => (State::Missing, None, Some(due)),
        Phase::Starting => (State::Starting, None, None),
        Phase::Running { since } => (State::Running, Some(since), None),
        Phase::Unreachable { running_since, .. } => (State::Unreachable, running_since, None),
    };
    let task = slot.task.as_ref();
    Instance {
        index: id.index,
        state: if slot.is_ending() { State::Ending } else { state },
        task_id: task.map(|task| task.task_id.clone()),
        agent_id: task.and_then(|task| task.agent_id()).map(str::to_owned),
        host: task.map(|task| task.machine.hostname.clone()).unwrap_or_default(),
        addresses: slot.addresses.clone(),
        ready: service.serves(id.index, slot),
        silent: service.is_silent(slot),
        ports: task.map(|task| task.ports.clone()).unwrap_or_default(),
        version: task.map(|task| task.version),
        running_since_ms,
        failures: slot.failures,
        crash_looping: slot.is_crash_looping(),
        recent_restarts: u32::try_from(slot.recent_restarts.len()).unwrap_or(u32::MAX),
        due_ms,
        last_end: slot.last_end.clone(),
        last_end_ms: slot.last_end_at,
        check_output: None,
        progress: slot.progress.clone(),
        image: task.and_then(|task| Some(slot.image_of(task.version)?.to_owned())),
        waits_for: None,
        sidecars: task.map(|task| sidecars(slot, task)).unwrap_or_default(),
        volumes: home.map(kept_volumes),
    }
}

fn sidecars(slot: &Slot, task: &Launch) -> Vec<SidecarStatus> {
    let all = task.sidecars.iter().map(|beside| {
        let task_id = beside.task_id(&task.task_id);
        let state = match slot.members.told(&task_id) {
            Some(state) if state.is_over() => State::Missing,
            _ if slot.is_ending() => State::Ending,
            Some(Observed::Running) => State::Running,
            Some(Observed::Unreachable) => State::Unreachable,
            _ => State::Starting,
        };
        SidecarStatus {
            name: beside.name.clone(),
            task_id,
            state,
        }
    });
    all.collect()
}
