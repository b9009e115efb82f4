//! Web page benchmarks on real clusters.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use proffer_pages::links;
use proffer_proto::v1::TaskState;
use proffer_sdk::Task;
use proffer_tests::load::{Fleet, FleetOptions};
use proffer_tests::pages::{Browser, Readers};
use proffer_tests::{Cluster, DEADLINE, bench, capabilities};

use super::browsers::Metrics;

const AGENTS: usize = 1_000;

/// Measures ten open pages of an idle cluster.
pub(super) async fn idle() -> anyhow::Result<()> {
    let mut cluster = Cluster::builder("bench-pages-idle")
        .masters(1)
        .agents(0)
        .start()
        .await?;
    let master = cluster.master().pid().context("the master runs")?;
    let address = cluster.local().master_address().to_owned();
    let fleet = Fleet::start(&FleetOptions::new(cluster.masters(), AGENTS))?;
    fleet.all_attached(DEADLINE).await?;
    let seconds = super::seconds(60)?;
    let count = bench::number("--readers=")?.unwrap_or(10);
    let mut percent = Vec::new();
    for readers in [0, count] {
        let open = Readers::open(&address, "/ui/", readers).await?;
        // The whole page is sent in the first second.
        tokio::time::sleep(Duration::from_secs(2)).await;
        let (before, began) = (bench::processor_seconds(master)?, Instant::now());
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        let busy = (bench::processor_seconds(master)? - before) / began.elapsed().as_secs_f64() * 100.0;
        super::print(&format!("idle_master_percent_with_{readers}_readers"), busy, "%", 1);
        super::print(
            &format!("idle_kib_per_s_with_{readers}_readers"),
            open.bytes() as f64 / 1024.0 / began.elapsed().as_secs_f64(),
            "KiB/s",
            1,
        );
        percent.push(busy);
    }
    super::print("idle_readers_cost_percent", percent[1] - percent[0], "%", 1);
    cluster.stop().await
}

/// Measures the time from a task's launch until an open page shows it.
pub(super) async fn change() -> anyhow::Result<()> {
    if !capabilities::can_isolate() {
        return Ok(());
    }
    let mut cluster = Cluster::builder("bench-pages-change").start().await?;
    let mut framework = cluster.framework("changes").await?;
    let browser = Browser::start().await?;
    browser.enter(&mut cluster, 0, "/ui/tasks").await?;
    browser.until("return document.querySelector('#fresh i')").await?;
    let mut times = Vec::new();
    for index in 0..if bench::is_quick() { 5 } else { 30 } {
        let offer = framework.next_offer().await?;
        let name = format!("change-{index}");
        let task = Task::command(&name, "exec sleep 1000")
            .cpus(0.01)
            .mem(16.0)
            .with_id(&name);
        let began = Instant::now();
        framework.launch(offer, task).await?;
        browser.until_text(&name).await?;
        times.push(began.elapsed().as_secs_f64() * 1e3);
    }
    bench::print_percentiles(super::BENCH, "change_to_page", "ms", &mut times);
    browser.stop().await?;
    cluster.stop().await
}

/// Measures a page that follows a flood of task output.
pub(super) async fn log() -> anyhow::Result<()> {
    if !capabilities::can_isolate() {
        return Ok(());
    }
    let mut cluster = Cluster::builder("bench-pages-log").start().await?;
    let mut framework = cluster.framework("writer").await?;
    let offer = framework.next_offer().await?;
    // 100 KiB, a hundred times a second.
    let line = "while :; do head -c 102400 /dev/zero | tr '\\0' x | fold -w 100; sleep 0.01; done";
    let task = Task::command("writer", line).cpus(1.0).mem(64.0).with_id("writer");
    let task = framework.launch(offer, task).await?;
    framework.wait_for(&task, TaskState::TaskRunning).await?;
    let browser = Browser::start().await?;
    let page = links::file(&framework.id().value, "writer", "stdout");
    browser.enter(&mut cluster, 0, &page).await?;
    browser.until_text("skipped").await?;
    let before = Metrics::of(&browser).await?;
    tokio::time::sleep(Duration::from_secs(super::seconds(60)?)).await;
    Metrics::of(&browser).await?.print("log", &before);
    browser.stop().await?;
    cluster.stop().await
}
