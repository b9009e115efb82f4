//! The search for active and finished tasks, which all commands that name or list tasks use.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::task_labels::BATCH_JOB;
use proffer_proto::v1::TaskState;
use proffer_sdk::operator::{MissingReason, OperatorClient, TaskPage, TaskQuery, TaskRecord};

use super::{ClusterArgs, OrFail, abbreviated_list, agents, describe_ambiguity, state_name};
use crate::exit::{Failure, FailureKind};

/// The states of an active task. A search for only these asks no agent.
pub(crate) const ACTIVE_STATES: [TaskState; 5] = [
    TaskState::TaskStaging,
    TaskState::TaskStarting,
    TaskState::TaskRunning,
    TaskState::TaskKilling,
    TaskState::TaskUnreachable,
];
/// The number of matches among which a task is looked up.
const MATCHES_MAX: usize = 1000;

/// Flags that select tasks.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct TaskFilter {
    /// Only tasks of this service, batch job or streaming job.
    #[arg(long, value_name = "NAME")]
    workload: Option<String>,
    /// Only tasks of this role and the roles below it.
    #[arg(long)]
    role: Option<String>,
    /// Only tasks of the framework with this id.
    #[arg(long, value_name = "ID")]
    framework: Option<String>,
    /// Only tasks of this agent: its id, a unique prefix of the id, or its host name.
    #[arg(long)]
    agent: Option<String>,
}

impl TaskFilter {
    pub(crate) async fn query(&self, cluster: &ClusterArgs) -> Result<TaskQuery, Failure> {
        let mut query = in_framework(self.framework.as_deref());
        (query.workload, query.role) = (self.workload.clone(), self.role.clone());
        if let Some(text) = &self.agent {
            let agents = cluster.operator().get_agents().await.or_fail(cluster)?;
            query.agent_id = Some(agents::find_any(&agents, text)?);
        }
        Ok(query)
    }
}

/// Returns the query for the tasks of one framework, or of all.
pub(crate) fn in_framework(id: Option<&str>) -> TaskQuery {
    let mut query = TaskQuery::default();
    query.framework_id = id.map(Into::into);
    query
}

/// Returns up to `tasks_max` matches: active tasks first, and then finished ones, the latest first.
pub(crate) async fn search(cluster: &ClusterArgs, query: &TaskQuery, tasks_max: usize) -> Result<TaskPage, Failure> {
    let page = cluster.operator().search_all_tasks(query, tasks_max).await;
    page.or_fail(cluster)
}

/// Finds a task among the matches of `scope` by its id, or else by a unique prefix.
pub(crate) async fn find(cluster: &ClusterArgs, scope: &TaskQuery, text: &str) -> Result<TaskRecord, Failure> {
    let mut operator = cluster.operator();
    let (mut active, mut exact, mut prefixed) = (scope.clone(), scope.clone(), scope.clone());
    (active.id, active.states) = (Some(text.to_owned()), ACTIVE_STATES.into());
    exact.id = Some(text.to_owned());
    prefixed.id_prefix = Some(text.to_owned());
    let mut page = TaskPage::default();
    for query in [active, exact, prefixed] {
        page = search_for_agent(cluster, &mut operator, &query).await?;
        if !page.tasks.is_empty() {
            let task = choose(&page.tasks, text)?;
            // A missing agent may have a later or better match.
            if task.ended_at.is_some() && query.id.is_none() {
                warn_if_incomplete(&page);
            }
            return Ok(task.clone());
        }
    }
    if let Some(gaps) = describe_gaps(&page).filter(|_| has_outage(&page)) {
        let message = format!("task `{text}` was not found, but running or finished tasks may be missing: {gaps}");
        return Err(Failure::unreachable(message));
    }
    let message = format!("no task is named `{text}`; `proffer tasks --all` lists them");
    Err(not_found(&page, message))
}

/// Like [`find`], but fails if the task has finished.
pub(crate) async fn find_active(
    cluster: &ClusterArgs,
    framework: Option<&str>,
    text: &str,
) -> Result<TaskRecord, Failure> {
    let record = find(cluster, &in_framework(framework), text).await?;
    let (id, state) = (&record.task.task_id, state_name(record.task.state()));
    match record.ended_at {
        Some(_) => Err(Failure::not_found(format!("task {id} has already ended ({state})"))),
        None => Ok(record),
    }
}

