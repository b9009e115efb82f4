//! The parser of the replication stream: its frames, and the messages of the output plugin `pgoutput` in protocol
//! version 1. See "Streaming Replication Protocol" and "Logical Replication Message Formats" in PostgreSQL's manual.

use serde::{Deserialize, Serialize};

use super::position::Lsn;

/// A message of the replication stream.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Message<'a> {
    /// The server has sent all transactions that commit before `sent`.
    Keepalive {
        sent: Lsn,
        wants_reply: bool,
    },
    /// The start of a transaction.
    Begin(Commit),
    /// The end of a transaction, whose commit record ends at `end`.
    Commit {
        end: Lsn,
    },
    /// The layout of the tuples of a table. It precedes the table's first change, and is repeated after DDL.
    Relation {
        table: u32,
        columns: Vec<RelationColumn<'a>>,
    },
    /// An insert (only `new`), an update (`new`, and sometimes `old`) or a delete (only `old`).
    Change {
        table: u32,
        old: Option<OldTuple<'a>>,
        new: Option<Vec<Value<'a>>>,
    },
    Truncate {
        tables: Vec<u32>,
    },
    /// The origin of a transaction, or the name of a type.
    Ignored,
}

/// The commit record of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Commit {
    /// The start of the record.
    pub(super) lsn: Lsn,
    pub(super) xid: u32,
    /// Microseconds since 2000.
    pub(super) time: i64,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct RelationColumn<'a> {
    pub(super) name: &'a [u8],
    pub(super) type_oid: u32,
    /// True if the column is part of the replica identity, and so of every old tuple.
    pub(super) is_identity: bool,
}

/// A row before an update or a delete.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct OldTuple<'a> {
    pub(super) values: Vec<Value<'a>>,
    /// True with `REPLICA IDENTITY FULL`. Otherwise the columns outside the replica identity are NULL.
    pub(super) is_full: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Value<'a> {
    Null,
    /// A large (TOASTed) value that an update did not change.
    Unchanged,
    Binary(&'a [u8]),
    Text(&'a [u8]),
}

/// Parses the body of a `CopyData` message. Returns `None` if it is malformed.
pub(super) fn parse(bytes: &[u8]) -> Option<Message<'_>> {
    let mut input = Input(bytes);
    let message = match input.u8()? {
        b'k' => {
            let sent = input.lsn()?;
            input.take(TIMESTAMP_BYTES)?;
            let wants_reply = input.u8()? != 0;
            Message::Keepalive { sent, wants_reply }
        }
        b'w' => {
            input.take(2 * LSN_BYTES + TIMESTAMP_BYTES)?;
            input.message()?
        }
        _ => return None,
    };
    input.0.is_empty().then_some(message)
}

const LSN_BYTES: usize = 8;
const TIMESTAMP_BYTES: usize = 8;

struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn message(&mut self) -> Option<Message<'a>> {
        Some(match self.u8()? {
            b'B' => {
                let (lsn, time, xid) = (self.lsn()?, i64::from_be_bytes(self.array()?), self.u32()?);
                Message::Begin(Commit { lsn, xid, time })
            }
            b'C' => {
                let (_flags, _commit, end) = (self.u8()?, self.lsn()?, self.lsn()?);
                self.take(TIMESTAMP_BYTES)?;
                Message::Commit { end }
            }
            b'R' => {
                let (table, _schema, _name, _identity) = (self.u32()?, self.string()?, self.string()?, self.u8()?);
                let columns = (0..self.u16()?).map(|_| self.column()).collect::<Option<_>>()?;
                Message::Relation { table, columns }
            }
            kind @ (b'I' | b'U' | b'D') => self.change(kind)?,
            b'T' => {
                let (count, _options) = (self.u32()?, self.u8()?);
                let tables = (0..count).map(|_| self.u32()).collect::<Option<_>>()?;
                Message::Truncate { tables }
            }
            b'O' | b'Y' => {
                self.0 = &[];
                Message::Ignored
            }
            _ => return None,
        })
    }

    fn column(&mut self) -> Option<RelationColumn<'a>> {
        let (flags, name, type_oid, _modifier) = (self.u8()?, self.string()?, self.u32()?, self.u32()?);
        Some(RelationColumn {
            name,
            type_oid,
            is_identity: flags & 1 != 0,
        })
    }

    fn change(&mut self, kind: u8) -> Option<Message<'a>> {
        let table = self.u32()?;
        let (old, new) = match (kind, self.u8()?) {
            (b'I' | b'U', b'N') => (None, Some(self.tuple()?)),
            (b'U' | b'D', tag @ (b'K' | b'O')) => {
                let old = OldTuple {
                    values: self.tuple()?,
                    is_full: tag == b'O',
                };
                match kind {
                    b'D' => (Some(old), None),
                    _ if self.u8()? == b'N' => (Some(old), Some(self.tuple()?)),
                    _ => return None,
                }
            }
            _ => return None,
        };
        Some(Message::Change { table, old, new })
    }

    fn tuple(&mut self) -> Option<Vec<Value<'a>>> {
        (0..self.u16()?).map(|_| self.value()).collect()
    }

    fn value(&mut self) -> Option<Value<'a>> {
        match self.u8()? {
            b'n' => Some(Value::Null),
            b'u' => Some(Value::Unchanged),
            b'b' => self.length_prefixed().map(Value::Binary),
            b't' => self.length_prefixed().map(Value::Text),
            _ => None,
        }
    }

    fn length_prefixed(&mut self) -> Option<&'a [u8]> {
        let length = self.u32()?;
        self.take(length as usize)
    }

    fn string(&mut self) -> Option<&'a [u8]> {
        let text = self.take(memchr::memchr(0, self.0)?)?;
        self.take(1).map(|_| text)
    }

    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        self.0.split_off(..length)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    fn u8(&mut self) -> Option<u8> {
        self.array().map(u8::from_be_bytes)
    }

    fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_be_bytes)
    }

    fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_be_bytes)
    }

    fn lsn(&mut self) -> Option<Lsn> {
        self.array().map(u64::from_be_bytes).map(Lsn)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::{Index, select};

    use super::*;

    const MESSAGES: [&[u8]; 7] = [
        b"B\0\0\0\0\0\0\0\x09timetime\0\0\0\x07",
        b"C\0\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x0atimetime",
        b"R\0\0\0\x05public\0t\0d\0\x01\x01id\0\0\0\0\x14\xff\xff\xff\xff",
        b"I\0\0\0\x05N\0\x02t\0\0\0\x01xn",
        b"U\0\0\0\x05K\0\x02b\0\0\0\x011nN\0\x02b\0\0\0\x012u",
        b"D\0\0\0\x05O\0\x01b\0\0\0\0",
        b"T\0\0\0\x02\0\0\0\0\x05\0\0\0\x06",
    ];

    fn frame(message: &[u8]) -> Vec<u8> {
        [b"w", &[0; 24][..], message].concat()
    }

    #[test]
    fn an_update_has_its_old_key_and_its_new_row() {
        let expected = Message::Change {
            table: 5,
            old: Some(OldTuple {
                values: vec![Value::Binary(b"1"), Value::Null],
                is_full: false,
            }),
            new: Some(vec![Value::Binary(b"2"), Value::Unchanged]),
        };
        assert_eq!(parse(&frame(MESSAGES[4])), Some(expected));
    }

    #[test]
    fn truncated_and_padded_messages_are_rejected() {
        for bytes in MESSAGES.map(frame) {
            assert!(parse(&bytes).is_some(), "{bytes:?}");
            assert!((0..bytes.len()).all(|length| parse(&bytes[..length]).is_none()));
            assert_eq!(parse(&[&bytes[..], b"\0"].concat()), None);
        }
    }

    /// Checks that parsing does not panic, and that a count in the input cannot make the result larger than the input.
    fn check(bytes: &[u8]) {
        let elements = match parse(bytes) {
            Some(Message::Relation { columns, .. }) => columns.len(),
            Some(Message::Truncate { tables }) => tables.len(),
            Some(Message::Change { old, new, .. }) => {
                assert!(old.is_some() || new.is_some());
                old.map_or(0, |old| old.values.len()) + new.map_or(0, |new| new.len())
            }
            _ => 0,
        };
        assert!(elements <= bytes.len());
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 5_000,
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn arbitrary_bytes_are_parsed_or_rejected(bytes: Vec<u8>) {
            check(&bytes);
            check(&frame(&bytes));
        }

        #[test]
        fn mutated_messages_are_parsed_or_rejected(
            message in select(&MESSAGES[..]),
            mutations in prop::collection::vec(any::<(Index, u8)>(), 1..4),
        ) {
            let mut message = message.to_vec();
            for (index, byte) in mutations {
                *index.get_mut(&mut message) = byte;
            }
            check(&frame(&message));
        }
    }
}
