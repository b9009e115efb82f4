//! Handling of the raft member's outputs: commits, leadership changes and snapshots.
//!
//! In this file `self.master` is the master's state machine (the core), `self.member` is the raft member, and `Driver`
//! is the event loop that runs both. A proposal number tells whether the core or the driver proposed a change. The
//! constants in `faults` are failpoints, at which tests can kill or delay the process.

use std::sync::Arc;

use bytes::Bytes;
use proffer_master_core::{Input, ProposalId, ReadId};
use proffer_proto::internal::registry::change::Body;
use proffer_replication::Outcome;

use super::{Driver, Error, group, log_entry};
use crate::faults;

impl Driver {
    pub(super) fn handle_raft_outcome(&mut self, outcome: Outcome) -> Result<(), Error> {
        match outcome {
            Outcome::Send(message) => self.peers.send(*message),
            Outcome::Write(write) => self.writer.write(write),
            Outcome::Compact(snapshot) => self.writer.compact(snapshot),
            Outcome::SnapshotWanted => self.snapshots.is_requested = true,
            Outcome::Committed { index, proposal, data } => self.apply_committed(index, proposal, data)?,
            Outcome::Dropped { proposal } => match group::driver_proposal_number(proposal) {
                Some(number) => {
                    self.token_proposal_dropped(number);
                    self.group_proposal_dropped(number);
                }
                None => {
                    let proposal = ProposalId(proposal);
                    self.inputs.push_back(Input::ProposalDropped { proposal });
                }
            },
            Outcome::BecameLeader { term } => {
                tracing::info!(term, "elected as leader");
                // The core builds ids from `incarnation`. A term has only one leader, so these ids are unique across
                // masters.
                let cluster = self.me.cluster_id.split('-').next().unwrap_or_default();
                let incarnation = format!("{cluster}-{term}");
                self.step(Input::BecameLeader { incarnation });
                self.publish_leader();
                self.record_election();
                self.cut_off.elected(tokio::time::Instant::now());
                self.reconcile_members();
            }
            Outcome::LostLeadership => {
                tracing::info!("lost leadership");
                self.step(Input::LostLeadership);
                // The callers that waited for these proposals have already been answered.
                self.proposals.clear();
                self.publish_leader();
            }
            Outcome::Leader { id } => {
                match id {
                    Some(id) if id != self.me.member => tracing::info!(member = id, "another master is the leader"),
                    Some(_) => {}
                    None => tracing::info!("no leader is known"),
                }
                self.leader = id;
                self.peers.leader(id);
                self.publish_leader();
                self.group_leader_changed();
            }
            Outcome::Restored { index, data } => self.restore_snapshot(index, data)?,
            Outcome::Readable { read } => self.inputs.push_back(Input::Readable { read: ReadId(read) }),
            Outcome::Unreadable { read } => self.inputs.push_back(Input::Unreadable { read: ReadId(read) }),
            Outcome::GroupChanged { index, joint } => {
                tracing::info!(index, joint, "group membership changed");
                if joint {
                    faults::GROUP_JOINT.pass();
                }
                self.reconcile_members();
            }
            Outcome::ChangeDone { change } => self.group_change_done(change),
            Outcome::ChangeDropped { change } => self.group_change_dropped(change),
            Outcome::Removed => {
                let member = self.me.member;
                return Err(Error::Removed { member });
            }
        }
        Ok(())
    }

    fn apply_committed(&mut self, index: u64, proposal: Option<u64>, data: Bytes) -> Result<(), Error> {
        let change = log_entry::decode(index, &data)?;
        faults::COMMITTED.pass();
        if index <= self.restored_index {
            self.master.restore_event(index, &change);
            return Ok(());
        }
        self.registry_writer.apply(index, data);
        let driver_proposal = proposal.and_then(group::driver_proposal_number);
        let proposal = proposal.filter(|_| driver_proposal.is_none()).map(ProposalId);
        let changes_membership = matches!(
            change.body,
            Some(Body::PutMember(_) | Body::RemoveMember(_) | Body::RaiseLevel(_))
        );
        let token = match &change.body {
            Some(Body::SpendToken(spend)) => Some((spend.id.clone(), self.uses_of_token(&spend.id))),
            _ => None,
        };
        // Applied immediately rather than queued, because the next outcome may replace the registry with a snapshot.
        self.step(Input::Committed {
            index,
            proposal,
            change: Box::new(change),
        });
        if changes_membership {
            self.check_level()?;
            self.group_changed();
        }
        self.publish_access();
        if let Some(number) = driver_proposal {
            if let Some((id, uses)) = token {
                self.token_spent(number, self.uses_of_token(&id) > uses);
            }
            self.group_proposal_committed(number);
        }
        if changes_membership {
            self.reconcile_members();
        }
        Ok(())
    }

    fn restore_snapshot(&mut self, index: u64, data: Bytes) -> Result<(), Error> {
        tracing::info!(
            index,
            bytes = data.len(),
            "restoring the registry from the leader's snapshot"
        );
        self.snapshots.last_bytes = data.len() as u64;
        let registry = log_entry::decode_registry(data)?;
        self.restored_index = index;
        self.master.restore(registry);
        self.registry_writer.rebuild(index, self.master.image());
        self.check_level()?;
        self.publish_access();
        self.group_changed();
        Ok(())
    }

    /// Publishes changed access rules to the transport.
    pub(super) fn publish_access(&self) {
        let access = self.master.access();
        self.publishers.access.send_if_modified(|current| {
            let has_changed = !Arc::ptr_eq(current, access);
            if has_changed {
                *current = access.clone();
            }
            has_changed
        });
        let has_registry = self.master.members().contains_key(&self.me.member);
        self.publishers.has_registry.send_replace(has_registry);
    }

    /// Fails if the registry's level is unsupported, or if this master was removed from the group.
    pub(super) fn check_level(&self) -> Result<(), Error> {
        let (level, supported) = (self.master.level(), self.me.level);
        if level > supported {
            return Err(Error::Level { level, supported });
        }
        let member = self.me.member;
        if self.master.removed_members().contains(&member) {
            return Err(Error::Removed { member });
        }
        Ok(())
    }

    /// Publishes the leader's address. This master's own address is published only once it accepts calls.
    pub(super) fn publish_leader(&self) {
        let address = match self.leader {
            Some(id) if id == self.me.member => self.master.is_leader().then(|| self.me.address.clone()),
            Some(id) => self.master.members().get(&id).map(|member| member.address.clone()),
            None => None,
        };
        let is_leader = address.as_ref() == Some(&self.me.address);
        self.is_leader
            .send_if_modified(|current| std::mem::replace(current, is_leader) != is_leader);
        self.publishers.leader.send_if_modified(|current| {
            let has_changed = *current != address;
            *current = address;
            has_changed
        });
    }
}
