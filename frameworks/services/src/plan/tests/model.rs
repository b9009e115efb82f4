//! A small cluster model. In random histories an instance must never have two live tasks, and the cluster must converge
//! to the desired state once failures stop.
//!
//! The cluster is full: endless batch tasks take all that the master does not hold for the service. Once failures stop,
//! the service gets room only for the instances that have no place yet.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

/// A simulated event.
#[derive(Clone, Debug)]
enum Event {
    Scale(u32),
    Change,
    Remove,
    /// The vacancies are offered, and the room of some batch tasks that have finished.
    Offers {
        room: usize,
    },
    /// A task exits. A failure terminates its group.
    TaskEnds(usize, bool),
    AgentLeaves(usize),
    AgentReturns(usize),
    /// Delivers the oldest update in flight, and this many more.
    Hear(usize),
    KillsArrive,
    SchedulerDies,
    Time(Millis),
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        2 => (0..5_u32).prop_map(Event::Scale),
        1 => Just(Event::Change),
        1 => Just(Event::Remove),
        8 => (0..4_usize).prop_map(|room| Event::Offers { room }),
        4 => any::<(usize, bool)>().prop_map(|(which, fails)| Event::TaskEnds(which, fails)),
        2 => (0..3_usize).prop_map(Event::AgentLeaves),
        3 => (0..3_usize).prop_map(Event::AgentReturns),
        10 => (0..4_usize).prop_map(Event::Hear),
        4 => Just(Event::KillsArrive),
        1 => Just(Event::SchedulerDies),
        4 => (0..20_000_u64).prop_map(Event::Time),
    ]
}

#[derive(Clone, Debug)]
struct Task {
    agent: usize,
    alive: bool,
    /// True if a kill was requested.
    obsolete: bool,
    /// True while the scheduler believes that this task, or another of its group, is unreachable.
    given_out: bool,
}

struct World {
    now: Millis,
    plan: Plan,
    /// The launches that a store would hold.
    kept: Vec<Launch>,
    wanted: Option<(u32, u64)>,
    version: u64,
    tasks: BTreeMap<String, Task>,
    away: BTreeSet<usize>,
    updates: VecDeque<(String, ObservedState)>,
    kills: VecDeque<String>,
    unique: u64,
    /// The sidecars of each instance.
    sidecars: Vec<LaunchedSidecar>,
    /// The number of instances whose resources the service has: those that run, and its vacancies.
    places: usize,
    fits_in_place: bool,
}

impl World {
    fn new(sidecars: Vec<LaunchedSidecar>) -> Self {
        Self {
            now: 0,
            plan: Plan::new(11),
            kept: Vec::new(),
            wanted: None,
            version: 1,
            tasks: BTreeMap::new(),
            away: BTreeSet::new(),
            updates: VecDeque::new(),
            kills: VecDeque::new(),
            unique: 0,
            sidecars,
            places: 0,
            fits_in_place: true,
        }
    }

    fn step(&mut self, input: Input) {
        let mut effects = Vec::new();
        if matches!(input, Input::Tick) {
            self.plan
                .handle_lack_of_room(self.now, |_| self.fits_in_place, |_| false, &mut effects);
        }
        self.plan.step(self.now, input, &mut effects);
        for effect in effects {
            match effect {
                Effect::Kill { task_id, .. } => {
                    if let Some(task) = self.tasks.get_mut(&task_id) {
                        task.obsolete = true;
                    }
                    self.kills.push_back(task_id);
                }
                Effect::Forget(task_id) => self.kept.retain(|launch| launch.task_id != task_id),
                Effect::Revive | Effect::Suppress | Effect::Removed(_) => {}
                Effect::Completed { .. }
                | Effect::Failed { .. }
                | Effect::Switch { .. }
                | Effect::Restarted { .. }
                | Effect::SaveVolumeSet(_)
                | Effect::SaveLaunches(_)
                | Effect::DeleteVolumeSet(_) => {}
            }
        }
    }

    fn apply_desired(&mut self) {
        if let Some((instances, version)) = self.wanted {
            let mut spec = spec("web", instances);
            if version % 2 == 0 && instances > 1 {
                spec.update.over_capacity = Some(0.5);
            }
            self.step(desired(spec, version));
        }
    }

