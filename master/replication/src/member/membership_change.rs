//! Carries out membership changes. The leader proposes a change, and it is applied when committed. Replacing a voter
//! passes through a *joint configuration*, in which both the old and the new voters must form a majority. Whichever
//! member is the leader at that point ends the joint configuration.

use std::cmp::Reverse;

use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, Entry};

use crate::member::Member;
use crate::membership::{GroupChange, GroupChangeError};
use crate::output::Outcome;

/// A membership change that this member proposed and that is not complete. `number` is the caller's id for it; `index`
/// and `term` identify its log entry.
#[derive(Debug)]
pub(crate) struct PendingChange {
    number: u64,
    index: u64,
    term: u64,
    /// True while its joint configuration is in force.
    joint: bool,
}

impl Member {
    /// Starts a membership change. `ChangeDone` with this number follows once the configuration is no longer joint, or
    /// else `ChangeDropped`.
    ///
    /// # Errors
    /// The change was rejected and has not started.
    pub fn change_group(&mut self, number: u64, requested: GroupChange) -> Result<(), GroupChangeError> {
        if !self.is_established_leader() {
            return Err(GroupChangeError::NotLeader);
        }
        let change = self.to_conf_change(requested)?;
        let raft = &self.node.raft;
        // While another change is pending, raft would silently append an empty entry instead of this change.
        let busy = raft.has_pending_conf() || raft.lead_transferee.is_some() || self.node.store().is_joint();
        if busy || self.change.is_some() {
            return Err(GroupChangeError::Busy);
        }
        self.check_majority(requested)?;
        if self.node.propose_conf_change(Vec::new(), change).is_err() {
            return Err(GroupChangeError::Busy);
        }
        self.change = Some(PendingChange {
            number,
            index: self.node.raft.raft_log.last_index(),
            term: self.node.raft.term,
            joint: false,
        });
        Ok(())
    }

    /// Validates the change and converts it for raft.
    fn to_conf_change(&self, requested: GroupChange) -> Result<ConfChangeV2, GroupChangeError> {
        let state = self.node.store().conf_state();
        let is_voter = |id: u64| state.voters.contains(&id) || state.voters_outgoing.contains(&id);
        let is_learner = |id: u64| state.learners.contains(&id);
        match requested {
            GroupChange::AddLearner(0) => Err(GroupChangeError::NotMember(0)),
            GroupChange::AddLearner(id) if is_voter(id) || is_learner(id) => Err(GroupChangeError::AlreadyMember(id)),
            GroupChange::AddLearner(id) => Ok(simple_change(ConfChangeType::AddLearnerNode, id)),
            GroupChange::Promote { id, .. } if is_voter(id) => Err(GroupChangeError::AlreadyVoter(id)),
            GroupChange::Promote { id, .. } if !is_learner(id) => Err(GroupChangeError::NotMember(id)),
            GroupChange::Promote {
                replaces: Some(old), ..
            } if !is_voter(old) => Err(GroupChangeError::NotMember(old)),
            GroupChange::Promote {
                replaces: Some(old), ..
            } if old == self.settings.id => Err(GroupChangeError::IsLeader(old)),
            GroupChange::Promote { id, replaces } => {
                self.check_caught_up(id)?;
                Ok(match replaces {
                    None => simple_change(ConfChangeType::AddNode, id),
                    Some(old) => joint_replacement(id, old),
                })
            }
            GroupChange::Remove(id) if state.voters == [id] => Err(GroupChangeError::LastVoter(id)),
            GroupChange::Remove(id) if id == self.settings.id => Err(GroupChangeError::IsLeader(id)),
            GroupChange::Remove(id) if !is_voter(id) && !is_learner(id) => Err(GroupChangeError::NotMember(id)),
            GroupChange::Remove(id) => Ok(simple_change(ConfChangeType::RemoveNode, id)),
        }
    }

    /// Rejects a change that leaves no reachable majority, since no later change could undo it. A member whose
    /// connection has just broken does not count, because it may have exited.
    fn check_majority(&self, requested: GroupChange) -> Result<(), GroupChangeError> {
        let (added, removed) = match requested {
            GroupChange::AddLearner(_) => return Ok(()),
            GroupChange::Promote { id, replaces } => (Some(id), replaces),
            GroupChange::Remove(id) => (None, Some(id)),
        };
        let current = self.node.store().conf_state().voters.iter().copied();
        let new_voters = current.filter(|id| Some(*id) != removed).chain(added);
        let voters = new_voters.clone().count();
        let is_connected = |id: &u64| *id == self.settings.id || self.contacts.is_connected(*id);
        let reachable = new_voters.filter(is_connected).count();
        if reachable <= voters / 2 {
            return Err(GroupChangeError::NoMajority { reachable, voters });
        }
        Ok(())
    }

