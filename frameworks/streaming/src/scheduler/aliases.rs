//! The scheduler's own names for released variants and fields whose names are unclear. The released names cannot
//! change, because programs and stored records have them.

use super::failures::Fault;
use super::job::{Effect, TaskEvent};
use super::record::{DesiredState, Record, StartPoint};

impl Effect {
    pub(super) const SAVE_RECORD: Self = Self::Keep;
}

impl Fault {
    pub(super) const PERMANENT: Self = Self::Hopeless;
}

impl StartPoint {
    pub(super) const WITHOUT_STATE: Self = Self::Anew;
}

impl TaskEvent {
    pub(super) const NOT_LAUNCHED: Self = Self::NoRoom;
}

impl Record {
    pub(super) fn desired_state(&self) -> DesiredState {
        self.wish
    }

    pub(super) fn set_desired_state(&mut self, state: DesiredState) {
        self.wish = state;
    }
}
