//! A test harness that drives several instances of an operator without a dataflow, with snapshots, restarts and
//! rescaling.

use std::collections::BTreeMap;

use proptest::prelude::*;

use crate::batch::{EventTime, RecordBatch};
use crate::changes;
use crate::key::{self, KeyGroup};
use crate::operators::rows_of;
use crate::operators::{Operator, Output};
use crate::state::{Part, Writer, index, is_needed};

/// A snapshot part: whether it is a base (the full state) or a delta, its range of key groups, and its bytes.
pub(crate) type SnapshotPart = (bool, Option<(KeyGroup, KeyGroup)>, Vec<u8>);

/// An action between two batches.
#[derive(Debug, Clone)]
pub(crate) enum TestAction {
    /// The default: all instances get the watermark, and nothing else happens.
    Nothing,
    /// Only one instance gets the watermark.
    Ahead(usize),
    /// A base snapshot if the flag is true, and otherwise a delta snapshot.
    Snapshot(bool),
    /// A restart with this many instances.
    Restart(usize),
}

pub(crate) fn between() -> impl Strategy<Value = TestAction> {
    prop_oneof![
        3 => Just(TestAction::Nothing),
        2 => (0_usize..4).prop_map(TestAction::Ahead),
        2 => any::<bool>().prop_map(TestAction::Snapshot),
        1 => (1_usize..5).prop_map(TestAction::Restart),
    ]
}

/// The instances of an operator, one for each worker.
pub(crate) struct Instances<F> {
    make: F,
    keys: Vec<Vec<usize>>,
    operators: Vec<Box<dyn Operator>>,
    /// The snapshot parts that each worker has written since its last base snapshot.
    chains: Vec<Vec<SnapshotPart>>,
    /// For each worker: true if its last part is a delta that may be merged with the next.
    may_merge: Vec<bool>,
    output: Vec<(usize, RecordBatch)>,
}

impl<F: FnMut() -> Box<dyn Operator>> Instances<F> {
    /// Creates `count` instances. `keys` has the key columns of each input.
    pub(crate) fn new(make: F, keys: Vec<Vec<usize>>, count: usize) -> Instances<F> {
        let mut instances = Instances {
            make,
            keys,
            operators: Vec::new(),
            chains: Vec::new(),
            may_merge: Vec::new(),
            output: Vec::new(),
        };
        instances.make_all(count);
        instances.chains = vec![Vec::new(); count];
        instances
    }

    fn make_all(&mut self, count: usize) {
        self.may_merge = vec![false; count];
        self.operators = (0..count).map(|_| (self.make)()).collect();
        for (index, operator) in self.operators.iter_mut().enumerate() {
            operator.owns(key::owned(index, count));
        }
    }

    fn collect(&mut self, output: &mut Output) {
        self.output.extend(output.drain());
    }

    pub(crate) fn batch(&mut self, port: usize, batch: &RecordBatch) {
        let mut hashes = Vec::new();
        key::hashes(batch, &self.keys[port], &mut hashes);
        let count = self.operators.len();
        for index in 0..count {
            let mine = hashes
                .iter()
                .map(|&hash| Some(key::owner(key::group(hash), count) == index));
            let part = arrow_select::filter::filter_record_batch(batch, &mine.collect()).unwrap();
            if part.num_rows() > 0 {
                let mut output = Output::default();
                self.operators[index].batch(port, part, &mut output).unwrap();
                self.collect(&mut output);
            }
        }
    }

    pub(crate) fn watermark(&mut self, watermark: EventTime) {
        for index in 0..self.operators.len() {
            self.watermark_of(index, watermark);
        }
    }

    /// Advances the watermark of one instance only.
    pub(crate) fn watermark_of(&mut self, index: usize, watermark: EventTime) {
        let mut output = Output::default();
        self.operators[index].watermark(watermark, &mut output).unwrap();
        self.collect(&mut output);
    }

    /// The least output watermark of the instances, if all have got `watermark`.
    pub(crate) fn output_watermark(&self, watermark: EventTime) -> EventTime {
        let watermarks = self
            .operators
            .iter()
            .map(|operator| match operator.watermark_delay_ms() {
                i64::MAX => EventTime::MIN,
                delay_ms => watermark.saturating_sub(delay_ms).min(operator.watermark_hold()),
            });
        watermarks.min().unwrap_or(watermark)
    }

    /// Ends the epoch on all instances.
    pub(crate) fn end_epoch(&mut self) {
        for index in 0..self.operators.len() {
            let mut output = Output::default();
            self.operators[index].end_epoch(&mut output).unwrap();
            while self.operators[index].is_ending() {
                self.operators[index].end_epoch(&mut output).unwrap();
            }
            self.collect(&mut output);
        }
    }

    /// Advances processing time on all instances.
    pub(crate) fn clock(&mut self, now_ms: i64) {
        for index in 0..self.operators.len() {
            let mut output = Output::default();
            self.operators[index].clock(now_ms, &mut output).unwrap();
            self.collect(&mut output);
        }
    }