    fn check_caught_up(&self, id: u64) -> Result<(), GroupChangeError> {
        let progress = self.node.raft.prs().get(id);
        let (matched, behind) = progress.map_or((0, 0), |progress| (progress.matched, self.behind_entries(progress)));
        if matched == 0 || behind > self.settings.behind_entries_max {
            return Err(GroupChangeError::Behind { id, behind });
        }
        Ok(())
    }

    /// Ends a joint configuration, even one that an earlier leader started. A leader that is being replaced transfers
    /// leadership instead: if that leader ended the joint configuration and stopped before the other members learned of
    /// the commit, they would still need its vote.
    pub(crate) fn leave_joint(&mut self) {
        let raft = &self.node.raft;
        if !self.node.store().is_joint() || raft.has_pending_conf() || raft.lead_transferee.is_some() {
            return;
        }
        if self.node.store().conf_state().voters.contains(&self.settings.id) {
            // This fails only during a leadership transfer, and the next leader retries.
            let _ = self.node.propose_conf_change(Vec::new(), ConfChangeV2::default());
        } else if let Some(to) = self.successor(None) {
            self.node.transfer_leader(to);
        }
    }

    /// Updates the pending change after a configuration was applied.
    pub(crate) fn on_change_applied(&mut self, entry: &Entry, outcomes: &mut Vec<Outcome>) {
        let joint = self.node.store().is_joint();
        let Some(change) = &mut self.change else { return };
        if (change.index, change.term) == (entry.index, entry.term) {
            change.joint = joint;
        } else if !change.joint {
            return;
        }
        if !joint {
            let change = change.number;
            self.change = None;
            outcomes.push(Outcome::ChangeDone { change });
        }
    }

    /// Drops the pending change if an ordinary entry was committed at its index.
    pub(crate) fn drop_change_if_overwritten(&mut self, entry: &Entry, outcomes: &mut Vec<Outcome>) {
        let is_at_index = |change: &PendingChange| !change.joint && change.index == entry.index;
        if self.change.as_ref().is_some_and(is_at_index) {
            self.drop_change(outcomes);
        }
    }

    /// Reports the pending change as dropped.
    pub(crate) fn drop_change(&mut self, outcomes: &mut Vec<Outcome>) {
        let change = self.change.take();
        outcomes.extend(change.map(|PendingChange { number: change, .. }| Outcome::ChangeDropped { change }));
    }

    /// Chooses the target of a leadership transfer among the remaining voters. The default is a responsive one with the
    /// longest log.
    pub(crate) fn successor(&self, wanted: Option<u64>) -> Option<u64> {
        let state = self.node.store().conf_state();
        let others = state.voters.iter().filter(|id| **id != self.settings.id);
        let rank = |id: u64| {
            let silent_ticks = self.contacts.silent_ticks(id).unwrap_or(usize::MAX);
            let matched = self.node.raft.prs().get(id).map(|progress| progress.matched);
            (self.is_responsive(id), matched, Reverse(silent_ticks), Reverse(id))
        };
        match wanted {
            Some(wanted) => others.copied().find(|id| *id == wanted),
            None => others.copied().max_by_key(|id| rank(*id)),
        }
    }
}

fn single_change(kind: ConfChangeType, id: u64) -> ConfChangeSingle {
    let mut single = ConfChangeSingle::default();
    single.set_change_type(kind);
    single.node_id = id;
    single
}

fn simple_change(kind: ConfChangeType, id: u64) -> ConfChangeV2 {
    let mut change = ConfChangeV2::default();
    change.mut_changes().push(single_change(kind, id));
    change
}

/// Builds a joint change with an explicit transition, because raft's automatic one may never happen if the leader
/// changes.
fn joint_replacement(id: u64, old: u64) -> ConfChangeV2 {
    let mut change = ConfChangeV2::default();
    change.set_transition(ConfChangeTransition::Explicit);
    change.mut_changes().push(single_change(ConfChangeType::AddNode, id));
    change
        .mut_changes()
        .push(single_change(ConfChangeType::RemoveNode, old));
    change
}
