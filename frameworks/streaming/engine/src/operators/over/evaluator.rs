//! Evaluation of the window functions of one OVER node on sorted, encoded rows.

use arrow_array::{ArrayRef, RecordBatch, UInt32Array};
use arrow_schema::ArrowError;

use super::frame::{Frames, PartitionRows, SortedRows};
use super::functions::{WindowFunction, ranks};
use super::pane::Partition;
use crate::batch::SchemaRef;
use crate::operators::aggregate::accumulator::Accumulator;
use crate::operators::batches::{columns_of, take_columns};
use crate::operators::groups::{RowFormat, canonical_doubles, in_schema_order};
use crate::plan::{Descending, OverCall};

#[derive(Debug)]
pub(super) struct Evaluator {
    pub(super) calls: Vec<WindowFunction>,
    pub(super) order: Vec<(usize, Descending)>,
    /// The column order of `format`: the sort columns, then the others.
    columns: Vec<usize>,
    format: RowFormat,
    key_format: RowFormat,
}

/// The encoded row at `index`. Rows without columns, such as the input of `COUNT(*) OVER ()`, have no bytes.
pub(super) fn encoded_row(rows: &arrow_row::Rows, index: usize) -> &[u8] {
    match rows.num_rows() {
        0 => &[],
        _ => rows.row(index).data(),
    }
}

impl Evaluator {
    /// `input` has no operation column.
    pub(super) fn new(input: &SchemaRef, order: &[(usize, Descending)], calls: &[OverCall]) -> Evaluator {
        let (format, columns) = RowFormat::sorted(input, order, input.fields().len());
        let key_type = |(column, _): &(usize, Descending)| (input.field(*column).data_type().clone(), false);
        Evaluator {
            calls: calls.iter().map(|call| WindowFunction::new(call, input)).collect(),
            order: order.to_vec(),
            columns,
            format,
            key_format: RowFormat::new(order.iter().map(key_type)),
        }
    }

    /// Encodes rows, so that their bytes sort by the sort keys, and then by the other columns.
    pub(super) fn encode(&self, batch: &RecordBatch) -> arrow_row::Rows {
        self.format.rows(&columns_of(batch, &self.columns))
    }

    /// The sort columns, in which peers have equal bits.
    fn sort_keys(&self, columns: &[ArrayRef]) -> Vec<ArrayRef> {
        let keys = self.order.iter();
        keys.map(|(column, _)| canonical_doubles(&columns[*column])).collect()
    }

    /// For each call, an empty accumulator if it is a running aggregate.
    pub(super) fn running(&self) -> Vec<Option<Box<dyn Accumulator>>> {
        self.calls.iter().map(WindowFunction::running).collect()
    }

    /// Decodes the sorted `rows` of `partitions`.
    pub(super) fn decode<'a>(
        &self,
        rows: impl Iterator<Item = &'a [u8]>,
        partitions: &[PartitionRows],
        has_peers: bool,
    ) -> SortedRows {
        let columns = in_schema_order(&self.columns, self.format.columns(rows));
        let keys = (!self.order.is_empty()).then(|| self.key_format.rows(&self.sort_keys(&columns)));
        SortedRows::new(columns, keys, partitions, has_peers)
    }

    pub(super) fn frames<'a>(&self, sorted: &'a SortedRows) -> Vec<Frames<'a>> {
        let frames = |call: &WindowFunction| Frames::new(call.frame(), sorted, &self.order);
        self.calls.iter().map(frames).collect()
    }

    /// Returns the output columns for the rows to emit, of which each partition must have one. Advances the counters in
    /// `states` and the `running` accumulators.
    pub(super) fn results(
        &self,
        sorted: &SortedRows,
        frames: &[Frames<'_>],
        partitions: &[PartitionRows],
        states: &mut [Partition],
        running: &mut [Option<Box<dyn Accumulator>>],
    ) -> Result<Vec<ArrayRef>, ArrowError> {
        let positions = partitions.iter().flat_map(|partition| partition.to_emit.clone());
        let positions = UInt32Array::from_iter_values(positions.map(|position| position as u32));
        let mut columns = take_columns(&sorted.columns, &positions)?;
        let ranks = match self.calls.iter().any(WindowFunction::is_rank) {
            true => ranks(states, partitions, sorted),
            false => Vec::new(),
        };
        for ((call, frames), running) in self.calls.iter().zip(frames).zip(running) {
            columns.push(call.results(sorted, frames, partitions, &ranks, running.as_mut())?);
        }
        Ok(columns)
    }

    /// Evaluates whole partitions, each given by its sorted rows. Returns the output columns, unless there are no rows.
    pub(super) fn evaluate<'a>(
        &self,
        all: impl Iterator<Item = impl Iterator<Item = &'a [u8]>>,
    ) -> Result<Option<Vec<ArrayRef>>, ArrowError> {
        let (mut rows, mut partitions) = (Vec::new(), Vec::new());
        for partition in all {
            let start = rows.len();
            rows.extend(partition);
            if rows.len() > start {
                partitions.push(PartitionRows {
                    slot: partitions.len() as u32,
                    all: start..rows.len(),
                    to_emit: start..rows.len(),
                });
            }
        }
        if rows.is_empty() {
            return Ok(None);
        }
        let sorted = self.decode(rows.into_iter(), &partitions, true);
        let mut states: Vec<Partition> = partitions.iter().map(|_| Partition::default()).collect();
        let mut running = self.running();
        for running in running.iter_mut().flatten() {
            running.resize(partitions.len());
        }
        let results = self.results(&sorted, &self.frames(&sorted), &partitions, &mut states, &mut running);
        results.map(Some)
    }
}
