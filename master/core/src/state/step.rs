//! The context of one step, which is passed to every handler. A *step* is one call of `Master::step`, which handles one
//! input.

use proffer_proto::internal::registry::change::Body;
use proffer_proto::internal::registry::{Change, Event};

use crate::state::config::Config;
use crate::state::effect::{Effect, Effects};
use crate::state::event_history::EventHistory;
use crate::state::input::ProposalId;
use crate::state::registry::Registry;
use crate::state::time::Timestamp;

pub(crate) struct Step<'a> {
    pub(crate) config: &'a Config,
    pub(crate) registry: &'a Registry,
    pub(crate) history: &'a EventHistory,
    /// The number of proposals so far.
    pub(crate) proposed: &'a mut u64,
    /// The number of leadership checks (confirmations by a majority, for linearizable reads) so far.
    pub(crate) leadership_checks: &'a mut u64,
    pub(crate) now: Timestamp,
    pub(crate) effects: &'a mut Effects,
}

impl Step<'_> {
    /// Proposes a registry change, with an optional event for the history.
    pub(crate) fn propose(&mut self, body: Body, event: Option<Box<Event>>) -> ProposalId {
        *self.proposed += 1;
        let id = ProposalId(*self.proposed);
        let change = Box::new(Change {
            body: Some(body),
            event,
        });
        self.effects.push(Effect::Propose { id, change });
        id
    }
}
