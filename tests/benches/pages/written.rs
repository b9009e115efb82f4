//! Server-side render time of the web pages.

use std::io::Write as _;
use std::time::Instant;

use flate2::Compression;
use flate2::write::GzEncoder;
use proffer_pages::sample::{NOW, troubled};
use proffer_pages::site::{self, RenderRequest, Reply, Theme};
use proffer_pages::viewer::Viewer;
use proffer_pages::{Extras, Model};
use proffer_tests::bench;

const ROUNDS: usize = 50;

pub(super) fn measure() -> anyhow::Result<()> {
    let rounds = if bench::is_quick() { 5 } else { ROUNDS };
    let model = troubled(10_000, 100_000);
    for (name, address) in [
        ("overview", "/ui/"),
        ("agents", "/ui/agents"),
        ("tasks", "/ui/tasks"),
        ("tasks_sorted_by_memory", "/ui/tasks?sort=-memory"),
        ("failed_tasks", "/ui/tasks?state=failed"),
    ] {
        let mut times = Vec::new();
        let mut html = String::new();
        for _ in 0..rounds {
            let began = Instant::now();
            html = write(&model, address)?;
            times.push(began.elapsed().as_secs_f64() * 1e3);
        }
        bench::print_percentiles(super::BENCH, &format!("written_{name}"), "ms", &mut times);
        let mut packer = GzEncoder::new(Vec::new(), Compression::fast());
        packer.write_all(html.as_bytes())?;
        let packed = packer.finish()?.len();
        super::print(&format!("packed_{name}_kib"), packed as f64 / 1024.0, "KiB", 1);
    }
    Ok(())
}

fn write(model: &Model, address: &str) -> anyhow::Result<String> {
    let (path, query) = address.split_once('?').unwrap_or((address, ""));
    let reader = Viewer::default();
    let asked = RenderRequest {
        path,
        query,
        theme: Theme::System,
        viewer: &reader,
        served_by: "10.0.0.2:5050",
        version: "0.1.0",
        links: &[],
    };
    match site::reply(model, NOW, asked, &Extras::default()) {
        Reply::Page(200, html) => Ok(html),
        other => anyhow::bail!("{address}: {other:?}"),
    }
}
