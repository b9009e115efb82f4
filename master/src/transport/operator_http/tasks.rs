//! The Mesos-compatible `/tasks` endpoint.

use proffer_master_core::view::{Entry, List, View};
use proffer_proto::v1::Task;

use super::Context;
use super::query::{self, IdFilter, PageResult, ParsedQuery};
use super::task_json;
use crate::view::{JsonPlanner, LazyList, decode_entry};

/// The default of the `limit` parameter.
const DEFAULT_LIMIT: i64 = 100;

#[derive(Debug, Clone, serde::Deserialize)]
pub(super) struct Parameters {
    framework_id: Option<String>,
    task_id: Option<String>,
    /// A negative limit means no limit, as in Mesos.
    limit: Option<i64>,
    offset: Option<usize>,
    /// `asc` for the oldest first.
    order: Option<String>,
}

pub(super) async fn page(context: Context, parsed: ParsedQuery<Parameters>) -> PageResult {
    let parameters = query::read(parsed)?;
    let page = context.page(("/tasks", parameters.clone()), move |view| {
        let (framework, task) = (IdFilter(parameters.framework_id), IdFilter(parameters.task_id));
        let mut tasks: Vec<(f64, Entry)> = Vec::new();
        for entry in all(view) {
            let message: Task = decode_entry(view, entry);
            if framework.accepts(&message.framework_id.value) && task.accepts(&message.task_id.value) {
                let started = message.statuses.first().map_or(0.0, |status| status.timestamp());
                tasks.push((started, entry));
            }
        }
        tasks.sort_by(|(left, _), (right, _)| left.total_cmp(right));
        if parameters.order.as_deref() != Some("asc") {
            tasks.reverse();
        }
        let (offset, limit) = (
            parameters.offset.unwrap_or_default(),
            usize::try_from(parameters.limit.unwrap_or(DEFAULT_LIMIT)).unwrap_or(usize::MAX),
        );
        let tasks = tasks.into_iter().skip(offset).take(limit).map(|(_, entry)| entry);
        let planner = JsonPlanner::default();
        planner.write(&Page {
            tasks: planner.list(tasks.collect(), &task_json::encoder()),
        })
    });
    Ok(page.await?)
}

#[derive(serde::Serialize)]
struct Page<'a> {
    tasks: LazyList<'a>,
}

/// Returns the active, unreachable and completed tasks.
pub(super) fn all(view: &View) -> impl Iterator<Item = Entry> {
    let lists = [List::Tasks, List::UnreachableTasks, List::CompletedTasks];
    lists.into_iter().flat_map(|list| view.entries(list))
}
