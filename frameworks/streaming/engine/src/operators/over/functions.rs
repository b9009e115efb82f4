//! Evaluation of window functions (OVER): ranks, LAG and LEAD, and aggregates over frames.

use std::ops::Range;
use std::sync::Arc;

use arrow_array::{Array, ArrayRef, Float64Array, Int64Array, UInt32Array, new_null_array};
use arrow_schema::ArrowError;
use arrow_select::interleave::interleave;
use arrow_select::take::take;

use super::frame::{Frames, PartitionRows, SortedRows};
use super::pane::Partition;
use crate::batch::{DataType, SchemaRef};
use crate::operators::aggregate::accumulator::{self, Accumulator, AccumulatorInput};
use crate::plan::{Aggregate, Bound, Frame, Function, OverCall, OverFunction};

/// The approximate total number of rows in the frames that are aggregated at once.
const FRAMES_ROWS_MAX: usize = 1 << 20;

/// ROW_NUMBER, RANK and DENSE_RANK of a row.
pub(super) type Ranks = [i64; 3];

#[derive(Debug)]
pub(super) struct WindowFunction {
    planned: OverCall,
    argument: Option<DataType>,
}

/// The rows to emit, each with its partition, in output order.
fn to_emit(partitions: &[PartitionRows]) -> impl Iterator<Item = (&PartitionRows, usize)> {
    partitions
        .iter()
        .flat_map(|partition| partition.to_emit.clone().map(move |position| (partition, position)))
}

impl WindowFunction {
    pub(super) fn new(planned: &OverCall, input: &SchemaRef) -> WindowFunction {
        WindowFunction {
            planned: planned.clone(),
            argument: planned.argument.map(|column| input.field(column).data_type().clone()),
        }
    }

    /// The frame that the call reads. For LAG and LEAD it is a single row.
    pub(super) fn frame(&self) -> Frame {
        match self.planned.function {
            OverFunction::Aggregate(_, frame) | OverFunction::Distinct(_, frame) => frame,
            OverFunction::Shift(rows) => Frame::Between {
                start: Bound::Rows(-rows),
                end: Bound::Rows(-rows),
                key: 0,
            },
            OverFunction::Number | OverFunction::Rank | OverFunction::DenseRank => Frame::Rows(0),
            OverFunction::Tile(_) | OverFunction::PercentRank | OverFunction::CumulativeShare => Frame::All,
        }
    }

    pub(super) fn is_rank(&self) -> bool {
        matches!(
            self.planned.function,
            OverFunction::Number | OverFunction::Rank | OverFunction::DenseRank
        )
    }

    /// Returns true if the frame includes following rows, but does not reach the end of the partition.
    pub(super) fn reads_ahead(&self) -> bool {
        self.planned
            .function
            .lookahead()
            .is_some_and(|end| end != Bound::Unbounded)
    }

    /// Returns true if each row's frame extends that of the previous row, so that a running accumulator suffices and
    /// earlier rows need not be kept.
    fn is_running(&self) -> bool {
        let (start, end) = self.frame().bounds();
        start == Bound::Unbounded && end != Bound::Unbounded
    }

    pub(super) fn running(&self) -> Option<Box<dyn Accumulator>> {
        self.is_running().then(|| self.accumulator(0))
    }

    fn accumulator(&self, groups: usize) -> Box<dyn Accumulator> {
        let (function, _) = self
            .planned
            .function
            .aggregate()
            .expect("only aggregate functions have accumulators");
        let aggregate = Aggregate {
            function,
            argument: self.planned.argument,
            distinct: matches!(self.planned.function, OverFunction::Distinct(..)),
            filter: None,
            data_type: self.planned.data_type.clone(),
        };
        let mut accumulator = accumulator::new(&aggregate, self.argument.as_ref());
        accumulator.resize(groups);
        accumulator
    }

    /// The position of the first row of a partition that later frames still need, once the rows in `partition.to_emit`
    /// are emitted.
    pub(super) fn first_needed(&self, frames: &Frames<'_>, partition: &PartitionRows) -> usize {
        let last = partition.to_emit.end - 1;
        match self.frame() {
            Frame::Before { .. } | Frame::All => partition.to_emit.end,
            // Keep the last emitted row: its frame shows how far the accumulator has read.
            _ if self.is_running() => frames.range(partition, last).end.min(last),
            frame => match frame.bounds().0 {
                Bound::Rows(distance) => partition
                    .to_emit
                    .end
                    .saturating_add_signed(distance as isize)
                    .max(partition.all.start),
                _ => frames.range(partition, last).start,
            },
        }
    }

