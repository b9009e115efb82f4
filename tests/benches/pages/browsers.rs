//! Browser-side cost of the web pages, on a synthetic cluster.

use std::time::{Duration, Instant};

use proffer_pages::sample::troubled;
use proffer_tests::bench;
use proffer_tests::pages::{Browser, SyntheticSite};
use serde_json::Value;

/// Changes per second while a page is open.
const CHANGES: u64 = 1_000;

/// A script that returns the times of the first paint and of the first complete frame.
const DRAWN: &str = "
    const done = arguments[arguments.length - 1];
    const frame = () => requestAnimationFrame(() => requestAnimationFrame(() => {
        const paint = performance.getEntriesByName('first-contentful-paint')[0];
        paint ? done([paint.startTime, performance.now()]) : frame();
    }));
    document.readyState === 'complete' ? frame() : addEventListener('load', frame)";

pub(super) async fn drawn() -> anyhow::Result<()> {
    let served = SyntheticSite::serve(troubled(10_000, 100_000)).await?;
    let rounds = if bench::is_quick() { 3 } else { 15 };
    let (mut first, mut all) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        // A new browser each time, so that its cache is cold.
        let browser = Browser::start().await?;
        browser.open(&format!("{}/ui/", served.address)).await?;
        let times = browser.run_later(DRAWN).await?;
        first.extend(times[0].as_f64());
        all.extend(times[1].as_f64());
        browser.stop().await?;
    }
    bench::print_percentiles(super::BENCH, "first_paint_10000_agents", "ms", &mut first);
    bench::print_percentiles(super::BENCH, "all_drawn_10000_agents", "ms", &mut all);
    Ok(())
}

pub(super) async fn open() -> anyhow::Result<()> {
    let served = SyntheticSite::serve(troubled(10_000, 20_000)).await?;
    let browser = Browser::start().await?;
    browser.open(&format!("{}/ui/", served.address)).await?;
    browser.until("return document.querySelector('#fresh i')").await?;
    let seconds = super::seconds(3600)?;
    let before = Metrics::of(&browser).await?;
    let began = Instant::now();
    // A master sends changes once a second.
    let mut ticks = tokio::time::interval(Duration::from_secs(1));
    let mut change = 0;
    while began.elapsed() < Duration::from_secs(seconds) {
        ticks.tick().await;
        served.change(|model| {
            for _ in 0..CHANGES {
                change += 1;
                let place = (change * 7919 % model.agents.len() as u64) as usize;
                let agent = &mut model.agents[place];
                agent.allocated.cpus = change * 31 % agent.total.cpus.max(1);
            }
        });
    }
    Metrics::of(&browser).await?.print("open", &before);
    browser.stop().await
}

/// The browser's performance metrics of a page.
pub(super) struct Metrics {
    at: Instant,
    /// The time spent in scripts, layout and styles.
    busy_seconds: f64,
    heap_bytes: f64,
}

impl Metrics {
    pub(super) async fn of(browser: &Browser) -> anyhow::Result<Self> {
        browser.devtools("Performance.enable", serde_json::json!({})).await?;
        browser
            .devtools("HeapProfiler.collectGarbage", serde_json::json!({}))
            .await?;
        let metrics = browser
            .devtools("Performance.getMetrics", serde_json::json!({}))
            .await?;
        let metric = |name: &str| {
            let mut all = metrics["metrics"].as_array().into_iter().flatten();
            let found = all.find(|metric| metric["name"] == name);
            found
                .and_then(|metric| Value::as_f64(&metric["value"]))
                .unwrap_or_default()
        };
        Ok(Self {
            at: Instant::now(),
            busy_seconds: metric("TaskDuration"),
            heap_bytes: metric("JSHeapUsedSize"),
        })
    }

    pub(super) fn print(&self, what: &str, before: &Self) {
        let seconds = (self.at - before.at).as_secs_f64();
        let busy = (self.busy_seconds - before.busy_seconds) / seconds * 100.0;
        super::print(&format!("{what}_page_busy_percent"), busy, "%", 1);
        let more = (self.heap_bytes - before.heap_bytes) / f64::from(1 << 20);
        super::print(&format!("{what}_page_grows_by_mib"), more, "MiB", 1);
    }
}
