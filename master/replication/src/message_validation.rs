//! Validation of raft messages. raft-rs trusts its peers, and panics on many messages that no correct member would
//! send.

use protobuf::Message as _;
use raft::eraftpb::{ConfChangeV2, Entry, EntryType, Message, MessageType, Snapshot};
use raft::{Raft, StateRole};

use crate::data_loss::DataLoss;
use crate::memory_storage::MemoryStorage;
use crate::wire::MessageError;

/// The bound for terms and indices, so that arithmetic cannot overflow.
const NUMBER_MAX: u64 = 1 << 62;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Pass the message to raft.
    Accepted,
    /// The message is valid, but this member has no use for it.
    Ignored,
    /// The message reveals lost data.
    Lost(DataLoss),
}

/// Validates a message against raft's current state.
pub(crate) fn validate(raft: &Raft<MemoryStorage>, message: &Message) -> Result<Verdict, MessageError> {
    if message.to != raft.id {
        return Err(MessageError::WrongRecipient(message.to));
    }
    if message.from == 0 || message.from == raft.id {
        return Err(invalid("the sender id is 0 or the id of this member"));
    }
    check_kind(message.get_msg_type())?;
    check_numbers(message)?;
    check_content(raft, message)?;
    if message.term < raft.term {
        // Raft responds with its own term, or ignores the message.
        return Ok(Verdict::Accepted);
    }
    check_sender(raft, message)?;
    match find_data_loss(raft, message) {
        Some(loss) => Ok(Verdict::Lost(loss)),
        None => check_against_log(raft, message),
    }
}

/// Compares a message of the current or a later leader with what this member has stored.
fn find_data_loss(raft: &Raft<MemoryStorage>, message: &Message) -> Option<DataLoss> {
    let log = &raft.raft_log;
    match message.get_msg_type() {
        // A heartbeat's commit index is at most the index that this member has acknowledged in the leader's term.
        MessageType::MsgHeartbeat if message.commit > log.last_index() => Some(DataLoss::LogTooShort {
            last: log.last_index(),
            known: message.commit,
        }),
        MessageType::MsgHeartbeat if message.commit > 0 && message.term > raft.term => Some(DataLoss::TermTooOld {
            last: raft.term,
            known: message.term,
        }),
        // A leader has every entry that was committed before its term.
        MessageType::MsgAppend => {
            let entries = message.entries.iter().map(|entry| (entry.index, entry.term));
            let positions = [(message.index, message.log_term)].into_iter().chain(entries);
            let mut committed = positions.take_while(|(index, _)| *index <= log.committed);
            let conflicts = |(index, term): &(u64, u64)| match log.term(*index) {
                Ok(own) if own != 0 => own != *term,
                // The entry is compacted. Terms never fall within a log.
                _ => log.term(log.committed).is_ok_and(|newest| *term > newest),
            };
            committed.find(conflicts).map(|(index, _)| DataLoss::Diverged { index })
        }
        _ => None,
    }
}

fn check_kind(kind: MessageType) -> Result<(), MessageError> {
    use MessageType as Kind;
    match kind {
        Kind::MsgAppend
        | Kind::MsgAppendResponse
        | Kind::MsgRequestVote
        | Kind::MsgRequestVoteResponse
        | Kind::MsgRequestPreVote
        | Kind::MsgRequestPreVoteResponse
        | Kind::MsgSnapshot
        | Kind::MsgHeartbeat
        | Kind::MsgHeartbeatResponse
        | Kind::MsgTimeoutNow => Ok(()),
        // These are either local to a node, or forwarded by followers. Followers in this crate never forward.
        Kind::MsgHup
        | Kind::MsgBeat
        | Kind::MsgPropose
        | Kind::MsgUnreachable
        | Kind::MsgSnapStatus
        | Kind::MsgCheckQuorum
        | Kind::MsgTransferLeader
        | Kind::MsgReadIndex
        | Kind::MsgReadIndexResp => Err(MessageError::UnexpectedType(format!("{kind:?}"))),
    }
}

fn check_numbers(message: &Message) -> Result<(), MessageError> {
    if message.term == 0 {
        return Err(invalid("the term is 0"));
    }
    let Message {
        term,
        log_term,
        index,
        commit,
        commit_term,
        reject_hint,
        ..
    } = *message;
    if [term, log_term, index, commit, commit_term, reject_hint]
        .iter()
        .any(|number| *number >= NUMBER_MAX)
    {
        return Err(invalid("a term or log index is 2^62 or more"));
    }
    if message.request_snapshot != 0 {
        return Err(invalid("`request_snapshot` is set, which masters never do"));
    }
    // An unknown kind of message or entry decodes as a known one with an unknown field.
    if message.unknown_fields.fields.is_some() {
        return Err(invalid(
            "the message has protobuf fields that this version does not know",
        ));
    }
    Ok(())
}