    pub(super) fn results(
        &self,
        sorted: &SortedRows,
        frames: &Frames<'_>,
        partitions: &[PartitionRows],
        ranks: &[Ranks],
        running: Option<&mut Box<dyn Accumulator>>,
    ) -> Result<ArrayRef, ArrowError> {
        let argument = self.planned.argument.map(|column| &sorted.columns[column]);
        let rank = |index: usize| Arc::new(Int64Array::from_iter_values(ranks.iter().map(|ranks| ranks[index])));
        let shares = |share_of: &dyn Fn(&PartitionRows, Range<usize>) -> f64| {
            let shares = to_emit(partitions).map(|(partition, position)| share_of(partition, sorted.peers(position)));
            Arc::new(Float64Array::from_iter_values(shares))
        };
        Ok(match self.planned.function {
            OverFunction::Number => rank(0),
            OverFunction::Rank => rank(1),
            OverFunction::DenseRank => rank(2),
            OverFunction::Tile(tiles) => {
                let tiles = to_emit(partitions).map(|(partition, position)| {
                    ntile(position - partition.all.start, partition.all.len(), tiles as usize)
                });
                Arc::new(Int64Array::from_iter_values(tiles))
            }
            OverFunction::PercentRank => shares(&|partition, peers| {
                (peers.start - partition.all.start) as f64 / (partition.all.len() - 1).max(1) as f64
            }),
            OverFunction::CumulativeShare => {
                shares(&|partition, peers| (peers.end - partition.all.start) as f64 / partition.all.len() as f64)
            }
            OverFunction::Shift(_) => self.lag_or_lead(sorted, frames, partitions)?,
            OverFunction::Aggregate(function, frame) | OverFunction::Distinct(function, frame) => {
                let only_shrinks = frame.bounds().1 == Bound::Unbounded && frame != Frame::All;
                match (function, running, argument) {
                    (_, Some(running), _) => aggregate_growing(running.as_mut(), argument, frames, partitions)?,
                    (Function::FirstValue | Function::LastValue | Function::NthValue(_), _, Some(argument)) => {
                        pick_values(function, argument, frames, partitions)?
                    }
                    (Function::Collect(_), ..) => self.aggregate_sliding(argument, frames, partitions)?,
                    _ if only_shrinks => aggregate_shrinking(
                        self.accumulator(partitions.len()).as_mut(),
                        argument,
                        frames,
                        partitions,
                    )?,
                    _ => self.aggregate_sliding(argument, frames, partitions)?,
                }
            }
        })
    }

    /// LAG and LEAD.
    fn lag_or_lead(
        &self,
        sorted: &SortedRows,
        frames: &Frames<'_>,
        partitions: &[PartitionRows],
    ) -> Result<ArrayRef, ArrowError> {
        let OverCall { argument, default, .. } = self.planned;
        let null = new_null_array(&self.planned.data_type, 1);
        let arrays = [argument, default].map(|column| column.map_or(&*null, |column| &*sorted.columns[column]));
        let source = |(partition, position)| match frames.range(partition, position).next() {
            Some(other) if argument.is_some() => (0, other),
            _ => (1, if default.is_some() { position } else { 0 }),
        };
        interleave(&arrays, &to_emit(partitions).map(source).collect::<Vec<_>>())
    }

    /// Aggregates each frame separately.
    fn aggregate_sliding(
        &self,
        argument: Option<&ArrayRef>,
        frames: &Frames<'_>,
        partitions: &[PartitionRows],
    ) -> Result<ArrayRef, ArrowError> {
        let compute = |frames: Vec<Range<usize>>| {
            let ranges: Vec<(u32, Range<usize>)> = (0..).zip(frames).collect();
            accumulate_ranges(self.accumulator(ranges.len()).as_mut(), argument, &ranges)
        };
        let (mut results, mut sources) = (Vec::new(), Vec::new());
        let (mut pending, mut rows) = (Vec::new(), 0);
        for (partition, position) in to_emit(partitions) {
            let frame = frames.range(partition, position);
            if pending.last() != Some(&frame) {
                if rows > 0 && rows + frame.len() > FRAMES_ROWS_MAX {
                    results.push(compute(std::mem::take(&mut pending))?);
                    rows = 0;
                }
                rows += frame.len();
                pending.push(frame);
            }
            sources.push((results.len(), pending.len() - 1));
        }
        results.push(compute(pending)?);
        interleave(&results.iter().map(AsRef::as_ref).collect::<Vec<_>>(), &sources)
    }
}

/// Advances the row counters of the partitions, and returns the ranks of each emitted row.
pub(super) fn ranks(
    partition_states: &mut [Partition],
    partitions: &[PartitionRows],
    sorted: &SortedRows,
) -> Vec<Ranks> {
    let rank = |(partition, position): (&PartitionRows, usize)| {
        let state = &mut partition_states[partition.slot as usize];
        state.row_number += 1;
        if state.row_number == 1 || sorted.order_of(position) != &*state.last_sort_key {
            state.rank = state.row_number;
            state.dense_rank += 1;
            state.last_sort_key = sorted.order_of(position).into();
        }
        [state.row_number, state.rank, state.dense_rank]
    };
    to_emit(partitions).map(rank).collect()
}

