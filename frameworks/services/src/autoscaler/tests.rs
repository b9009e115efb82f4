//! The autoscaler in a closed loop with simulated loads.

use super::*;

const INTERVAL_MS: u64 = 5_000;
const MINUTE_MS: u64 = 60_000;

/// A target of 0.5 for 2 to 40 instances, with the default stabilization window.
fn policy() -> Autoscale {
    Autoscale {
        min: 2,
        max: 40,
        target: AutoscaleTarget::Cpu(0.5),
        scale_down_after_seconds: 300.0,
    }
}

/// Uniform numbers from -1 to 1, from a linear congruential generator.
struct Noise(u64);

impl Noise {
    fn draw(&mut self) -> f64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 11) as f64 / (1_u64 << 52) as f64 - 1.0
    }
}

fn ready(at_ms: u64, value: f64) -> Observation {
    Observation::Ready {
        since_ms: 0,
        sample: Some(Sample { value, at_ms }),
    }
}

/// Spreads a total load over the instances. A new instance is unready for 10 s, and then uses its whole request for
/// another 10 s. One sample in a hundred is lost.
fn simulate(seed: u64, initial: usize, minutes: u64, mut total: impl FnMut(u64, &mut Noise) -> f64) -> Vec<Decision> {
    let (mut autoscaler, mut noise) = (Autoscaler::default(), Noise(seed));
    let mut ready_at = vec![0; initial];
    let mut decisions = Vec::new();
    for now in (1..minutes * MINUTE_MS / INTERVAL_MS).map(|round| round * INTERVAL_MS) {
        let serving = ready_at.iter().filter(|since| **since <= now).count();
        let share = total(now, &mut noise) / serving as f64;
        let observe = |&since_ms: &u64| {
            let value = match now.checked_sub(since_ms) {
                None => return Observation::Unready,
                Some(..=10_000) => 1.0,
                Some(_) => (share * (1.0 + 0.1 * noise.draw())).min(1.0),
            };
            let sample = (noise.draw() < 0.98).then_some(Sample { value, at_ms: now });
            Observation::Ready { since_ms, sample }
        };
        let instances: Vec<_> = ready_at.iter().map(observe).collect();
        if let (_, Some(decision)) = autoscaler.decide(now, &policy(), &instances, None) {
            assert!((2..=40).contains(&decision.to) && decision.to != decision.from);
            ready_at.resize(decision.to as usize, now + 10_000);
            decisions.push(decision);
        }
    }
    decisions
}

fn reversals(decisions: &[Decision]) -> usize {
    let is_up = |decision: &Decision| decision.to > decision.from;
    let pairs = decisions.windows(2);
    pairs.filter(|pair| is_up(&pair[0]) != is_up(&pair[1])).count()
}

/// The first decision within an hour, as seconds since the first round and the new number.
fn first_decision(instances: impl Fn(u64) -> Vec<Observation>) -> Option<(u64, u32)> {
    let mut autoscaler = Autoscaler::default();
    (0..720).find_map(|round| {
        let now = MINUTE_MS + round * INTERVAL_MS;
        let (_, decision) = autoscaler.decide(now, &policy(), &instances(now), None);
        Some((round * 5, decision?.to))
    })
}

#[test]
fn a_constant_load_scales_up_quickly_and_down_slowly_within_the_bounds() {
    for (instances, value, expected) in [
        (4, 0.75, Some((10, 6))),
        (4, 0.54, None),
        (20, 0.46, None),
        (4, 0.4, None),
        (4, 0.3, Some((300, 3))),
        (4, 0.0, Some((300, 2))),
        (2, 0.0, None),
        (2, 1e15, Some((10, 6))),
        (10, 1e15, Some((10, 20))),
        (30, 1.0, Some((10, 40))),
        (40, 1.0, None),
    ] {
        let decision = first_decision(|now| vec![ready(now, value); instances]);
        assert_eq!(decision, expected, "{instances} at {value}");
    }
}

