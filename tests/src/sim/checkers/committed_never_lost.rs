//! Raft safety checker: all members apply the same entry at each index, so no acknowledged change is lost.
//!
//! A change is acknowledged only after a member has applied it, so this checker has seen every acknowledged change. It
//! checks that no member applies a different entry at an index or skips one, and that a new leader has applied all
//! entries of earlier terms. At the end, [`super::caught_up`] checks that all members have applied all entries.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Violation;

const NAME: &str = "committed_never_lost";

#[derive(Debug)]
struct Entry {
    data: Bytes,
    /// The highest term with a leader when the entry was first applied. It bounds the entry's own term.
    term: u64,
}

#[derive(Debug, Default)]
pub(crate) struct CommittedNeverLost {
    entries: BTreeMap<u64, Entry>,
    /// The applied index of each member.
    applied: BTreeMap<u64, u64>,
    term: u64,
}

impl CommittedNeverLost {
    /// Resets a member's applied index after a restart from its snapshot, or after it installs one.
    pub(crate) fn continues(&mut self, member: u64, index: u64) {
        self.applied.insert(member, index);
    }

    /// Records that a member applied an entry. Returns true if it is the first to do so.
    pub(crate) fn applied(&mut self, member: u64, index: u64, data: &Bytes) -> Result<bool, Violation> {
        let before = self.applied.insert(member, index).unwrap_or_default();
        if index <= before {
            let what = format!("member {member} tells entry {index} after entry {before}");
            return Err(Violation::new(NAME, what));
        }
        if let Some((skipped, _)) = self.entries.range(before + 1..index).next() {
            let what = format!("member {member} tells entry {index} after entry {before} and skips entry {skipped}");
            return Err(Violation::new(NAME, what));
        }
        match self.entries.get(&index) {
            Some(known) if known.data == *data => Ok(false),
            Some(_) => {
                let what = format!("member {member} tells another entry {index} than the others");
                Err(Violation::new(NAME, what))
            }
            None if index < self.last() => {
                let what = format!("member {member} tells an entry {index} that others skipped");
                Err(Violation::new(NAME, what))
            }
            None => {
                let entry = Entry {
                    data: data.clone(),
                    term: self.term,
                };
                self.entries.insert(index, entry);
                Ok(true)
            }
        }
    }

    /// Checks that a new leader has applied all entries of earlier terms.
    pub(crate) fn led(&mut self, member: u64, term: u64) -> Result<(), Violation> {
        self.term = self.term.max(term);
        let applied = self.applied.get(&member).copied().unwrap_or_default();
        let lacks = self.entries.range(applied + 1..).find(|(_, entry)| entry.term < term);
        match lacks {
            None => Ok(()),
            Some((index, entry)) => {
                let what = format!(
                    "member {member} leads term {term} without entry {index}, which was committed in term {}",
                    entry.term
                );
                Err(Violation::new(NAME, what))
            }
        }
    }

    /// The last committed entry.
    pub(crate) fn last(&self) -> u64 {
        self.entries.last_key_value().map_or(0, |(index, _)| *index)
    }

    pub(crate) fn applied_by(&self, member: u64) -> u64 {
        self.applied.get(&member).copied().unwrap_or_default()
    }

    pub(crate) fn count(&self) -> u64 {
        self.entries.len() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn applied(checker: &mut CommittedNeverLost, member: u64, index: u64, data: &'static str) -> Result<bool, String> {
        let applied = checker.applied(member, index, &Bytes::from_static(data.as_bytes()));
        applied.map_err(|violation| violation.what)
    }

    #[test]
    fn another_entry_in_the_same_place_is_seen() {
        let mut checker = CommittedNeverLost::default();
        assert_eq!(applied(&mut checker, 1, 2, "a"), Ok(true));
        assert_eq!(applied(&mut checker, 2, 2, "a"), Ok(false));
        let seen = applied(&mut checker, 3, 2, "b").unwrap_err();
        assert_eq!(seen, "member 3 tells another entry 2 than the others");
    }

    #[test]
    fn a_skipped_entry_is_seen() {
        let mut checker = CommittedNeverLost::default();
        applied(&mut checker, 1, 2, "a").unwrap();
        applied(&mut checker, 1, 3, "b").unwrap();
        let seen = applied(&mut checker, 2, 3, "b").unwrap_err();
        assert_eq!(seen, "member 2 tells entry 3 after entry 0 and skips entry 2");
        checker.continues(4, 2);
        assert_eq!(applied(&mut checker, 4, 3, "b"), Ok(false));
    }

    #[test]
    fn a_leader_without_what_was_committed_is_seen() {
        let mut checker = CommittedNeverLost::default();
        checker.led(1, 2).unwrap();
        applied(&mut checker, 1, 2, "a").unwrap();
        assert!(checker.led(2, 3).is_err());
        applied(&mut checker, 2, 2, "a").unwrap();
        checker.led(2, 3).unwrap();
        checker.led(3, 2).unwrap();
    }
}
