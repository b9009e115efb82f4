//! The rules of the task search that masters, agents and the SDK share: conditions, order and page tokens.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use memchr::memmem::Finder;
use prost::Message as _;

use super::tasks::{Query, Record, Scope};
use crate::permissions::{ALL, covers};
use crate::rejection::shorten;
use crate::{Rejection, abridge, task_labels, v1};

/// The gRPC metadata with which an agent announces, on its link, that it answers history requests.
pub const TASK_HISTORY: &str = "proffer-task-history";

/// The time for which the master waits for an agent's answer.
pub const AGENTS_TIMEOUT: Duration = Duration::from_secs(2);
pub const LIMIT_DEFAULT: u32 = 100;
pub const LIMIT_MAX: u32 = 1000;
/// The size limit of a query, which the master copies to every agent.
pub const QUERY_BYTES_MAX: usize = 4096;
/// The size limit of the labels of an abridged task, and of those of its status.
const LABELS_BYTES_MAX: usize = 4096;

/// The place of a record in the order of results. Its text form is a page token.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// `i64::MAX` for an active task.
    pub ended_us: Reverse<i64>,
    pub framework: String,
    pub task: String,
}

impl Position {
    /// Parses a page token.
    pub fn parse(token: &str) -> Option<Self> {
        // Ids have no slashes.
        let (ended_us, ids) = token.split_once('/')?;
        let (framework, task) = ids.split_once('/')?;
        Some(Self {
            ended_us: Reverse(ended_us.parse().ok()?),
            framework: framework.to_owned(),
            task: task.to_owned(),
        })
    }
}

impl fmt::Display for Position {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}/{}", self.ended_us.0, self.framework, self.task)
    }
}

/// Converts the timestamp of a status to microseconds.
pub fn microseconds(seconds: f64) -> i64 {
    (seconds * 1e6) as i64
}

/// Returns the role that resources are allocated to.
pub fn role_of(resources: &[v1::Resource]) -> Option<&str> {
    let mut resources = resources.iter();
    resources.find_map(|resource| resource.allocation_info.as_ref()?.role.as_deref())
}

impl Record {
    /// Builds the record of a task as a master knows it.
    pub fn of(task: v1::Task) -> Self {
        let time = |status: Option<&v1::TaskStatus>| status?.timestamp.map(microseconds);
        let has_ended = task.state().is_terminal();
        Self {
            role: role_of(&task.resources).map(str::to_owned),
            started_us: time(task.statuses.first()),
            ended_us: has_ended.then(|| time(task.statuses.last()).unwrap_or_default()),
            task,
            ..Self::default()
        }
    }

    /// Reduces it to the fields that describe the run, and bounds their size.
    pub fn abridge(&mut self) {
        let (task, container) = (&self.task, self.container().cloned());
        let status = task.statuses.last().map(|status| v1::TaskStatus {
            data: None,
            uuid: None,
            check_status: None,
            labels: smallest_labels(status.labels.as_ref()),
            container_status: container.map(|id| v1::ContainerStatus {
                container_id: Some(id),
                ..v1::ContainerStatus::default()
            }),
            ..status.clone()
        });
        let labels = smallest_labels(task.labels.as_ref());
        abridge::task(&mut self.task);
        (self.task.labels, self.task.statuses) = (labels, Vec::from_iter(status));
        (self.task.status_update_state, self.task.status_update_uuid) = (None, None);
        let statuses = self.task.statuses.iter_mut();
        statuses
            .filter(|status| status.encoded_len() > 2 * LABELS_BYTES_MAX)
            .for_each(abridge::status);
        self.framework_name = self.framework_name.take().map(shorten);
    }

    pub fn position(&self) -> Position {
        Position {
            ended_us: Reverse(self.ended_us.unwrap_or(i64::MAX)),
            framework: self.task.framework_id.value.clone(),
            task: self.task.task_id.value.clone(),
        }
    }

    /// Returns the kind and name of its workload.
    pub fn workload(&self) -> Option<(&'static str, &str)> {
        task_labels::workload(&self.task.task_id.value, self.task.labels.as_ref())
    }

