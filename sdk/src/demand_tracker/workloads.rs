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
    /// True if the master may have rejected some, because it has refused the framework a role.
    pub(super) is_doubtful: bool,
}

impl DeclaredWorkloads {
    /// Returns the REQUEST calls that declare the `stated` workloads of these roles, and assumes that they are sent.
    pub(super) fn changes(&mut self, stated: &Workloads, roles: &BTreeSet<String>) -> Vec<Vec<Request>> {
        let resends_all = std::mem::take(&mut self.is_doubtful);
        let ended = self
            .sent
            .extract_if(.., |key, _| !stated.contains_key(key) || !roles.contains(&key.0));
        let ended: Vec<Request> = ended
            .map(|((_, name), (size, _))| declaration(&name, &size, 0))
            .collect();

        let mut changed = Vec::new();
        for (key, workload) in stated.iter().filter(|((role, _), _)| roles.contains(role)) {
            if resends_all || self.sent.get(key) != Some(workload) {
                changed.push(declaration(&key.1, &workload.0, workload.1));
                self.sent.insert(key.clone(), workload.clone());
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
