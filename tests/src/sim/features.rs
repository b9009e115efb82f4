//! What a seed has beside the usual: each switches some on.

use super::rng::Rng;

/// What there is in a world.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Features {
    /// The operator sets guarantees and limits of roles.
    pub(crate) quotas: bool,
    /// Frameworks launch task groups, which share a pod.
    pub(crate) groups: bool,
    /// Frameworks launch tasks on executors of their own.
    pub(crate) executors: bool,
    /// Frameworks launch gangs.
    pub(crate) gangs: bool,
    /// Frameworks also make calls that make no sense.
    pub(crate) nonsense: bool,
    /// A principal calls, whose rights come and go.
    pub(crate) guest: bool,
    /// Whoever has many events to read is behind.
    pub(crate) slow_readers: bool,
}

impl Features {
    pub(crate) fn draw(rng: &mut Rng) -> Self {
        Features {
            quotas: rng.one_in(3),
            groups: rng.one_in(2),
            executors: rng.one_in(2),
            gangs: rng.one_in(2),
            nonsense: rng.one_in(2),
            guest: rng.one_in(3),
            slow_readers: rng.one_in(2),
        }
    }
}
