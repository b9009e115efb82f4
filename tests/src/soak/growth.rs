//! The criterion for a series of samples that levels off.
//!
//! The first third is a warm-up, in which caches and bounded histories fill. The *level* of the last third must not
//! exceed that of the middle third by more than a tolerance. A level is the 90th percentile. It ignores short spikes,
//! and is near the peak of a sawtooth, such as a log with compaction, whose period is at most a third of the series.

use std::fmt;

use crate::bench::percentile;

const LEVEL: f64 = 0.9;
/// The tolerance as a share of the earlier level. Linear growth from zero raises the level by about half.
const TOLERANCE_SHARE: f64 = 0.1;
/// The number of intervals for [`minima`]. In a test of two hours, each has two minutes.
const INTERVALS: usize = 60;

#[derive(Debug, Clone, Copy)]
pub(super) struct Growth {
    middle: f64,
    last: f64,
    tolerance: f64,
}

impl Growth {
    /// Compares samples that were taken at regular intervals. Returns `None` for fewer than three.
    pub(super) fn of(samples: &[f64], tolerance_min: f64) -> Option<Self> {
        let third = samples.len() / 3;
        let mut levels = samples.rchunks_exact(std::num::NonZero::new(third)?.get()).map(level);
        let (last, middle) = (levels.next()?, levels.next()?);
        Some(Growth {
            middle,
            last,
            tolerance: tolerance_min.max(middle * TOLERANCE_SHARE),
        })
    }

    pub(super) fn levels_off(&self) -> bool {
        self.last - self.middle <= self.tolerance
    }
}

impl fmt::Display for Growth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = if self.levels_off() { "levels off" } else { "GROWS" };
        write!(
            f,
            "{:.1} to {:.1}, tolerance {:.1}: {verdict}",
            self.middle, self.last, self.tolerance
        )
    }
}

/// Returns the lowest sample of each interval. That leaves out what is held only briefly, and keeps what leaks.
pub(super) fn minima(samples: &[f64]) -> Vec<f64> {
    let intervals = samples.chunks((samples.len() / INTERVALS).max(1));
    intervals
        .filter_map(|interval| interval.iter().copied().reduce(f64::min))
        .collect()
}

fn level(samples: &[f64]) -> f64 {
    let mut sorted = samples.to_vec();
    sorted.sort_by(f64::total_cmp);
    percentile(&sorted, LEVEL)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Judges 720 samples of a function of the time, which runs from 0 to 1.
    fn levels_off(value: impl Fn(f64) -> f64) -> bool {
        let samples: Vec<f64> = (0..720).map(|index| value(f64::from(index) / 720.0)).collect();
        Growth::of(&samples, 2.0).expect("there are samples").levels_off()
    }

    fn sawtooth(time: f64, period: f64, phase: f64) -> f64 {
        10.0 * (time / period + phase).fract()
    }

    #[test]
    fn a_history_that_fills_early_levels_off() {
        assert!(levels_off(|_| 0.0));
        assert!(levels_off(|time| 100.0 * time.min(0.5)));
        assert!(levels_off(|time| 100.0 - 50.0 * time));
    }

    #[test]
    fn steady_growth_is_found_even_after_a_higher_peak_at_the_start() {
        assert!(!levels_off(|time| 20.0 + 15.0 * time));
        assert!(!levels_off(|time| if time < 0.2 { 500.0 } else { 20.0 + 15.0 * time }));
    }

    #[test]
    fn growth_that_begins_late_is_found() {
        assert!(!levels_off(|time| if time < 0.9 { 20.0 } else { 30.0 }));
    }

    #[test]
    fn a_short_spike_is_not_growth() {
        assert!(levels_off(|time| 20.0 + 500.0 * f64::from(u8::from(time > 0.98))));
    }

    #[test]
    fn a_sawtooth_levels_off_in_any_phase_and_hides_no_growth() {
        for period in [0.01, 0.07, 0.2, 0.25, 0.33] {
            for phase in (0..10).map(|tenth| f64::from(tenth) / 10.0) {
                assert!(levels_off(|time| sawtooth(time, period, phase)), "{period} {phase}");
                let leaks = |time| sawtooth(time, period, phase) + 30.0 * time;
                assert!(!levels_off(leaks), "{period} {phase}");
            }
        }
    }

    #[test]
    fn the_tolerance_is_the_larger_of_an_amount_and_a_share() {
        assert!(levels_off(|time| 5.0 * time));
        assert!(!levels_off(|time| 7.0 * time));
        assert!(levels_off(|time| 1000.0 + 300.0 * time));
        assert!(!levels_off(|time| 1000.0 + 450.0 * time));
    }

    #[test]
    fn minima_ignore_more_work_in_progress_and_hide_no_leak() {
        // In the last third, three of four samples include work in progress.
        let in_progress = |index: u32| if index >= 480 { 5 * (index % 4) } else { 0 };
        let series = |leaked: fn(u32) -> u32| -> Vec<f64> {
            (0..720)
                .map(|index| f64::from(47 + in_progress(index) + leaked(index)))
                .collect()
        };
        let levels_off = |samples: &[f64]| Growth::of(samples, 5.0).expect("there are samples").levels_off();
        assert!(!levels_off(&series(|_| 0)));
        assert!(levels_off(&minima(&series(|_| 0))));
        assert!(!levels_off(&minima(&series(|index| index / 30))));
        assert!(!levels_off(&minima(&series(|index| if index < 648 { 0 } else { 10 }))));
    }

    #[test]
    fn too_few_samples_give_no_verdict() {
        assert!(Growth::of(&[1.0, 1.0], 2.0).is_none());
    }
}