/// Searches for a command that then calls the task's agent.
async fn search_for_agent(
    cluster: &ClusterArgs,
    operator: &mut OperatorClient,
    query: &TaskQuery,
) -> Result<TaskPage, Failure> {
    operator.search_all_tasks(query, MATCHES_MAX).await.map_err(|error| {
        let mut failure = cluster.failure(error);
        if failure.kind == FailureKind::Unreachable {
            failure.message += "; without a leader the task's agent cannot be found, but root on that agent can read the \
                 output below `sandboxes` in the work directory";
        }
        failure
    })
}

/// Chooses the only active match, or else the latest task if all belong to one instance. `matches` is not empty.
fn choose<'a>(matches: &'a [TaskRecord], text: &str) -> Result<&'a TaskRecord, Failure> {
    let active = Vec::from_iter(matches.iter().filter(|record| record.ended_at.is_none()));
    let is_one_instance = matches.iter().all(|record| instance(record) == instance(&matches[0]));
    let teams = BTreeSet::from_iter(matches.iter().filter_map(batch_team));
    let ambiguous = match active[..] {
        // Several teams can have a job with one name, and the only active task may be of the wrong one.
        _ if teams.len() > 1 => matches.iter().collect(),
        [only] => return Ok(only),
        [] if is_one_instance => return Ok(&matches[0]),
        [] => matches.iter().collect(),
        _ => active,
    };
    let describe = |record: &&TaskRecord| match batch_team(record).filter(|_| teams.len() > 1) {
        Some(team) => format!("{} (team {team})", record.task.task_id),
        None => format!("{} (framework {})", record.task.task_id, record.task.framework_id),
    };
    let problem = describe_ambiguity(text, "tasks", ambiguous.iter().map(describe));
    Err(Failure::not_found(format!(
        "{problem}; add --framework or more of the id"
    )))
}

/// Returns the top-level role of a batch job's task.
fn batch_team(record: &TaskRecord) -> Option<&str> {
    record.workload().filter(|(kind, _)| *kind == BATCH_JOB)?;
    record.role.as_deref().map(proffer_proto::roles::team)
}

/// The place of a task in its workload, which a restart or retry takes over.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Instance {
    framework: String,
    team: Option<String>,
    /// The start of the ids of its tasks, such as `web.2.`. For a task without a workload, it is the whole id.
    pub(crate) id_prefix: String,
    sidecar: Option<String>,
}

/// Returns the instance of a task. Batch jobs have ids of the form `JOB.RUN.STEP.INDEX.UNIQUE`, and other workloads
/// `NAME.INDEX.UNIQUE[.SIDECAR]`.
pub(crate) fn instance(record: &TaskRecord) -> Instance {
    let mut parts = record.task.task_id.value.split_inclusive('.');
    let (id_prefix, sidecar) = match record.workload() {
        Some((BATCH_JOB, _)) => (parts.take(4).collect(), None),
        Some(_) => (parts.by_ref().take(2).collect(), parts.nth(1).map(str::to_owned)),
        None => (parts.collect(), None),
    };
    Instance {
        framework: record.task.framework_id.value.clone(),
        team: batch_team(record).map(str::to_owned),
        id_prefix,
        sidecar,
    }
}

/// Groups tasks by a key, and omits those without one. Each group starts with its active or else its latest task.
pub(crate) fn group<K: Ord>(
    records: impl IntoIterator<Item = TaskRecord>,
    key: impl Fn(&TaskRecord) -> Option<K>,
) -> BTreeMap<K, Vec<TaskRecord>> {
    let mut groups: BTreeMap<K, Vec<TaskRecord>> = BTreeMap::new();
    for record in records {
        if let Some(key) = key(&record) {
            groups.entry(key).or_default().push(record);
        }
    }
    for group in groups.values_mut() {
        group.sort_by_key(|record| {
            let is_unreachable = record.task.state() == TaskState::TaskUnreachable;
            let latest_first = Reverse((record.ended_at, record.started_at));
            (record.ended_at.is_some(), is_unreachable, latest_first)
        });
    }
    groups
}

