//! Debian's Prometheus scrapes a closed cluster from another host, configured as `docs/metrics.md` says.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use proffer::local::LocalProcess;
use proffer_identity::{Authority, JoinToken, Kind};
use proffer_tests::hosts::{Hosts, can_have_hosts};
use proffer_tests::{DEADLINE, cluster, require_isolation};
use rustix::process::Signal;
use serde_json::Value;

use crate::{proffer_as, until};

const MONITORING: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/monitoring");
const PAGE: &str = include_str!("../../../docs/metrics.md");
const RULES: &str = include_str!("../../../packaging/monitoring/alerts.yml");
const RULE_TESTS: &str = include_str!("../../../packaging/monitoring/alerts-test.yml");
const DASHBOARD: &str = include_str!("../../../packaging/monitoring/dashboard.json");
const NODES: [&str; 3] = ["n1", "n2", "n3"];
const PROMETHEUS: &str = "127.0.0.1:9090";

fn has_prometheus() -> bool {
    let is_installed = Command::new("promtool").arg("--version").output().is_ok();
    if !is_installed {
        proffer_skip::skip!("Prometheus is not installed (Debian: prometheus)");
    }
    is_installed
}

#[test]
fn each_alert_rule_is_tested_firing_and_silent() -> anyhow::Result<()> {
    for name in RULES.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        let silent = format!("alertname: {name}, exp_alerts: []");
        let firing = format!("alertname: {name}\n        exp_alerts:\n");
        ensure!(RULE_TESTS.contains(&silent) && RULE_TESTS.contains(&firing), "{name}");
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
fn prometheus_scrapes_a_closed_cluster_and_its_alerts_fire() -> anyhow::Result<()> {
    require_isolation!();
    if !can_have_hosts() || !has_prometheus() {
        return Ok(());
    }
    let directory = PathBuf::from(format!("/var/tmp/proffer-test-{}-monitoring", std::process::id()));
    std::fs::create_dir_all(&directory)?;
    let hosts = Hosts::new(&directory, &["n1", "n2", "n3", "monitor"])?;
    let scenario = std::thread::spawn(move || {
        hosts.enter("monitor")?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let mut site = Site::new(hosts, directory.clone());
            let checked = check(&mut site).await;
            site.stop().await;
            checked.with_context(|| format!("logs are in {}", directory.display()))?;
            Ok(std::fs::remove_dir_all(&directory)?)
        })
    });
    scenario.join().expect("the scenario does not panic")
}

