//! The constraints that a shared scheduler sends to the masters.

use super::{Check, Row};

pub(super) const ROWS: &[Row] = &[Row {
    limit: "constraints that a scheduler of the SDK derives",
    check: Check::Test {
        file: "sdk/src/demand_tracker/constraint_shares.rs",
        name: "one_team_leaves_offer_constraints_for_the_others",
    },
}];