/// NTILE: the 1-based bucket of a row. The first buckets have one row more than the others.
fn ntile(row: usize, rows: usize, tiles: usize) -> i64 {
    let (size, larger) = (rows / tiles.max(1), rows % tiles.max(1));
    let ntile = match row.checked_sub(larger * (size + 1)) {
        Some(excess) => larger + excess / size,
        None => row / (size + 1),
    };
    ntile as i64 + 1
}

/// The first, last or nth non-NULL value of each frame.
fn pick_values(
    function: Function,
    argument: &ArrayRef,
    frames: &Frames<'_>,
    partitions: &[PartitionRows],
) -> Result<ArrayRef, ArrowError> {
    let valid: Vec<usize> = (0..argument.len()).filter(|row| argument.is_valid(*row)).collect();
    let pick = |(partition, position)| {
        let frame = frames.range(partition, position);
        let [from, to] = [frame.start, frame.end].map(|bound| valid.partition_point(|row| *row < bound));
        let row = match function {
            Function::LastValue => valid[from..to].last(),
            Function::NthValue(n) => valid[from..to].get((n as usize).wrapping_sub(1)),
            _ => valid[from..to].first(),
        };
        row.map(|row| *row as u32)
    };
    take(argument, &to_emit(partitions).map(pick).collect::<UInt32Array>(), None)
}

/// Adds row ranges to groups of an accumulator, and returns the result of each group.
fn accumulate_ranges(
    accumulator: &mut dyn Accumulator,
    argument: Option<&ArrayRef>,
    ranges: &[(u32, Range<usize>)],
) -> Result<ArrayRef, ArrowError> {
    let rows = ranges.iter().flat_map(|(_, rows)| rows.clone().map(|row| row as u32));
    let values = argument.map(|argument| take(argument, &UInt32Array::from_iter_values(rows), None));
    let slots = ranges.iter().flat_map(|(slot, rows)| rows.clone().map(|_| *slot));
    accumulator.update(
        &slots.collect::<Vec<_>>(),
        &AccumulatorInput::unfiltered(values.transpose()?.as_ref()),
    );
    Ok(accumulator.finish(&ranges.iter().map(|(slot, _)| *slot).collect::<Vec<_>>()))
}

/// Incremental accumulator updates, batched across partitions. Each round has at most one step of each partition.
#[derive(Default)]
struct Rounds {
    rounds: Vec<Vec<(u32, Range<usize>)>>,
    /// The round of each emitted row, and its index in that round.
    sources: Vec<(usize, usize)>,
}

impl Rounds {
    /// Adds a partition. `steps` has, for each emitted row, the rows that its frame adds to the previous frame.
    fn add(&mut self, slot: u32, steps: impl Iterator<Item = Range<usize>>) {
        let mut count = 0;
        for rows in steps {
            if count == 0 || !rows.is_empty() {
                if count == self.rounds.len() {
                    self.rounds.push(Vec::new());
                }
                self.rounds[count].push((slot, rows));
                count += 1;
            }
            self.sources.push((count - 1, self.rounds[count - 1].len() - 1));
        }
    }

    fn results(self, accumulator: &mut dyn Accumulator, argument: Option<&ArrayRef>) -> Result<ArrayRef, ArrowError> {
        let results = self
            .rounds
            .into_iter()
            .map(|round| accumulate_ranges(accumulator, argument, &round));
        let results = results.collect::<Result<Vec<_>, _>>()?;
        interleave(&results.iter().map(AsRef::as_ref).collect::<Vec<_>>(), &self.sources)
    }
}

/// Aggregates frames that start at the first row of the partition. `running` has read the frame of the last emitted
/// row.
fn aggregate_growing(
    running: &mut dyn Accumulator,
    argument: Option<&ArrayRef>,
    frames: &Frames<'_>,
    partitions: &[PartitionRows],
) -> Result<ArrayRef, ArrowError> {
    let mut rounds = Rounds::default();
    for partition in partitions {
        let before = (partition.all.start..partition.to_emit.start).next_back();
        let mut read = before.map_or(partition.all.start, |before| frames.range(partition, before).end);
        let step = |position| {
            let end = frames.range(partition, position).end;
            std::mem::replace(&mut read, end)..end
        };
        rounds.add(partition.slot, partition.to_emit.clone().map(step));
    }
    rounds.results(running, argument)
}

/// Aggregates frames that end at the last row of the partition, working backwards.
fn aggregate_shrinking(
    accumulator: &mut dyn Accumulator,
    argument: Option<&ArrayRef>,
    frames: &Frames<'_>,
    partitions: &[PartitionRows],
) -> Result<ArrayRef, ArrowError> {
    let mut rounds = Rounds::default();
    for (slot, partition) in (0..).zip(partitions) {
        let (mut read, first) = (partition.all.end, rounds.sources.len());
        let step = |position| {
            let start = frames.range(partition, position).start;
            start..std::mem::replace(&mut read, start)
        };
        rounds.add(slot, partition.to_emit.clone().rev().map(step));
        rounds.sources[first..].reverse();
    }
    rounds.results(accumulator, argument)
}
