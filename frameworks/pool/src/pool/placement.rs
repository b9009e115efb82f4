//! The resources that waiting workers need (their *demand*), and the placement of these workers on offers.

use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::v1::Offer;
use proffer_sdk::offers::{Matcher, Placement, TaskShape};

use super::eviction::is_maintenance_due;
use super::worker::{KILL_GRACE_LABEL, WORKER_LABEL, WorkerTask};
use super::{Effect, Millis, Pool};
use crate::event::{Event, Location};
use crate::spec::GROUP;

/// The least time between two `waiting` events of a worker.
const WAITING_INTERVAL: Millis = 5_000;
/// After a worker fails on an agent, other agents are preferred for this long.
const FAILURE_PENALTY: Millis = 300_000;
/// The maximum length of a task id's prefix. It leaves room for a unique suffix within the masters' limit of 255 bytes.
const TASK_ID_PREFIX_BYTES_MAX: usize = 200;

/// The demand of the waiting workers.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Demand {
    /// The number of waiting workers for each shape (the resources of one worker, as text).
    pub(crate) counts: BTreeMap<String, u32>,
    /// An agent is useful if it has all attributes of one of these sets.
    pub(crate) attributes: BTreeSet<BTreeMap<String, String>>,
}

impl Pool {
    /// Returns the demand, grouped by *shape*: the resources of one worker.
    pub(super) fn demand(&self) -> Demand {
        let mut demand = Demand::default();
        for id in self.worker_ids_where(|worker| worker.task.is_none()) {
            let spec = &self.workers[&id].spec;
            // The master matches a shape against revocable and regular resources separately, but a worker can mix them.
            let shapes = match self.settings.revocable {
                true => spec.resources(),
                false => vec![spec.resources().join(";")],
            };
            for shape in shapes {
                *demand.counts.entry(shape).or_default() += 1;
            }
            demand.attributes.insert(spec.attributes().clone());
        }
        demand
    }

    pub(super) fn place(&mut self, now: Millis, offers: &[Offer]) {
        let drain_deadline = now.saturating_add(self.settings.drain_timeout);
        let is_available = |offer: &&Offer| {
            !offer
                .unavailability
                .iter()
                .any(|window| is_maintenance_due(window, now, drain_deadline))
        };
        self.last_failures.retain(|_, failed| now < *failed + FAILURE_PENALTY);
        // A faulty agent has the fewest workers, so spreading alone would always choose it.
        let (suspect, healthy): (Vec<_>, Vec<_>) = (offers.iter().filter(is_available))
            .partition(|offer| self.last_failures.contains_key(&offer.agent_id.value));
        for offers in [healthy, suspect].into_iter().filter(|offers| !offers.is_empty()) {
            self.spread(Matcher::new(offers));
        }
    }

    fn spread(&mut self, mut matcher: Matcher) {
        for task in self.tasks() {
            matcher.running(GROUP, &task.agent_id);
        }
        let mut too_large: Vec<TaskShape> = Vec::new();
        for id in self.worker_ids_where(|worker| worker.task.is_none()) {
            let shape = self.workers[&id].spec.shape();
            if too_large.contains(&shape) {
                continue;
            }
            let revocable = self.settings.revocable.then(|| TaskShape {
                revocable: true,
                ..shape.clone()
            });
            match matcher.place(&shape).or_else(|| matcher.place(&revocable?)) {
                Some(placement) => self.launch(id, placement),
                None => too_large.push(shape),
            }
        }
    }

    pub(super) fn explain(&mut self, now: Millis, message: &str) {
        for (id, worker) in &mut self.workers {
            if worker.task.is_none() && now >= worker.next_waiting_event_at && worker.explanation != message {
                message.clone_into(&mut worker.explanation);
                worker.next_waiting_event_at = now + WAITING_INTERVAL;
                self.effects.push(Effect::Emit(Event::Waiting {
                    id: id.clone(),
                    message: message.to_owned(),
                }));
            }
        }
    }

    fn launch(&mut self, id: String, placement: Placement) {
        let Some(worker) = self.workers.get_mut(&id) else {
            return;
        };
        self.sequence += 1;
        let name = format!("{}-{id}", self.settings.name);
        let safe = |c: char| if c.is_ascii_alphanumeric() || c == '_' { c } else { '-' };
        let prefix: String = name.chars().map(safe).take(TASK_ID_PREFIX_BYTES_MAX).collect();
        let names = worker.spec.port_names().iter().cloned();
        let location = Location {
            id: id.clone(),
            host: placement.hostname.clone(),
            ports: names.zip(placement.ports.iter().copied()).collect(),
            task_id: format!("{prefix}.{}-{}", self.settings.nonce, self.sequence),
        };
        let label = serde_json::to_string(&location).expect("a location has only strings and numbers");
        let mut task = worker.spec.task(&name).with_id(&location.task_id);
        if let Some(user) = &self.settings.user {
            task = task.user(user);
        }
        let kill_grace = worker.spec.kill_grace();
        let task = task.label(KILL_GRACE_LABEL, kill_grace.as_millis().to_string());
        let mut task = task.label(WORKER_LABEL, label).at(&placement);
        worker.spec.add_volumes(&mut task);
        self.worker_ids.insert(location.task_id.clone(), id);
        worker.task = Some(WorkerTask::new(
            location,
            placement.agent_id.clone(),
            &placement.resources,
            kill_grace,
        ));
        self.is_demand_stale = true;
        self.effects.push(Effect::Launch(placement, Box::new(task)));
    }
}
