//! Membership changes: promoting a learner and removing a member.
//!
//! Each master is listed in two places: in the raft configuration, and by a record in the replicated registry. An
//! operation changes the raft configuration first and the registry record second. An `advance_*` method performs the
//! next step. It returns what the operation waits for, or `None` once the reply is sent.

use proffer_proto::internal::registry::RemoveMember;
use proffer_proto::internal::registry::change::Body;
use proffer_proto::masters::{AddMaster, RemoveMaster};
use proffer_replication::{GroupChange, GroupChangeError, Status};

use super::{CATCH_UP_TIMEOUT, CHANGE_TIMEOUT, MastersReply, MembershipRequest, TRANSFER_TIMEOUT, Trigger, WaitingFor};
use crate::driver::{Driver, MastersError};
use crate::faults;
use std::time::Duration;

/// A constructor of the request from the caller's reply channel, and the operation's timeout.
pub(super) type PreparedRequest = (Box<dyn FnOnce(MastersReply) -> MembershipRequest>, Duration);

impl Driver {
    pub(super) fn prepare_add(&mut self, add: &AddMaster) -> Result<PreparedRequest, MastersError> {
        let id = self.resolve(&add.master, |status, id| status.learners.contains(&id))?;
        let replaces = add
            .replaces
            .as_deref()
            .map(|name| self.resolve(name, is_voter))
            .transpose()?;
        if replaces == Some(self.me.member) {
            return Err(MastersError::Refused(
                GroupChangeError::IsLeader(self.me.member).to_string(),
            ));
        }
        Ok((
            Box::new(move |reply| MembershipRequest::Add { id, replaces, reply }),
            CATCH_UP_TIMEOUT,
        ))
    }

    pub(super) fn prepare_remove(&mut self, remove: &RemoveMaster) -> Result<PreparedRequest, MastersError> {
        let id = self.resolve(&remove.master, is_voter)?;
        if id != self.me.member {
            return Ok((
                Box::new(move |reply| MembershipRequest::Remove { id, reply }),
                CHANGE_TIMEOUT,
            ));
        }
        if !self.member.transfer_leadership(None) {
            return Err(MastersError::Refused(
                "cannot remove the leader: no other master can take over".to_owned(),
            ));
        }
        Ok((
            Box::new(|reply| MembershipRequest::HandOver { reply }),
            TRANSFER_TIMEOUT,
        ))
    }

    pub(super) fn advance_add(
        &mut self,
        id: u64,
        replaces: Option<u64>,
        reply: MastersReply,
        trigger: Trigger,
    ) -> Option<(MembershipRequest, WaitingFor)> {
        if trigger == Trigger::Attempt {
            faults::ADD_BEFORE_CHANGE.pass();
            let number = self.group.next_number();
            let waiting_for = match self.member.change_group(number, GroupChange::Promote { id, replaces }) {
                Ok(()) => WaitingFor::ConfigChange(number),
                Err(reason @ (GroupChangeError::Behind { .. } | GroupChangeError::Busy)) => {
                    WaitingFor::Retry(reason.to_string())
                }
                // A joining master gets its registry record before it becomes a learner, so retry until it is one.
                Err(reason @ GroupChangeError::NotMember(unknown)) if unknown == id && self.is_only_in_registry(id) => {
                    WaitingFor::Retry(reason.to_string())
                }
                // A previous leader changed raft, but stopped before it removed the replaced member's record.
                Err(GroupChangeError::AlreadyVoter(_)) if replaces.is_some_and(|old| self.is_only_in_registry(old)) => {
                    let request = |reply| MembershipRequest::Add { id, replaces, reply };
                    return replaces.and_then(|old| self.remove_member_record(old, reply, request));
                }
                Err(reason) => return reject(reply, reason),
            };
            return Some((MembershipRequest::Add { id, replaces, reply }, waiting_for));
        }
        match replaces {
            Some(replaced) if trigger == Trigger::ConfigChanged => {
                faults::REPLACED_BEFORE_FORGOTTEN.pass();
                let request = |reply| MembershipRequest::Add { id, replaces, reply };
                self.remove_member_record(replaced, reply, request)
            }
            _ => self.finish(reply),
        }
    }

