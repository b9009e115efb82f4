//! The numbers of what a leader makes, counted anew in each incarnation.

/// Numbers offers, and what is shown of them to others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OfferNumber(pub(crate) u64);

/// Numbers what is parked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ParkedNumber(pub(crate) u64);

/// Numbers gangs, in the order in which they came.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GangNumber(pub(crate) u64);
