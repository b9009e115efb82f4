//! The search for finished tasks, under the launch load.
//!
//! With `--finished=N`, the agents have N finished tasks in all. Windows with and without searches alternate. A client
//! searches four times a second, in turn by id, by workload and for the latest tasks. Then it lists all tasks page by
//! page, which shows whether the master keeps any. Simulated agents have their records in memory, so the last figure is
//! a search in the files of a real agent that has all N.

use std::time::{Duration, Instant};

use anyhow::ensure;
use proffer_agent::storage::checkpoint::journal::Journal;
use proffer_agent::storage::checkpoint::layout::Layout;
use proffer_agent::storage::checkpoint::record::RecordBody;
use proffer_agent::storage::history::History;
use proffer_proto::internal::tasks::{Query, Scope, Search};
use proffer_proto::permissions::ALL;
use proffer_proto::v1::TaskState;
use proffer_sdk::operator::{OperatorClient, TaskQuery};
use proffer_tests::load::{TASKS_PER_WORKLOAD, finished_task};
use proffer_tests::{Cluster, bench};

use crate::measurement::Load;
use crate::{BENCH, Parameters, Window};

const SEARCH_INTERVAL: Duration = Duration::from_millis(250);
const KINDS: [&str; 3] = ["by_id", "by_workload", "latest"];

pub(crate) async fn measure(shape: &Parameters, cluster: &mut Cluster, load: &mut Load) -> anyhow::Result<()> {
    let mut operator = cluster.administrator()?.operator();
    let (mut alone, mut searched, mut times) = (Window::default(), Window::default(), Default::default());
    for _ in 0..shape.rounds {
        alone.pass(shape, load).await?;
        tokio::select! {
            passed = searched.pass(shape, load) => passed?,
            failed = search(&mut operator, shape.finished, &mut times) => failed?,
        }
    }
    for (kind, times) in KINDS.iter().zip(&mut times) {
        bench::print_percentiles(BENCH, &format!("{}_search_{kind}", shape.name()), "ms", times);
    }
    shape.compare("searched", &mut alone, &mut searched);

    let (before_mib, started) = (bench::resident_mib(load.master)?, Instant::now());
    let (mut query, mut listed) = (TaskQuery::default(), 0);
    (query.id_prefix, query.limit) = (Some("service-".to_owned()), Some(1000));
    while listed == 0 || query.page_token.is_some() {
        let page = operator.search_tasks(&query).await?;
        ensure!(!page.tasks.is_empty(), "an empty page after {listed} tasks");
        (listed, query.page_token) = (listed + page.tasks.len(), page.next_page_token);
    }
    ensure!(listed == shape.finished, "{listed} tasks were listed");
    shape.print("list_all_s", started.elapsed().as_secs_f64(), "s", listed);
    let extra_mib = bench::resident_mib(load.master)? - before_mib;
    shape.print("list_all_extra_mib", extra_mib, "MiB", listed);
    shape.print("search_one_agent_ms", search_files(shape.finished)?, "ms", 1);
    Ok(())
}

/// Searches until it fails.
async fn search(operator: &mut OperatorClient, finished: usize, times: &mut [Vec<f64>; 3]) -> anyhow::Result<()> {
    let mut interval = tokio::time::interval(SEARCH_INTERVAL);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    for turn in 0.. {
        interval.tick().await;
        let number = turn * 7919 % finished;
        let (task, mut query) = (finished_task(number).task, TaskQuery::default());
        let mut expected = task.task_id.clone();
        match turn % KINDS.len() {
            0 => query.id = Some(task.task_id.value),
            1 => (query.workload, query.limit) = (Some(task.name), Some(TASKS_PER_WORKLOAD as u32)),
            _ => (query.states, expected) = (vec![TaskState::TaskFailed], finished_task(finished - 1).task.task_id),
        }
        let started = Instant::now();
        let page = operator.search_tasks(&query).await?;
        times[turn % KINDS.len()].push(started.elapsed().as_secs_f64() * 1e3);
        let is_found = page.tasks.iter().any(|record| record.task.task_id == expected);
        ensure!(
            is_found && page.missing_agents.is_empty(),
            "{query:?} returned {page:?}"
        );
    }
    Ok(())
}

/// Returns the milliseconds that a real agent needs to find the oldest of its tasks.
fn search_files(finished: usize) -> anyhow::Result<f64> {
    let directory = tempfile::tempdir()?;
    let layout = Layout::new(directory.path());
    let mut journal = Journal::open(&layout)?;
    for numbers in Vec::from_iter(0..finished).chunks(1000) {
        let record = |number: &usize| RecordBody::Finished(finished_task(*number)).into();
        journal.append(&mut numbers.iter().map(record).collect())?;
        journal.sync()?;
    }
    let search = Search {
        query: Query {
            id: Some(finished_task(0).task.task_id.value),
            ..Query::default()
        },
        scope: Scope {
            roles: vec![ALL.to_owned()],
            ..Scope::default()
        },
    };
    let started = Instant::now();
    let response = History::new(layout, journal.history().clone()).search(&search, Vec::new())?;
    ensure!(response.records.len() == 1);
    Ok(started.elapsed().as_secs_f64() * 1e3)
}
