//! Benchmark of the web pages: render time, update latency, and CPU and memory use.
//!
//! `cargo bench -p proffer-tests --bench pages [-- --quick] [--only=PART] [--seconds=N] [--readers=N]`
//!
//! | part | measures |
//! |---|---|
//! | `written` | server-side render time and size of the overview of 10,000 agents and of tables of 100,000 tasks |
//! | `idle` | the master's CPU time for ten open pages of an idle cluster of 1,000 agents |
//! | `drawn` | the times to the first and the complete paint of the overview of 10,000 agents |
//! | `change` | the time from a task's launch until an open page shows it |
//! | `open` | the browser's CPU time and memory at 1,000 changes per second |
//! | `log` | the same while following a task that writes 10 MB per second |
//!
//! `drawn` and `open` use a synthetic cluster, and the others use real ones. `cluster-scale -- --browsers=10` measures
//! the cost of browsers to a master under load.

mod browsers;
mod masters;
mod written;

use proffer_tests::bench;
use proffer_tests::pages::browser;

const BENCH: &str = "pages";

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> anyhow::Result<()> {
    bench::print_machine(BENCH);
    if bench::wants("written") {
        written::measure()?;
    }
    if bench::wants("idle") {
        masters::idle().await?;
    }
    let in_browsers = ["drawn", "change", "open", "log"];
    if !in_browsers.into_iter().any(bench::wants) || !browser::is_installed() {
        return Ok(());
    }
    if bench::wants("drawn") {
        browsers::drawn().await?;
    }
    if bench::wants("change") {
        masters::change().await?;
    }
    if bench::wants("open") {
        browsers::open().await?;
    }
    if bench::wants("log") {
        masters::log().await?;
    }
    Ok(())
}

fn print(figure: &str, value: f64, unit: &str, samples: usize) {
    bench::print(BENCH, figure, value, unit, samples);
}

/// The duration of a measurement.
fn seconds(usual: u64) -> anyhow::Result<u64> {
    let quick = if bench::is_quick() { 5 } else { usual };
    Ok(bench::number("--seconds=")?.unwrap_or(quick))
}