async fn check(site: &mut Site) -> anyhow::Result<()> {
    site.start_cluster().await?;
    site.start_workloads().await?;
    site.start_prometheus().await?;
    until_series("up == 1", 10).await?;
    until_series(r#"proffer_stream_job_up{exported_job="numbers"} == 1"#, 1).await?;

    // Two schedulers are scraped, and the alert fires once.
    until_series(
        r#"ALERTS{alertname="service-failing",service="broken",alertstate="firing"}"#,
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
    site.processes.remove("n3-master").context("a master")?.kill();
    until_series(r#"ALERTS{alertname="no-spare-master"}"#, 1).await?;
    until_series(r#"ALERTS{alertname="target-down",job="proffer-master"}"#, 1).await?;

    // The token reads metrics and nothing else.
    let token = std::fs::read_to_string(site.directory.join("proffer.token"))?;
    let mut statuses = BTreeSet::new();
    for node in ["n1", "n2"] {
        let control = format!("{}:8090", site.hosts.address(node));
        let request = proffer_http::client::Request::get(&control, "/v1/services").within(DEADLINE);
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

/// The hosts and their processes.
struct Site {
    processes: BTreeMap<String, LocalProcess>,
    hosts: Hosts,
    directory: PathBuf,
    masters: String,
    administrator: String,
}

impl Site {
    fn new(hosts: Hosts, directory: PathBuf) -> Self {
        Self {
            processes: BTreeMap::new(),
            masters: NODES.map(|node| format!("{}:5050", hosts.address(node))).join(","),
            administrator: format!("@{}/n1/master/admin", directory.display()),
            hosts,
            directory,
        }
    }

    /// Starts `proffer KIND ARGUMENTS` on a node, with the token of this kind if there is one. No argument has a space.
    fn start(&mut self, node: &str, kind: &str, arguments: &str) -> anyhow::Result<()> {
        let token = self.directory.join(format!("{kind}.token"));
        let credential = token
            .exists()
            .then(|| format!("PROFFER_CREDENTIAL=@{}", token.display()));
        let command = [
            cluster::built("proffer-under-test")?.display().to_string(),
            kind.to_owned(),
        ];
        let arguments = arguments.split_whitespace().map(str::to_owned);
        let words: Vec<String> = credential.into_iter().chain(command).chain(arguments).collect();
        let process = self.hosts.start(node, kind, Path::new("env"), &words)?;
        self.processes.insert(format!("{node}-{kind}"), process);
        Ok(())
    }

    /// Runs a command as the administrator until it succeeds, and returns its output.
    async fn administer(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let mut last = None;
        let waited = until("the command to succeed", async || {
            let output = proffer_as(&self.masters, &self.administrator, arguments).await?;
            Ok(last.insert(output).status.success())
        });
        waited.await.with_context(|| format!("{arguments:?}: {last:?}"))?;
        Ok(String::from_utf8(last.context("an output")?.stdout)?)
    }

    async fn start_cluster(&mut self) -> anyhow::Result<()> {
        let authority = Authority::generate();
        let join_token = JoinToken::new(Kind::Agent, None, None).sign(&authority).to_string();
        let (masters, root) = (self.masters.clone(), self.directory.display().to_string());
        for node in NODES {
            let (address, home) = (self.hosts.address(node), format!("{root}/{node}"));
            std::fs::create_dir_all(format!("{home}/master"))?;
            std::fs::write(format!("{home}/master/cluster.key"), authority.to_pem())?;
            let master = format!("--listen={address}:5050 --work-dir={home}/master --peers={masters}");
            self.start(node, "master", &master)?;
            let agent = format!(
                "--master={masters} --listen={address}:5051 --hostname={address} --work-dir={home}/agent --runtime-dir={home}/run \
                 --cgroup-root=proffer-monitoring-{}-{node} --writable={root}/data --resources=cpus:4;mem:2048;disk:2048 \
                 --join-token={join_token}",
                std::process::id()
            );
            std::fs::create_dir_all(format!("{root}/data"))?;
            self.start(node, "agent", &agent)?;
        }
        let open = std::os::unix::fs::PermissionsExt::from_mode(0o777);
        std::fs::set_permissions(format!("{root}/data"), open)?;
        for kind in ["services", "streaming"] {
            let token = self
                .administer(&["access", "add", kind, "--role=web", "--user=nobody"])
                .await?;
            std::fs::write(format!("{root}/{kind}.token"), token)?;
        }
        self.administer(&["access", "close"]).await?;
        for node in ["n1", "n2"] {
            let address = self.hosts.address(node);
            let common = format!("--master={masters} --role=web --user=nobody");
            let services = format!("{common} --control={address}:8090");
            self.start(node, "services", &services)?;
            let streaming = format!("{common} --control={address}:5053 --store={root}/data/store");
            self.start(node, "streaming", &streaming)?;
        }
        Ok(())
    }

    /// A quota, a service that crashes, and a streaming job with event time.
    async fn start_workloads(&self) -> anyhow::Result<()> {
        let root = self.directory.display();
        let (service, script) = (format!("{root}/broken.yaml"), format!("{root}/numbers.sql"));
        std::fs::write(&service, "{id: broken, command: exit 1}")?;
        let sql = format!(
            "CREATE SOURCE bids (auction BIGINT, ts TIMESTAMP, WATERMARK FOR ts AS ts) WITH (connector = 'generator', kind = 'bids', rate = 10);
             CREATE SINK sink WITH (connector = 'files', path = '{root}/data/out', format = 'json') AS
             SELECT window_start, COUNT(*) AS bids FROM TUMBLE(bids, ts, INTERVAL '1' SECOND) GROUP BY window_start, window_end;"
        );
        std::fs::write(&script, sql)?;
        self.administer(&[
            "quota",
            "set",
            "web",
            "--guarantee=cpus:1;mem:64;disk:64;gpus:1",
            "--force",
        ])
        .await?;
        self.administer(&["service", "run", &service]).await?;
        self.administer(&["stream", "run", "--detach", &script]).await?;
        Ok(())
    }

    async fn start_prometheus(&mut self) -> anyhow::Result<()> {
        let root = self.directory.display().to_string();
        for line in documented("sh")?.replace("/etc/prometheus", &root).lines() {
            let (command, file) = line.split_once(" > ").context("a redirection")?;
            let arguments: Vec<&str> = command.split_whitespace().skip(1).collect();
            std::fs::write(file, self.administer(&arguments).await?)?;
        }
        let mut configuration = documented("yaml")?.replace("/etc/prometheus", &root);
        for node in NODES {
            configuration = configuration.replace(&format!("{node}:"), &format!("{}:", self.hosts.address(node)));
        }
        let intervals = "global: {scrape_interval: 2s, evaluation_interval: 1s}\n";
        std::fs::write(format!("{root}/prometheus.yml"), format!("{intervals}{configuration}"))?;
        std::fs::write(format!("{root}/alerts.yml"), RULES)?;
        // The shell ignores the arguments that `start` appends.
        let line = format!(
            "exec prometheus --config.file={root}/prometheus.yml --storage.tsdb.path={root}/tsdb --web.listen-address={PROMETHEUS}"
        );
        let process = self
            .hosts
            .start("monitor", "prometheus", Path::new("sh"), &["-c".to_owned(), line])?;
        self.processes.insert("prometheus".to_owned(), process);
        Ok(())
    }

    /// Stops the agents so that they remove their containers and cgroups.
    async fn stop(mut self) {
        let agents = self.processes.iter_mut().filter(|(name, _)| name.ends_with("-agent"));
        for (_, agent) in agents {
            agent.signal(Signal::USR1);
            agent.wait(DEADLINE).await;
        }
    }
}
