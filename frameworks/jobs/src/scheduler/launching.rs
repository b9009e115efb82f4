//! Placement of launchable tasks on offers. A step uses the *dedicated* offers that the master has made for its request.
//! The steps share the ordinary offers in the order of the queue.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use proffer_proto::internal::address;
use proffer_proto::v1::master::response::get_agents::Agent;
use proffer_proto::v1::{Attribute, Offer, OfferId, TaskInfo, Unavailability};
use proffer_sdk::agent_avoidance::{Suitability, is_maintenance_due};
use proffer_sdk::offers::{Matcher, Placement, offered_request};
use proffer_sdk::prost::Message as _;
use proffer_sdk::{Context, Gang};
use proffer_task_spec::agent_metadata::AgentMetadata;
use proffer_task_spec::constraints::first_violated;

use super::avoidance::Avoidance;
use super::demand::shape;
use super::task::{self, Membership};
use super::{Jobs, Request, now};
use crate::cause::Cause;
use crate::queue::{Launchable, Queue};
use crate::spec::references::Values;
use crate::{Millis, store};

/// The limits of the launches on one agent's offers, which keep each ACCEPT within the master's limits.
const ACCEPT_MAX: Load = Load {
    tasks: 256,
    bytes: 4 << 20,
};

/// The limits of one round of launches, which bound the scheduler's memory and the size of a commit.
const ROUND_MAX: Load = Load {
    tasks: 4096,
    bytes: 32 << 20,
};

/// The bound of rounding errors in a sum of CPUs.
const CPUS_TOLERANCE: f64 = 0.001;

#[derive(Clone, Copy, Default)]
struct Load {
    tasks: usize,
    bytes: usize,
}

/// One dedicated offer, or the ordinary offers of one agent for one role.
struct OfferedAgent<'a> {
    metadata: AgentMetadata,
    attributes: &'a [Attribute],
    maintenance: Option<&'a Unavailability>,
    matcher: Matcher,
    load: Load,
    /// An offer can be in only one ACCEPT, so a gang shares no offer with other launches.
    has_gang: bool,
}

/// The launches for one batch of offers.
struct Round<'a> {
    now: Millis,
    queue: &'a mut Queue,
    avoidance: &'a mut Avoidance,
    registered: &'a [Agent],
    agents: Vec<OfferedAgent<'a>>,
    /// The indices in `agents`, by role and by the id of the request, if the offers are dedicated.
    pools: HashMap<(&'a str, Option<&'a str>), Vec<usize>>,
    tasks: Vec<(Placement, TaskInfo)>,
    gangs: Vec<(Vec<OfferId>, Gang)>,
    task_ids: Vec<String>,
    load: Load,
    /// The unused CPUs of all offers. They rule out most steps of a long queue at little cost.
    cpus_left: f64,
    /// The values of the placeholders of the step that is being placed.
    values: Values,
    /// True if offers may be declined that a step could have used.
    needs_revive: bool,
}

impl Jobs {
    pub(super) async fn launch(&mut self, context: &mut Context<Request>, offers: &[Offer]) {
        let registered = self.cluster.cached_agents();
        let mut round = Round::new(&mut self.queue, &mut self.avoidance, registered, offers);
        let roles = BTreeSet::from_iter(round.pools.keys().map(|(role, _)| *role));
        for step in round.queue.launchable_in(round.now, &roles) {
            if round.load.reaches(ROUND_MAX) {
                break;
            }
            if step.step_spec().task.resources.cpus > round.cpus_left + CPUS_TOLERANCE {
                continue;
            }
            if let Ok(values) = self.service_values.of(step.spec.role(), &step.step_spec().task) {
                round.values = values;
                round.place(&step);
            }
        }
        if round.needs_revive {
            context.offer_again();
        }
        let Round {
            tasks, gangs, task_ids, ..
        } = round;
        if let Err(error) = self.commit().await {
            let message = store::describe(&error);
            for task_id in task_ids {
                self.queue.finish(now(), &task_id, Err(Cause::Dropped), &message);
            }
            return;
        }
        for (placement, info) in tasks {
            context.launch(placement, info);
        }
        for (offer_ids, gang) in gangs {
            context.launch_gang(offer_ids, gang);
        }
    }
}

