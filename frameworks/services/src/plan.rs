//! The deciding half: which instances are missing, which tasks have to end, and when to look again.
//!
//! A pure state machine: time is an argument, chance comes from a seed, and nothing is read or written here. A service
//! has one [`Slot`] for each index from 0 to one less than its wanted number, and while an update rolls some more; a slot
//! has at most one task that is not known to have ended, so that there are never more instances than allowed. Life of a
//! slot:
//!
//! ```text
//!            launched              running             ended, vanished
//!  missing ----------> starting ----------> running ------------------> missing (due later: back-off)
//!     ^                                        |
//!     |  too long unreachable: given up        v
//!     +----------------------------------- unreachable <-> running
//! ```
//!
//! What is concluded from agents of which nothing is heard is in [`silence`]. A task that was given up is killed when it
//! comes back, unless its slot is still missing: then it is taken back, with what its checks said last. How a
//! service goes from one version to the next is in [`rollout`], how long a failed instance waits in [`failures`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::agent_metadata::AgentsById;
use crate::spec::{ScaleDown, ServiceSpec};

pub mod failures;
pub mod homes;
mod indices;
mod instance;
mod members;
pub mod min_ready;
pub mod rollout;
mod service;
pub mod silence;
mod slot;
mod tally;

pub use indices::SIDE;
pub use instance::{Beside, Gates, InstanceId, Launch, Millis, Verdicts};
pub use members::Members;
pub use rollout::{Rollout, RolloutState};
pub use service::Service;
pub use slot::{Phase, Slot};

pub use crate::agent_metadata::PortAssignment;

use homes::{Home, Homes};
use proffer_sdk::restart_backoff::Jitter;
use silence::{Heard, Listener, Outage};
use slot::GivenUp;

/// Everything that can happen.
#[derive(Clone, Debug)]
pub enum Input {
    /// A service is wanted.
    Put(Box<Put>),
    /// A service is wanted no more.
    Remove(String),
    /// A task that an earlier process launched and that had not ended.
    Recovered(Launch),
    /// An agent is going to be taken away.
    Leave(String),
    /// It is not any more.
    Stay(String),
    /// Where the persistent volumes of an instance lie, or are going to lie.
    Home(Box<Home>),
    /// The volumes of a home that was doomed are no more.
    Destroyed(String),
    /// How often instances of a service were replaced under earlier schedulers.
    Restarted {
        /// The id of the service.
        service: String,
        /// The number.
        restarts: u64,
    },
    /// That another side of a service serves was kept.
    Switched {
        /// The id of the service.
        service: String,
        /// The first index of that side.
        base: u32,
    },
    /// Missing instances are being launched.
    Launched(Vec<Launch>),
    /// The state of a task was told.
    Task(News),
    /// What is heard of the agents that have instances.
    Heard(Heard),
    /// The scheduler had no master, or was stalled, for so long until now. That time does not count for any timeout.
    Stalled(Millis),
    /// Time has passed.
    Tick,
}

/// What is wanted of a service.
#[derive(Clone, Debug)]
pub struct Put {
    /// The specification.
    pub spec: ServiceSpec,
    /// Its version, which grows with every change.
    pub version: u64,
    /// The version in which what an instance is changed last.
    pub instance_version: u64,
    /// Why it goes back to an older version, where it does by itself.
    pub reverts: Option<String>,
    /// The first index of the side that serves.
    pub base: u32,
    /// Whether its instances are those of the last version that worked, so that they need no observation.
    pub is_stable: bool,
}

/// What was told of a task.
#[derive(Clone, Debug)]
pub struct News {
    /// Its id.
    pub task_id: String,
    /// Its agent, where it was told.
    pub agent_id: Option<String>,
    /// Its state.
    pub state: Observed,
    /// What its checks said, where they were told.
    pub verdicts: Verdicts,
    /// What the cluster says about it.
    pub message: String,
    /// The digest of its image, where it was told.
    pub image: Option<String>,
    /// Its addresses in networks to which no host port leads.
    pub addresses: Vec<IpAddr>,
}

impl News {
    /// Whether nothing more will be heard of the task.
    pub fn is_over(&self) -> bool {
        self.state.is_over()
    }
}

/// The state of a task, as far as it matters here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Observed {
    /// It is on its way.
    Starting,
    /// It runs.
    Running,
    /// Its agent is away; it may be running.
    Unreachable,
    /// It ended by itself, or somebody ended it.
    Ended,
    /// It is gone, or never was, without fault of its own.
    Vanished,
}

