//! A queue that serializes changes of one kind, such as quota updates.
//!
//! Only one change is pending in the registry at a time, so that the next request is validated against its result.

use std::collections::VecDeque;

use crate::state::input::RequestId;

#[derive(Debug)]
pub(crate) struct ChangeQueue<T> {
    /// True while a change is pending. Further requests wait in `waiting`.
    pub(crate) change_pending: bool,
    pub(crate) waiting: VecDeque<(RequestId, T)>,
}

impl<T> Default for ChangeQueue<T> {
    fn default() -> Self {
        ChangeQueue {
            change_pending: false,
            waiting: VecDeque::new(),
        }
    }
}

impl<T> ChangeQueue<T> {
    /// Removes and returns the oldest request, unless a change is pending.
    pub(crate) fn pop_ready(&mut self) -> Option<(RequestId, T)> {
        (!self.change_pending).then(|| self.waiting.pop_front())?
    }

    pub(crate) fn requests(&self) -> impl Iterator<Item = RequestId> {
        self.waiting.iter().map(|(request, _)| *request)
    }
}
