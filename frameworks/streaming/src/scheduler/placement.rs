//! The choice of offers for the workers of one job. It is pure.
//!
//! The master chooses the agents of a gang request. The request avoids the agents that are known to be unsuitable. If the
//! master offers another that the job objects to, the job *skips* that agent: the request avoids it too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proffer_sdk::RequestOptions;
use proffer_sdk::agent_avoidance::{AgentAvoidance, Suitability, is_maintenance_due};
use proffer_sdk::offers::{Matcher, Placement, Strategy, TaskShape, offered_request, ports};
use proffer_sdk::proto::v1::Offer;
use proffer_task_spec::agent_metadata::AgentMetadata;
use proffer_task_spec::constraints::{Constraint, Operator, first_violated};
use proffer_task_spec::offer_constraints::role_constraints;

use super::record::Millis;
use super::stored_job::StoredJob;
use super::{state_size, worker};

/// The time after which a skipped agent is considered again.
const SKIP_MS: Millis = 60_000;
/// The shortest time for which an agent is skipped. The master pauses a request for a second after a decline.
const SKIP_MIN_MS: Millis = 2_000;
/// The time for which a job that has been offered its minimum of workers waits for offers for the others.
const MORE_OFFERS_MS: Millis = 200;

/// Workers that must be placed at once.
#[derive(Debug, Clone, Default)]
pub(super) struct WorkerRequest {
    /// The id of the request, which is also the workload in the [`AgentAvoidance`].
    pub(super) id: String,
    /// The job's name, if the workers may take the resources of its earlier ones.
    pub(super) workload: Option<String>,
    pub(super) role: String,
    pub(super) shape: TaskShape,
    pub(super) constraints: Vec<Constraint>,
    pub(super) least: usize,
    pub(super) most: usize,
    /// The placements that a running job keeps. `None` if the job has no workers.
    pub(super) kept: Option<Vec<Placement>>,
    /// The ids of the agents that the request avoids from the start.
    pub(super) avoided: Vec<String>,
    /// The ids of the agents whose release does not suit the job. They are no last resort.
    pub(super) incompatible: BTreeSet<String>,
    /// True once the request has waited long enough for preferred agents.
    pub(super) accepts_last_resort: bool,
}

pub(super) fn on_host(host: &str) -> Constraint {
    Constraint::new("hostname", Operator::Cluster(Some(host.to_owned())))
}

/// The state of a request that is not placed yet.
#[derive(Debug, Default)]
pub(super) struct Search {
    /// By agent id.
    skipped: BTreeMap<String, Objection>,
    /// Since when dedicated offers have sufficed for the minimum of workers.
    has_minimum_since: Option<Millis>,
}

#[derive(Debug, Clone, Copy)]
struct Objection {
    /// The text after "the agent is".
    reason: &'static str,
    is_last_resort: bool,
    at: Millis,
}

impl Search {
    /// Returns the placements if the request can be launched now.
    pub(super) fn place(
        &mut self,
        now: Millis,
        request: &WorkerRequest,
        avoidance: &AgentAvoidance,
        offers: &[Offer],
    ) -> Option<Vec<Placement>> {
        let is_waived = |objection: &Objection| objection.is_last_resort && request.accepts_last_resort;
        self.skipped.retain(|_, objection| {
            now.saturating_sub(objection.at) < if is_waived(objection) { SKIP_MIN_MS } else { SKIP_MS }
        });
        let (mut preferred, mut last_resort, mut has_dedicated) = (Vec::new(), Vec::new(), false);
        for offer in offers.iter().filter(|offer| request.may_use(offer)) {
            let is_dedicated = offered_request(offer).is_some();
            has_dedicated |= is_dedicated;
            match request.objection(now, avoidance, offer) {
                None => preferred.push(offer),
                Some(_) if self.skipped.contains_key(&offer.agent_id.value) => {}
                Some(objection) if is_waived(&objection) => last_resort.push(offer),
                Some(objection) if is_dedicated => drop(self.skipped.insert(offer.agent_id.value.clone(), objection)),
                Some(_) => {}
            }
        }
        let mut placements = request.place_on(&preferred);
        if placements.len() < request.least && !last_resort.is_empty() {
            placements = request.place_on(&[preferred, last_resort].concat());
        }
        if placements.len() < request.least {
            self.has_minimum_since = None;
            return None;
        }
        let awaits_more = has_dedicated
            && placements.len() < request.most
            && now.saturating_sub(*self.has_minimum_since.get_or_insert(now)) < MORE_OFFERS_MS;
        (!awaits_more).then_some(placements)
    }

