//! The wire encoding of raft messages.

use protobuf::Message as _;
use raft::eraftpb::Message;

/// The reason why a message is rejected. The sender has a bug, belongs to another group, or is not a master.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    #[error("the raft message cannot be decoded: {0}")]
    Undecodable(String),
    #[error("the raft message is addressed to member {0}, not to the member that received it")]
    WrongRecipient(u64),
    #[error("raft message type {0} is never sent between masters")]
    UnexpectedType(String),
    #[error("the raft message is invalid: {0}")]
    Invalid(&'static str),
    #[error("this member was removed from the group")]
    Removed,
}

pub fn encode(message: &Message) -> Vec<u8> {
    // Encoding cannot fail: eraftpb has no required fields, and the writer is a vector.
    message.write_to_bytes().unwrap_or_default()
}

/// Decodes a message. [`crate::Member::receive`] validates it.
///
/// # Errors
/// [`MessageError::Undecodable`].
pub fn decode(bytes: &[u8]) -> Result<Message, MessageError> {
    reject_groups(bytes, MESSAGE)
        .ok_or_else(|| MessageError::Undecodable("the encoding is truncated or contains protobuf groups".to_owned()))?;
    Message::parse_from_bytes(bytes).map_err(|error| MessageError::Undecodable(error.to_string()))
}

/// The fields of a protobuf message that are messages themselves: each field number, with the nested fields of that
/// message.
struct NestedFields(&'static [(u64, NestedFields)]);

/// The nested fields of a raft `Message`: entries (7), and the snapshot (9) with its metadata (2) and configuration
/// (1).
const MESSAGE: &NestedFields = &NestedFields(&[
    (7, NestedFields(&[])),
    (9, NestedFields(&[(2, NestedFields(&[(1, NestedFields(&[]))]))])),
]);

/// Rejects protobuf groups, which raft never uses. Some versions of rust-protobuf skip them recursively, so that
/// nested groups overflow the stack (RUSTSEC-2024-0437).
fn reject_groups(mut bytes: &[u8], nested: &NestedFields) -> Option<()> {
    while !bytes.is_empty() {
        let tag = varint(&mut bytes)?;
        match tag & 7 {
            0 => {
                varint(&mut bytes)?;
            }
            1 => bytes = bytes.get(8..)?,
            2 => {
                let length = usize::try_from(varint(&mut bytes)?).ok()?;
                let (field, rest) = bytes.split_at_checked(length)?;
                bytes = rest;
                if let Some((_, inner)) = nested.0.iter().find(|(number, _)| *number == tag >> 3) {
                    reject_groups(field, inner)?;
                }
            }
            5 => bytes = bytes.get(4..)?,
            _ => return None,
        }
    }
    Some(())
}

/// Reads a base-128 varint.
fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for position in 0..10 {
        let (byte, rest) = bytes.split_first()?;
        *bytes = rest;
        value |= u64::from(byte & 0x7f) << (7 * position);
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::{Entry, MessageType, Snapshot};

    use super::*;

    #[test]
    fn a_message_round_trips() -> Result<(), MessageError> {
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgAppend);
        (message.from, message.to, message.term) = (1, u64::MAX, 300);
        let data = vec![7; 1000].into();
        let entry = Entry {
            data,
            ..Entry::default()
        };
        message.set_entries(vec![entry.clone(), entry].into());
        message.set_snapshot(crate::bootstrap(&[1, 2, 3], b"state".to_vec()));
        assert_eq!(decode(&encode(&message))?, message);
        let empty = Message::default();
        assert_eq!(decode(&encode(&empty))?, empty);
        Ok(())
    }

    #[test]
    fn nested_groups_do_not_exhaust_the_stack() {
        // Field 20, a group that is never closed.
        let groups = [0xa3, 0x01].repeat(1_000_000);
        assert!(matches!(decode(&groups), Err(MessageError::Undecodable(_))));
        let mut inside = Message::default();
        let mut snapshot = Snapshot::default();
        snapshot
            .mut_metadata()
            .unknown_fields
            .add_length_delimited(30, groups.clone());
        inside.set_snapshot(snapshot);
        assert!(decode(&encode(&inside)).is_ok(), "bytes are bytes, whatever is in them");
        // The same groups where the message has its metadata.
        let mut bytes = vec![0x4a];
        let length = |bytes: &mut Vec<u8>, mut length: usize| {
            while length > 0x7f {
                bytes.push(length as u8 | 0x80);
                length >>= 7;
            }
            bytes.push(length as u8);
        };
        let mut metadata = vec![0x12];
        length(&mut metadata, groups.len());
        metadata.extend(&groups);
        length(&mut bytes, metadata.len());
        bytes.extend(&metadata);
        assert!(matches!(decode(&bytes), Err(MessageError::Undecodable(_))));
    }
}
