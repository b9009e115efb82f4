//! A seeded generator of job logs.
//!
//! The 10th, 50th and 90th percentiles of sizes, run times and time limits are those of two stretches of the HPC2N log in
//! the Parallel Workloads Archive, which Ake Sandgren provided. The tails and the bursts are invented.

use crate::rng::Rng;
use crate::swf::Record;

/// Pairs of a quantile and its value. Values between them are interpolated geometrically.
type Distribution = [(f64, f64)];

const CPUS: &Distribution = &[
    (0.0, 1.0),
    (0.1, 4.0),
    (0.5, 16.0),
    (0.9, 36.0),
    (0.97, 64.0),
    (1.0, 128.0),
];
const RUN_SECONDS: &Distribution = &[(0.0, 1.0), (0.1, 14.0), (0.5, 960.0), (0.9, 28_800.0), (1.0, 57_600.0)];
/// The time limit as a multiple of the run time.
const LIMIT_FACTOR: &Distribution = &[(0.0, 1.0), (0.1, 1.0), (0.5, 2.0), (0.9, 480.0), (1.0, 5000.0)];
const LIMIT_SECONDS_MAX: f64 = 5.0 * 86_400.0;
const USERS: u64 = 12;

/// Generates jobs that arrive in bursts, and that would exactly fill `capacity` CPUs until the last one arrives.
pub fn generate(seed: u64, jobs: usize, capacity: u32) -> Vec<Record> {
    let mut rng = Rng::new(seed);
    let (mut records, mut now) = (Vec::new(), 0.0);
    while records.len() < jobs {
        let user = rng.range(1, USERS) as u32;
        let size = if rng.one_in(4) {
            rng.range(5, 20)
        } else {
            rng.range(1, 3)
        };
        for _ in 0..size {
            records.push(record(&mut rng, now, user, capacity));
            now += 0.002;
        }
        now -= (1.0 - fraction(&mut rng)).ln();
    }
    records.truncate(jobs);
    let work: f64 = records.iter().map(|job| job.run_seconds * f64::from(job.cpus)).sum();
    for record in &mut records {
        record.submit_seconds = (record.submit_seconds / now * work / f64::from(capacity)).round();
    }
    records
}

fn record(rng: &mut Rng, submit_seconds: f64, user: u32, capacity: u32) -> Record {
    let length = fraction(rng);
    let run_seconds = value_at(RUN_SECONDS, length).round();
    // Most jobs that use little of their time limit are short ones.
    let excess = if rng.one_in(3) { fraction(rng) } else { 1.0 - length };
    let cpus = value_at(CPUS, fraction(rng));
    let step = if cpus < 4.0 { 1.0 } else { 4.0 };
    Record {
        submit_seconds,
        run_seconds,
        limit_seconds: Some((run_seconds * value_at(LIMIT_FACTOR, excess)).min(LIMIT_SECONDS_MAX)),
        cpus: (((cpus / step).round() * step) as u32).min(capacity),
        user: Some(user),
    }
}

/// A number in `0.0..1.0`.
fn fraction(rng: &mut Rng) -> f64 {
    (rng.next_u64() >> 11) as f64 / (1u64 << 53) as f64
}

fn value_at(distribution: &Distribution, quantile: f64) -> f64 {
    let pair = distribution.windows(2).find(|pair| quantile <= pair[1].0);
    let pair = pair.expect("a quantile is at most 1");
    let ((from, low), (to, high)) = (pair[0], pair[1]);
    low * (high / low).powf((quantile - from) / (to - from))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_match_the_public_log() {
        let records = generate(1, 10_000, 128);
        let check = |value: fn(&Record) -> f64, expected: [f64; 3]| {
            let mut values: Vec<f64> = records.iter().map(value).collect();
            values.sort_by(f64::total_cmp);
            for (index, expected) in [1000, 5000, 9000].into_iter().zip(expected) {
                let ratio = values[index] / expected;
                assert!((0.75..1.25).contains(&ratio), "{} is not {expected}", values[index]);
            }
        };
        check(|job| f64::from(job.cpus), [4.0, 16.0, 36.0]);
        check(|job| job.run_seconds, [14.0, 960.0, 28_800.0]);
        check(|job| job.limit_seconds.unwrap() / job.run_seconds, [1.0, 2.0, 480.0]);
    }
}
