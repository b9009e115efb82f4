//! The master's part of a task search: the tasks that it knows, and the visibility of the agents' records.

use proffer_proto::access::Right;
use proffer_proto::internal::tasks::{Query, Record, Scope};
use proffer_proto::redact;

use super::{Detail, List, View, Visibility};

impl View {
    /// Returns the visible tasks that may match the query, redacted for the caller.
    pub fn task_records<'a>(&'a self, query: &'a Query) -> impl Iterator<Item = Record> + 'a {
        let lists = [List::Tasks, List::UnreachableTasks, List::CompletedTasks];
        let lists = lists
            .into_iter()
            .filter(|list| *list != List::CompletedTasks || query.includes_finished());
        let prefilter = query.prefilter();
        let entries = lists.flat_map(|list| self.entries(list));
        let entries = entries.filter(move |entry| self.record(*entry).is_some_and(|task| prefilter(task.stored())));
        let tasks = entries.filter_map(|entry| self.task(entry));
        let tasks = tasks.filter(|task| query.agent_id.as_ref().is_none_or(|id| *id == task.agent_id.value));
        tasks.map(|task| {
            let slot = self.allocation.framework_ids.get(&task.framework_id);
            Record {
                framework_name: slot.map(|slot| self.allocation.frameworks[*slot].info.name.clone()),
                ..Record::of(task)
            }
        })
    }
}

impl Visibility {
    /// Returns the records that the caller may list.
    pub fn scope(&self) -> Scope {
        let roles = |right| self.grants().roles(right).map(str::to_owned).collect();
        Scope {
            roles: roles(Right::List),
            owner: self.owner().map(str::to_owned),
            owned_roles: roles(Right::Run),
        }
    }

    /// Redacts an agent's record by its stored role and principal. Returns `None` if it is hidden.
    pub fn filter_record(&self, mut record: Record) -> Option<Record> {
        // An unknown role becomes the empty name, which only a grant for all roles covers.
        let is_owner = self.owns(record.principal(), record.role());
        record.principal.take_if(|_| !is_owner);
        match self.detail(record.role()) {
            _ if is_owner => {}
            Detail::Full => {}
            Detail::Redacted => redact::task(&mut record.task),
            Detail::Hidden => return None,
        }
        Some(record)
    }
}
