//! Raft membership changes. Each is a sequence of asynchronous steps.
//!
//! ```text
//! join      record the new member · make it a learner
//! add       make the learner a voter, once it has caught up · remove the record of the member that it replaces
//! remove    remove the member from raft · remove its record (a leader that is to be removed hands over instead)
//! transfer  ask raft · wait for another leader
//! ```
//! A step waits for a proposal, a raft configuration change or a new leader, or is retried at the next tick. Operations
//! are idempotent, so one that a leadership change interrupts can be repeated.
//!
//! A member's record is its entry in the replicated registry. Registry changes are proposed both by the master's state
//! machine (the core) and by its event loop (the driver); a bit in the proposal number tells which of them made a
//! proposal.

mod change;
mod events;
mod join;
mod list;
mod reconciler;
mod transfer;

use std::time::Duration;

use proffer_proto::internal::raft::JoinAnswer;
use proffer_proto::internal::registry::change::Body;
use proffer_proto::internal::registry::{Change, Member};
use proffer_proto::masters::MastersList;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{Driver, MastersCall, MastersError, log_entry};
use reconciler::Reconciler;

/// How long a learner has to catch up before its promotion fails.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of other changes.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout of a leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// The bit that distinguishes the driver's proposal numbers from the core's.
const DRIVER_PROPOSAL_BIT: u64 = 1 << 63;

/// Returns the sequence number of a proposal if the driver made it.
pub(super) fn driver_proposal_number(proposal: u64) -> Option<u64> {
    (proposal & DRIVER_PROPOSAL_BIT != 0).then_some(proposal & !DRIVER_PROPOSAL_BIT)
}

type MastersReply = oneshot::Sender<Result<MastersList, MastersError>>;

/// The membership operations in progress.
#[derive(Default)]
pub(super) struct Group {
    /// The last number assigned to a proposal or configuration change.
    number: u64,
    operations: Vec<Operation>,
    reconciler: Reconciler,
}

/// A requested membership change.
struct Operation {
    request: MembershipRequest,
    waiting_for: WaitingFor,
    deadline: Instant,
}

enum MembershipRequest {
    Join {
        new_member: Member,
        reply: oneshot::Sender<JoinAnswer>,
    },
    Add {
        id: u64,
        replaces: Option<u64>,
        reply: MastersReply,
    },
    Remove {
        id: u64,
        reply: MastersReply,
    },
    Transfer {
        reply: MastersReply,
    },
    /// The leader was asked to remove itself. It hands over leadership, and the next leader must perform the removal.
    HandOver {
        reply: MastersReply,
    },
}

#[derive(Debug, PartialEq, Eq)]
enum WaitingFor {
    Proposal(u64),
    ConfigChange(u64),
    Leader,
    /// A retry, with the reason why the last attempt failed.
    Retry(String),
}

/// The event that advances an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Trigger {
    /// The first attempt, or a retry.
    Attempt,
    RecordCommitted,
    ConfigChanged,
}

impl Group {
    /// True while an operation or a retry is pending, which needs timer ticks.
    pub(super) fn is_busy(&self) -> bool {
        !self.operations.is_empty() || self.reconciler.is_due()
    }

    /// True while updates of member records are uncommitted.
    pub(super) fn is_reconciling(&self) -> bool {
        self.reconciler.is_busy()
    }

    fn next_number(&mut self) -> u64 {
        self.number += 1;
        self.number
    }

    fn take(&mut self, waiting_for: &WaitingFor) -> Option<Operation> {
        let at = self
            .operations
            .iter()
            .position(|operation| operation.waiting_for == *waiting_for)?;
        Some(self.operations.swap_remove(at))
    }
}

impl Driver {
    /// Handles an operator's call about the masters.
    pub(super) fn masters_call(&mut self, call: MastersCall, reply: MastersReply) {
        let prepared = match call {
            MastersCall::List => {
                // The caller may have disconnected.
                let _ = reply.send(Ok(self.masters_list()));
                return;
            }
            _ if !self.master.is_leader() => Err(MastersError::NotLeader),
            MastersCall::Add(add) => self.prepare_add(&add),
            MastersCall::Remove(remove) => self.prepare_remove(&remove),
            MastersCall::Transfer(transfer) => self.prepare_transfer(&transfer),
        };
        match prepared {
            Ok((request, timeout)) => self.begin_operation(request(reply), timeout),
            Err(error) => {
                let _ = reply.send(Err(error));
            }
        }
    }

    fn begin_operation(&mut self, request: MembershipRequest, timeout: Duration) {
        let deadline = Instant::now() + timeout;
        self.advance(request, deadline, Trigger::Attempt);
    }

    fn advance(&mut self, request: MembershipRequest, deadline: Instant, trigger: Trigger) {
        let waiting = match request {
            MembershipRequest::Join { new_member, reply } => self.advance_join(new_member, reply, trigger),
            MembershipRequest::Add { id, replaces, reply } => self.advance_add(id, replaces, reply, trigger),
            MembershipRequest::Remove { id, reply } => self.advance_remove(id, reply, trigger),
            MembershipRequest::Transfer { .. } | MembershipRequest::HandOver { .. } => {
                Some((request, WaitingFor::Leader))
            }
        };
        if let Some((request, waiting_for)) = waiting {
            self.group.operations.push(Operation {
                request,
                waiting_for,
                deadline,
            });
        }
    }

