//! The encoding of raft log entries: a type byte, then a registry change.
//!
//! A master stops with an error at an entry that it does not understand, because skipping the entry would make its
//! state diverge.

use bytes::Bytes;
use proffer_proto::internal::registry::{Change, Registry};
use prost::Message as _;

use super::Error;

/// The type byte of a registry change.
const ENTRY_CHANGE: u8 = 1;

pub(super) fn encode(change: &Change) -> Vec<u8> {
    let mut data = Vec::with_capacity(1 + change.encoded_len());
    data.push(ENTRY_CHANGE);
    change.encode_raw(&mut data);
    data
}

/// Decodes an entry without copying its values.
pub(crate) fn decode(index: u64, data: &Bytes) -> Result<Change, Error> {
    let change = match data.first() {
        Some(&ENTRY_CHANGE) => Change::decode(data.slice(1..)).map_err(|source| Error::Undecodable {
            object: "a raft log entry",
            source,
        })?,
        kind => {
            let kind = kind.copied().unwrap_or_default();
            return Err(Error::UnknownEntry { index, kind });
        }
    };
    if change.body.is_none() {
        return Err(Error::UnknownChange { index });
    }
    Ok(change)
}

pub(crate) fn decode_registry(data: Bytes) -> Result<Registry, Error> {
    Registry::decode(data).map_err(|source| Error::Undecodable {
        object: "the snapshot",
        source,
    })
}

#[cfg(test)]
mod tests {
    use proffer_proto::internal::registry::{RaiseLevel, change::Body};

    use super::*;

    #[test]
    fn a_change_round_trips() {
        let change = Change {
            body: Some(Body::RaiseLevel(RaiseLevel { level: 2 })),
            event: None,
        };
        assert_eq!(decode(3, &encode(&change).into()).unwrap(), change);
    }

    #[test]
    fn an_entry_from_a_newer_version_is_rejected_with_its_index() {
        // Field 1000 of a change.
        let newer = Bytes::from_static(&[ENTRY_CHANGE, 0xc2, 0x3e, 0]);
        let refusal = decode(3, &newer).unwrap_err().to_string();
        assert!(
            refusal.contains("entry 3") && refusal.contains("newer version"),
            "{refusal}"
        );
        let refusal = decode(4, &Bytes::from_static(&[9])).unwrap_err().to_string();
        assert!(refusal.contains("entry 4") && refusal.contains("type 9"), "{refusal}");
    }
}
