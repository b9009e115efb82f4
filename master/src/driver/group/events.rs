//! Cluster events for elections and membership changes.
//!
//! Cluster events are the history that `proffer events` shows. They are stored with the registry change that caused
//! them.

use proffer_proto::internal::registry::change::Body;
use proffer_proto::internal::registry::{Event, ForgetCompleted};

use crate::driver::Driver;

impl Driver {
    /// Records the `master-elected` event.
    pub(in crate::driver) fn record_election(&mut self) {
        // An event must be attached to a registry change, so this proposes an empty `ForgetCompleted` change, which has
        // no other effect. The event is lost only if another master is elected first.
        let _ = self.propose_change(Body::ForgetCompleted(ForgetCompleted::default()));
    }

    /// Returns the cluster event for a registry change that the event loop (`Driver`) itself proposes.
    pub(super) fn event_for(&self, body: &Body) -> Option<Event> {
        let members = self.master.members();
        let (kind, address) = match body {
            Body::ForgetCompleted(_) => ("master-elected", &self.me.address),
            Body::PutMember(put) if !members.contains_key(&put.member.id) => ("master-joined", &put.member.address),
            Body::RemoveMember(remove) => ("master-left", &members.get(&remove.id)?.address),
            _ => return None,
        };
        Some(Event {
            at_ms: self.clock.now().as_millis_i64(),
            kind: kind.to_owned(),
            subject: address.clone(),
            ..Event::default()
        })
    }
}