    /// Returns its executor's id, which for a command task is the task's.
    pub fn executor(&self) -> &str {
        let executor = self.task.executor_id.as_ref();
        executor.map_or(&self.task.task_id.value, |executor| &executor.value)
    }

    /// Returns its container, once an agent has reported it.
    pub fn container(&self) -> Option<&v1::ContainerId> {
        let mut statuses = self.task.statuses.iter().rev();
        statuses.find_map(|status| status.container_status.as_ref()?.container_id.as_ref())
    }

    /// Returns the name of its run in the agent's file API: the id of its container or pod.
    pub fn run(&self) -> Option<&str> {
        let container = self.container()?;
        Some(&container.parent.as_deref().unwrap_or(container).value)
    }

    pub fn is_in_pod(&self) -> bool {
        self.container().is_some_and(|container| container.parent.is_some())
    }

    /// Returns the path of its sandbox in the agent's file API.
    pub fn sandbox_path(&self) -> String {
        let (framework, executor) = (&self.task.framework_id, self.executor());
        let run = self.run().unwrap_or("latest");
        let path = format!("/frameworks/{framework}/executors/{executor}/runs/{run}");
        match self.is_in_pod() {
            true => format!("{path}/tasks/{}", self.task.task_id),
            false => path,
        }
    }
}

/// Returns the smallest labels that fit into [`LABELS_BYTES_MAX`], in their order.
fn smallest_labels(labels: Option<&v1::Labels>) -> Option<v1::Labels> {
    let mut kept = Vec::from_iter(labels?.labels.iter().enumerate());
    kept.sort_by_key(|(_, label)| label.encoded_len());
    let mut bytes = 0;
    kept.retain(|(_, label)| {
        bytes += label.encoded_len() + 2;
        bytes <= LABELS_BYTES_MAX
    });
    kept.sort_by_key(|(index, _)| *index);
    let labels = kept.into_iter().map(|(_, label)| label.clone()).collect();
    Some(v1::Labels { labels })
}

/// Collects the records of one page, in any order, with bounded memory.
#[derive(Debug)]
pub struct PageBuilder {
    query: Query,
    after: Option<Position>,
    /// One more than the page holds, if there are more.
    records: BTreeMap<Position, Record>,
}

impl PageBuilder {
    pub fn new(query: Query) -> Self {
        Self {
            after: query.after(),
            query,
            records: BTreeMap::new(),
        }
    }

    /// Returns false if a record with this end cannot be in the page.
    pub fn may_include(&self, ended_us: i64) -> bool {
        self.query.since_us.is_none_or(|since| ended_us >= since)
            && self.after.as_ref().is_none_or(|after| ended_us <= after.ended_us.0)
            && self.next_page().is_none_or(|next| ended_us >= next.ended_us.0)
    }

    /// Adds a record if it matches. It replaces one at the same position, unless only that one has a role.
    pub fn add(&mut self, record: Record) {
        if !self.may_include(record.ended_us.unwrap_or(i64::MAX)) || !self.query.matches(&record) {
            return;
        }
        let position = record.position();
        let is_better = |other: &Record| other.role.is_none() || record.role.is_some();
        if Some(&position) > self.after.as_ref() && self.records.get(&position).is_none_or(is_better) {
            self.records.insert(position, record);
            if self.records.len() > self.query.page_size() + 1 {
                self.records.pop_last();
            }
        }
    }

    /// Returns the position of the first record after the page, once there is one.
    pub fn next_page(&self) -> Option<&Position> {
        let (last, _) = self.records.last_key_value()?;
        (self.records.len() > self.query.page_size()).then_some(last)
    }

    /// Returns the page, and the token of the next one.
    pub fn finish(mut self) -> (Vec<Record>, Option<String>) {
        let has_more = self.next_page().is_some() && self.records.pop_last().is_some();
        let last = self.records.last_key_value().filter(|_| has_more);
        let token = last.map(|(position, _)| position.to_string());
        (self.records.into_values().collect(), token)
    }
}

impl Query {
    /// Returns the page size.
    pub fn page_size(&self) -> usize {
        self.limit.unwrap_or(LIMIT_DEFAULT).clamp(1, LIMIT_MAX) as usize
    }

