//! The parts that keep a *chain*, the base and deltas of one participant and worker, going without a new base.
//!
//! - A *bundle* is a copy of the latest deltas in one part, and replaces them. It bounds the number of objects and the
//!   size of the manifest. Each of its common blocks is one delta, after the delta's first and last key group as `u16`.
//!   If possible, the deltas are first merged into one, which has an index.
//! - An *inheritance* lists parts that are stored already: a restored chain, which the deltas of the next attempt
//!   continue, or uploaded pieces. The store reports these locations instead of writing it.
//!
//! The types of parts are frozen, so the kind is a suffix of the participant's name. Only the state of planner version
//! 3 and later has bundles and restored chains, because older releases refuse its manifests.

use std::ops::Range;

use super::manifest::PartLocation;
use super::{BLOCK_HEADER_BYTES, CHECKSUM_BYTES, Part, Restore, Writer, WrittenPart, index};
use crate::key::KeyGroup;

/// Precedes the epoch of a bundle's first delta.
const BUNDLE: &str = "\nsince ";
const INHERITANCE: &str = "\ninherited";
/// The key groups of a delta that all workers need.
const ALL_GROUPS: (KeyGroup, KeyGroup) = (0, KeyGroup::MAX);

/// Splits the participant of a stored part into its name and, for a bundle, the epoch of its first delta.
pub(super) fn split_name(participant: &str) -> (&str, Option<u64>) {
    let bundle = participant.rsplit_once(BUNDLE);
    let bundle = bundle.and_then(|(name, epoch)| Some((name, Some(epoch.parse().ok()?))));
    bundle.unwrap_or((participant, None))
}

/// The bytes of its object in which a part can have an index. For a bundle, they are those of its only delta.
pub(super) fn indexed_range(location: &PartLocation) -> Range<u64> {
    let mut range = location.offset..location.offset + location.length;
    if split_name(&location.participant).1.is_some() {
        range.start += (BLOCK_HEADER_BYTES + size_of_val(&ALL_GROUPS)) as u64;
        range.end -= CHECKSUM_BYTES as u64;
    }
    range
}

/// Merges deltas that are [mergeable](Writer::is_mergeable) into one.
pub(crate) fn merge(participant: &str, deltas: &[WrittenPart]) -> WrittenPart {
    let parts: Vec<&[u8]> = deltas.iter().map(|delta| &*delta.bytes).collect();
    WrittenPart {
        participant: participant.to_owned(),
        base: false,
        groups: groups_of(deltas),
        bytes: index::encode(&parts).0.into(),
    }
}

fn groups_of(deltas: &[WrittenPart]) -> Option<(KeyGroup, KeyGroup)> {
    let groups = deltas.iter().map(|delta| delta.groups.unwrap_or(ALL_GROUPS));
    let groups = groups.reduce(|one, other| (one.0.min(other.0), one.1.max(other.1)));
    groups.filter(|groups| *groups != ALL_GROUPS)
}

/// Bundles the deltas that a participant has written since `first_epoch`.
pub(crate) fn bundle(participant: &str, first_epoch: u64, deltas: &[WrittenPart]) -> WrittenPart {
    let mut writer = Writer::new(false, first_epoch, 0..0);
    for delta in deltas {
        let (first, last) = delta.groups.unwrap_or(ALL_GROUPS);
        writer.common(|bytes| {
            bytes.extend_from_slice(&first.to_le_bytes());
            bytes.extend_from_slice(&last.to_le_bytes());
            bytes.extend_from_slice(&delta.bytes);
        });
    }
    WrittenPart {
        participant: format!("{participant}{BUNDLE}{first_epoch}"),
        base: false,
        groups: groups_of(deltas),
        bytes: writer.finish().0.into(),
    }
}

/// Adds a downloaded part to `restore` or, if it is a bundle, those of its deltas that the worker needs.
pub(super) fn unpack(location: &PartLocation, bytes: Vec<u8>, restore: &mut Restore) {
    let (name, first_epoch) = split_name(&location.participant);
    // A corrupt bundle is added as it is, so that its participant reports the same error as for any other part.
    let Some(bundle) = first_epoch.and_then(|_| Part::read(false, &bytes, &(0..0)).ok()) else {
        return restore.add(name, location.base, bytes);
    };
    for block in bundle.common {
        let ([a, b, c, d], delta) = block.split_first_chunk().unwrap_or((&[0, 0, 255, 255], block));
        let groups = (KeyGroup::from_le_bytes([*a, *b]), KeyGroup::from_le_bytes([*c, *d]));
        if restore.needs(Some(groups).filter(|groups| *groups != ALL_GROUPS)) {
            restore.add(name, false, delta.to_vec());
        }
    }
}

/// The part by which a participant adds stored parts to its chain.
pub(crate) fn inheritance(participant: &str, chain: &[PartLocation]) -> WrittenPart {
    WrittenPart {
        participant: format!("{participant}{INHERITANCE}"),
        base: false,
        groups: None,
        bytes: serde_json::to_vec(chain).expect("locations serialize to JSON").into(),
    }
}

/// The locations in a part, if it is an inheritance.
pub(super) fn inherited(part: &WrittenPart) -> Option<Vec<PartLocation>> {
    let json = part.participant.ends_with(INHERITANCE).then_some(&part.bytes)?;
    serde_json::from_slice(json).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORDED: &[u8] = include_bytes!("../../tests/fixtures/state/bundle-1.bin");

    fn restored(bytes: &[u8], groups: Range<usize>) -> Result<Vec<u8>, String> {
        let location = r#"{"participant": "step\nsince 4", "worker": 0, "epoch": 6, "base": false, "path": "",
                           "offset": 0, "length": 0}"#;
        let mut restore = Restore::new(6, groups);
        unpack(&serde_json::from_str(location).unwrap(), bytes.to_vec(), &mut restore);
        let mut contents = Vec::new();
        for part in restore.parts("step") {
            let Part { blocks, common, .. } = part?;
            contents.extend(blocks.into_iter().map(|(_, block)| block).chain(common).flatten());
            contents.push(b';');
        }
        Ok(contents)
    }

    #[test]
    fn a_recorded_bundle_is_written_alike_and_gives_each_worker_its_deltas() {
        let delta = |(group, text): (Option<KeyGroup>, &str)| {
            let mut writer = Writer::new(false, 4, 0..0);
            let write = |bytes: &mut Vec<u8>| bytes.extend(text.bytes());
            match group {
                Some(group) => writer.block(group, write),
                None => writer.common(write),
            }
            let (bytes, groups) = writer.finish();
            WrittenPart {
                participant: "step".to_owned(),
                base: false,
                groups,
                bytes: bytes.into(),
            }
        };
        let deltas = [(Some(7), "low"), (Some(4_000), "high"), (None, "all")].map(delta);
        let part = bundle("step", 4, &deltas);
        assert_eq!(
            (&*part.participant, part.groups, &*part.bytes),
            ("step\nsince 4", None, RECORDED)
        );
        assert_eq!(bundle("step", 4, &deltas[..2]).groups, Some((7, 4_000)));
        assert_eq!(restored(RECORDED, 0..4_096).unwrap(), b"low;high;all;");
        assert_eq!(restored(RECORDED, 2_048..4_096).unwrap(), b"high;all;");
        assert!(restored(&RECORDED[1..], 0..4_096).is_err());
    }
}
