//! Debian's Prometheus scrapes an authenticated cluster from another host, with the configuration of `docs/reference/metrics/README.md`.

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::{Context as _, ensure};
use proffer_tests::site::{Layout, SERVICES_PORT, Site};
use proffer_tests::{DEADLINE, until};
use serde_json::Value;

const MONITORING: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/monitoring");
const PAGE: &str = include_str!("../../../docs/reference/metrics/README.md");
const GUIDE: &str = include_str!("../../../docs/guides/monitor.md");
const RULES: &str = include_str!("../../../packaging/monitoring/alerts.yml");
const RULE_TESTS: &str = include_str!("../../../packaging/monitoring/alerts-test.yml");
const DASHBOARD: &str = include_str!("../../../packaging/monitoring/dashboard.json");
const NODES: [&str; 3] = ["n1", "n2", "n3"];
const LAYOUT: Layout = Layout {
    name: "monitoring",
    hosts: &[
        ("n1", &["m1", "a1", "s1", "b1", "j1"]),
        ("n2", &["m2", "a2", "s2", "b2", "j2"]),
        ("n3", &["m3", "a3"]),
    ],
    master_flags: &[],
};
const PROMETHEUS: &str = "127.0.0.1:9090";

fn has_prometheus() -> bool {
    let is_installed = Command::new("promtool").arg("--version").output().is_ok();
    if !is_installed {
        proffer_skip::skip!("Prometheus is not installed (Debian: prometheus)");
    }
    is_installed
}

#[test]
#[ignore = "run by .ci/run slow"]
fn each_alert_rule_is_tested_firing_and_silent() -> anyhow::Result<()> {
    for name in RULES.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        let silent = format!("alertname: {name}, exp_alerts: []");
        let firing = format!("alertname: {name}\n        exp_alerts:\n");
        ensure!(RULE_TESTS.contains(&silent) && RULE_TESTS.contains(&firing), "{name}");
    }
    for expression in GUIDE.lines().filter_map(|line| line.trim().strip_prefix("expr: ")) {
        ensure!(RULE_TESTS.contains(expression), "{expression}");
    }
    if has_prometheus() {
        let mut promtool = Command::new("promtool");
        let output = promtool
            .args(["test", "rules", "alerts-test.yml"])
            .current_dir(MONITORING)
            .output()?;
        let text = [output.stdout, output.stderr].concat();
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&text));
    }
    Ok(())
}

#[test]
#[ignore = "run by .ci/run slow"]
fn prometheus_scrapes_a_closed_cluster_and_its_alerts_fire() -> anyhow::Result<()> {
    if !has_prometheus() {
        return Ok(());
    }
    LAYOUT.run(check)
}