    /// Returns the position after which the page starts.
    pub fn after(&self) -> Option<Position> {
        Position::parse(self.page_token.as_deref()?)
    }

    /// # Errors
    /// A field has a value that is not accepted.
    pub fn validate(&self) -> Result<(), Rejection> {
        use task_labels::{BATCH_JOB, SERVICE, STREAMING_JOB};
        let bytes = self.encoded_len();
        if bytes > QUERY_BYTES_MAX {
            let accepted = format!("up to {QUERY_BYTES_MAX} bytes");
            return Err(Rejection::new("query", format!("has {bytes} bytes"), accepted));
        }
        if let Some(limit) = self.limit.filter(|limit| !(1..=LIMIT_MAX).contains(limit)) {
            return Err(Rejection::new(
                "limit",
                format!("is {limit}"),
                format!("1 to {LIMIT_MAX}"),
            ));
        }
        if let Some(token) = self.page_token.as_ref().filter(|_| self.after().is_none()) {
            let accepted = "the `next_page_token` of the previous page";
            return Err(Rejection::new("page_token", format!("is {token:?}"), accepted));
        }
        match self.workload_kind.as_deref() {
            None | Some(SERVICE | STREAMING_JOB | BATCH_JOB) => Ok(()),
            Some(kind) => Err(Rejection::new(
                "workload_kind",
                format!("is {kind:?}"),
                "service, job or batch",
            )),
        }
    }

    /// Returns false if no finished task can match.
    pub fn includes_finished(&self) -> bool {
        let is_stored = |state: v1::TaskState| state.is_terminal() || state == v1::TaskState::TaskUnknown;
        self.states.is_empty() || self.states().any(is_stored)
    }

    /// Returns a test that rules out most encoded tasks or records without decoding them.
    pub fn prefilter(&self) -> impl Fn(&[u8]) -> bool {
        let texts = [&self.id, &self.id_prefix, &self.workload, &self.framework_id];
        let texts = texts.into_iter().chain(self.labels.iter().map(|label| &label.value));
        let finders = Vec::from_iter(texts.flatten().map(Finder::new));
        move |encoded| finders.iter().all(|finder| finder.find(encoded).is_some())
    }

    /// Checks all conditions except the agent and the page token.
    pub fn matches(&self, record: &Record) -> bool {
        let task = &record.task;
        let has_label = |wanted: &v1::Label| {
            let mut labels = task.labels.iter().flat_map(|labels| &labels.labels);
            labels.any(|label| label.key == wanted.key && (wanted.value.is_none() || label.value == wanted.value))
        };
        let is_within = |role: &str| record.role.as_deref().is_some_and(|own| covers(role, own));
        let (kind, workload) = record.workload().unzip();
        let started_us = record.started_us.or(record.ended_us);
        self.id.as_ref().is_none_or(|id| *id == task.task_id.value)
            && task.task_id.value.starts_with(self.id_prefix())
            && self
                .framework_id
                .as_ref()
                .is_none_or(|id| *id == task.framework_id.value)
            && (self.workload.is_none() || self.workload.as_deref() == workload)
            && (self.workload_kind.is_none() || self.workload_kind.as_deref() == kind)
            && self.labels.iter().all(has_label)
            && self.role.as_deref().is_none_or(is_within)
            && (self.states.is_empty() || self.states.contains(&task.state))
            && self
                .since_us
                .zip(record.ended_us)
                .is_none_or(|(since, ended)| ended >= since)
            && self
                .until_us
                .zip(started_us)
                .is_none_or(|(until, started)| started <= until)
    }
}