    /// Returns true if the minimum of workers has been offered, and the others are wanted too.
    pub(super) fn awaits_more(&self) -> bool {
        self.has_minimum_since.is_some()
    }

    /// Returns why the request avoids an agent.
    pub(super) fn skip_reason(&self, agent_id: &str) -> Option<&'static str> {
        self.skipped.get(agent_id).map(|objection| objection.reason)
    }

    /// The options of the gang request.
    pub(super) fn options(&self, request: &WorkerRequest) -> RequestOptions {
        let mut options = RequestOptions::default();
        options.id = Some(request.id.clone());
        options.workload.clone_from(&request.workload);
        (options.gang, options.spread) = (true, true);
        options.constraints = role_constraints(&request.constraints);
        let avoided: BTreeSet<&String> = self
            .skipped
            .keys()
            .chain(&request.avoided)
            .chain(&request.incompatible)
            .collect();
        options.avoid = avoided.into_iter().map(|agent_id| agent_id.as_str().into()).collect();
        options
    }
}

impl WorkerRequest {
    /// The fewest workers with which a job starts.
    pub(super) fn smallest(job: &StoredJob, default_role: &str) -> Self {
        let spec = job.record.spec();
        Self {
            role: spec.role_or(default_role).to_owned(),
            shape: worker::shape(spec, &job.options, default_role),
            constraints: job.options.constraints.clone(),
            least: state_size::least_workers(&job.record, &job.options, job.rollout.state_bytes),
            ..Self::default()
        }
    }

    /// The names that its dedicated offers carry. Those for the workers beyond the minimum have the workload's.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        std::iter::once(self.id.as_str()).chain(self.workload.as_deref())
    }

    /// An offer with the port of a kept placement is unusable: that worker has terminated, although its status update has
    /// not arrived yet.
    fn may_use(&self, offer: &Offer) -> bool {
        let has_port = |placement: &Placement| {
            let is_offered = |port: &u16| ports(&offer.resources).contains_value((*port).into());
            offer.agent_id == placement.agent_id && placement.ports.iter().any(is_offered)
        };
        offered_request(offer).is_none_or(|name| self.names().any(|own| own == name))
            && !self.incompatible.contains(&offer.agent_id.value)
            && !self.kept.iter().flatten().any(has_port)
    }

    /// A job that runs keeps waiting, rather than use an agent that it would soon have to leave.
    fn objection(&self, now: Millis, avoidance: &AgentAvoidance, offer: &Offer) -> Option<Objection> {
        let agent_id = &offer.agent_id.value;
        let mut windows = offer.unavailability.iter();
        let (reason, is_last_resort) = match () {
            () if first_violated(&self.constraints)(&AgentMetadata::from_offer(offer)).is_some() => {
                ("excluded by a constraint", false)
            }
            () if windows.any(|window| is_maintenance_due(window, now, Duration::MAX)) => {
                ("scheduled for maintenance", self.kept.is_none())
            }
            () if avoidance.is_unresponsive(now, agent_id) => {
                ("excluded as recently unresponsive", self.kept.is_none())
            }
            () if avoidance.suitability(now, &self.id, agent_id) != Suitability::Preferred => {
                ("avoided after failures", true)
            }
            () => return None,
        };
        Some(Objection {
            reason,
            is_last_resort,
            at: now,
        })
    }

    fn place_on(&self, offers: &[&Offer]) -> Vec<Placement> {
        let mut matcher = Matcher::new(offers.iter().copied());
        let shape = self.shape.clone().strategy(&*self.id, Strategy::Spread);
        let placements = (0..self.most).map_while(|_| self.names().find_map(|name| matcher.place_for(name, &shape)));
        placements.collect()
    }
}