impl Load {
    fn reaches(self, max: Self) -> bool {
        self.tasks >= max.tasks || self.bytes >= max.bytes
    }

    fn add(&mut self, bytes: usize) {
        self.tasks += 1;
        self.bytes += bytes;
    }
}

impl<'a> Round<'a> {
    fn new(queue: &'a mut Queue, avoidance: &'a mut Avoidance, registered: &'a [Agent], offers: &'a [Offer]) -> Self {
        let mut grouped: BTreeMap<_, Vec<&Offer>> = BTreeMap::new();
        for offer in offers {
            let role = offer.allocation_info.as_ref().map_or("*", |info| info.role());
            let pool = (role, offered_request(offer));
            grouped.entry((&offer.agent_id.value, pool)).or_default().push(offer);
        }
        let (mut agents, mut pools) = (Vec::new(), HashMap::<_, Vec<usize>>::new());
        for ((_, pool), offers) in grouped {
            pools.entry(pool).or_default().push(agents.len());
            agents.push(OfferedAgent {
                metadata: AgentMetadata::from_offer(offers[0]),
                attributes: &offers[0].attributes,
                maintenance: offers.iter().find_map(|&offer| offer.unavailability.as_ref()),
                matcher: Matcher::new(offers),
                load: Load::default(),
                has_gang: false,
            });
        }
        let resources = offers.iter().flat_map(|offer| &offer.resources);
        let cpus = resources.filter(|resource| resource.name == "cpus");
        Self {
            now: now(),
            queue,
            avoidance,
            registered,
            agents,
            pools,
            tasks: Vec::new(),
            gangs: Vec::new(),
            task_ids: Vec::new(),
            load: Load::default(),
            cpus_left: cpus.filter_map(|resource| Some(resource.scalar?.value)).sum(),
            values: Values::new(),
            needs_revive: false,
        }
    }

    fn place(&mut self, step: &Launchable) {
        let (id, spec) = (step.id(), step.step_spec());
        let dedicated = self.eligible(step, Some(&id));
        let ordinary = self.eligible(step, None);
        if spec.gang.is_some() {
            if !self.place_gang(step, &dedicated) && self.place_gang(step, &ordinary) {
                // The gang has blocked the rest of its offers.
                self.needs_revive = true;
            }
        } else if spec.revocable {
            // Only ordinary offers have revocable resources.
            self.place_tasks(step, &[ordinary, dedicated].concat());
        } else {
            self.place_tasks(step, &[dedicated, ordinary].concat());
        }
    }