#[test]
fn a_noisy_steady_load_does_not_flap() {
    for seed in 0..40 {
        let mean = 1.0 + seed as f64 * 0.35;
        let initial = [2, 40][seed as usize % 2];
        let decisions = simulate(seed, initial, 240, |_, noise| mean * (1.0 + 0.3 * noise.draw()));
        assert!(reversals(&decisions) <= 1, "seed {seed}: {decisions:?}");
        let last = decisions.last().map_or(initial as f64, |last| last.to.into());
        let needed = mean / 0.5;
        assert!(last >= needed && last <= needed * 1.4 + 1.0, "seed {seed}: {last}");
    }
}

#[test]
fn a_slow_cycle_is_followed_with_one_reversal_at_each_turn() {
    for seed in 0..20 {
        let decisions = simulate(seed, 2, 710, |now, noise| {
            let phase = now as f64 / (240 * MINUTE_MS) as f64 * std::f64::consts::TAU;
            (5.0 - 4.0 * phase.cos()) * (1.0 + 0.15 * noise.draw())
        });
        assert_eq!(reversals(&decisions), 5, "seed {seed}: {decisions:?}");
    }
}

#[test]
fn short_spikes_and_dips_change_nothing() {
    let spikes = simulate(1, 8, 60, |now, _| if now % MINUTE_MS < 10_000 { 8.0 } else { 4.0 });
    let dips = simulate(1, 8, 60, |now, _| if now % 300_000 < 290_000 { 0.0 } else { 4.0 });
    assert_eq!((spikes, dips), (Vec::new(), Vec::new()));
}

#[test]
fn missing_stale_and_early_samples_cause_no_decision() {
    let unusable: [fn(u64, f64) -> Observation; 4] = [
        |_, _| Observation::Unready,
        |_, _| Observation::Ready {
            since_ms: 0,
            sample: None,
        },
        |now, value| ready(now - STALE_AFTER_MS - 1, value),
        |now, value| Observation::Ready {
            since_ms: now - 14_000,
            sample: Some(Sample { value, at_ms: now }),
        },
    ];
    for (case, unusable) in unusable.into_iter().enumerate() {
        for (others, value) in [(None, 0.0), (None, 9.0), (Some(0.0), 0.0), (Some(0.7), 9.0)] {
            let decision = first_decision(|now| {
                let other = others.map_or(unusable(now, value), |others| ready(now, others));
                vec![other, other, other, unusable(now, value)]
            });
            assert_eq!(decision, None, "case {case}: {others:?} and {value}");
        }
    }
}

#[test]
fn a_large_service_scales_down_despite_one_broken_instance() {
    let decision = first_decision(|now| [vec![ready(now, 0.25); 10], vec![Observation::Unready]].concat());
    assert_eq!(decision, Some((300, 6)));
}

#[test]
fn an_idle_service_keeps_an_instance_besides_its_broken_ones() {
    let decision = first_decision(|now| [vec![Observation::Unready; 2], vec![ready(now, 0.0); 20]].concat());
    assert_eq!(decision, Some((300, 3)));
}

#[test]
fn instances_without_room_are_given_up_only_when_the_others_are_idle() {
    let unplaced = || vec![Observation::Unplaced; 5];
    let last = |value| first_decision(|now| [vec![ready(now, value); 3], unplaced()].concat());
    assert_eq!((last(1.0), last(0.1)), (None, Some((300, 2))));
    let first = first_decision(|now| [unplaced(), vec![ready(now, 0.1); 3]].concat());
    assert_eq!(first, None, "only unplaced instances would remain");
}

#[test]
fn an_update_or_a_gap_restarts_the_stabilization_window() {
    for is_gap in [false, true] {
        let mut autoscaler = Autoscaler::default();
        let decided_at = (20..1_000).step_by(5).find(|second| {
            let (now, is_interrupted) = (second * 1_000, (200..400).contains(second));
            let paused = is_interrupted.then_some("an update is in progress");
            let mut decide = || autoscaler.decide(now, &policy(), &[ready(now, 0.0); 4], paused);
            !(is_gap && is_interrupted) && decide().1.is_some()
        });
        assert_eq!(decided_at, Some(700));
    }
}
