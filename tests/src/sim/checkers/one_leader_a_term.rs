//! Raft election safety checker: each term has at most one leader.

use std::collections::BTreeMap;

use proffer_replication::eraftpb::{Message, MessageType};

use super::Violation;

#[derive(Debug, Default)]
pub(crate) struct OneLeaderATerm {
    terms: BTreeMap<u64, u64>,
}

impl OneLeaderATerm {
    /// Records a member's claim to leadership.
    pub(crate) fn leads(&mut self, term: u64, member: u64) -> Result<(), Violation> {
        let leader = *self.terms.entry(term).or_insert(member);
        if leader == member {
            return Ok(());
        }
        let what = format!("term {term} is led by member {leader} and by member {member}");
        Err(Violation::new("one_leader_a_term", what))
    }

    /// Checks a message, some kinds of which only a leader sends.
    pub(crate) fn sent(&mut self, message: &Message) -> Result<(), Violation> {
        if is_of_leader(message) {
            return self.leads(message.term, message.from);
        }
        Ok(())
    }

    /// The number of terms with a leader.
    pub(crate) fn count(&self) -> u64 {
        self.terms.len() as u64
    }
}

/// Returns true if only a leader sends this kind of message.
pub(super) fn is_of_leader(message: &Message) -> bool {
    use MessageType::{MsgAppend, MsgHeartbeat, MsgSnapshot};
    matches!(message.get_msg_type(), MsgAppend | MsgHeartbeat | MsgSnapshot)
}
