//! Use counts of limited-use join tokens. The counts are stored in the registry.
//!
//! A join token lets a new machine enter the cluster. "Spending" a token commits a registry change that counts one use;
//! the reply waits for that commit. A level is a version of the registry's format; a group uses the highest level that
//! all of its masters support.

use std::collections::HashMap;

use proffer_proto::internal::registry::SpendToken;
use proffer_proto::internal::registry::change::Body;
use tokio::sync::oneshot;

use super::Driver;

/// The lowest registry level that can count the uses of a token.
const USE_COUNT_LEVEL: u32 = 4;

/// The use of a token could not be recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SpendError {
    /// Only the leader records uses.
    #[error("this master is not the leader")]
    NotLeader,
    /// The registry's level is too low.
    #[error(
        "limited-use join tokens need registry format level {USE_COUNT_LEVEL}, which the cluster has not reached. \
         To add a master, copy `cluster.key` to its work directory. To add an agent, use an unlimited token"
    )]
    Level,
}

/// Receives true if the token had a use left.
type Reply = oneshot::Sender<Result<bool, SpendError>>;

/// The pending replies, by proposal number.
#[derive(Debug, Default)]
pub(super) struct PendingSpends(HashMap<u64, Reply>);

impl Driver {
    /// Proposes one use of a token.
    pub(super) fn spend_token(&mut self, spend: SpendToken, reply: Reply) {
        // Errors from `reply.send` are ignored, because the client may have disconnected.
        if !self.master.is_leader() {
            let _ = reply.send(Err(SpendError::NotLeader));
            return;
        }
        if self.master.level() < USE_COUNT_LEVEL {
            let _ = reply.send(Err(SpendError::Level));
            return;
        }
        match self.propose_change(Body::SpendToken(spend)) {
            Some(number) => drop(self.pending_spends.0.insert(number, reply)),
            None => drop(reply.send(Err(SpendError::NotLeader))),
        }
    }

    /// Returns the number of recorded uses of a token.
    pub(super) fn uses_of_token(&self, id: &[u8]) -> u32 {
        self.master.access().spent(id).map_or(0, |token| token.uses)
    }

    /// Replies once the proposal to spend a token is committed. `is_counted` is false if the token had no use left.
    pub(super) fn token_spent(&mut self, number: u64, is_counted: bool) {
        if let Some(reply) = self.pending_spends.0.remove(&number) {
            let _ = reply.send(Ok(is_counted));
        }
    }

    /// Fails the request if its proposal was dropped, so that it is unknown whether the use was counted. The machine
    /// may retry with the same token.
    pub(super) fn token_proposal_dropped(&mut self, number: u64) {
        if let Some(reply) = self.pending_spends.0.remove(&number) {
            let _ = reply.send(Err(SpendError::NotLeader));
        }
    }
}
