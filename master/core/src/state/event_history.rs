//! The cluster's event history, for GET_EVENTS: a bounded list of recent events.
//!
//! Every event is attached to a registry change, so all masters have the same events with the same numbers, and they
//! survive a failover. Ordinary task starts and terminations create no events.
//!
//! A full history evicts the oldest event of the tenant that has the most.

use std::collections::VecDeque;
use std::sync::Arc;

use proffer_proto::internal::registry::{self as wire, Event};
use proffer_proto::internal::shares::{Tenant, Usage};
use proffer_proto::v1::TimeInfo;
use proffer_proto::v1::master::call::GetEvents;
use proffer_proto::v1::master::response::{self, get_events};
use prost::Message as _;

use crate::state::registry::Registry;

const EVENTS_MAX: usize = 5000;
/// The approximate size limit of all events.
const BYTES_MAX: usize = 2 << 20;
/// The approximate overhead of one event.
const EVENT_BYTES: usize = 200;

type TenantEvent = Arc<(Event, Tenant)>;

/// Recent events with the indices of their log entries. Clones share the storage.
#[derive(Debug, Clone, Default)]
pub(crate) struct EventHistory {
    events: Arc<VecDeque<(u64, TenantEvent)>>,
    bytes: usize,
    /// The weight of each tenant's events.
    usage: Arc<Usage>,
    last: u64,
}

impl EventHistory {
    /// Adds the event of a change that the registry has applied, and evicts events beyond the limits.
    pub(crate) fn add(&mut self, index: u64, change: &wire::Change, registry: &Registry) {
        let Some(event) = change.event.as_deref().filter(|_| index > self.last) else {
            return;
        };
        let (events, usage) = (Arc::make_mut(&mut self.events), Arc::make_mut(&mut self.usage));
        let tenant = owner(event, registry);
        self.last = index;
        self.bytes += cost(event);
        usage.add(&tenant, weight(event));
        events.push_back((index, Arc::new((event.clone(), tenant))));
        while events.len() > EVENTS_MAX || self.bytes > BYTES_MAX {
            let largest = usage.largest();
            let position = events.iter().position(|(_, entry)| Some(&entry.1) == largest);
            let Some((_, oldest)) = position.and_then(|position| events.remove(position)) else {
                return;
            };
            self.bytes -= cost(&oldest.0);
            usage.release(&oldest.1, weight(&oldest.0));
        }
    }

    /// Returns the sequence number of the latest event.
    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    /// Iterates oldest first.
    pub(crate) fn events(&self) -> impl Iterator<Item = &Event> {
        self.events.iter().map(|(_, entry)| &entry.0)
    }

    /// Responds to GET_EVENTS. `convert` converts or hides each event.
    pub(crate) fn answer(
        &self,
        call: &GetEvents,
        convert: impl Fn(u64, &Event) -> Option<get_events::Event>,
    ) -> response::GetEvents {
        let start = self.events.partition_point(|(index, _)| *index <= call.after());
        let since = call.since.map_or(i64::MIN, |since| since.nanoseconds / 1_000_000);
        let events = self.events.range(start..).filter(|(_, entry)| entry.0.at_ms >= since);
        response::GetEvents {
            events: events.filter_map(|(index, entry)| convert(*index, &entry.0)).collect(),
            last: self.last().max(call.after()),
        }
    }
}

fn cost(event: &Event) -> usize {
    EVENT_BYTES + event.encoded_len()
}

/// Returns the larger of an event's parts of the two limits, in bytes.
fn weight(event: &Event) -> u64 {
    cost(event).max(BYTES_MAX / EVENTS_MAX) as u64
}

fn owner(event: &Event, registry: &Registry) -> Tenant {
    match (&event.role, &event.framework_id) {
        (Some(role), _) => Tenant::of_role(role),
        (None, Some(id)) => {
            let active = registry.frameworks.get(id).map(|framework| &framework.info);
            let info = active.or_else(|| registry.completed_info(id));
            // The events of forgotten frameworks must not push out those of the agents.
            let unknown = || Tenant::Principal(String::new());
            info.map_or_else(unknown, |info| registry.access.tenant_of(info.principal()))
        }
        (None, None) => Tenant::System,
    }
}

pub(crate) fn to_wire(number: u64, event: &Event) -> get_events::Event {
    get_events::Event {
        number,
        time: TimeInfo {
            nanoseconds: event.at_ms.saturating_mul(1_000_000),
        },
        kind: event.kind.clone(),
        subject: event.subject.clone(),
        message: event.message.clone(),
        agent_id: event.agent_id.clone(),
        framework_id: event.framework_id.clone(),
        framework_name: event.framework_name.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(at_ms: i64, message: usize) -> wire::Change {
        let event = Event {
            at_ms,
            kind: "deployed".to_owned(),
            subject: "web".to_owned(),
            message: Some("m".repeat(message)),
            ..Event::default()
        };
        wire::Change {
            event: Some(Box::new(event)),
            ..wire::Change::default()
        }
    }

    fn numbers(history: &EventHistory, after: u64, since_ms: i64) -> Vec<u64> {
        let call = GetEvents {
            after: Some(after),
            since: Some(TimeInfo {
                nanoseconds: since_ms * 1_000_000,
            }),
            wait: None,
        };
        let answer = history.answer(&call, |number, event| Some(to_wire(number, event)));
        answer.events.iter().map(|event| event.number).collect()
    }

    #[test]
    fn events_are_found_by_number_and_time() {
        let mut history = EventHistory::default();
        for index in [3, 5, 8] {
            history.add(index, &change(index as i64 * 10, 0), &Registry::default());
        }
        history.add(9, &wire::Change::default(), &Registry::default());
        history.add(5, &change(50, 0), &Registry::default());
        assert_eq!(numbers(&history, 0, 0), [3, 5, 8]);
        assert_eq!(numbers(&history, 3, 0), [5, 8]);
        assert_eq!(numbers(&history, 0, 51), [8]);
        assert_eq!(numbers(&history, 8, 0), [0; 0]);
    }

    #[test]
    fn a_team_evicts_only_its_own_events() {
        let mut history = EventHistory::default();
        for index in 1..=3 * EVENTS_MAX as u64 {
            let mut change = change(0, (index % 2 * 1000) as usize);
            change.event.as_mut().unwrap().role = match index {
                1 => None,
                2 => Some("a".to_owned()),
                _ => Some(format!("b/{index}")),
            };
            history.add(index, &change, &Registry::default());
        }
        let kept = numbers(&history, 0, 0);
        assert!(kept[..2] == [1, 2] && kept[2] > 2 * EVENTS_MAX as u64);
    }

    #[test]
    fn the_latest_events_are_kept_by_count_and_by_size() {
        let mut history = EventHistory::default();
        for index in 1..=EVENTS_MAX as u64 + 7 {
            history.add(index, &change(0, 0), &Registry::default());
        }
        assert_eq!(history.events.len(), EVENTS_MAX);
        assert_eq!(history.events[0].0, 8);
        let first = EVENTS_MAX as u64 + 8;
        for index in first..first + 5000 {
            history.add(index, &change(0, 1000), &Registry::default());
        }
        assert!(history.bytes <= BYTES_MAX && history.bytes > BYTES_MAX - 2000);
        assert_eq!(
            history.bytes,
            history.events.iter().map(|(_, entry)| cost(&entry.0)).sum::<usize>()
        );
    }
}