    /// Handles the commit of a driver proposal.
    pub(super) fn group_proposal_committed(&mut self, number: u64) {
        if self.group.reconciler.untrack(number) {
            return;
        }
        if let Some(operation) = self.group.take(&WaitingFor::Proposal(number)) {
            self.advance(operation.request, operation.deadline, Trigger::RecordCommitted);
        }
    }

    /// Handles a driver proposal whose outcome is unknown.
    pub(super) fn group_proposal_dropped(&mut self, number: u64) {
        if self.group.reconciler.untrack(number) {
            self.group.reconciler.schedule_retry();
            return;
        }
        if let Some(operation) = self.group.take(&WaitingFor::Proposal(number)) {
            operation.request.fail_uncertain();
        }
    }

    /// Handles a completed raft configuration change.
    pub(super) fn group_change_done(&mut self, number: u64) {
        if let Some(operation) = self.group.take(&WaitingFor::ConfigChange(number)) {
            self.advance(operation.request, operation.deadline, Trigger::ConfigChanged);
        }
    }

    /// Handles a raft configuration change whose outcome is unknown.
    pub(super) fn group_change_dropped(&mut self, number: u64) {
        if let Some(operation) = self.group.take(&WaitingFor::ConfigChange(number)) {
            operation.request.fail_uncertain();
        }
    }

    /// Completes pending transfers once another master is the leader.
    pub(super) fn group_leader_changed(&mut self) {
        if self.leader.is_none_or(|id| id == self.me.member) {
            return;
        }
        while let Some(operation) = self.group.take(&WaitingFor::Leader) {
            let list = self.masters_list();
            operation.request.complete_transfer(list);
        }
    }

    /// Retries blocked operations, and fails those that have timed out.
    pub(super) fn tick_group(&mut self) {
        if self.group.reconciler.is_due() {
            self.reconcile_members();
        }
        if self.group.operations.is_empty() {
            return;
        }
        let now = Instant::now();
        let (expired, unexpired): (Vec<_>, Vec<_>) = std::mem::take(&mut self.group.operations)
            .into_iter()
            .partition(|operation| operation.deadline <= now);
        let (due, waiting) = unexpired
            .into_iter()
            .partition(|operation| matches!(operation.waiting_for, WaitingFor::Retry(_)));
        self.group.operations = waiting;
        for Operation {
            request, waiting_for, ..
        } in expired
        {
            request.time_out(waiting_for);
        }
        for Operation { request, deadline, .. } in due {
            self.advance(request, deadline, Trigger::Attempt);
        }
    }

    /// Proposes a registry change. Returns `None` if this master is not the leader.
    pub(super) fn propose_change(&mut self, body: Body) -> Option<u64> {
        let number = self.group.next_number();
        let event = self.event_for(&body).map(Box::new);
        let change = Change {
            body: Some(body),
            event,
        };
        self.member
            .propose(number | DRIVER_PROPOSAL_BIT, log_entry::encode(&change))
            .then_some(number)
    }

    /// Returns true if the registry or raft knows the member.
    fn is_known(&self, id: u64) -> bool {
        self.master.members().contains_key(&id) || self.member.status().members().any(|member| member == id)
    }
}

impl MembershipRequest {
    /// Fails the operation with an unknown outcome.
    fn fail_uncertain(self) {
        self.fail(MastersError::Uncertain(
            "leadership was lost during the change: check whether it took effect, and retry if not".to_owned(),
        ));
    }

    fn time_out(self, waiting_for: WaitingFor) {
        self.fail(match waiting_for {
            WaitingFor::Retry(reason) => MastersError::Refused(reason),
            WaitingFor::Leader => MastersError::Refused(
                "leadership transfer timed out; make sure that another master has caught up, and try again".to_owned(),
            ),
            WaitingFor::Proposal(_) | WaitingFor::ConfigChange(_) => MastersError::Uncertain(
                "timed out waiting for the change to commit: a majority of the masters may be down. The change \
                 may still take effect"
                    .to_owned(),
            ),
        });
    }

    fn complete_transfer(self, list: MastersList) {
        match self {
            MembershipRequest::Transfer { reply } => {
                // The caller may have disconnected, here and below.
                let _ = reply.send(Ok(list));
            }
            MembershipRequest::HandOver { reply } => {
                let _ = reply.send(Err(MastersError::NotLeader));
            }
            other => other.fail_uncertain(),
        }
    }

    fn fail(self, error: MastersError) {
        match self {
            MembershipRequest::Join { reply, .. } => {
                let _ = reply.send(join::rejection(error.to_string()));
            }
            MembershipRequest::Add { reply, .. }
            | MembershipRequest::Remove { reply, .. }
            | MembershipRequest::Transfer { reply }
            | MembershipRequest::HandOver { reply } => {
                let _ = reply.send(Err(error));
            }
        }
    }
}
