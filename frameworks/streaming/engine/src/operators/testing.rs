//! Drives operators without a dataflow: several of one kind, each with its key groups, that are stopped and restored at will.

use std::collections::BTreeMap;

use proptest::prelude::*;

use crate::batch::{EventTime, RecordBatch};
use crate::changes;
use crate::key::{self, KeyGroup};
use crate::operators::rows_of;
use crate::operators::{Operator, Output};
use crate::state::{Part, Writer, is_needed};

/// Whether it is a base, the key groups that it is_needed, and its bytes.
pub(crate) type Written = (bool, Option<(KeyGroup, KeyGroup)>, Vec<u8>);

/// What happens between two batches.
#[derive(Debug, Clone)]
pub(crate) enum Between {
    /// All hear of the watermark.
    Nothing,
    /// One worker's watermark is ahead of the others'.
    Ahead(usize),
    /// A base, or what changed, is written down.
    Snapshot(bool),
    /// All end and are restored as so many.
    Restart(usize),
}

pub(crate) fn between() -> impl Strategy<Value = Between> {
    prop_oneof![
        3 => Just(Between::Nothing),
        2 => (0_usize..4).prop_map(Between::Ahead),
        2 => any::<bool>().prop_map(Between::Snapshot),
        1 => (1_usize..5).prop_map(Between::Restart),
    ]
}

/// Several instances of an operator, as its workers have them.
pub(crate) struct Instances<F> {
    make: F,
    keys: Vec<Vec<usize>>,
    operators: Vec<Box<dyn Operator>>,
    /// What each worker wrote down since its base.
    chains: Vec<Vec<Written>>,
    output: Vec<(usize, RecordBatch)>,
}

impl<F: FnMut() -> Box<dyn Operator>> Instances<F> {
    /// Instances that take rows of several inputs, each with the columns of its key.
    pub(crate) fn new(make: F, keys: Vec<Vec<usize>>, count: usize) -> Instances<F> {
        let mut instances = Instances {
            make,
            keys,
            operators: Vec::new(),
            chains: Vec::new(),
            output: Vec::new(),
        };
        instances.make_all(count);
        instances.chains = vec![Vec::new(); count];
        instances
    }

    fn make_all(&mut self, count: usize) {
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

    /// Tells one worker a watermark, which the others do not know yet.
    pub(crate) fn watermark_of(&mut self, index: usize, watermark: EventTime) {
        let mut output = Output::default();
        self.operators[index].watermark(watermark, &mut output).unwrap();
        self.collect(&mut output);
    }

    /// Ends an epoch for all.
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

    /// Tells all the time of the wall clock.
    pub(crate) fn clock(&mut self, now_ms: i64) {
        for operator in &mut self.operators {
            operator.clock(now_ms, &mut Output::default()).unwrap();
        }
    }

    /// Writes the state of all down: a base, or what changed.
    pub(crate) fn snapshot(&mut self, base: bool) {
        let count = self.operators.len();
        for (index, (operator, chain)) in self.operators.iter_mut().zip(&mut self.chains).enumerate() {
            let base = base || chain.is_empty();
            let mut writer = Writer::new(base, 1, key::owned(index, count));
            operator.snapshot(&mut writer).unwrap();
            // It may have written a base though none was asked for.
            let base = writer.is_base();
            if base {
                chain.clear();
            }
            let (bytes, groups) = writer.finish();
            chain.push((base, groups, bytes));
        }
    }

    /// Ends all instances, and restores what they wrote down into so many new ones.
    pub(crate) fn restart(&mut self, count: usize) {
        self.make_all(count);
        for (index, operator) in self.operators.iter_mut().enumerate() {
            let owned = key::owned(index, count);
            let parts = self.chains.iter().flatten();
            for (base, _, bytes) in parts.filter(|(_, groups, _)| is_needed(*groups, &owned)) {
                operator.restore(&Part::read(*base, bytes, &owned).unwrap()).unwrap();
            }
        }
        self.chains = vec![Vec::new(); count];
    }

    /// Lets something happen, with a watermark that all rows so far allow.
    pub(crate) fn between(&mut self, between: &Between, watermark: EventTime) {
        match *between {
            Between::Nothing => self.watermark(watermark),
            Between::Ahead(index) => self.watermark_of(index % self.count(), watermark),
            Between::Snapshot(base) => self.snapshot(base),
            Between::Restart(count) => {
                self.snapshot(false);
                self.restart(count);
            }
        }
    }

    /// What is left of the rows given out so far, as texts, sorted: whether one comes or goes is its last value, where that is said.
    pub(crate) fn left(&self) -> Vec<String> {
        self.left_after(&[])
    }

    /// The same, where some rows had been given out before.
    pub(crate) fn left_after(&self, before: &[&str]) -> Vec<String> {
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
            assert!(count >= 0, "{row} was taken back more often than it was given");
            std::iter::repeat_n(row, count as usize)
        };
        counts.into_iter().flat_map(left).collect()
    }

    /// Forgets what was given out.
    pub(crate) fn forget_output(&mut self) {
        self.output.clear();
    }

    /// What each worker wrote down since its base, as one list.
    pub(crate) fn written(&self) -> Vec<Written> {
        self.chains.iter().flatten().cloned().collect()
    }

    /// Begins anew with what some workers wrote down.
    pub(crate) fn restore(&mut self, written: &[Written], count: usize) {
        self.chains = vec![written.to_vec()];
        self.restart(count);
    }

    pub(crate) fn count(&self) -> usize {
        self.operators.len()
    }

    /// Everything given out so far at a port, as texts, sorted.
    pub(crate) fn rows(&self, port: usize) -> Vec<String> {
        let batches = self.output.iter().filter(|(at, _)| *at == port);
        let mut rows: Vec<_> = batches.flat_map(|(_, batch)| rows_of(batch)).collect();
        rows.sort();
        rows
    }
}