#[cfg(test)]
mod tests {
    use proffer_sdk::proto::v1::{TimeInfo, Unavailability};
    use proffer_sdk::testing::{dedicated, offer};

    use super::*;

    fn request(least: usize, most: usize) -> WorkerRequest {
        WorkerRequest {
            id: "job".to_owned(),
            shape: TaskShape::default().cpus(1.0).any_ports(1),
            least,
            most,
            ..WorkerRequest::default()
        }
    }

    /// An ordinary offer for one worker.
    fn one(agent: &str) -> Offer {
        offer(agent, agent, 1.0, 256.0, 31_000..=31_000)
    }

    fn agents(placements: Option<Vec<Placement>>) -> Vec<String> {
        let placements = placements.into_iter().flatten();
        placements.map(|placement| placement.agent_id.value).collect()
    }

    #[test]
    fn an_agent_with_an_objection_is_avoided_and_then_a_last_resort() {
        let mut avoidance = AgentAvoidance::default();
        avoidance.record_failure(0, "job", "failing");
        avoidance.record_failure(0, "other-job", "good");
        avoidance.record_unresponsive(0, "silent");
        let mut due = one("due");
        let start = TimeInfo { nanoseconds: i64::MAX };
        due.unavailability = Some(Unavailability { start, duration: None });
        // The last two columns: is the agent a last resort for a job without workers, and for one that runs?
        for (offer, for_waiting, for_running) in [
            (one("failing"), true, true),
            (one("silent"), true, false),
            (due, true, false),
            (one("excluded"), false, false),
        ] {
            for (kept, is_last_resort) in [(None, for_waiting), (Some(Vec::new()), for_running)] {
                let mut request = WorkerRequest {
                    constraints: vec!["@agent:UNLIKE:excluded".parse().unwrap()],
                    kept,
                    ..request(1, 1)
                };
                let (mut search, offers) = (Search::default(), [dedicated(offer.clone(), "job")]);
                assert_eq!(search.place(0, &request, &avoidance, &offers), None);
                assert_eq!(search.options(&request).avoid, std::slice::from_ref(&offer.agent_id));
                request.accepts_last_resort = true;
                let both = [offers[0].clone(), one("good")];
                assert_eq!(agents(search.place(1, &request, &avoidance, &both)), ["good"]);
                assert_eq!(search.place(SKIP_MIN_MS - 1, &request, &avoidance, &offers), None);
                assert_eq!(
                    search.place(SKIP_MIN_MS, &request, &avoidance, &offers).is_some(),
                    is_last_resort
                );
                assert_eq!(search.options(&request).avoid.is_empty(), is_last_resort);
                search.place(SKIP_MS + 1, &request, &avoidance, &[]);
                assert!(search.options(&request).avoid.is_empty());
            }
        }
    }

    #[test]
    fn a_job_with_its_minimum_waits_briefly_for_more_workers() {
        let (request, avoidance, mut search) = (request(1, 3), AgentAvoidance::default(), Search::default());
        let offers = [dedicated(one("a"), "job"), dedicated(one("b"), "other-job"), one("c")];
        assert_eq!(search.place(0, &request, &avoidance, &offers[..2]), None);
        assert!(search.awaits_more());
        assert_eq!(search.place(MORE_OFFERS_MS - 1, &request, &avoidance, &offers), None);
        assert_eq!(
            agents(search.place(MORE_OFFERS_MS, &request, &avoidance, &offers)),
            ["a", "c"]
        );
    }
}