/// Returns the state of a task and its message, such as `FAILED: exited with status 1`.
pub(crate) fn describe_state(record: &TaskRecord) -> String {
    let state = state_name(record.task.state());
    match record.status().map_or("", |status| status.message()) {
        "" => state.to_owned(),
        message => format!("{state}: {message}"),
    }
}

/// Explains why a page may lack finished tasks.
fn describe_gaps(page: &TaskPage) -> Option<String> {
    if page.is_from_older_master {
        return Some("the leading master is too old to ask the agents for finished tasks".to_owned());
    }
    let agents = page.missing_agents.iter();
    let agents = Vec::from_iter(agents.map(|agent| format!("the agent on {} {}", agent.hostname, agent.reason)));
    abbreviated_list(agents.iter().map(String::as_str))
}

/// Returns true if the same search may find more tasks later, because an agent has not answered.
pub(crate) fn has_outage(page: &TaskPage) -> bool {
    let mut agents = page.missing_agents.iter();
    agents.any(|agent| agent.reason != MissingReason::TooOld)
}

/// Builds the failure for tasks that a search has not found. Its kind is `NotFound` only if the agents have answered.
pub(crate) fn not_found(page: &TaskPage, message: String) -> Failure {
    let kind = match has_outage(page) {
        true => FailureKind::Unreachable,
        false => FailureKind::NotFound,
    };
    match describe_gaps(page) {
        Some(gaps) => Failure::new(kind, format!("{message}. Finished tasks may be missing: {gaps}")),
        None => Failure::new(kind, message),
    }
}

/// Warns on standard error if a page may lack finished tasks.
pub(crate) fn warn_if_incomplete(page: &TaskPage) {
    if let Some(gaps) = describe_gaps(page) {
        eprintln!("proffer: finished tasks may be missing: {gaps}");
    }
}

/// Fails if an agent has not answered, or if the page has only the first matches. Old versions cause only a warning.
pub(crate) fn check_complete(page: &TaskPage) -> Result<(), Failure> {
    if let Some(gaps) = describe_gaps(page).filter(|_| has_outage(page)) {
        return Err(Failure::unreachable(format!("finished tasks may be missing: {gaps}")));
    }
    warn_if_incomplete(page);
    match page.next_page_token {
        Some(_) => Err(Failure::failed(format!(
            "only the latest {} tasks were searched; select fewer",
            page.tasks.len()
        ))),
        None => Ok(()),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::time::{Duration, SystemTime};

    use proffer_proto::v1::{Label, Labels, Task};

    use super::*;

    /// A task with a label such as `service=web`. It finished at the second `ended`, or is running.
    pub(crate) fn record(id: &str, label: &str, ended: Option<u64>) -> TaskRecord {
        let labels = label.split_once('=').map(|(key, value)| Label {
            key: key.to_owned(),
            value: Some(value.to_owned()),
        });
        let mut record = TaskRecord::from(Task {
            task_id: id.into(),
            state: ended.map_or(TaskState::TaskRunning, |_| TaskState::TaskFailed).into(),
            labels: Some(Labels {
                labels: labels.into_iter().collect(),
            }),
            ..Task::default()
        });
        record.ended_at = ended.map(|second| SystemTime::UNIX_EPOCH + Duration::from_secs(second));
        record
    }

    #[test]
    fn a_prefix_names_the_only_active_task_or_the_latest_of_one_instance() {
        let chosen = |tasks: &[(&str, Option<u64>)]| {
            let tasks = Vec::from_iter(tasks.iter().map(|(id, ended)| record(id, "service=web", *ended)));
            match choose(&tasks, "web") {
                Ok(record) => record.task.task_id.value.clone(),
                Err(failure) => failure.message,
            }
        };
        assert_eq!(chosen(&[("web.0.b", None), ("web.1.a", Some(1))]), "web.0.b");
        assert_eq!(chosen(&[("web.0.b", Some(2)), ("web.0.a", Some(1))]), "web.0.b");
        for ambiguous in [
            &[("web.0.b", Some(2)), ("web.1.a", Some(1))][..],
            &[("web.0.b", Some(2)), ("web.0.b.tail", Some(1))],
            &[("web.0.b", None), ("web.1.b", None), ("web.2.a", Some(1))],
        ] {
            assert!(chosen(ambiguous).starts_with("`web` matches 2 tasks"), "{ambiguous:?}");
        }
    }
}
