//! Changes of only the counts of requests. A launch then costs neither the scheduler nor the master a copy of the whole
//! demand.

use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::demand::RequestOptions;
use proffer_proto::v1::Request;

use super::{Changes, DemandTracker, MasterState, TaskRequest};

impl DemandTracker {
    /// Sets the counts of stated requests, by id. A request stays stated with the count 0.
    pub(crate) fn set_counts(&mut self, counts: BTreeMap<String, u32>) {
        let Some(stated) = self.stated.as_mut().filter(|_| !counts.is_empty()) else {
            return;
        };
        for request in &mut stated.requests {
            let Some(count) = new_count(request, &counts) else {
                continue;
            };
            // The master lacks the requests that were empty at the last comparison, or were cut from a long queue.
            let mut declared = self.master.demand.requests.iter();
            self.is_changed |= count > request.count && !declared.any(|other| other.options.id == request.options.id);
            request.count = count;
        }
        self.counts.extend(counts);
    }
}

impl MasterState {
    /// Returns false if the master is too old, or has no demand because it has rejected the last one.
    pub(super) fn can_set_counts(&self) -> bool {
        self.reads_counts && !self.requests.is_empty()
    }

    /// Returns the calls that set these counts, and assumes that they are sent.
    pub(super) fn set_counts(&mut self, counts: &BTreeMap<String, u32>) -> Changes {
        let mut requests = Vec::new();
        let mut grown = BTreeSet::new();
        let mut decreases: BTreeMap<String, u64> = BTreeMap::new();
        for request in &mut self.demand.requests {
            let Some(count) = new_count(request, counts) else {
                continue;
            };
            let role = request.size.role.clone();
            if count > request.count {
                grown.insert(role);
            } else {
                *decreases.entry(role).or_default() += u64::from(request.count - count);
            }
            request.count = count;
            requests.push(to_wire(request));
        }
        self.is_stale = true;

        // A new task may have taken the place of a launched one.
        let launched = std::mem::take(&mut self.launched);
        decreases.retain(|role, decrease| launched.get(role).is_some_and(|launched| *launched > *decrease));
        grown.extend(decreases.into_keys());
        let revive = match &mut self.unfiltered {
            Some(unfiltered) => grown
                .into_iter()
                .filter(|role| unfiltered.insert(role.clone()))
                .collect(),
            None => Vec::new(),
        };
        Changes {
            // An empty REQUEST would withdraw the demand.
            requests: (!requests.is_empty()).then_some(requests),
            revive,
            ..Changes::default()
        }
    }
}

fn new_count(request: &TaskRequest, counts: &BTreeMap<String, u32>) -> Option<u32> {
    counts.get(request.options.id.as_ref()?).copied()
}

fn to_wire(request: &TaskRequest) -> Request {
    let mut options = RequestOptions::default();
    options.id.clone_from(&request.options.id);
    options.count_only = true;
    let mut wire = Request {
        count: Some(request.count),
        ..Request::default()
    };
    options.write(&mut wire);
    wire
}

/// Returns true if a REQUEST only sets counts.
pub(super) fn sets_counts(requests: &[Request]) -> bool {
    let options = requests.first().and_then(|request| RequestOptions::read(request).ok());
    options.is_some_and(|options| options.count_only)
}
