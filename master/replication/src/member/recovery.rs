//! Validates the persisted state at startup, and builds the in-memory log from it.

use raft::eraftpb::{Entry, HardState, Snapshot};

use crate::config::Settings;
use crate::data_loss::DataLoss;
use crate::member::{Error, Start};
use crate::memory_storage::MemoryStorage;
use crate::snapshot::{Position, position};

/// Builds the storage that raft starts with.
pub(crate) fn build_storage(start: Start, settings: &Settings) -> Result<MemoryStorage, Error> {
    let Start {
        hard_state,
        snapshot,
        entries,
        committed,
    } = start;
    let snapshot_position = position(&snapshot);
    check_snapshot(&snapshot, &entries, settings.id)?;
    let (log_start, entries) = check_entries(snapshot_position, entries)?;
    let last = entries.last().map_or(snapshot_position, Position::of);
    let commit_index = hard_state.commit.max(committed);
    if commit_index > last.index {
        let (last, known) = (last.index, commit_index);
        return Err(Error::DataLoss(DataLoss::LogTooShort { last, known }));
    }
    let hard_state = reconcile_hard_state(hard_state, last.term, commit_index.max(snapshot_position.index))?;
    let mut storage = MemoryStorage::new(snapshot.clone(), log_start, entries, hard_state);
    storage.compact(snapshot, settings.tail_entries_max, settings.tail_bytes_max);
    Ok(storage)
}

fn check_snapshot(snapshot: &Snapshot, entries: &[Entry], id: u64) -> Result<(), Error> {
    let state = snapshot.get_metadata().get_conf_state();
    let ids = [&state.voters, &state.learners, &state.voters_outgoing];
    if snapshot.is_empty() {
        // A member that replayed the log from its first entry would have no configuration, so it needs a snapshot
        // first.
        if !entries.is_empty() || ids.iter().any(|ids| !ids.is_empty()) {
            return Err(inconsistent("the log has entries or members, but no snapshot"));
        }
        return Ok(());
    }
    if snapshot.get_metadata().term == 0 || state.voters.is_empty() {
        return Err(inconsistent("the snapshot has no term or no voters"));
    }
    if !ids.iter().any(|ids| ids.contains(&id)) {
        return Err(inconsistent(
            "the snapshot's configuration does not contain this member",
        ));
    }
    Ok(())
}

/// Checks that the entries are consecutive and continue the snapshot. Returns the position before the first entry, and
/// the entries. Entries that the snapshot already covers are kept for lagging followers, unless they end before the
/// snapshot.
fn check_entries(snapshot: Position, mut entries: Vec<Entry>) -> Result<(Position, Vec<Entry>), Error> {
    let is_consecutive = |pair: &[Entry]| pair[1].index == pair[0].index + 1 && pair[1].term >= pair[0].term;
    if !entries.windows(2).all(is_consecutive) {
        return Err(inconsistent("the log entries do not have consecutive indices"));
    }
    let (Some(first), Some(last)) = (entries.first(), entries.last()) else {
        return Ok((snapshot, entries));
    };
    if last.index < snapshot.index {
        return Ok((snapshot, Vec::new()));
    }
    if first.index > snapshot.index + 1 {
        return Err(inconsistent("entries after the snapshot are missing"));
    }
    if first.index == snapshot.index + 1 {
        if first.term < snapshot.term {
            return Err(inconsistent("the log entries do not start right after the snapshot"));
        }
        return Ok((snapshot, entries));
    }
    let covered = &entries[(snapshot.index - first.index) as usize];
    if covered.term != snapshot.term {
        return Err(inconsistent("the log entries do not start right after the snapshot"));
    }
    let log_start = Position::of(&entries.remove(0));
    Ok((log_start, entries))
}

fn reconcile_hard_state(mut hard_state: HardState, last_term: u64, commit: u64) -> Result<HardState, Error> {
    if hard_state == HardState::default() {
        // An initial member of a new group starts with a snapshot and no hard state.
        hard_state.term = last_term;
    }
    if hard_state.term < last_term {
        return Err(inconsistent("the hard state is older than the log"));
    }
    hard_state.commit = commit;
    Ok(hard_state)
}

fn inconsistent(problem: &'static str) -> Error {
    Error::InconsistentState { problem }
}

#[cfg(test)]
mod tests {
    use raft::Storage as _;

    use super::*;
    use crate::bootstrap;
    use crate::tests::cluster::{entry, hard_state};

    fn begin(start: Start) -> Result<MemoryStorage, Error> {
        build_storage(start, &Settings::new(1, 0))
    }

    /// Builds a snapshot at index 10 in term 3, and entries from `first` to 15.
    fn compacted(first: u64) -> Start {
        let mut snapshot = bootstrap(&[1], Vec::new());
        (snapshot.mut_metadata().index, snapshot.mut_metadata().term) = (10, 3);
        Start {
            hard_state: hard_state(4, 1, 12),
            snapshot,
            entries: (first..=15)
                .map(|index| entry(index, if index < 13 { 3 } else { 4 }, "a"))
                .collect(),
            committed: 11,
        }
    }

    #[test]
    fn entries_that_the_snapshot_covers_are_kept_as_a_tail() {
        let fresh = begin(compacted(11)).unwrap();
        assert_eq!((fresh.first_index().unwrap(), fresh.last()), (11, 15));
        let tail = begin(compacted(5)).unwrap();
        assert_eq!((tail.first_index().unwrap(), tail.last()), (6, 15));
        assert_eq!((tail.term(5).unwrap(), tail.snapshot_index()), (3, 10));
        assert_eq!(tail.initial_state().unwrap().hard_state.commit, 12);
        let mut old = compacted(5);
        old.entries.truncate(4);
        (old.hard_state.commit, old.committed) = (8, 0);
        let dropped = begin(old).unwrap();
        assert_eq!((dropped.first_index().unwrap(), dropped.last()), (11, 10));
        let mut short = compacted(5);
        short.entries.truncate(6);
        (short.hard_state.commit, short.committed) = (8, 0);
        let ends_with_it = begin(short).unwrap();
        assert_eq!((ends_with_it.first_index().unwrap(), ends_with_it.last()), (6, 10));
    }

    #[test]
    fn inconsistent_state_is_rejected() {
        let inconsistent = |change: fn(&mut Start)| {
            let mut start = compacted(5);
            change(&mut start);
            assert!(matches!(begin(start), Err(Error::InconsistentState { .. })));
        };
        inconsistent(|start| start.entries = compacted(13).entries);
        inconsistent(|start| start.entries.remove(7).clear_data());
        inconsistent(|start| start.entries[8].term = 2);
        inconsistent(|start| start.snapshot.mut_metadata().term = 2);
        inconsistent(|start| start.hard_state.term = 3);
        inconsistent(|start| start.snapshot = Snapshot::default());
        inconsistent(|start| start.snapshot = bootstrap(&[2, 3], Vec::new()));
        inconsistent(|start| start.snapshot.mut_metadata().mut_conf_state().voters.clear());
    }
}
