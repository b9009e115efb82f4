//! Approximate percentiles. Logarithmic buckets bound the relative error to 1 %.
//!
//! This is DDSketch (Masson, Rim, Lee: "DDSketch: A Fast and Fully-Mergeable Quantile Sketch with Relative-Error
//! Guarantees", VLDB 2019). Sketches merge exactly, in any order.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::{ArrayRef, Float64Array};

use super::accumulator::{Accumulator, AccumulatorInput, downcast, floats};
use crate::state::codec::Reader;

/// The ratio of the bounds of a bucket: (1 + a) / (1 - a) with a = 1 %.
const GAMMA: f64 = 1.01 / 0.99;
/// Values with a smaller magnitude than this count as zero.
const MAGNITUDE_MIN: f64 = 1e-9;

/// The histogram of one group.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Sketch {
    /// Counts by (sign, index). Zero has its own bucket.
    buckets: BTreeMap<(i8, i32), u64>,
    count: u64,
}

impl Sketch {
    /// Adds a value, or retracts it if `sign` is negative. Ignores NaN.
    pub(super) fn add(&mut self, value: f64, sign: i64) {
        if value.is_nan() {
            return;
        }
        // A retraction may arrive shortly before its insertion, so counts use wrapping arithmetic.
        let bucket = bucket(value);
        let count = self.buckets.entry(bucket).or_default();
        *count = count.wrapping_add_signed(sign);
        if *count == 0 {
            self.buckets.remove(&bucket);
        }
        self.count = self.count.wrapping_add_signed(sign);
    }

    pub(super) fn merge(&mut self, other: &Sketch) {
        for (bucket, count) in &other.buckets {
            *self.buckets.entry(*bucket).or_default() += count;
        }
        self.count += other.count;
    }

    /// The quantile at `fraction`, or `None` if the sketch is empty.
    pub(super) fn value_at(&self, fraction: f64) -> Option<f64> {
        let last = self.count.checked_sub(1)?;
        let rank = (fraction.clamp(0.0, 1.0) * last as f64).round() as u64;
        let mut below = 0;
        for (bucket, count) in &self.buckets {
            below += count;
            if below > rank {
                return Some(bucket_value(*bucket));
            }
        }
        None
    }

    pub(super) fn serialize(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&(self.buckets.len() as u32).to_le_bytes());
        for ((sign, index), count) in &self.buckets {
            bytes.push(*sign as u8);
            bytes.extend_from_slice(&index.to_le_bytes());
            bytes.extend_from_slice(&count.to_le_bytes());
        }
    }

    pub(super) fn deserialize(reader: &mut Reader<'_>) -> Option<Sketch> {
        let mut sketch = Sketch::default();
        for _ in 0..reader.u32()? {
            let bucket = (reader.u8()? as i8, reader.u32()? as i32);
            let count = reader.u64()?;
            sketch.buckets.insert(bucket, count);
            sketch.count += count;
        }
        Some(sketch)
    }

    pub(super) fn bytes(&self) -> usize {
        32 + self.buckets.len() * 24
    }
}

/// The bucket of a value. Buckets sort like their values.
fn bucket(value: f64) -> (i8, i32) {
    if value.abs() < MAGNITUDE_MIN {
        return (0, 0);
    }
    let index = (value.abs().min(f64::MAX).ln() / GAMMA.ln()).ceil() as i32;
    if value > 0.0 { (1, index) } else { (-1, -index) }
}

fn bucket_value((sign, index): (i8, i32)) -> f64 {
    let index = if sign < 0 { -index } else { index };
    f64::from(sign) * 2.0 * GAMMA.powi(index) / (1.0 + GAMMA)
}

#[derive(Debug)]
pub(super) struct Percentile {
    fraction: f64,
    sketches: Vec<Sketch>,
}

impl Percentile {
    pub(super) fn new(fraction: f64) -> Percentile {
        Percentile {
            fraction,
            sketches: Vec::new(),
        }
    }
}

impl Accumulator for Percentile {
    fn resize(&mut self, groups: usize) {
        self.sketches.resize_with(groups, Sketch::default);
    }

    fn update(&mut self, slots: &[u32], rows: &AccumulatorInput<'_>) {
        let Some(argument) = rows.argument else { return };
        let values = floats(argument);
        rows.for_each(slots, |row, slot| self.sketches[slot].add(values(row), rows.sign(row)));
    }

    fn merge(&mut self, slot: usize, accumulator: &dyn Accumulator, from: usize) {
        self.sketches[slot].merge(&downcast::<Percentile>(accumulator).sketches[from]);
    }

    fn finish(&self, slots: &[u32]) -> ArrayRef {
        let values = slots
            .iter()
            .map(|&slot| self.sketches[slot as usize].value_at(self.fraction));
        Arc::new(values.collect::<Float64Array>())
    }

    fn serialize(&self, slot: usize, bytes: &mut Vec<u8>) {
        self.sketches[slot].serialize(bytes);
    }

    fn deserialize(&mut self, slot: usize, reader: &mut Reader<'_>) -> Option<()> {
        self.sketches[slot] = Sketch::deserialize(reader)?;
        Some(())
    }

    fn bytes(&self) -> usize {
        self.sketches.iter().map(Sketch::bytes).sum()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_percentile_is_accurate_to_one_percent(
            values in prop::collection::vec(prop_oneof![-1e6..1e6, Just(0.0), 1e-3..1.0], 1..300),
            fraction in 0.0..=1.0,
            cut in 0..300_usize,
        ) {
            let cut = cut.min(values.len());
            let (mut sketch, mut other) = (Sketch::default(), Sketch::default());
            values[..cut].iter().for_each(|&value| sketch.add(value, 1));
            values[cut..].iter().for_each(|&value| other.add(value, 1));
            sketch.merge(&other);
            let mut bytes = Vec::new();
            sketch.serialize(&mut bytes);
            let read = Sketch::deserialize(&mut Reader(&bytes));
            prop_assert_eq!(read.as_ref(), Some(&sketch));
            let mut sorted = values;
            sorted.sort_by(f64::total_cmp);
            let rank: f64 = fraction * (sorted.len() - 1) as f64;
            let exact = sorted[rank.round() as usize];
            let found = sketch.value_at(fraction).unwrap();
            prop_assert!((found - exact).abs() <= exact.abs() * 0.0101 + MAGNITUDE_MIN, "{found} for {exact}");
        }
    }

    #[test]
    fn without_values_there_is_no_percentile() {
        let mut sketch = Sketch::default();
        sketch.add(f64::NAN, 1);
        assert_eq!(sketch.value_at(0.5), None);
        sketch.add(f64::INFINITY, 1);
        assert!(sketch.value_at(0.5).unwrap() > 1e300);
    }
}