impl Scope {
    /// Returns true if the scope includes a record with this role and principal. A record without a role needs the
    /// scope of all roles.
    pub fn includes(&self, role: Option<&str>, principal: Option<&str>) -> bool {
        let is_in = |roles: &[String]| roles.iter().any(|granted| covers(granted, role.unwrap_or(ALL)));
        is_in(&self.roles) || principal.is_some() && self.owner.as_deref() == principal && is_in(&self.owned_roles)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn label(key: &str, value: &str) -> v1::Label {
        let (key, value) = (key.to_owned(), Some(value.to_owned()));
        v1::Label { key, value }
    }

    fn record(id: &str, ended_us: Option<i64>) -> Record {
        let labels = vec![label("service", "web")];
        Record {
            task: v1::Task {
                task_id: id.into(),
                framework_id: "f".into(),
                state: v1::TaskState::TaskFailed.into(),
                labels: Some(v1::Labels { labels }),
                ..v1::Task::default()
            },
            role: Some("shop/eu".to_owned()),
            started_us: Some(10),
            ended_us,
            ..Record::default()
        }
    }

    #[test]
    fn each_condition_selects_and_the_prefilter_agrees() {
        let text = |text: &str| Some(text.to_owned());
        let record = record("web.0", Some(20));
        let with = |change: &dyn Fn(&mut Query)| {
            let mut query = Query::default();
            change(&mut query);
            let matches = query.matches(&record);
            assert!(!matches || query.prefilter()(&record.encode_to_vec()));
            matches
        };
        assert!(with(&|query| query.id = text("web.0")) && !with(&|query| query.id = text("web")));
        assert!(with(&|query| query.id_prefix = text("we")) && !with(&|query| query.id_prefix = text("eb")));
        assert!(with(&|query| query.framework_id = text("f")) && !with(&|query| query.framework_id = text("g")));
        assert!(with(&|query| query.workload = text("web")) && !with(&|query| query.workload = text("we")));
        assert!(!with(&|query| query.workload_kind = text("batch")));
        assert!(with(&|query| query.role = text("shop")) && !with(&|query| query.role = text("sho")));
        assert!(with(&|query| query.labels = vec![label("service", "web")]));
        assert!(!with(&|query| query.labels = vec![label("service", "db")]));
        assert!(!with(&|query| query.push_states(v1::TaskState::TaskFinished)));
        assert!(with(&|query| query.since_us = Some(20)) && !with(&|query| query.since_us = Some(21)));
        assert!(with(&|query| query.until_us = Some(10)) && !with(&|query| query.until_us = Some(9)));
    }

    #[test]
    fn pages_list_every_record_once_with_active_ones_first() {
        let records = [
            ("d", Some(5)),
            ("b", Some(7)),
            ("a", None),
            ("c", Some(7)),
            ("b", Some(7)),
        ];
        for limit in 1..6 {
            let (mut ids, mut page_token) = (String::new(), None);
            loop {
                let mut page = PageBuilder::new(Query {
                    limit: Some(limit),
                    page_token,
                    ..Query::default()
                });
                records.iter().for_each(|(id, ended)| page.add(record(id, *ended)));
                let (found, next) = page.finish();
                ids.extend(found.into_iter().map(|record| record.task.task_id.value));
                page_token = next;
                if page_token.is_none() {
                    break;
                }
            }
            assert_eq!(ids, "abcd");
        }
    }

    #[test]
    fn an_abridged_record_is_small_and_keeps_its_workload() {
        let mut record = record("web.0", Some(20));
        let large = "x".repeat(1 << 20);
        let labels = record.task.labels.as_mut().unwrap();
        labels.labels.insert(0, label("large", &large));
        record.task.statuses.push(v1::TaskStatus {
            message: Some(large.clone()),
            data: Some(large.into()),
            labels: record.task.labels.clone(),
            ..v1::TaskStatus::default()
        });
        record.abridge();
        assert!(record.encoded_len() < 2048 && record.workload() == Some(("service", "web")));
    }

    #[test]
    fn a_record_without_a_role_needs_the_scope_of_all_roles() {
        let scope = |role: &str| Scope {
            roles: vec![role.to_owned()],
            owner: Some("anna".to_owned()),
            owned_roles: vec!["own".to_owned()],
        };
        assert!(scope(ALL).includes(None, None) && !scope("a").includes(None, Some("anna")));
        assert!(scope("a").includes(Some("a/b"), None) && !scope("a").includes(Some("b"), Some("anna")));
        assert!(scope("a").includes(Some("own"), Some("anna")) && !scope("a").includes(Some("own"), Some("bert")));
    }
}