async fn check(site: &mut Site) -> anyhow::Result<()> {
    start_workloads(site).await?;
    start_prometheus(site).await?;
    until_series("up == 1", 12).await?;
    until_series(r#"proffer_stream_job_up{exported_job="numbers"} == 1"#, 1).await?;

    // Two schedulers are scraped, and the alert fires once.
    until_series(
        r#"ALERTS{alertname="service-failing",service="broken",alertstate="firing"}"#,
        1,
    )
    .await?;
    until_series(
        r#"ALERTS{alertname="batch-failed",name="wrong",alertstate="firing"}"#,
        1,
    )
    .await?;
    let words = RULES.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let metrics: BTreeSet<&str> = words.filter(|word| word.starts_with("proffer_")).collect();
    for metric in metrics {
        until_series(&format!("count({metric})"), 1).await?;
    }
    let dashboard: Value = serde_json::from_str(DASHBOARD)?;
    let panels = dashboard["panels"].as_array().context("panels")?;
    let targets = panels.iter().filter_map(|panel| panel["targets"].as_array()).flatten();
    let queries: Vec<&str> = targets.filter_map(|target| target["expr"].as_str()).collect();
    ensure!(queries.len() == DASHBOARD.matches("\"expr\"").count());
    for query in queries {
        until_series(&format!("count({})", query.replace("$__rate_interval", "1m")), 1).await?;
    }

    // These rules wait before they fire, so a pending alert is enough.
    until_series(
        r#"ALERTS{alertname=~"no-leader|no-spare-master|target-down|agent-away"}"#,
        0,
    )
    .await?;
    site.process("m3").kill();
    until_series(r#"ALERTS{alertname="no-spare-master"}"#, 1).await?;
    until_series(r#"ALERTS{alertname="target-down",job="proffer-master"}"#, 1).await?;

    // The token reads metrics and nothing else.
    let token = std::fs::read_to_string(site.directory.join("proffer.token"))?;
    let mut statuses = BTreeSet::new();
    for node in ["n1", "n2"] {
        let control = format!("{}:{SERVICES_PORT}", site.hosts.address(node));
        let request = proffer_http::client::Request::get(&control, "/v1/services").within(DEADLINE);
        let request = request.over(Some(proffer_tests::http::to_scheduler(&token)?));
        statuses.insert(request.token(token.trim()).send().await?.status.as_u16());
    }
    ensure!(statuses.contains(&403) && !statuses.contains(&200), "{statuses:?}");
    Ok(())
}

/// Waits until a query returns this number of series.
async fn until_series(query: &str, count: usize) -> anyhow::Result<()> {
    let encoded: String = query.bytes().map(|byte| format!("%{byte:02X}")).collect();
    let path = format!("/api/v1/query?query={encoded}");
    let mut last = Value::Null;
    let waited = until(query, async || {
        let request = proffer_http::client::Request::get(PROMETHEUS, &path).within(DEADLINE);
        let answer = request.send().await.map(|answer| answer.text()).unwrap_or_default();
        last = serde_json::from_str(&answer).unwrap_or_default();
        Ok(last["data"]["result"]
            .as_array()
            .is_some_and(|series| series.len() == count))
    });
    waited
        .await
        .with_context(|| format!("expected {count} series, got {last}"))
}

/// The first code block of this language in the page.
fn documented(language: &str) -> anyhow::Result<&'static str> {
    let (_, rest) = PAGE.split_once(&format!("```{language}\n")).context("a code block")?;
    Ok(rest.split_once("```").context("the end of the block")?.0)
}

/// A quota, a service that crashes, a batch job that fails, and a streaming job with event time.
async fn start_workloads(site: &Site) -> anyhow::Result<()> {
    let root = site.directory.display();
    let (service, script) = (format!("{root}/broken.yaml"), format!("{root}/numbers.sql"));
    std::fs::write(&service, "{id: broken, command: exit 1}")?;
    let sql = format!(
        "CREATE SOURCE bids (auction BIGINT, ts TIMESTAMP, WATERMARK FOR ts AS ts) WITH (connector = 'generator', kind = 'bids', rate = 10);
         CREATE SINK sink WITH (connector = 'files', path = '{root}/data/out', format = 'json') AS
         SELECT window_start, COUNT(*) AS bids FROM TUMBLE(bids, ts, INTERVAL '1' SECOND) GROUP BY window_start, window_end;"
    );
    std::fs::write(&script, sql)?;
    site.admin
        .succeed(&[
            "quota",
            "set",
            "web",
            "--guarantee=cpus:1;mem:64;disk:64;gpus:1",
            "--force",
        ])
        .await?;
    site.user.succeed(&["service", "run", &service]).await?;
    site.user
        .succeed(&["job", "run", "--name=wrong", "--", "false"])
        .await?;
    let yearly = ["job", "run", "--name=yearly", "--schedule=@yearly", "--", "true"];
    site.user.succeed(&yearly).await?;
    site.user.succeed(&["stream", "run", "--detach", &script]).await?;
    Ok(())
}

async fn start_prometheus(site: &mut Site) -> anyhow::Result<()> {
    let root = site.directory.display().to_string();
    for line in documented("sh")?.replace("/etc/prometheus", &root).lines() {
        let (command, file) = line.split_once(" > ").context("a redirection")?;
        let arguments: Vec<&str> = command.split_whitespace().skip(1).collect();
        std::fs::write(file, site.admin.succeed(&arguments).await?)?;
    }
    let mut configuration = documented("yaml")?.replace("/etc/prometheus", &root);
    for node in NODES {
        configuration = configuration.replace(&format!("{node}:"), &format!("{}:", site.hosts.address(node)));
    }
    let intervals = "global: {scrape_interval: 2s, evaluation_interval: 1s}\n";
    std::fs::write(format!("{root}/prometheus.yml"), format!("{intervals}{configuration}"))?;
    std::fs::write(format!("{root}/alerts.yml"), RULES)?;
    let line = format!(
        "exec prometheus --config.file={root}/prometheus.yml --storage.tsdb.path={root}/tsdb --web.listen-address={PROMETHEUS}"
    );
    site.shell("client", "prometheus", &line)
}
