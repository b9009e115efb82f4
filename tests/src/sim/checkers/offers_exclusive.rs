//! Checker: an offer belongs to one framework and ends exactly once, and a master never offers more of an agent than it
//! has.
//!
//! A deposed master may not know it yet, and its offers are void. So offers are summed per master. Offer ids are unique
//! across masters.

use std::collections::{BTreeMap, BTreeSet};

use proffer_master_core::StreamId;
use proffer_proto::v1::scheduler::call::Accept;
use proffer_proto::v1::{AgentId, FrameworkId, Offer, OfferId};

use super::Violation;
use crate::sim::wire::{self, TaskKey};

const NAME: &str = "offers_exclusive";

#[derive(Debug)]
struct Outstanding {
    machine: usize,
    stream: StreamId,
    agent: AgentId,
    cpus: f64,
}

#[derive(Debug, Default)]
pub(crate) struct OffersExclusive {
    ever: BTreeSet<OfferId>,
    outstanding: BTreeMap<OfferId, Outstanding>,
    rescinded: BTreeSet<OfferId>,
    /// Tasks that were requested on a rescinded offer.
    void: BTreeSet<TaskKey>,
}

impl OffersExclusive {
    pub(crate) fn offered(
        &mut self,
        machine: usize,
        stream: StreamId,
        offer: &Offer,
        agent_cpus: f64,
    ) -> Result<(), Violation> {
        if !self.ever.insert(offer.id.clone()) {
            return Err(Violation::new(NAME, format!("offer {} was made twice", offer.id)));
        }
        let cpus = wire::amount(&offer.resources, "cpus");
        let agent = offer.agent_id.clone();
        let sum: f64 = self
            .outstanding
            .values()
            .filter(|other| other.machine == machine && other.agent == agent)
            .map(|other| other.cpus)
            .sum::<f64>()
            + cpus;
        if sum > agent_cpus + 0.0005 {
            return Err(Violation::new(
                NAME,
                format!("{sum} of {agent_cpus} cpus of agent {agent} are on offer"),
            ));
        }
        let outstanding = Outstanding {
            machine,
            stream,
            agent,
            cpus,
        };
        self.outstanding.insert(offer.id.clone(), outstanding);
        Ok(())
    }

    pub(crate) fn ended(&mut self, offer: &OfferId) {
        self.outstanding.remove(offer);
    }

    pub(crate) fn rescinded(&mut self, offer: &OfferId) -> Result<(), Violation> {
        self.ended(offer);
        match self.rescinded.insert(offer.clone()) {
            true => Ok(()),
            false => Err(Violation::new(NAME, format!("offer {offer} is rescinded twice"))),
        }
    }

    /// Records an ACCEPT that reaches a master.
    pub(crate) fn accepted(&mut self, framework: &FrameworkId, accept: &Accept) {
        if accept.offer_ids.iter().any(|offer| self.rescinded.contains(offer)) {
            let launches = accept.operations.iter().flat_map(|operation| &operation.launch);
            let tasks = launches.flat_map(|launch| &launch.task_infos);
            self.void
                .extend(tasks.map(|task| (framework.clone(), task.task_id.clone())));
        }
    }

    /// Checks the start of a task.
    pub(crate) fn started(&self, key: &TaskKey) -> Result<(), Violation> {
        match self.void.contains(key) {
            true => Err(Violation::new(
                NAME,
                format!("task {} of {} runs on a rescinded offer", key.1, key.0),
            )),
            false => Ok(()),
        }
    }

    pub(crate) fn stream_ended(&mut self, stream: StreamId) {
        self.outstanding.retain(|_, offer| offer.stream != stream);
    }

    pub(crate) fn master_ended(&mut self, machine: usize) {
        self.outstanding.retain(|_, offer| offer.machine != machine);
    }
}

#[cfg(test)]
mod tests {
    use proffer_proto::v1::TaskInfo;

    use super::*;

    #[test]
    fn an_offer_that_ends_in_two_ways_is_seen() {
        let (mut checker, key) = (OffersExclusive::default(), TaskKey::default());
        let accept = Accept {
            offer_ids: vec!["o1".into()],
            operations: vec![crate::sim::framework::launch(vec![TaskInfo::default()])],
            ..Accept::default()
        };
        checker.rescinded(&accept.offer_ids[0]).unwrap();
        checker.started(&key).unwrap();
        checker.accepted(&key.0, &accept);
        assert!(checker.started(&key).is_err());
        assert!(checker.rescinded(&accept.offer_ids[0]).is_err());
    }
}
