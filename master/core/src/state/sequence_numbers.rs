//! Sequence numbers of offers, withheld resources and gangs. They restart in each leadership term of a master.

/// Identifies an offer, or a copy of an optimistic offer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct OfferNumber(pub(crate) u64);

/// Identifies resources that are withheld from offers for a pending operation or a waiting gang.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WithheldNumber(pub(crate) u64);

/// Identifies a gang (tasks that are launched together or not at all). Numbers follow the order of submission.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GangNumber(pub(crate) u64);