impl Observed {
    /// Whether nothing more will be heard of a task of which this was told.
    pub fn is_over(self) -> bool {
        matches!(self, Self::Ended | Self::Vanished)
    }
}

/// Everything that may have to be done.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Ask for the end of a task.
    Kill {
        /// Its id.
        task_id: String,
        /// How long it may take to end after SIGTERM, in milliseconds.
        grace_ms: u64,
        /// How long to wait before, so that those who find it have left it, in milliseconds.
        drain_ms: u64,
    },
    /// More is missing than before: ask for offers.
    Revive,
    /// Nothing is missing: ask for no offers.
    Suppress,
    /// Nothing more will be heard of a task.
    Forget(String),
    /// The side of the new version of a service is to serve: that is to be kept first.
    Switch {
        /// The id of the service.
        service: String,
        /// The first index of that side.
        base: u32,
    },
    /// What is known of the persistent volumes of an instance has changed.
    KeepHome(Box<Home>),
    /// The agents of these launches have other names or attributes.
    KeepLaunches(Vec<Launch>),
    /// Persistent volumes are no more.
    DropHome(String),
    /// An instance was, or is to be, replaced by another one. Comes before its task is forgotten.
    Restarted {
        /// The id of the service.
        service: String,
        /// How often that has happened to instances of this service.
        restarts: u64,
    },
    /// The last task of a removed service ended.
    Removed(String),
    /// All instances of a service have the version.
    Settled {
        /// The id of the service.
        service: String,
        /// The version of its specification.
        version: u64,
    },
    /// An update of a service has failed.
    Stuck {
        /// The id of the service.
        service: String,
        /// What did not happen.
        reason: String,
        /// Whether it was a way back already.
        reverts: bool,
    },
}

/// All services.
#[derive(Clone, Debug)]
pub struct Plan {
    services: BTreeMap<String, Service>,
    /// Tasks on unreachable agents that were given up.
    given_up: BTreeMap<String, (Launch, Verdicts)>,
    /// Tasks without a slot that are being killed.
    strays: BTreeSet<String>,
    homes: Homes,
    /// Agents that are going to be taken away.
    leaving: BTreeSet<String>,
    listener: Listener,
    suppressed: bool,
    jitter: Jitter,
}

impl Plan {
    /// A plan without services. Equal seeds give equal waits.
    pub fn new(seed: u64) -> Self {
        Self {
            services: BTreeMap::new(),
            given_up: BTreeMap::new(),
            strays: BTreeSet::new(),
            homes: Homes::default(),
            leaving: BTreeSet::new(),
            listener: Listener::default(),
            suppressed: false,
            jitter: Jitter::new(seed),
        }
    }

    /// The services by id.
    pub fn services(&self) -> &BTreeMap<String, Service> {
        &self.services
    }

    /// The agents that are going to be taken away.
    pub fn leaving(&self) -> &BTreeSet<String> {
        &self.leaving
    }

    /// That most agents with instances are silent, where it is so.
    pub fn outage(&self) -> Option<&Outage> {
        self.listener.outage()
    }

    /// Whether an agent is silent, or was so a moment ago: new instances go elsewhere while there is a choice.
    pub fn distrusts(&self, now: Millis, agent_id: &str) -> bool {
        self.listener.distrusts(now, agent_id)
    }

    /// Whether an instance has a task on an agent that was not told to end.
    pub fn uses(&self, agent_id: &str) -> bool {
        let slots = self.services.values().flat_map(|service| service.slots.values());
        let mut staying = slots.filter(|slot| !slot.is_ending());
        staying.any(|slot| slot.task.as_ref().and_then(|task| task.agent_id()) == Some(agent_id))
    }

    /// The tasks that are not known to have ended.
    pub fn launches(&self) -> impl Iterator<Item = &Launch> {
        let slots = self.services.values().flat_map(|service| service.slots.values());
        let given_up = self.given_up.values().map(|(launch, _)| launch);
        slots.filter_map(|slot| slot.task.as_ref()).chain(given_up)
    }

    /// Where persistent volumes lie.
    pub fn homes(&self) -> &Homes {
        &self.homes
    }