    pub(super) fn advance_remove(
        &mut self,
        id: u64,
        reply: MastersReply,
        trigger: Trigger,
    ) -> Option<(MembershipRequest, WaitingFor)> {
        let request = |reply| MembershipRequest::Remove { id, reply };
        match trigger {
            Trigger::RecordCommitted => self.finish(reply),
            Trigger::ConfigChanged => {
                faults::REMOVED_BEFORE_FORGOTTEN.pass();
                self.remove_member_record(id, reply, request)
            }
            Trigger::Attempt => {
                let number = self.group.next_number();
                match self.member.change_group(number, GroupChange::Remove(id)) {
                    Ok(()) => Some((request(reply), WaitingFor::ConfigChange(number))),
                    Err(reason @ GroupChangeError::Busy) => {
                        Some((request(reply), WaitingFor::Retry(reason.to_string())))
                    }
                    // A previous leader removed the member from raft, but stopped before it removed the record.
                    Err(GroupChangeError::NotMember(_)) if self.master.members().contains_key(&id) => {
                        self.remove_member_record(id, reply, request)
                    }
                    Err(reason) => reject(reply, reason),
                }
            }
        }
    }

    fn is_only_in_registry(&self, id: u64) -> bool {
        self.master.members().contains_key(&id) && !self.member.status().members().any(|member| member == id)
    }

    fn remove_member_record(
        &mut self,
        id: u64,
        reply: MastersReply,
        request: impl Fn(MastersReply) -> MembershipRequest,
    ) -> Option<(MembershipRequest, WaitingFor)> {
        match self.propose_change(Body::RemoveMember(RemoveMember { id })) {
            Some(number) => Some((request(reply), WaitingFor::Proposal(number))),
            None => {
                request(reply).fail_uncertain();
                None
            }
        }
    }

    fn finish(&mut self, reply: MastersReply) -> Option<(MembershipRequest, WaitingFor)> {
        // The caller may have disconnected.
        let _ = reply.send(Ok(self.masters_list()));
        None
    }

    /// Resolves a member id or address. `prefer` breaks ties between members with one address, as after a disk
    /// replacement.
    pub(super) fn resolve(&self, name: &str, prefer: impl Fn(&Status, u64) -> bool) -> Result<u64, MastersError> {
        if let Some(id) = name.parse().ok().filter(|id| self.is_known(*id)) {
            return Ok(id);
        }
        let members = self.master.members().values();
        let mut matching: Vec<u64> = members
            .filter(|member| member.address == name)
            .map(|member| member.id)
            .collect();
        if matching.len() > 1 {
            let status = self.member.status();
            matching.retain(|id| prefer(&status, *id));
        }
        match matching.as_slice() {
            [id] => Ok(*id),
            [] => {
                let addresses: Vec<&str> = self.master.members().values().map(|m| m.address.as_str()).collect();
                let addresses = addresses.join(", ");
                Err(MastersError::Invalid(format!(
                    "unknown master {name:?}; the masters are {addresses}"
                )))
            }
            _ => Err(MastersError::Invalid(format!(
                "several masters have the address {name}; specify a member id"
            ))),
        }
    }
}

pub(super) fn is_voter(status: &Status, id: u64) -> bool {
    status.voters.contains(&id)
}

fn reject(reply: MastersReply, reason: GroupChangeError) -> Option<(MembershipRequest, WaitingFor)> {
    let error = match reason {
        GroupChangeError::NotLeader => MastersError::NotLeader,
        reason => MastersError::Refused(reason.to_string()),
    };
    let _ = reply.send(Err(error));
    None
}