    fn running(&self) -> usize {
        let live = self.tasks.iter().filter(|(_, task)| task.alive);
        BTreeSet::from_iter(live.map(|(task_id, _)| main_of(task_id))).len()
    }

    /// Gives the vacancies beyond the declared size to the batch tasks.
    fn trim_vacancies(&mut self) {
        let service = self.plan.services().get("web").filter(|service| !service.removed);
        let declared = service.map_or(0, Service::places) as usize;
        self.places = self.places.min(declared.max(self.running()));
    }

    fn apply(&mut self, event: &Event) {
        match event {
            Event::Scale(instances) => {
                self.wanted = Some((*instances, self.version));
                self.apply_desired();
            }
            Event::Change => {
                self.version += 1;
                self.wanted = self.wanted.map(|(instances, _)| (instances, self.version));
                self.apply_desired();
            }
            Event::Remove => {
                self.wanted = None;
                self.version += 1;
                self.step(Input::Remove("web".to_owned()));
            }
            Event::Offers { room } => self.launch(*room),
            Event::TaskEnds(which, fails) => self.end(*which, *fails),
            Event::AgentLeaves(agent) => self.leave(*agent),
            Event::AgentReturns(agent) => self.come_back(*agent),
            Event::Hear(more) => {
                for (task_id, state) in self
                    .updates
                    .drain(..self.updates.len().min(more + 1))
                    .collect::<Vec<_>>()
                {
                    self.give_out(&task_id, state);
                    self.step(Input::Task(news(&task_id, state)));
                }
            }
            Event::KillsArrive => self.carry_out_kills(),
            Event::SchedulerDies => self.restart(),
            Event::Time(passed) => {
                self.now += passed;
                self.step(Input::Tick);
            }
        }
        self.trim_vacancies();
    }

    /// One unreachable task makes its whole instance unreachable.
    fn give_out(&mut self, told: &str, state: ObservedState) {
        let beside = |task_id: &str| state == ObservedState::Unreachable && main_of(task_id) == main_of(told);
        for (task_id, task) in &mut self.tasks {
            if task_id == told || beside(task_id) {
                task.given_out =
                    (task.given_out || state == ObservedState::Unreachable) && state != ObservedState::Running;
            }
        }
    }

    fn launch(&mut self, mut room: usize) {
        let Some(service) = self.plan.services().get("web") else {
            return;
        };
        let missing = service.launch_order(self.now);
        let successors = service.successor_count(&missing);
        for (position, index) in missing.into_iter().enumerate() {
            if position >= successors || self.places == self.running() {
                if room == 0 {
                    return;
                }
                room -= 1;
                self.places += 1;
            }
            let instance = InstanceId::new("web", index);
            self.unique += 1;
            let version = self.plan.services()[&instance.service].instance_version;
            let launch = Launch {
                sidecars: self.sidecars.clone(),
                ..Launch::unknown(&instance.task_id(&self.unique.to_string()), instance, version, None)
            };
            self.kept.push(launch.clone());
            let agent = self.unique as usize % 3;
            let task_ids: Vec<String> = launch.task_ids().collect();
            self.step(Input::Launched(vec![launch]));
            for task_id in task_ids {
                if self.away.contains(&agent) {
                    self.updates.push_back((task_id, ObservedState::Lost));
                    continue;
                }
                let task = Task {
                    agent,
                    alive: true,
                    obsolete: false,
                    given_out: false,
                };
                self.tasks.insert(task_id.clone(), task);
                self.updates.push_back((task_id, ObservedState::Running));
            }
        }
    }

    fn end(&mut self, which: usize, fails: bool) {
        let reachable = self
            .tasks
            .iter()
            .filter(|(_, task)| task.alive && !self.away.contains(&task.agent));
        let reachable: Vec<String> = reachable.map(|(task_id, _)| task_id.clone()).collect();
        if reachable.is_empty() {
            return;
        }
        let first = reachable[which % reachable.len()].clone();
        let group = |task_id: &String| !self.is_optional(task_id) && main_of(task_id) == main_of(&first);
        let ends_group = fails && !self.is_optional(&first);
        let others = reachable
            .iter()
            .filter(|other| **other != first && ends_group && group(other));
        let all: Vec<String> = std::iter::once(&first).chain(others).cloned().collect();
        for task_id in all {
            if let Some(task) = self.tasks.get_mut(&task_id) {
                task.alive = false;
            }
            self.updates.push_back((task_id, ObservedState::Ended));
        }
    }