    /// The indices of the agents that a step may use, among the offers for a request or the ordinary ones. Agents with
    /// earlier failures or with planned maintenance are last.
    fn eligible(&mut self, step: &Launchable, request: Option<&str>) -> Vec<usize> {
        let Some(mut eligible) = self.pools.get(&(step.spec.role(), request)).cloned() else {
            return Vec::new();
        };
        let (id, spec, now) = (step.id(), step.step_spec(), self.now.unsigned_abs());
        let violated = first_violated(&spec.task.constraints);
        let is_unsuitable = |agent: &OfferedAgent<'_>| {
            let obstacle = spec.task.container.obstacle(Some(step.spec.role()), agent.attributes);
            obstacle.is_some() || violated(&agent.metadata).is_some()
        };
        for index in eligible.extract_if(.., |index| is_unsuitable(&self.agents[*index])) {
            if request.is_some() {
                let agent_id = &self.agents[index].metadata.agent_id;
                self.avoidance.record_mismatch(self.now, step, agent_id);
                self.queue.changed.insert(step.key);
            }
        }
        let failed = self.avoidance.failed_agents(self.now, step, self.registered);
        let is_due = |window| is_maintenance_due(window, now, spec.time_limit().unwrap_or_default());
        eligible.retain(|index| {
            let agent = &self.agents[*index];
            let has_failed = failed.contains(&agent.metadata.agent_id.as_str());
            !agent.has_gang && !has_failed && !agent.maintenance.is_some_and(is_due)
        });
        eligible.sort_by_cached_key(|index| {
            let agent = &self.agents[*index];
            let suitability = self.avoidance.history.suitability(now, &id, &agent.metadata.agent_id);
            let may_be_interrupted = spec.time_limit.is_none() && agent.maintenance.is_some();
            suitability != Suitability::Preferred || may_be_interrupted
        });
        eligible
    }

    /// Records the launch of the step's next task, and builds it.
    fn start(&mut self, step: &Launchable, placement: &Placement, gang: Option<&Membership<'_>>) -> TaskInfo {
        let suffix = uuid::Uuid::new_v4().simple().to_string()[..12].to_owned();
        let index = self
            .queue
            .start(self.now, step, suffix, placement.agent_id.value.clone());
        // Tasks without outputs run at the disk quota too, so their logs must not add to the results.
        let keeps_results = !step.step_spec().outputs.is_empty() || !self.queue.full_roles.contains(step.spec.role());
        let task = task::build(
            self.queue.run(step.key),
            step.step,
            index,
            gang,
            &self.values,
            keeps_results,
        );
        let mut info = task.for_request(step.id()).at(placement);
        self.queue.label_launch(step.key, &mut info);
        self.task_ids.push(info.task_id.value.clone());
        self.load.add(info.encoded_len());
        self.cpus_left -= step.step_spec().task.resources.cpus;
        self.needs_revive |= self.load.reaches(ROUND_MAX);
        info
    }

    fn place_tasks(&mut self, step: &Launchable, agents: &[usize]) {
        let (id, shape, mut remaining) = (step.id(), shape(step.step_spec()), step.count);
        for &agent in agents {
            while remaining > 0
                && !self.load.reaches(ROUND_MAX)
                && !self.agents[agent].load.reaches(ACCEPT_MAX)
                && let Some(placement) = self.agents[agent].matcher.place_for(&id, &shape)
            {
                let info = self.start(step, &placement, None);
                self.agents[agent].load.add(info.encoded_len());
                self.needs_revive |= self.agents[agent].load.reaches(ACCEPT_MAX);
                self.tasks.push((placement, info));
                remaining -= 1;
            }
        }
    }

    /// Places all members and returns true, or places none. The members are pinned to agents and ports, because each
    /// needs all addresses.
    fn place_gang(&mut self, step: &Launchable, agents: &[usize]) -> bool {
        let (id, shape, size) = (step.id(), shape(step.step_spec()), step.count as usize);
        let is_one_per_host = step.step_spec().task.is_one_per_host();
        let mut placements: Vec<Placement> = Vec::new();
        let (mut chosen, mut hosts) = (Vec::new(), BTreeSet::new());
        for &index in agents.iter().filter(|index| self.agents[**index].load.tasks == 0) {
            let agent = &self.agents[index];
            let mut matcher = agent.matcher.clone();
            while placements.len() < size
                && !(is_one_per_host && hosts.contains(&agent.metadata.hostname))
                && let Some(placement) = matcher.place_for(&id, &shape)
            {
                hosts.insert(placement.hostname.clone());
                placements.push(placement);
                chosen.push(index);
            }
        }
        if placements.len() < size {
            return false;
        }
        for index in chosen {
            self.agents[index].has_gang = true;
        }
        self.start_gang(step, placements);
        true
    }

    /// Records the launch of a gang. The members on one host get consecutive ranks.
    fn start_gang(&mut self, step: &Launchable, mut placements: Vec<Placement>) {
        placements.sort_by(|a, b| a.hostname.cmp(&b.hostname));
        let peers = placements.iter().map(address).collect::<Vec<_>>().join(",");
        let mut gang = Gang::new(uuid::Uuid::new_v4().to_string()).role(step.spec.role());
        for local in placements.chunk_by(|a, b| a.hostname == b.hostname) {
            for (local_rank, placement) in local.iter().enumerate() {
                let membership = Membership {
                    peers: &peers,
                    local_rank,
                    local_size: local.len(),
                };
                gang = gang.info(self.start(step, placement, Some(&membership)));
            }
        }
        let mut offer_ids: Vec<OfferId> = placements
            .into_iter()
            .flat_map(|placement| placement.offer_ids)
            .collect();
        offer_ids.sort_by(|a, b| a.value.cmp(&b.value));
        offer_ids.dedup();
        self.gangs.push((offer_ids, gang));
    }
}

/// `HOST:PORT` of a gang member.
fn address(placement: &Placement) -> String {
    address::join(&placement.hostname, placement.ports[0])
}
