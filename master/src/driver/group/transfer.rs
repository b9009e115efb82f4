//! Leadership transfer.
//!
//! The leader validates the target and asks raft to hand over. The request completes when another master has become the
//! leader.

use proffer_proto::masters::TransferLeadership;

use super::change::{PreparedRequest, is_voter};
use super::{MembershipRequest, TRANSFER_TIMEOUT};
use crate::driver::{Driver, MastersError};

impl Driver {
    pub(super) fn prepare_transfer(&mut self, transfer: &TransferLeadership) -> Result<PreparedRequest, MastersError> {
        let to = transfer
            .to
            .as_deref()
            .map(|name| self.resolve(name, is_voter))
            .transpose()?;
        if to == Some(self.me.member) {
            return Err(MastersError::Refused("this master is already the leader".to_owned()));
        }
        if to.is_some_and(|id| !self.member.status().voters.contains(&id)) {
            return Err(MastersError::Refused(
                "only a voting master can become the leader".to_owned(),
            ));
        }
        let progress = self.member.status().progress;
        if progress.iter().any(|member| Some(member.id) == to && !member.active) {
            return Err(MastersError::Refused("the target master is unreachable".to_owned()));
        }
        if !self.member.transfer_leadership(to) {
            return Err(MastersError::Refused(
                "no other master is up to date and can become the leader".to_owned(),
            ));
        }
        Ok((
            Box::new(|reply| MembershipRequest::Transfer { reply }),
            TRANSFER_TIMEOUT,
        ))
    }
}
