//! The checkpoints from which a source continues: those of the snapshot, changed by the requested resets.

use std::collections::BTreeMap;

use proffer_errors::with_causes;

use super::context::WorkerContext;
use super::migration::SourceReset;
use super::source::owner;
use super::split::{ReadExtent, SplitCheckpoint};
use super::split_status::label;
use crate::batch::BEGINNING;
use crate::connect::Source;
use crate::state::codec::Reader;

type Checkpoints = BTreeMap<String, SplitCheckpoint>;

/// Returns the checkpoints of all workers by split, or `None` for a new source.
pub(super) fn checkpoints(
    name: &str,
    source: &mut dyn Source,
    shared: &WorkerContext,
) -> Result<Option<Checkpoints>, String> {
    let mut restored: Option<Checkpoints> = None;
    for part in shared.restore.borrow().parts(name) {
        for block in &part?.common {
            let checkpoints = restored.get_or_insert_default();
            let mut reader = Reader(block);
            while !reader.is_empty() {
                let (split, checkpoint) = SplitCheckpoint::decode(&mut reader)
                    .ok_or("failed to restore the source: its positions are truncated")?;
                checkpoints.insert(split, checkpoint);
            }
        }
    }
    let Some(mut checkpoints) = restored else {
        return Ok(None);
    };

    for reset in shared.migration.resets.iter().filter(|reset| reset.source == name) {
        if reset.watermark {
            checkpoints
                .values_mut()
                .for_each(|checkpoint| checkpoint.max_event_time = BEGINNING);
        }
        move_positions(reset, &mut checkpoints, source, shared)?;
    }
    Ok(Some(checkpoints))
}

fn move_positions(
    reset: &SourceReset,
    checkpoints: &mut Checkpoints,
    source: &mut dyn Source,
    shared: &WorkerContext,
) -> Result<(), String> {
    let Some(to) = &reset.to else { return Ok(()) };
    let mut selected = Vec::from_iter(checkpoints.keys().cloned());
    if let Some(partition) = &reset.partition {
        selected.retain(|split| label(source, split) == *partition);
        if selected.is_empty() {
            let job = &shared.job;
            return Err(format!(
                "it has no partition {partition}; `proffer stream show {job} --partitions` lists them"
            ));
        }
    }

    selected.retain(|split| owner(split, shared.peers) == shared.index);
    let names = Vec::from_iter(selected.iter().map(String::as_str));
    let mut positions = source.seek(&names, to).map_err(|error| with_causes(&error))?;
    for split in selected {
        if let Some((checkpoint, position)) = checkpoints.remove(&split).zip(positions.remove(&split)) {
            let extent = ReadExtent::Partial;
            checkpoints.insert(
                split,
                SplitCheckpoint {
                    position,
                    extent,
                    ..checkpoint
                },
            );
        }
    }
    Ok(())
}