    /// Takes a base or delta snapshot of all instances. Those with an odd index merge their deltas.
    pub(crate) fn snapshot(&mut self, base: bool) {
        let count = self.operators.len();
        for (index, (operator, chain)) in self.operators.iter_mut().zip(&mut self.chains).enumerate() {
            let base = base || chain.is_empty();
            let mut writer = Writer::new(base, 1, key::owned(index, count));
            operator.snapshot(&mut writer).unwrap();
            // The operator may have turned a delta into a base.
            let base = writer.is_base();
            if base {
                chain.clear();
            }
            let may_merge = !base && writer.is_mergeable() && index % 2 == 1;
            let (mut bytes, mut groups) = writer.finish();
            if std::mem::replace(&mut self.may_merge[index], may_merge) && may_merge {
                let (_, earlier_groups, earlier) = chain.pop().unwrap();
                bytes = index::encode(&[&earlier, &bytes]).0;
                groups = groups.filter(|_| groups == earlier_groups);
            }
            chain.push((base, groups, bytes));
        }
    }

    /// Restores the snapshot into `count` new instances, which continue it if their number is the same.
    pub(crate) fn restart(&mut self, count: usize) {
        let chains = self.chains.clone();
        self.restore(&self.written(), count);
        if chains.len() == count {
            for (index, chain) in chains.into_iter().enumerate() {
                if !chain.is_empty() && self.operators[index].continue_snapshot() {
                    self.chains[index] = chain;
                }
            }
        }
    }

    /// Restores `written` into `count` new instances. Those with an odd index get it in pieces of one block.
    pub(crate) fn restore(&mut self, written: &[SnapshotPart], count: usize) {
        self.make_all(count);
        for (index, operator) in self.operators.iter_mut().enumerate() {
            let owned = key::owned(index, count);
            let parts = written.iter();
            for (base, _, bytes) in parts.filter(|(_, groups, _)| is_needed(*groups, &owned)) {
                let mut part = Part::read(*base, bytes, &owned).unwrap();
                if index % 2 == 1 {
                    part.blocks.sort_by_key(|(group, _)| *group);
                    for block in std::mem::take(&mut part.blocks) {
                        let piece = Part {
                            base: std::mem::take(&mut part.base),
                            blocks: vec![block],
                            common: part.common.clone(),
                        };
                        operator.restore(&piece).unwrap();
                    }
                }
                operator.restore(&part).unwrap();
            }
        }
        self.chains = vec![Vec::new(); count];
    }

    /// Performs an action, with a watermark that makes no row late.
    pub(crate) fn between(&mut self, between: &TestAction, watermark: EventTime) {
        match *between {
            TestAction::Nothing => self.watermark(watermark),
            TestAction::Ahead(index) => self.watermark_of(index % self.count(), watermark),
            TestAction::Snapshot(base) => self.snapshot(base),
            TestAction::Restart(count) => {
                self.snapshot(false);
                self.restart(count);
            }
        }
    }

    /// The materialized output so far, as sorted strings. In a changelog, the last value of a row is its operation.
    pub(crate) fn materialized(&self) -> Vec<String> {
        self.materialized_after(&[])
    }

    /// Like `materialized`, starting from the rows `before`.
    pub(crate) fn materialized_after(&self, before: &[&str]) -> Vec<String> {
        let mut counts: BTreeMap<String, i64> = BTreeMap::new();
        for row in before {
            *counts.entry((*row).to_owned()).or_default() += 1;
        }
        for (_, batch) in &self.output {
            let (rows, operations) = changes::split(batch.clone());
            for (place, row) in rows_of(&rows).into_iter().enumerate() {
                let sign = operations
                    .as_ref()
                    .map_or(1, |operations| operations.value(place).signum());
                *counts.entry(row).or_default() += i64::from(sign);
            }
        }
        let left = |(row, count): (String, i64)| {
            assert!(count >= 0, "{row} was retracted more often than it was inserted");
            std::iter::repeat_n(row, count as usize)
        };
        counts.into_iter().flat_map(left).collect()
    }

    /// Clears the collected output.
    pub(crate) fn forget_output(&mut self) {
        self.output.clear();
    }

    /// The parts of all workers since their last base.
    pub(crate) fn written(&self) -> Vec<SnapshotPart> {
        self.chains.iter().flatten().cloned().collect()
    }

    pub(crate) fn count(&self) -> usize {
        self.operators.len()
    }

    /// All rows emitted to a port so far, as sorted strings.
    pub(crate) fn rows(&self, port: usize) -> Vec<String> {
        let batches = self.output.iter().filter(|(at, _)| *at == port);
        let mut rows: Vec<_> = batches.flat_map(|(_, batch)| rows_of(batch)).collect();
        rows.sort();
        rows
    }
}