fn check_content(raft: &Raft<MemoryStorage>, message: &Message) -> Result<(), MessageError> {
    let kind = message.get_msg_type();
    if kind != MessageType::MsgAppend && !message.entries.is_empty() {
        return Err(invalid("the message has log entries, but is not a MsgAppend"));
    }
    if kind != MessageType::MsgSnapshot && message.has_snapshot() {
        return Err(invalid("the message has a snapshot, but is not a MsgSnapshot"));
    }
    match kind {
        MessageType::MsgAppend => check_entries(raft, message),
        MessageType::MsgSnapshot => check_snapshot(raft, message.term, message.get_snapshot()),
        _ => Ok(()),
    }
}

fn check_entries(raft: &Raft<MemoryStorage>, message: &Message) -> Result<(), MessageError> {
    if (message.index == 0) != (message.log_term == 0) || message.log_term > message.term {
        return Err(invalid("the previous log index and log term are inconsistent"));
    }
    let (mut index, mut term) = (message.index, message.log_term);
    for entry in message.entries.iter() {
        if entry.index != index + 1 || entry.term < term.max(1) || entry.term > message.term {
            return Err(invalid(
                "the log entries do not have consecutive indices and valid terms",
            ));
        }
        (index, term) = (entry.index, entry.term);
        check_entry(entry)?;
    }
    // A member that replayed the log from its first entry would have no configuration.
    if raft.store().conf_state().voters.is_empty() && message.index == 0 && !message.entries.is_empty() {
        return Err(invalid(
            "the message appends from the start of the log, but this new member needs a snapshot first",
        ));
    }
    Ok(())
}

fn check_entry(entry: &Entry) -> Result<(), MessageError> {
    if entry.unknown_fields.fields.is_some() {
        return Err(invalid(
            "a log entry has protobuf fields that this version does not know",
        ));
    }
    match entry.get_entry_type() {
        EntryType::EntryNormal => Ok(()),
        EntryType::EntryConfChangeV2 if ConfChangeV2::parse_from_bytes(&entry.data).is_ok() => Ok(()),
        _ => Err(invalid("a log entry has an unsupported membership change")),
    }
}

fn check_snapshot(raft: &Raft<MemoryStorage>, term: u64, snapshot: &Snapshot) -> Result<(), MessageError> {
    let metadata = snapshot.get_metadata();
    let has_valid_position = (1..NUMBER_MAX).contains(&metadata.index) && (1..=term).contains(&metadata.term);
    if !has_valid_position {
        return Err(invalid("the snapshot has an invalid index or term"));
    }
    let log = &raft.raft_log;
    if metadata.index == log.committed && log.term(metadata.index).is_ok_and(|term| term != metadata.term) {
        return Err(invalid(
            "the snapshot's term differs from that of the committed log entry at its index",
        ));
    }
    let state = metadata.get_conf_state();
    let mut ids = [&state.voters[..], &state.learners[..]].concat();
    let count = ids.len();
    ids.sort_unstable();
    ids.dedup();
    let mut outgoing = state.voters_outgoing.clone();
    outgoing.sort_unstable();
    outgoing.dedup();
    let has_no_duplicates = ids.len() == count && outgoing.len() == state.voters_outgoing.len();
    let learners_are_disjoint = state.learners.iter().all(|id| !outgoing.contains(id));
    let has_valid_ids = !ids.contains(&0) && !outgoing.contains(&0) && !state.voters.is_empty();
    // Voters are never demoted, and joint configurations are left explicitly.
    let is_supported = state.learners_next.is_empty() && !state.auto_leave;
    if !(has_no_duplicates && learners_are_disjoint && has_valid_ids && is_supported) {
        return Err(invalid("the snapshot has an invalid set of voters and learners"));
    }
    // Raft would ignore the snapshot, and this member would wait forever.
    if !ids.contains(&raft.id) && !outgoing.contains(&raft.id) {
        return Err(invalid("the snapshot's configuration does not contain this member"));
    }
    Ok(())
}

/// Checks that a term has only one leader.
fn check_sender(raft: &Raft<MemoryStorage>, message: &Message) -> Result<(), MessageError> {
    let is_leader_message = matches!(
        message.get_msg_type(),
        MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot | MessageType::MsgTimeoutNow
    );
    let has_other_leader = raft.leader_id != 0 && raft.leader_id != message.from;
    if is_leader_message && message.term == raft.term && has_other_leader {
        return Err(invalid(
            "only a leader may send this message, but another member is the leader of this term",
        ));
    }
    Ok(())
}

fn check_against_log(raft: &Raft<MemoryStorage>, message: &Message) -> Result<Verdict, MessageError> {
    let last = raft.raft_log.last_index();
    match message.get_msg_type() {
        // A new member has no configuration yet, so it should not vote.
        MessageType::MsgRequestVote | MessageType::MsgRequestPreVote if raft.store().conf_state().voters.is_empty() => {
            Ok(Verdict::Ignored)
        }
        MessageType::MsgAppendResponse
            if raft.state == StateRole::Leader && message.term == raft.term && message.index > last =>
        {
            Err(invalid(
                "the message acknowledges entries beyond the end of the leader's log",
            ))
        }
        // A transfer from a leader that this member has never seen.
        MessageType::MsgTimeoutNow if message.term > raft.term => Ok(Verdict::Ignored),
        _ => Ok(Verdict::Accepted),
    }
}

fn invalid(problem: &'static str) -> MessageError {
    MessageError::Invalid(problem)
}
