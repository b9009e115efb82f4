//! Generated pages of the manual. `PROFFER_WRITE_DOCS=1` makes their tests rewrite them.

use std::path::{Path, PathBuf};

pub fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Returns the anchor of a heading, as GitHub generates it.
pub fn anchor(heading: &str) -> String {
    let text = heading.trim_start_matches('#').trim().to_lowercase();
    let kept = text.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    kept.map(|c| if c == ' ' { '-' } else { c }).collect()
}

/// Fails if a page below `docs` does not have this content. `tests` selects the calling test for `cargo test`.
pub fn assert_is_current(page: &str, tests: &str, content: &str) {
    let command = format!("PROFFER_WRITE_DOCS=1 cargo test --workspace {tests}");
    let path = repository().join("docs").join(page);
    let expected = format!("<!-- generated: {command} -->\n{content}");
    if std::env::var_os("PROFFER_WRITE_DOCS").is_some() {
        return std::fs::write(path, expected).expect("the page is writable");
    }
    let is_current = std::fs::read_to_string(path).is_ok_and(|text| text == expected);
    assert!(is_current, "docs/{page} is stale; run `{command}`");
}

/// Like [`assert_is_current`], for the table of a program's metrics. Only that of the masters has those of the process.
pub fn assert_metrics_are_current(page: &str, tests: &str, subject: &str, rows: &str) {
    let rows = rows.split_inclusive('\n');
    let rows = rows.filter(|row| page == "masters" || !row.starts_with("| `process_"));
    let (result, query) = match page {
        "masters" => ("the agents that do not respond", "max(proffer_master_agents_silent)"),
        "agents" => ("the CPUs in use", "sum(rate(proffer_agent_used_cpu_seconds_total[5m]))"),
        "services" => (
            "the services without a ready instance",
            "proffer_services_instances_ready == 0",
        ),
        "jobs" => ("the failed jobs", "proffer_jobs_failed == 1"),
        "streaming" => ("the jobs that do not run", "proffer_stream_job_up == 0"),
        _ => panic!("the page `{page}` needs an example query"),
    };
    let content = format!(
        "# Metrics of {subject}\n\nUse these metrics for alerts and dashboards about {subject}. \
         [Metrics](README.md) explains how to collect and aggregate them. This query shows {result}:\n\n\
         ```promql\n{query}\n```\n\n\
         | metric | type | meaning |\n|---|---|---|\n{}",
        String::from_iter(rows)
    );
    assert_is_current(&format!("reference/metrics/{page}.md"), tests, &content);
}
