//! Placement of launchable tasks on offers.

use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::v1::{Offer, OfferId, Resource, TaskInfo};
use proffer_sdk::offers::{Matcher, Placement, TaskShape};
use proffer_sdk::prost::Message as _;
use proffer_sdk::{Context, Gang, operations};
use proffer_task_spec::agent_metadata::AgentMetadata;

use super::{Jobs, now, task};
use crate::Millis;
use crate::cause::Cause;
use crate::queue::{Launchable, Queue};
use crate::request::Request;

/// The limits of one round of launches, which keep each ACCEPT within the master's limits.
const TASKS_MAX: usize = 256;
const BYTES_MAX: usize = 4 << 20;

/// The offers of one agent for one role.
struct OfferedAgent<'a> {
    metadata: AgentMetadata,
    role: &'a str,
    matcher: Matcher,
    is_used: bool,
}

/// The launches for one batch of offers.
struct Round<'a> {
    now: Millis,
    queue: &'a mut Queue,
    agents: Vec<OfferedAgent<'a>>,
    tasks: Vec<(Placement, TaskInfo)>,
    gangs: Vec<(Vec<OfferId>, Gang)>,
    task_ids: Vec<String>,
    bytes: usize,
}

impl Jobs {
    pub(super) async fn launch(&mut self, context: &mut Context<Request>, offers: &[Offer]) {
        let mut round = Round::new(&mut self.queue, offers);
        for step in round.queue.launchable(round.now) {
            match step.spec.steps[step.step].gang {
                _ if round.is_full() => break,
                Some(_) => round.place_gang(&step),
                None => round.place_tasks(&step),
            }
        }
        self.demand.is_stale |= !round.task_ids.is_empty();
        self.demand.needs_revive |= round.is_full() || !round.gangs.is_empty();
        let Round {
            tasks, gangs, task_ids, ..
        } = round;
        if let Err(error) = self.commit(context).await {
            for task_id in task_ids {
                self.queue
                    .finish(now(), &task_id, Err(Cause::Dropped), &error.to_string());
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

impl<'a> Round<'a> {
    fn new(queue: &'a mut Queue, offers: &'a [Offer]) -> Self {
        let mut grouped: BTreeMap<(&str, &str), Vec<&Offer>> = BTreeMap::new();
        for offer in offers {
            let role = offer.allocation_info.as_ref().map_or("*", |info| info.role());
            grouped.entry((&offer.agent_id.value, role)).or_default().push(offer);
        }
        let agents = grouped.into_iter().map(|((_, role), offers)| OfferedAgent {
            metadata: AgentMetadata::from_offer(offers[0]),
            role,
            matcher: Matcher::new(offers),
            is_used: false,
        });
        Self {
            now: now(),
            queue,
            agents: agents.collect(),
            tasks: Vec::new(),
            gangs: Vec::new(),
            task_ids: Vec::new(),
            bytes: 0,
        }
    }

    fn is_full(&self) -> bool {
        self.task_ids.len() >= TASKS_MAX || self.bytes >= BYTES_MAX
    }

    /// The indices in `agents` of the agents that offer resources to the step's role and meet the step's constraints.
    fn eligible(&self, step: &Launchable) -> Vec<usize> {
        let violated = step.spec.steps[step.step].task.violated_constraint();
        let is_eligible =
            |agent: &OfferedAgent<'_>| agent.role == step.spec.role() && violated(&agent.metadata).is_none();
        (0..self.agents.len())
            .filter(|agent| is_eligible(&self.agents[*agent]))
            .collect()
    }

    /// Records the launch of the step's next task, and builds it.
    fn start(&mut self, step: &Launchable, placement: &Placement, peers: Option<&str>) -> TaskInfo {
        let suffix = uuid::Uuid::new_v4().simple().to_string()[..12].to_owned();
        let index = self
            .queue
            .start(self.now, step, suffix, placement.agent_id.value.clone());
        let info = task::build(self.queue.run(step.key), step.step, index, peers).at(placement);
        self.task_ids.push(info.task_id.value.clone());
        self.bytes += info.encoded_len();
        info
    }

    fn place_tasks(&mut self, step: &Launchable) {
        let (shape, mut remaining) = (shape(step), step.count);
        for agent in self.eligible(step) {
            while remaining > 0
                && !self.is_full()
                && let Some(placement) = self.agents[agent].matcher.place(&shape)
            {
                let info = self.start(step, &placement, None);
                self.tasks.push((placement, info));
                self.agents[agent].is_used = true;
                remaining -= 1;
            }
        }
    }

    /// Places all members or none. The scheduler chooses their agents and ports, because each needs all addresses.
    fn place_gang(&mut self, step: &Launchable) {
        let (shape, size) = (shape(step).any_ports(1), step.count as usize);
        let mut placements: Vec<Placement> = Vec::new();
        let mut chosen = BTreeSet::new();
        // An offer can be in only one ACCEPT, so a gang shares no agent with the other launches of this round.
        for agent in self
            .eligible(step)
            .into_iter()
            .filter(|agent| !self.agents[*agent].is_used)
        {
            let mut matcher = self.agents[agent].matcher.clone();
            while placements.len() < size
                && let Some(placement) = matcher.place(&shape)
            {
                placements.push(placement);
                chosen.insert(agent);
            }
        }
        if placements.len() < size {
            return;
        }
        for agent in chosen.into_iter().rev() {
            self.agents.remove(agent);
        }
        let peers = placements.iter().map(address).collect::<Vec<_>>().join(",");
        let mut gang = Gang::new(uuid::Uuid::new_v4().to_string()).role(step.spec.role());
        for placement in &placements {
            gang = gang.info(TaskInfo {
                resources: member_resources(&shape, placement),
                ..self.start(step, placement, Some(&peers))
            });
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

fn shape(step: &Launchable) -> TaskShape {
    let spec = &step.spec.steps[step.step];
    TaskShape {
        scalars: spec.task.scalars(),
        revocable: spec.revocable,
        ..TaskShape::default()
    }
}

/// `HOST:PORT` of a gang member.
fn address(placement: &Placement) -> String {
    match (&placement.hostname, placement.ports[0]) {
        (host, port) if host.contains(':') => format!("[{host}]:{port}"),
        (host, port) => format!("{host}:{port}"),
    }
}

/// The amounts and the port of a gang member. The master chooses among reserved and unreserved resources.
fn member_resources(shape: &TaskShape, placement: &Placement) -> Vec<Resource> {
    let ports = placement.resources.iter().filter(|resource| resource.ranges.is_some());
    let ports = ports.map(|port| Resource {
        name: port.name.clone(),
        r#type: port.r#type,
        ranges: port.ranges.clone(),
        ..Resource::default()
    });
    let scalars = shape
        .scalars
        .iter()
        .map(|(name, amount)| operations::scalar(name, *amount));
    scalars.chain(ports).collect()
}
