//! The resources that waiting workers need (their *demand*), and the placement of these workers on offers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proffer_proto::v1::Offer;
use proffer_proto::v1::master::response::get_agents::Agent;
use proffer_sdk::agent_avoidance::is_maintenance_due;
use proffer_sdk::offers::{Matcher, Placement, Strategy, TaskShape};
use proffer_sdk::unschedulable::Obstacle;
use proffer_sdk::wait_reason::{ClusterSnapshot, WaitingTasks};
use proffer_sdk::{Demand, RequestOptions};
use proffer_task_spec::agent_metadata::AgentMetadata;
use proffer_task_spec::constraints::first_violated;
use proffer_task_spec::offer_constraints::role_constraints;

use super::worker::{KILL_GRACE_LABEL, WORKER_LABEL, WorkerTask};
use super::{Effect, Millis, Pool};
use crate::event::{Event, Location};
use crate::spec::Spec;

/// The placement group of all workers.
const GROUP: &str = "workers";
/// The least time between two `waiting` events of a worker.
const WAITING_INTERVAL: Millis = 5_000;
/// The maximum length of a task id's prefix. It leaves room for a unique suffix within the masters' limit of 255 bytes.
const TASK_ID_PREFIX_BYTES_MAX: usize = 200;

impl Pool {
    /// Returns the demand of the waiting workers, in the order of their starts.
    pub(super) fn demand(&self, now: Millis) -> Demand {
        let mut demand = Demand::new();
        let mut options: BTreeMap<&str, RequestOptions> = BTreeMap::new();
        for id in self.worker_ids_where(|worker| worker.task.is_none()) {
            let spec = &self.workers[&id].spec;
            let options = options
                .entry(spec.workload())
                .or_insert_with(|| self.request_options(now, spec));
            demand.add_with(
                &self.settings.role,
                &self.shape(spec, self.settings.revocable),
                1,
                options.clone(),
            );
        }
        demand
    }

    fn request_options(&self, now: Millis, spec: &Spec) -> RequestOptions {
        let mut options = RequestOptions::default();
        options.constraints = role_constraints(spec.constraints());
        let paused = self.avoidance.paused_agents(now, spec.workload());
        options.avoid = paused.into_iter().map(Into::into).collect();
        options
    }

    fn shape(&self, spec: &Spec, revocable: bool) -> TaskShape {
        let strategy = if self.settings.spread {
            Strategy::Spread
        } else {
            Strategy::Pack
        };
        TaskShape {
            revocable,
            ..spec.shape().strategy(GROUP, strategy)
        }
    }

    pub(super) fn place(&mut self, now: Millis, offers: &[Offer]) {
        let mut matcher = Matcher::new(offers);
        for task in self.tasks() {
            matcher.running(GROUP, &task.agent_id);
        }
        let mut candidates: BTreeMap<String, [BTreeSet<&str>; 2]> = BTreeMap::new();
        let mut unplaced: Vec<(String, TaskShape)> = Vec::new();
        for id in self.worker_ids_where(|worker| worker.task.is_none()) {
            let spec = &self.workers[&id].spec;
            let kind = (spec.workload().to_owned(), self.shape(spec, false));
            if unplaced.contains(&kind) {
                continue;
            }
            let revocable = self.settings.revocable.then(|| self.shape(spec, true));
            let tiers = candidates
                .entry(kind.0.clone())
                .or_insert_with(|| self.candidates(now, spec, offers));
            let placement = tiers.iter().find_map(|agents| {
                let mut shapes = std::iter::once(&kind.1).chain(&revocable);
                shapes.find_map(|shape| matcher.place_where(shape, |agent| agents.contains(agent.value.as_str())))
            });
            match placement {
                Some(placement) => self.launch(id, placement),
                None => unplaced.push(kind),
            }
        }
    }

    /// Returns the ids of the agents that a worker prefers, and of those that are its last resort.
    fn candidates<'a>(&self, now: Millis, spec: &Spec, offers: &'a [Offer]) -> [BTreeSet<&'a str>; 2] {
        let (violated, timeout) = (first_violated(spec.constraints()), self.drain_timeout());
        let is_suitable = |offer: &&Offer| {
            let mut windows = offer.unavailability.iter();
            !windows.any(|window| is_maintenance_due(window, now, timeout))
                && violated(&AgentMetadata::from_offer(offer)).is_none()
        };
        let tiers = self
            .avoidance
            .partition(now, spec.workload(), timeout, offers.iter().filter(is_suitable));
        tiers.map(|offers| offers.into_iter().map(|offer| offer.agent_id.value.as_str()).collect())
    }

    pub(super) fn drain_timeout(&self) -> Duration {
        Duration::from_millis(self.settings.drain_timeout)
    }

    pub(super) fn explain(&mut self, now: Millis, snapshot: &ClusterSnapshot) {
        let mut messages: BTreeMap<String, String> = BTreeMap::new();
        self.report_waiting(now, |pool, spec| {
            let shape = pool.shape(spec, pool.settings.revocable);
            let message = messages
                .entry(format!("{shape:?}{}", spec.workload()))
                .or_insert_with(|| {
                    let mut options = pool.request_options(now, spec);
                    options.time_limit = Some(pool.drain_timeout());
                    let violated = first_violated(spec.constraints());
                    let rule = |agent: &Agent| {
                        violated(&AgentMetadata::from_agent_info(&agent.agent_info)).map(Obstacle::unmet)
                    };
                    let workers = WaitingTasks::new(&pool.settings.role, &shape).request(1, &options);
                    snapshot.explain(&workers.noun("worker").rule(rule)).to_message()
                });
            message.clone()
        });
    }

    /// Emits a `waiting` event for each worker that is due for one, and whose message has changed.
    pub(super) fn report_waiting(&mut self, now: Millis, mut describe: impl FnMut(&Pool, &Spec) -> String) {
        for id in self.worker_ids_where(|worker| worker.task.is_none() && now >= worker.next_waiting_event_at) {
            let message = describe(self, &self.workers[&id].spec);
            if let Some(worker) = self.workers.get_mut(&id).filter(|worker| worker.explanation != message) {
                worker.explanation.clone_from(&message);
                worker.next_waiting_event_at = now + WAITING_INTERVAL;
                self.emit(Event::Waiting { id, message });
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
        if worker.spec.elastic().unwrap_or(self.settings.elastic) {
            task = task.elastic(self.settings.elastic_notice);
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
