//! A model operator that changes Raft membership while the cluster runs.
//!
//! It replaces members that lost their disk. It also adds, replaces and removes masters at random, and transfers
//! leadership, even to a member that is being removed. It never goes below the initial number of voters, and never
//! replaces two at once.

use proffer_replication::{GroupChange, Status};

use super::rng::Rng;

/// The operator's behaviour in a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Policy {
    /// Changes nothing.
    Idle,
    /// Adds, replaces and removes masters, and transfers leadership.
    Restless,
    /// Replaces members whose disks are lost.
    Repairs,
}

/// The operator's next action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum OperatorAction {
    Nothing,
    /// Starts a new master, which asks to join.
    StartJoiningMaster,
    Change(GroupChange),
    /// Removes the member while leadership moves to it or the leader fails. It may then become leader with its own
    /// removal in its log.
    RemoveAtABadTime(u64),
    Transfer(Option<u64>),
}

#[derive(Debug)]
pub(crate) struct Operator {
    pub(crate) policy: Policy,
    /// The desired number of voters.
    size: usize,
}

impl Operator {
    pub(crate) fn new(policy: Policy, size: usize) -> Self {
        Operator { policy, size }
    }

    /// Chooses an action from the leader's status. `lost` lists members that never return, `joining` is true while a
    /// master joins, and `calm` allows only repairs.
    pub(crate) fn decide(
        &self,
        status: &Status,
        lost: &[u64],
        joining: bool,
        calm: bool,
        rng: &mut Rng,
    ) -> OperatorAction {
        if !status.voters_outgoing.is_empty() {
            return OperatorAction::Nothing;
        }
        let is_lost = |id: &u64| lost.contains(id);
        if let Some(learner) = status.learners.iter().copied().find(|id| !is_lost(id)) {
            let broken = status.voters.iter().copied().find(is_lost);
            let grows = status.voters.len() < self.size || (!calm && rng.one_in(2));
            let by_whim = || if grows { None } else { self.someone_else(status, rng) };
            let replaces = broken.or_else(by_whim);
            return OperatorAction::Change(GroupChange::Promote { id: learner, replaces });
        }
        if let Some(learner) = status.learners.first() {
            return OperatorAction::Change(GroupChange::Remove(*learner));
        }
        if joining {
            return OperatorAction::Nothing;
        }
        if status.voters.iter().any(is_lost) {
            return OperatorAction::StartJoiningMaster;
        }
        if status.voters.len() > self.size {
            return self.remove(status, calm, rng);
        }
        if calm || self.policy != Policy::Restless {
            return OperatorAction::Nothing;
        }
        match rng.range(0, 3) {
            0 => OperatorAction::Transfer(None),
            1 => OperatorAction::Transfer(self.someone_else(status, rng)),
            _ => OperatorAction::StartJoiningMaster,
        }
    }

    fn remove(&self, status: &Status, calm: bool, rng: &mut Rng) -> OperatorAction {
        match self.someone_else(status, rng) {
            Some(id) if !calm && !rng.one_in(3) => OperatorAction::RemoveAtABadTime(id),
            Some(id) => OperatorAction::Change(GroupChange::Remove(id)),
            None => OperatorAction::Nothing,
        }
    }

    fn someone_else(&self, status: &Status, rng: &mut Rng) -> Option<u64> {
        let others: Vec<u64> = status.voters.iter().copied().filter(|id| *id != status.id).collect();
        rng.pick(&others)
    }
}
