//! Sequence numbers, which restart in each incarnation of a leader. An *incarnation* is one leadership term of a
//! master, and the prefix of the ids that it creates.

/// Identifies an offer, or a copy of an optimistic offer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct OfferNumber(pub(crate) u64);

/// Identifies a parked call: one that waits for a pending registry change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ParkedNumber(pub(crate) u64);

/// Identifies a gang. Numbers follow the order of submission.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GangNumber(pub(crate) u64);
