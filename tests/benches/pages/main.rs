//! What the web pages cost, and how soon people see them.
//!
//! `cargo bench -p proffer-tests --bench pages [-- --quick] [--only=PART] [--seconds=N] [--readers=N]`
//!
//! | part | measures |
//! |---|---|
//! | `written` | the overview of 10,000 agents and tables of 100,000 tasks, as the server writes them: time and length |
//! | `idle` | ten open pages of a cluster of 1,000 agents in which nothing happens: processor time of the master |
//! | `drawn` | the overview of 10,000 agents in a browser: until the first paint, and until all is drawn |
//! | `change` | a task that starts, until the open page says so |
//! | `open` | a page that is open while 1,000 things change a second: processor time and memory of the browser |
//! | `log` | a page that follows a task that writes 10 MB a second: the same |
//!
//! `drawn` and `open` are about a made-up cluster, the others about real ones. What ten browsers cost a master under load is in
//! `cluster-scale -- --browsers=10`.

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

/// For how long something is looked at.
fn seconds(usual: u64) -> anyhow::Result<u64> {
    let quick = if bench::is_quick() { 5 } else { usual };
    Ok(bench::number("--seconds=")?.unwrap_or(quick))
}
