//! The read position in a Kafka partition, and its encoding in snapshots.

use crate::connect::ConnectError;
use crate::state::codec::Reader;

/// A topic id, which changes when the topic is deleted and recreated. All zeros if the brokers do not report one.
pub(super) type TopicId = [u8; 16];

/// The read position in a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Position {
    /// The offset of the next record.
    pub(super) next: i64,
    /// The end offset of a bounded source.
    pub(super) end: Option<i64>,
    /// The topic that the offsets belong to.
    pub(super) topic: TopicId,
}

impl Position {
    pub(super) fn to_bytes(self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(32);
        bytes.extend_from_slice(&self.next.to_le_bytes());
        bytes.extend_from_slice(&self.end.unwrap_or(-1).to_le_bytes());
        bytes.extend_from_slice(&self.topic);
        bytes
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> Result<Position, ConnectError> {
        let mut reader = Reader(bytes);
        let mut read = || {
            let (next, end) = (reader.i64()?, reader.i64()?);
            let topic = reader.take(16)?.try_into().ok()?;
            let end = (end >= 0).then_some(end);
            reader.is_empty().then_some(Position { next, end, topic })
        };
        read().ok_or_else(|| {
            ConnectError::permanent_msg("failed to restore a Kafka source: a stored position is not 32 bytes long")
        })
    }

    /// Returns false if the topic was recreated since these offsets were stored.
    pub(super) fn belongs_to(&self, topic: &TopicId) -> bool {
        self.topic == *topic || self.topic == [0; 16] || *topic == [0; 16]
    }

    /// Returns true if a bounded source has reached its end offset.
    pub(super) fn is_at_end(&self) -> bool {
        self.end.is_some_and(|end| self.next >= end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_round_trips_through_bytes() {
        for end in [None, Some(0), Some(99)] {
            let position = Position {
                next: 7,
                end,
                topic: [3; 16],
            };
            let bytes = position.to_bytes();
            assert_eq!(Position::from_bytes(&bytes).unwrap(), position);
            assert!(Position::from_bytes(&bytes[1..]).is_err());
            assert_eq!(position.is_at_end(), end == Some(0));
        }
    }
}