    fn is_optional(&self, task_id: &str) -> bool {
        let mut optional = self.sidecars.iter().filter(|beside| beside.optional);
        optional.any(|beside| beside.task_id(main_of(task_id)) == task_id)
    }

    fn leave(&mut self, agent: usize) {
        if self.away.insert(agent) {
            for (task_id, task) in self
                .tasks
                .iter_mut()
                .filter(|(_, task)| task.alive && task.agent == agent)
            {
                task.given_out = true;
                self.updates.push_back((task_id.clone(), ObservedState::Unreachable));
            }
        }
    }

    fn come_back(&mut self, agent: usize) {
        if self.away.remove(&agent) {
            for (task_id, _) in self.tasks.iter().filter(|(_, task)| task.alive && task.agent == agent) {
                self.updates.push_back((task_id.clone(), ObservedState::Running));
            }
        }
    }

    /// Delivers kills, except to disconnected agents.
    fn carry_out_kills(&mut self) {
        for task_id in std::mem::take(&mut self.kills) {
            match self.tasks.get_mut(&task_id) {
                Some(task) if task.alive && self.away.contains(&task.agent) => self.kills.push_back(task_id),
                Some(task) if task.alive => {
                    task.alive = false;
                    self.updates.push_back((task_id, ObservedState::Ended));
                }
                Some(_) => {}
                None => self.updates.push_back((task_id, ObservedState::Lost)),
            }
        }
    }

    /// Restarts the scheduler from the stored state and reconciles all tasks. Pending kills are lost.
    fn restart(&mut self) {
        self.plan = Plan::new(self.now);
        self.kills.clear();
        let known: BTreeSet<String> = self.kept.iter().flat_map(Launch::task_ids).collect();
        for (task_id, task) in &mut self.tasks {
            // Tasks that are no longer stored are killed.
            task.obsolete = !known.contains(task_id);
        }
        self.apply_desired();
        for launch in self.kept.clone().into_iter().rev() {
            self.step(Input::Recovered(launch));
        }
        self.step(Input::Tick);
        self.updates.clear();
        let living = self.tasks.iter().filter(|(_, task)| task.alive);
        let told: BTreeSet<String> = living.map(|(task_id, _)| task_id.clone()).chain(known).collect();
        for task_id in told {
            let state = match self.tasks.get(&task_id) {
                Some(task) if task.alive && self.away.contains(&task.agent) => ObservedState::Unreachable,
                Some(task) if task.alive => ObservedState::Running,
                Some(_) => ObservedState::Ended,
                None => ObservedState::Lost,
            };
            self.updates.push_back((task_id, state));
        }
    }

    /// Checks that no instance has two tasks, apart from killed or unreachable ones.
    fn check(&self) {
        let mut seen = BTreeMap::new();
        for (task_id, _) in self
            .tasks
            .iter()
            .filter(|(_, task)| task.alive && !task.obsolete && !task.given_out)
        {
            let (instance, main) = InstanceId::from_group_task_id(task_id).unwrap();
            if let Some(other) = seen.insert(instance, main).filter(|other| *other != main) {
                panic!("two tasks of one instance: {other} and {main}");
            }
        }
    }

    /// The live required tasks, with their instances.
    fn live(&self) -> Vec<(InstanceId, String)> {
        let live = self.tasks.iter().filter(|(_, task)| task.alive);
        let needed = live.filter(|(task_id, _)| !self.is_optional(task_id));
        let named = needed.map(|(task_id, _)| {
            let (instance, main) = InstanceId::from_group_task_id(task_id).unwrap();
            (instance, task_id[main.len()..].to_owned())
        });
        named.collect()
    }

