//! The declarations of long-running workloads. Unlike requests they last, so only their changes are sent.

use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::demand::{REQUESTS_MAX, RequestOptions};
use proffer_proto::v1::Request;

use super::Size;

/// The size of one task and the number of tasks, by role and name.
pub(super) type Workloads = BTreeMap<(String, String), (Size, u32)>;

/// The workloads that the master knows.
#[derive(Debug, Default)]
pub(super) struct DeclaredWorkloads {
    sent: Workloads,
    /// The subscribed roles at the last comparison.
    roles: BTreeSet<String>,
    /// The only workloads that may have changed since then. `None` if any may have.
    pub(super) amended: Option<BTreeSet<(String, String)>>,
    /// True if the master may have rejected some, because it has refused the framework a role.
    pub(super) is_doubtful: bool,
}

impl DeclaredWorkloads {
    /// Returns the REQUEST calls that declare the `stated` workloads of these roles, and assumes that they are sent.
    pub(super) fn changes(&mut self, stated: &Workloads, roles: &BTreeSet<String>) -> Vec<Vec<Request>> {
        let resends_all = std::mem::take(&mut self.is_doubtful);
        let keys = match self.amended.replace(BTreeSet::new()) {
            Some(amended) if !resends_all && self.roles == *roles => amended,
            _ => self.sent.keys().chain(stated.keys()).cloned().collect(),
        };
        self.roles.clone_from(roles);

        let mut ended = Vec::new();
        let mut changed = Vec::new();
        for key in keys {
            let (role, name) = &key;
            match stated.get(&key).filter(|_| roles.contains(role)) {
                None => ended.extend(self.sent.remove(&key).map(|(size, _)| declaration(name, &size, 0))),
                Some(workload) if resends_all || self.sent.get(&key) != Some(workload) => {
                    changed.push(declaration(name, &workload.0, workload.1));
                    self.sent.insert(key, workload.clone());
                }
                Some(_) => {}
            }
        }
        let calls = ended.chunks(REQUESTS_MAX).chain(changed.chunks(REQUESTS_MAX));
        calls.map(<[Request]>::to_vec).collect()
    }
}

fn declaration(name: &str, size: &Size, count: u32) -> Request {
    let mut options = RequestOptions::default();
    options.workload = Some(name.to_owned());
    options.workload_size = Some(count);
    let mut request = size.to_wire(1);
    options.write(&mut request);
    request
}

/// Returns true if a REQUEST declares workloads, and not demand.
pub(crate) fn declares_workloads(requests: &[Request]) -> bool {
    let options = requests.first().and_then(|request| RequestOptions::read(request).ok());
    options.is_some_and(|options| options.workload_size.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Demand;
    use crate::offers::TaskShape;

    fn changes(declared: &mut DeclaredWorkloads, stated: &[(&str, &str, u32)]) -> Vec<String> {
        let mut demand = Demand::new();
        for (role, name, count) in stated {
            demand.keep(role, name, &TaskShape::default().cpus(1.0), *count);
        }
        declared.amended = None;
        let requests = declared.changes(&demand.workloads, &["web".to_owned()].into()).concat();
        let options = requests.iter().map(|request| RequestOptions::read(request).unwrap());
        options
            .map(|options| format!("{} {}", options.workload.unwrap(), options.workload_size.unwrap()))
            .collect()
    }

    #[test]
    fn only_changes_in_subscribed_roles_are_sent() {
        let declared = &mut DeclaredWorkloads::default();
        assert_eq!(
            changes(declared, &[("web", "a", 1), ("web", "b", 2), ("lab", "c", 1)]),
            ["a 1", "b 2"]
        );
        assert_eq!(changes(declared, &[("web", "a", 1), ("web", "b", 3)]), ["b 3"]);
        assert_eq!(changes(declared, &[("web", "b", 3)]), ["a 0"]);
        declared.is_doubtful = true;
        assert_eq!(changes(declared, &[("web", "b", 3)]), ["b 3"]);
    }

    #[test]
    fn amendments_send_what_whole_demands_send() {
        let shape = TaskShape::default().cpus(1.0);
        let mut trackers: [super::super::DemandTracker; 2] = Default::default();
        let mut counts = BTreeMap::new();
        for step in 0..200 {
            let name = (step % 7).to_string();
            counts.insert(name.clone(), step % 3);
            let mut whole = Demand::new();
            for (name, count) in &counts {
                whole.keep("web", name, &shape, *count);
            }
            trackers[0].set(whole);
            let mut amendment = Demand::new();
            amendment.keep("web", &name, &shape, step % 3);
            trackers[1].amend(amendment, vec![("web".to_owned(), name)]);

            let roles = BTreeSet::from_iter((step % 20 > 2).then(|| "web".to_owned()));
            let [expected, sent] = trackers.each_mut().map(|tracker| {
                let declared = tracker.master.workloads.get_or_insert_default();
                declared.changes(&tracker.stated.as_ref().unwrap().workloads, &roles)
            });
            assert_eq!(sent, expected, "step {step}");
        }
    }

    #[test]
    fn a_workload_with_two_versions_keeps_the_most_of_each_resource() {
        let shape = |cpus, mem| TaskShape::default().cpus(cpus).mem(mem);
        let mut both = Demand::new();
        both.keep("web", "a", &shape(2.0, 64.0).any_ports(1), 1)
            .keep("web", "a", &shape(1.0, 128.0), 3);
        assert_eq!(
            &both,
            Demand::new().keep("web", "a", &shape(2.0, 128.0).any_ports(1), 3)
        );
    }
}
