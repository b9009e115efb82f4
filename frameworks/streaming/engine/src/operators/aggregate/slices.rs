//! Window slicing. A slice is the longest time span whose rows all belong to the same tumbling or hopping windows.
//!
//! Each row is aggregated once, in its slice. A window merges its slices when it fires.

use arrow_array::{Array, RecordBatch};

use crate::batch::EventTime;
use crate::operators::batches::split_by;
use crate::timestamp;

/// The geometry of fixed-size windows, in milliseconds: their `size`, the `slide` between their starts, the `offset` of
/// their starts, and the length of a `slice`. A window or slice is identified by its start time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Slices {
    size: i64,
    slide: i64,
    offset: i64,
    slice: i64,
}

fn gcd(a: i64, b: i64) -> i64 {
    if b == 0 { a } else { gcd(b, a % b) }
}

impl Slices {
    pub(crate) fn tumble(size: i64, offset: i64) -> Slices {
        Slices {
            size,
            slide: size,
            offset,
            slice: size,
        }
    }

    pub(crate) fn hop(size: i64, slide: i64) -> Slices {
        Slices {
            size,
            slide,
            offset: 0,
            slice: gcd(size, slide),
        }
    }

    /// The start of the slice that contains `time`.
    #[inline]
    pub(crate) fn slice_of(&self, time: EventTime) -> i64 {
        time.saturating_sub(time.saturating_sub(self.offset).rem_euclid(self.slice))
    }

    /// Splits a batch by the slice of its `time` column. Rows with a NULL time get `None`.
    pub(crate) fn split(&self, batch: RecordBatch, time: usize) -> Vec<(Option<i64>, RecordBatch)> {
        let times = timestamp::event_times(batch.column(time));
        if times.null_count() == 0 {
            // Use `fold`, because `Iterator::min` would call a function for each row.
            let bounds = (i64::MAX, i64::MIN);
            let (min_time, max_time) = times.values().iter().fold(bounds, |(min_time, max_time), &time| {
                (min_time.min(time), max_time.max(time))
            });
            let slice = self.slice_of(min_time);
            if max_time < self.end_of_slice(slice) {
                return vec![(Some(slice), batch)];
            }
        }
        split_by(&batch, times.iter().map(|time| time.map(|time| self.slice_of(time))))
    }

    pub(crate) fn end_of_slice(&self, slice: i64) -> i64 {
        slice.saturating_add(self.slice)
    }

    pub(crate) fn end_of_window(&self, window: i64) -> i64 {
        window.saturating_add(self.size)
    }

    /// The starts of the windows that contain a slice, in order. Empty if the slice lies in a gap between windows.
    pub(crate) fn windows_of(&self, slice: i64) -> impl Iterator<Item = i64> + use<> {
        let Slices { size, slide, .. } = *self;
        let last = slice.saturating_sub(slice.saturating_sub(self.offset).rem_euclid(slide));
        // The first window starts after `slice - size`.
        let count = (last.saturating_sub(slice).saturating_add(size) + slide - 1)
            .div_euclid(slide)
            .max(0);
        (0..count).rev().map(move |back| last.saturating_sub(back * slide))
    }

    /// The starts of the slices of a window, in order.
    pub(crate) fn slices_of(&self, window: i64) -> impl Iterator<Item = i64> + use<> {
        let Slices { size, slice, .. } = *self;
        (0..size / slice).map(move |index| window.saturating_add(index * slice))
    }

    /// Returns true if each window consists of one slice.
    pub(crate) fn has_one_slice_per_window(&self) -> bool {
        self.slice == self.size
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_timestamp_lies_in_the_windows_of_its_slice(
            time in -100_000_i64..100_000,
            size in 1_i64..200,
            slide in 1_i64..200,
            offset in 0_i64..200,
        ) {
            let hop = Slices::hop(size, slide);
            let tumble = Slices::tumble(size, offset % size);
            for (slices, slide, offset) in [(hop, slide, 0), (tumble, size, offset % size)] {
                let slice = slices.slice_of(time);
                prop_assert!(slice <= time && time < slices.end_of_slice(slice));
                let starts = (time - 2 * size - slide..=time).filter(|start| (start - offset).rem_euclid(slide) == 0);
                let expected: Vec<_> = starts.filter(|start| time < start + size).collect();
                prop_assert_eq!(slices.windows_of(slice).collect::<Vec<_>>(), expected.clone());
                for window in expected {
                    prop_assert!(slices.slices_of(window).any(|other| other == slice));
                    prop_assert_eq!(slices.end_of_window(window), window + size);
                }
            }
        }
    }

    #[test]
    fn the_ends_of_time_have_slices() {
        for slices in [Slices::hop(10_000, 3_000), Slices::tumble(7, 3)] {
            for time in [i64::MIN, i64::MIN + 1, i64::MAX - 1, i64::MAX] {
                let slice = slices.slice_of(time);
                slices.windows_of(slice).for_each(drop);
            }
        }
    }
}