    /// Sidecars whose main task is gone.
    fn orphans(&self) -> Vec<&String> {
        let is_alive = |task_id: &str| self.tasks.get(task_id).is_some_and(|task| task.alive);
        let live = self.tasks.keys().filter(|task_id| is_alive(task_id));
        live.filter(|task_id| !is_alive(main_of(task_id))).collect()
    }

    /// Reconnects all agents, delivers all messages and advances the time.
    fn heal(&mut self) {
        for agent in 0..3 {
            self.apply(&Event::AgentReturns(agent));
        }
        let wanted = self.wanted.map_or(0, |(instances, _)| instances);
        self.places = self.places.max(wanted as usize);
        for _ in 0..60 {
            for event in [
                Event::Hear(usize::MAX - 1),
                Event::KillsArrive,
                Event::Time(500),
                Event::Offers { room: 0 },
            ] {
                self.apply(&event);
                self.check();
            }
        }
    }
}

/// The id of the instance's main task.
fn main_of(task_id: &str) -> &str {
    InstanceId::from_group_task_id(task_id).unwrap().1
}

/// Runs a history, heals the cluster and checks the final state.
fn ends_as_wanted(events: &[Event], sidecars: &[(&str, bool)]) -> Result<(), TestCaseError> {
    let beside = |(name, optional): &(&str, bool)| LaunchedSidecar {
        name: (*name).to_owned(),
        optional: *optional,
        readiness: false,
    };
    let mut world = World::new(sidecars.iter().map(beside).collect());
    for event in events {
        world.apply(event);
        world.check();
    }
    world.heal();
    let wanted = world.wanted.map_or(0, |(instances, _)| instances);
    let mut live = world.live();
    live.sort();
    let needed = sidecars.iter().filter(|(_, optional)| !optional);
    let tasks: Vec<String> = std::iter::once(String::new())
        .chain(needed.map(|(name, _)| format!(".{name}")))
        .collect();
    let service = "web".to_owned();
    let instances = (0..wanted).map(|index| InstanceId {
        service: service.clone(),
        index,
    });
    let mut expected: Vec<_> = instances
        .flat_map(|instance| tasks.iter().map(move |task| (instance.clone(), task.clone())))
        .collect();
    expected.sort();
    prop_assert_eq!(live, expected);
    prop_assert!(world.orphans().is_empty());
    let versions: BTreeSet<_> = world.kept.iter().map(|launch| launch.version).collect();
    prop_assert!(
        versions
            .iter()
            .all(|version| Some(*version) == world.wanted.map(|(_, version)| version))
    );
    prop_assert_eq!(world.kept.len(), wanted as usize);
    Ok(())
}

#[test]
fn an_update_that_lacks_only_surge_room_waits_beyond_its_deadline() {
    for fits_in_place in [true, false] {
        let mut world = World::new(Vec::new());
        world.apply(&Event::Scale(2));
        world.heal();
        let spec = ServiceSpec {
            update: UpdatePolicy::default(),
            ..spec("web", 2)
        };
        world.step(desired(spec, 2));
        world.fits_in_place = fits_in_place;
        for _ in 0..20 {
            world.apply(&Event::Time(60_000));
        }
        let service = &world.plan.services()["web"];
        assert_eq!((service.rollout.is_rolling(), service.serving()), (fits_in_place, 2));
    }
}

#[test]
fn an_instance_that_never_became_ready_is_replaced_in_place() {
    let mut world = World::new(Vec::new());
    world.apply(&Event::Scale(1));
    world.apply(&Event::Offers { room: 1 });
    world.updates.clear();
    let spec = ServiceSpec {
        update: UpdatePolicy::default(),
        ..spec("web", 1)
    };
    world.step(desired(spec, 2));
    world.heal();
    assert_eq!(Vec::from_iter(world.kept.iter().map(|launch| launch.version)), [2]);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 600, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn instances_are_never_duplicated_and_converge(events in proptest::collection::vec(event(), 1..80)) {
        ends_as_wanted(&events, &[])?;
    }

    #[test]
    fn instances_with_sidecars_are_never_duplicated_and_converge(events in proptest::collection::vec(event(), 1..80)) {
        ends_as_wanted(&events, &[("tail", false), ("push", true)])?;
    }
}
