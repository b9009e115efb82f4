//! Detection of a database that was restored, rewound or replaced, and so has another history than the job has read.
//!
//! Another cluster has another system identifier. A promoted standby and a point-in-time recovery begin a new timeline.
//! A plain copy of the files keeps both, and its WAL soon passes the job's position. So every connection also
//! [replays](Replay) the stream from the last transaction that the job has seen, and compares.

use serde::{Deserialize, Serialize};

use super::pgoutput::{Commit, Message};
use super::position::Lsn;

/// The result of `IDENTIFY_SYSTEM`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Server {
    pub(super) system: u64,
    pub(super) timeline: u32,
}

/// The last known point of the stream. The stream has no transaction between this point and the position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Anchor {
    /// The LSN at which the job began to read the stream.
    Start(Lsn),
    Commit(Commit),
}

/// The comparison of a new stream, from the anchor to the position, with what the job has read before.
#[derive(Debug)]
pub(super) struct Replay {
    /// The transaction that must come first.
    expected: Option<Commit>,
    end: Lsn,
}

impl Server {
    /// Describes why the WAL of `new` does not continue this server's WAL at `lsn`. `history` is the history file of
    /// its timeline: one line for each earlier timeline, with the LSN at which that one was left.
    pub(super) fn conflict(self, new: Server, history: &str, lsn: Lsn) -> Option<String> {
        if self.system != new.system {
            let (old, new) = (self.system, new.system);
            return Some(format!(
                "the server is another cluster: its system identifier is {new}, not {old}"
            ));
        }
        let (old, new) = (self.timeline, new.timeline);
        let switch = history.lines().find_map(|line| {
            let mut fields = line.split_whitespace();
            (fields.next()?.parse() == Ok(old)).then(|| Lsn::parse(fields.next()?))?
        });
        match switch {
            _ if old == new => None,
            Some(switch) if switch >= lsn => None,
            Some(switch) => Some(format!(
                "the server left timeline {old} at {switch}, before the job's position {lsn}: a lagging standby was \
                 promoted, or the database was restored"
            )),
            None => Some(format!(
                "the server's timeline {new} does not descend from timeline {old}: the database was restored or switched"
            )),
        }
    }
}

impl Anchor {
    pub(super) fn lsn(self) -> Lsn {
        match self {
            Anchor::Start(lsn) | Anchor::Commit(Commit { lsn, .. }) => lsn,
        }
    }
}

impl Replay {
    /// Returns `None` if there is nothing to compare. The server does not send what the slot has `confirmed`, but that
    /// part needs no proof: the job confirms an LSN only to a server that has passed this comparison.
    pub(super) fn new(anchor: Anchor, confirmed: Lsn, end: Lsn) -> Option<Replay> {
        let expected = match anchor {
            Anchor::Commit(commit) if commit.lsn >= confirmed => Some(commit),
            _ => None,
        };
        (expected.is_some() || anchor.lsn().max(confirmed) < end).then_some(Replay { expected, end })
    }

    /// Returns true once the histories are known to be equal. Fails with the reason if they differ.
    pub(super) fn observe(&mut self, message: &Message<'_>) -> Result<bool, String> {
        let restored = |difference: String| Err(format!("{difference}, so the database was restored"));
        let lacks = |Commit { lsn, xid, .. }| {
            restored(format!(
                "the server's WAL lacks transaction {xid} at {lsn}, which the job has read"
            ))
        };
        match (message, self.expected) {
            (Message::Begin(commit), Some(expected)) if *commit != expected => lacks(expected),
            (Message::Keepalive { sent, .. }, Some(expected)) if *sent > expected.lsn => lacks(expected),
            (Message::Begin(Commit { lsn, xid, .. }), None) if *lsn < self.end => restored(format!(
                "the server's WAL has transaction {xid} at {lsn}, where the job has read none"
            )),
            (Message::Begin(Commit { lsn, .. }), _) => {
                self.expected = None;
                Ok(*lsn >= self.end)
            }
            (Message::Keepalive { sent: lsn, .. } | Message::Commit { end: lsn }, None) => Ok(*lsn >= self.end),
            _ => Ok(false),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commit(lsn: u64, time: i64) -> Commit {
        let lsn = Lsn(lsn);
        Commit { lsn, xid: 7, time }
    }

    fn keepalive(sent: u64) -> Message<'static> {
        Message::Keepalive {
            sent: Lsn(sent),
            wants_reply: false,
        }
    }

    /// The verdict on a stream, for a job that has read a transaction at 100, and nothing else up to 200.
    fn verdict(confirmed: u64, messages: &[Message<'_>]) -> Result<bool, String> {
        let mut replay = Replay::new(Anchor::Commit(commit(100, 1)), Lsn(confirmed), Lsn(200)).unwrap();
        messages.iter().try_fold(false, |_, message| replay.observe(message))
    }

    #[test]
    fn the_same_history_passes_at_the_position() {
        let begin = |lsn| Message::Begin(commit(lsn, 1));
        assert_eq!(verdict(50, &[keepalive(100), begin(100), keepalive(199)]), Ok(false));
        assert_eq!(verdict(100, &[begin(100), keepalive(200)]), Ok(true));
        assert_eq!(verdict(150, &[begin(200)]), Ok(true));
    }

    #[test]
    fn a_missing_different_or_additional_transaction_is_a_restore() {
        for (confirmed, message) in [
            (50, keepalive(101)),
            (50, Message::Begin(commit(100, 2))),
            (150, Message::Begin(commit(199, 1))),
        ] {
            assert!(verdict(confirmed, &[message]).is_err());
        }
    }

    #[test]
    fn a_timeline_must_descend_from_the_position() {
        let server = |system, timeline| Server { system, timeline };
        let history = "1\t0/100\tno recovery target specified\n\n3\t0/200\tno recovery target specified\n";
        let continues = |old: Server, lsn| old.conflict(server(9, 4), history, Lsn(lsn)).is_none();
        assert!(continues(server(9, 1), 0x100) && continues(server(9, 3), 0x200) && continues(server(9, 4), 0x900));
        assert!(!continues(server(9, 1), 0x101) && !continues(server(9, 2), 1) && !continues(server(8, 4), 1));
    }
}
