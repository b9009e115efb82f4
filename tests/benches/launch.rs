//! Benchmark of task launches on one agent, with default isolation and fsync: the time from ACCEPT to the payload's
//! first instruction, the time from a task's end to the next offer, and launch throughput.
//!
//! `cargo bench -p proffer-tests --bench launch [-- --quick] [--program=PATH]`

use std::collections::BTreeMap;

use proffer_proto::v1::{Offer, TaskInfo};
use proffer_sdk::Task;
use proffer_sdk::offers::Matcher;
use proffer_tests::bench::{self, Figure, Stamp, monotonic_nanos};
use proffer_tests::{Cluster, TestFramework, capabilities, place};

const BENCH: &str = "launch";
/// The maximum number of tasks per ACCEPT.
const AT_ONCE_MAX: usize = 100;

/// Uses one thread, so that the framework's own thread wake-ups do not count as cluster latency.
#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    if !capabilities::can_isolate() {
        return Ok(());
    }
    bench::print_machine(BENCH);
    let (singles, floods): (usize, &[usize]) = if bench::is_quick() {
        (200, &[1_000])
    } else {
        (1_000, &[1_000, 10_000])
    };
    let mut cluster = Cluster::builder("bench-launch")
        .cpus(1_000.0)
        .mem(64_000)
        .disk(0)
        .program(bench::program())
        .start()
        .await?;
    let directory = cluster.local().directory().to_owned();
    let mut stamp = Stamp::build(&directory)?;
    let mut framework = cluster.framework(BENCH).await?;
    framework.acknowledge_in_background();
    let mut offer = one_by_one(&mut framework, &mut stamp, singles).await?;
    for &tasks in floods {
        offer = flood(&mut framework, &mut stamp, offer, tasks).await?;
    }
    cluster.stop().await
}

/// Launches tasks one at a time. Returns the last offer instead of declining it, which would set a filter.
async fn one_by_one(framework: &mut TestFramework, stamp: &mut Stamp, tasks: usize) -> anyhow::Result<Offer> {
    let (mut launch_ms, mut again_ms) = (Vec::new(), Vec::new());
    let mut offer = framework.next_offer().await?;
    for index in 0..tasks {
        // The whole offer is used, so that the next one comes when the task has ended and not before.
        let info = whole(stamp, &offer, &format!("one-{index}"))?;
        let sent = monotonic_nanos();
        framework.launch_infos(&offer, vec![info]).await?;
        let next = framework.next_offer().await?;
        let offered = monotonic_nanos();
        let (_, first, last) = stamp.receive().await?;
        offer = next;
        launch_ms.push(first.saturating_sub(sent) as f64 / 1e6);
        again_ms.push(offered.saturating_sub(last) as f64 / 1e6);
    }
    bench::print_percentiles(BENCH, "accept_to_running", "ms", &mut launch_ms);
    bench::print_percentiles(BENCH, "ended_to_offered", "ms", &mut again_ms);
    Ok(offer)
}

/// Launches many tasks in batches, and waits until each has run. Returns a remaining offer.
async fn flood(
    framework: &mut TestFramework,
    stamp: &mut Stamp,
    mut offer: Offer,
    tasks: usize,
) -> anyhow::Result<Offer> {
    let began = monotonic_nanos();
    let (mut launched, mut ran) = (0, BTreeMap::new());
    while launched < tasks {
        let mut matcher = Matcher::new([&offer]);
        let mut infos = Vec::new();
        while infos.len() < AT_ONCE_MAX && launched + infos.len() < tasks {
            let index = launched + infos.len();
            let task = small(stamp, &format!("flood-{tasks}-{index}"));
            let Some(placement) = matcher.place(task.shape()) else {
                break;
            };
            infos.push(task.at(&placement));
        }
        launched += infos.len();
        framework.launch_infos(&offer, infos).await?;
        offer = framework.next_offer().await?;
    }
    while ran.len() < tasks {
        let (id, first, _) = stamp.receive().await?;
        ran.insert(id, first);
    }
    let last = ran.values().max().copied().unwrap_or(began);
    let value = tasks as f64 / ((last - began) as f64 / 1e9);
    Figure {
        bench: BENCH,
        figure: "tasks_per_second",
        value,
        unit: "1/s",
        samples: tasks,
    }
    .print();
    Ok(offer)
}

fn small(stamp: &Stamp, id: &str) -> Task {
    let program = stamp.program.display().to_string();
    Task::program(id, program, stamp.arguments(id, 0)).cpus(0.1).mem(16.0)
}

fn whole(stamp: &Stamp, offer: &Offer, id: &str) -> anyhow::Result<TaskInfo> {
    let task = small(stamp, id);
    let placement = place(offer, &task)?;
    let mut info = task.at(&placement);
    info.resources.clone_from(&offer.resources);
    Ok(info)
}
