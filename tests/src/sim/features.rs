//! Optional features of a simulation. Each seed enables a random subset.

use super::rng::Rng;

/// The features that a run uses.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Features {
    /// The operator sets guarantees and limits of roles.
    pub(crate) quotas: bool,
    /// Frameworks launch task groups, which share a pod.
    pub(crate) groups: bool,
    /// Frameworks launch tasks on custom executors.
    pub(crate) executors: bool,
    /// Frameworks launch gangs.
    pub(crate) gangs: bool,
    /// Frameworks declare their demand, so the masters hold resources and make dedicated offers.
    pub(crate) demand: bool,
    /// Frameworks also make invalid calls.
    pub(crate) invalid_calls: bool,
    /// A principal makes calls while its permissions are granted and revoked.
    pub(crate) guest: bool,
    /// Schedulers with many unread events trigger backpressure.
    pub(crate) slow_readers: bool,
    /// Every second agent retries its updates itself, as agents of older releases do.
    pub(crate) old_agents: bool,
    /// The masters' backlog limit is so small that admission control throttles frameworks.
    pub(crate) throttling: bool,
}

impl Features {
    pub(crate) fn draw(rng: &mut Rng) -> Self {
        Features {
            quotas: rng.one_in(3),
            groups: rng.one_in(2),
            executors: rng.one_in(2),
            gangs: rng.one_in(2),
            invalid_calls: rng.one_in(2),
            guest: rng.one_in(3),
            slow_readers: rng.one_in(2),
            old_agents: rng.one_in(2),
            throttling: rng.one_in(2),
            demand: rng.one_in(3),
        }
    }
}
