//! The requests at a scheduler's control port.

use super::{Check, Row};

pub(super) const ROWS: &[Row] = &[Row {
    limit: "requests in progress at a control port",
    check: Check::Test {
        file: "sdk/src/program/request_limits.rs",
        name: "a_team_at_its_share_leaves_room_for_others",
    },
}];