    /// The instances that may be launched now.
    pub fn wanted(&self, now: Millis) -> impl Iterator<Item = InstanceId> + '_ {
        self.services.iter().flat_map(move |(id, service)| {
            service.missing(now).map(|index| InstanceId {
                service: id.clone(),
                index,
            })
        })
    }

    /// When time alone changes something next.
    pub fn wake_at(&self, now: Millis) -> Option<Millis> {
        let services = self.services.values().filter_map(|service| service.wake_at(now));
        let settles = self.listener.wake_at().filter(|time| *time > now);
        services
            .chain(self.homes.wake_at(now, &self.services))
            .chain(settles)
            .min()
    }

    /// Applies one input. What must be done about it is appended to `effects`, in the order in which it must be done.
    pub fn step(&mut self, now: Millis, input: Input, effects: &mut Vec<Effect>) {
        match input {
            Input::Put(put) => self.put(now, *put, effects),
            Input::Remove(id) => {
                if let Some(service) = self.services.get_mut(&id) {
                    service.removed = true;
                    self.converge_all(now, &id, effects);
                }
            }
            Input::Recovered(launch) => self.launched(now, launch, false, effects),
            Input::Home(home) => self.homes.insert(now, *home, effects),
            Input::Leave(agent_id) => {
                if self.leaving.insert(agent_id) {
                    self.leave(now, effects);
                }
            }
            Input::Stay(agent_id) => {
                if self.leaving.remove(&agent_id) {
                    self.leave(now, effects);
                }
            }
            Input::Switched { service: id, base } => {
                if let Some(service) = self.services.get_mut(&id) {
                    service.switched(now, base);
                    self.converge_all(now, &id, effects);
                }
            }
            Input::Destroyed(id) => self.homes.destroyed(&id, effects),
            Input::Restarted { service, restarts } => {
                if let Some(service) = self.services.get_mut(&service) {
                    service.restarts = restarts;
                }
            }
            Input::Launched(launches) => {
                for launch in launches {
                    self.launched(now, launch, true, effects);
                }
            }
            Input::Task(news) => {
                let agent_id = news.agent_id.as_deref().unwrap_or_default();
                let changes = match news.state {
                    _ if agent_id.is_empty() => false,
                    Observed::Unreachable => self.listener.lose(now, agent_id),
                    Observed::Starting | Observed::Running => self.listener.returns(now, agent_id),
                    Observed::Ended | Observed::Vanished => false,
                };
                if changes {
                    self.listen(now, effects);
                }
                self.task(now, news, effects);
            }
            Input::Heard(heard) => {
                self.listener.hear(now, heard);
                self.listen(now, effects);
            }
            Input::Stalled(gap) => {
                for service in self.services.values_mut() {
                    service.postpone(now, gap);
                }
                self.listener.postpone(gap);
                self.listen(now, effects);
            }
            Input::Tick => {
                if self.listener.wake_at().is_some_and(|time| time <= now) {
                    self.listen(now, effects);
                }
                for id in self.services.keys().cloned().collect::<Vec<_>>() {
                    self.converge_due(now, &id, effects);
                }
            }
        }
        self.homes.sweep(now, &self.services, effects);
        self.ask(now, effects);
    }

    /// Takes the present names and attributes of agents, which may change when an agent restarts. There are effects only if some did.
    pub fn refresh(&mut self, agents: &AgentsById, effects: &mut Vec<Effect>) {
        let mut moved = Vec::new();
        for service in self.services.values_mut() {
            service.refresh(agents, &mut moved);
        }
        if !moved.is_empty() {
            effects.push(Effect::KeepLaunches(moved));
        }
        self.homes.refresh(agents, effects);
    }

    /// Draws the conclusions from which agents are silent.
    fn listen(&mut self, now: Millis, effects: &mut Vec<Effect>) {
        let slots = self.services.values().flat_map(|service| service.slots.values());
        let with_instances = slots.filter_map(Slot::agent_id).collect();
        if !self.listener.conclude(now, &with_instances) {
            return;
        }
        for service in self.services.values_mut() {
            service.listen(self.listener.known());
        }
        for id in self.services.keys().cloned().collect::<Vec<_>>() {
            self.converge_all(now, &id, effects);
        }
    }

    /// Brings all services in line with which agents are going to be taken away.
    fn leave(&mut self, now: Millis, effects: &mut Vec<Effect>) {
        for service in self.services.values_mut() {
            service.leave(&self.leaving);
        }
        for id in self.services.keys().cloned().collect::<Vec<_>>() {
            self.converge_all(now, &id, effects);
        }
    }

    fn put(&mut self, now: Millis, put: Put, effects: &mut Vec<Effect>) {
        let id = put.spec.id.clone();
        match self.services.get_mut(&id) {
            Some(service) => service.put(now, put),
            None => drop(self.services.insert(id.clone(), Service::new(now, &put))),
        }
        if let Some(service) = self.services.get_mut(&id) {
            service.leave(&self.leaving);
            service.listen(self.listener.known());
        }
        self.converge_all(now, &id, effects);
    }

    fn launched(&mut self, now: Millis, launch: Launch, known: bool, effects: &mut Vec<Effect>) {
        let instance = launch.instance.clone();
        let refused = match self.services.get_mut(&instance.service) {
            Some(service) => service.launched(now, launch, known),
            None => Some(launch),
        };
        if let Some(service) = self.services.get_mut(&instance.service)
            && !service.indices().contains(instance.index)
        {
            service.converge(now, instance.index, effects);
        }
        if let Some(launch) = refused {
            self.stray_all(&launch, effects);
        }
    }

    fn task(&mut self, now: Millis, news: News, effects: &mut Vec<Effect>) {
        let task_id = news.task_id.clone();
        let Some((instance, main)) = InstanceId::of_member(&task_id) else {
            return match news.is_over() {
                true => self.forget(&task_id, effects),
                false => self.stray(&task_id, effects),
            };
        };
        let service = self.services.get(&instance.service);
        let slot = service.and_then(|service| service.slots.get(&instance.index));
        let task = slot
            .and_then(|slot| slot.task.as_ref())
            .filter(|task| task.task_id == main);
        if task.is_some_and(|task| task_id == main || task.sidecar(&task_id).is_some()) {
            return self.heard(now, &instance, news, effects);
        }
        match news.state {
            Observed::Ended | Observed::Vanished => self.ended(main, &task_id, effects),
            Observed::Unreachable => {}
            Observed::Starting | Observed::Running => self.returned(now, &instance, main, news, effects),
        }
    }

    /// Something was told of a task that has a slot.
    fn heard(&mut self, now: Millis, instance: &InstanceId, news: News, effects: &mut Vec<Effect>) {
        let Some(service) = self.services.get_mut(&instance.service) else {
            return;
        };
        let slot = service.slots.get(&instance.index);
        let task = slot.and_then(|slot| slot.task.as_ref());
        let agent_id = task.and_then(|task| task.agent_id()).map(str::to_owned);
        let main = task.map(|task| task.task_id.clone()).unwrap_or_default();
        let observation = service.observed(now, instance.index, news, &mut self.jitter);
        let grace_ms = millis(service.spec.kill_grace_seconds);
        if let Some(agent_id) = agent_id.filter(|_| observation.runs) {
            self.homes.runs(instance, &agent_id, effects);
        }
        effects.extend(observation.ends.into_iter().map(|task_id| Effect::Kill {
            task_id,
            grace_ms,
            drain_ms: 0,
        }));
        if observation.restarts {
            effects.push(service.restarted());
        }
        if observation.over {
            effects.push(Effect::Forget(main));
        }
        self.converge(now, instance, effects);
    }

    /// A task without a slot is alive: it is taken into its slot where that is missing, or else it has to end.
    fn returned(&mut self, now: Millis, instance: &InstanceId, main: &str, news: News, effects: &mut Vec<Effect>) {
        let service = self.services.get_mut(&instance.service);
        let free = service.filter(|service| {
            let slot = service.slots.get(&instance.index);
            let vacant = slot.is_some_and(|slot| slot.task.is_none());
            let stray = self.strays.contains(&news.task_id) || self.strays.contains(main);
            vacant && service.is_wanted(instance.index) && !stray
        });
        let known = self.given_up.remove(main);
        // What a sidecar is beside is not known by its id alone.
        let Some(service) = free.filter(|_| known.is_some() || main == news.task_id) else {
            return match known {
                Some((launch, _)) => self.stray_all(&launch, effects),
                None => self.stray(&news.task_id, effects),
            };
        };
        let version = service.instance_version;
        let (launch, verdicts) = known.unwrap_or_else(|| {
            let launch = Launch {
                sidecars: Beside::all_of(&service.spec),
                ..Launch::unknown(main, instance.clone(), version, news.agent_id.clone())
            };
            (launch, Verdicts::default())
        });
        match service.launched(now, launch, true) {
            None => {
                service.resumed(instance.index, verdicts);
                self.heard(now, instance, news, effects);
            }
            Some(launch) => self.stray_all(&launch, effects),
        }
    }

    /// A task without a slot has ended: if it was given up, those beside it have to end, too.
    fn ended(&mut self, main: &str, task_id: &str, effects: &mut Vec<Effect>) {
        if let Some((mut launch, verdicts)) = self.given_up.remove(main) {
            let sidecar = launch.sidecar(task_id).cloned();
            launch.sidecars.retain(|beside| Some(beside) != sidecar.as_ref());
            if sidecar.is_some_and(|beside| beside.optional) {
                self.given_up.insert(main.to_owned(), (launch, verdicts));
            } else {
                let others: Vec<String> = launch.task_ids().filter(|other| other != task_id).collect();
                others.iter().for_each(|other| self.stray(other, effects));
            }
        }
        self.forget(task_id, effects);
    }

    fn stray_all(&mut self, launch: &Launch, effects: &mut Vec<Effect>) {
        for task_id in launch.task_ids() {
            self.stray(&task_id, effects);
        }
    }

    fn stray(&mut self, task_id: &str, effects: &mut Vec<Effect>) {
        if self.strays.insert(task_id.to_owned()) {
            effects.push(Effect::Kill {
                task_id: task_id.to_owned(),
                grace_ms: 5_000,
                drain_ms: 0,
            });
        }
    }

    fn forget(&mut self, task_id: &str, effects: &mut Vec<Effect>) {
        self.strays.remove(task_id);
        effects.push(Effect::Forget(task_id.to_owned()));
    }

    /// Brings one slot in line with what is wanted, and goes on with an update.
    fn converge(&mut self, now: Millis, instance: &InstanceId, effects: &mut Vec<Effect>) {
        if let Some(service) = self.services.get_mut(&instance.service) {
            let given_up = service.converge(now, instance.index, effects);
            self.give_up(given_up, effects);
            self.roll(now, &instance.service, effects);
        }
    }

    /// Brings in line with what is wanted what time has changed.
    fn converge_due(&mut self, now: Millis, id: &str, effects: &mut Vec<Effect>) {
        if let Some(service) = self.services.get_mut(id) {
            let given_up = service.converge_due(now, effects);
            self.give_up(given_up, effects);
            self.roll(now, id, effects);
        }
    }

    /// Brings all slots of a service in line with what is wanted.
    fn converge_all(&mut self, now: Millis, id: &str, effects: &mut Vec<Effect>) {
        if let Some(service) = self.services.get_mut(id) {
            let given_up = service.converge_all(now, effects);
            self.give_up(given_up, effects);
            self.roll(now, id, effects);
        }
    }

    fn roll(&mut self, now: Millis, id: &str, effects: &mut Vec<Effect>) {
        let Some(service) = self.services.get_mut(id) else {
            return;
        };
        if service.roll(now, effects) {
            let given_up = service.converge_all(now, effects);
            self.give_up(given_up, effects);
        }
        if let Some(service) = self.services.get(id)
            && service.removed
            && service.slots.is_empty()
        {
            let deletes = service.spec.persistence.scale_down == ScaleDown::Delete;
            self.services.remove(id);
            if deletes {
                self.homes.doom_service(now, id, effects);
            }
            effects.push(Effect::Removed(id.to_owned()));
        }
    }

    fn give_up(&mut self, all: impl IntoIterator<Item = GivenUp>, effects: &mut Vec<Effect>) {
        for GivenUp {
            launch,
            members,
            verdicts,
        } in all
        {
            if !members.are_broken() {
                self.given_up.insert(launch.task_id.clone(), (launch, verdicts));
                continue;
            }
            // The end of what is left was asked for.
            let left = launch.task_ids().filter(|task_id| !members.is_over(task_id));
            self.strays.extend(left);
            if members.is_over(&launch.task_id) {
                effects.push(Effect::Forget(launch.task_id));
            }
        }
    }

    /// Asks for offers when an instance became missing, and for none when nothing is.
    fn ask(&mut self, now: Millis, effects: &mut Vec<Effect>) {
        let mut asks = false;
        let mut missing = false;
        for service in self.services.values_mut() {
            asks |= service.ask(now);
            missing |= service.missing(now).next().is_some();
        }
        missing |= self.homes.ask(now);
        if asks && missing {
            self.suppressed = false;
            effects.push(Effect::Revive);
        } else if !missing && !self.suppressed {
            self.suppressed = true;
            effects.push(Effect::Suppress);
        }
    }
}

/// Whole milliseconds of a valid number of seconds.
pub(crate) fn millis(seconds: f64) -> Millis {
    (seconds * 1_000.0).round() as Millis
}

#[cfg(test)]
mod tests;
