//! Compares `proffer status` with the actual state of the cluster, twice a second.
//!
//! Each reported state of a master, an agent or the leadership must have been true at some time in the last 15 s. So
//! failures and repairs must show up by then, and there must be no false reports.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::ensure;
use proffer_tests::site::{MASTER_PORT, Site};
use serde_json::Value;

use crate::{proffer_as_administrator, until};

const LAG_MAX: Duration = Duration::from_secs(15);
const INTERVAL: Duration = Duration::from_millis(500);
/// A pseudo-process that is down while there is no leader.
const LEADER: &str = "leader";

type Down = BTreeSet<&'static str>;

/// One run of the command.
struct Report {
    began: Instant,
    ended: Instant,
    down: Down,
    exit: Option<i32>,
    text: String,
}

pub(super) struct Status {
    /// The masters and agents, by their names in findings.
    names: BTreeMap<String, &'static str>,
    /// The sets of failed processes, with their start times.
    truth: Vec<(Instant, Down)>,
    reports: Arc<Mutex<Vec<Report>>>,
    polling: tokio::task::JoinHandle<anyhow::Result<()>>,
}

impl Status {
    /// Begins with a healthy cluster.
    pub(super) fn start(site: &Site) -> Self {
        let masters = site.layout.all('m').map(|name| (site.address(name, MASTER_PORT), name));
        let agents = site.layout.all('a').map(|name| (site.ip(name), name));
        let names: BTreeMap<String, &str> = masters.chain(agents).collect();
        let reports: Arc<Mutex<Vec<Report>>> = Arc::default();
        Self {
            truth: vec![(Instant::now(), Down::new())],
            polling: tokio::spawn(poll(site.masters.clone(), names.clone(), reports.clone())),
            names,
            reports,
        }
    }

    /// Records that these processes are down from now on, and no others.
    pub(super) fn expect(&mut self, processes: &[&str]) {
        let known = self.names.values().copied();
        let mut down: Down = known.clone().filter(|name| processes.contains(name)).collect();
        let masters = |names: &Down| -> Down { names.iter().copied().filter(|name| name.starts_with('m')).collect() };
        if masters(&down).len() * 2 >= masters(&known.collect()).len() {
            down.insert(LEADER);
        } else if masters(&down) != masters(self.down()) {
            // There may be an election.
            self.truth.push((Instant::now(), &down | &Down::from([LEADER])));
        }
        self.truth.push((Instant::now(), down));
    }

    /// Records that the failed processes are about to start one by one, so that each may be either down or up.
    pub(super) fn expect_restarts(&mut self) {
        let down = self.down().clone();
        self.truth
            .extend([(Instant::now(), Down::new()), (Instant::now(), down)]);
    }

    fn down(&self) -> &Down {
        &self.truth.last().expect("the truth has a beginning").1
    }

    /// Waits for an accurate report.
    pub(super) async fn agrees(&self) -> anyhow::Result<()> {
        let (since, down) = self.truth.last().expect("the truth has a beginning");
        let agrees = |report: &Report| {
            let is_same = report.down == *down || report.down.contains(LEADER) && down.contains(LEADER);
            report.began > *since && is_same
        };
        let waited = until("`proffer status`", async || {
            Ok(lock(&self.reports).last().is_some_and(agrees))
        })
        .await;
        println!("status agrees with {down:?} after {:?}", since.elapsed());
        self.check().and(waited)
    }

    /// Stops polling, and checks all reports.
    pub(super) async fn finish(mut self) -> anyhow::Result<()> {
        self.agrees().await?;
        self.polling.abort();
        (&mut self.polling).await.unwrap_or(Ok(()))
    }

    fn check(&self) -> anyhow::Result<()> {
        for report in lock(&self.reports).iter() {
            let Report { down, exit, text, .. } = report;
            let first = self.truth.iter().rposition(|(at, _)| *at + LAG_MAX <= report.began);
            let recent = self.truth[first.unwrap_or(0)..].iter();
            let recent: Vec<&Down> = recent
                .filter(|(at, _)| *at <= report.ended)
                .map(|(_, down)| down)
                .collect();
            // Without a leader nothing else is known.
            let others = self.names.values().copied().filter(|_| !down.contains(LEADER));
            for name in others.chain([LEADER]) {
                let was_true = recent.iter().any(|truth| truth.contains(name) == down.contains(name));
                ensure!(was_true, "status is wrong about {name}; down were {recent:?}:\n{text}");
            }
            let was_healthy = recent.iter().all(|truth| truth.is_empty());
            ensure!(!was_healthy || *exit == Some(0), "a false alarm:\n{text}");
            let is_calm = *exit == Some(0) || text.contains("The cluster is healthy");
            ensure!(down.is_empty() || !is_calm, "a failure without an alarm:\n{text}");
        }
        Ok(())
    }
}

fn lock(reports: &Mutex<Vec<Report>>) -> MutexGuard<'_, Vec<Report>> {
    reports.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn poll(
    masters: String,
    names: BTreeMap<String, &'static str>,
    reports: Arc<Mutex<Vec<Report>>>,
) -> anyhow::Result<()> {
    loop {
        let began = Instant::now();
        let output = proffer_as_administrator(&masters, &["status", "--json"]).await?;
        let json: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let mut down = Down::new();
        if json.is_null() {
            down.insert(LEADER);
        }
        for finding in json["findings"].as_array().into_iter().flatten() {
            let named = finding["names"].as_array().into_iter().flatten();
            match finding["kind"].as_str() {
                Some("no-leader") => down.extend([LEADER]),
                Some("agent-away" | "no-spare-master") => {
                    down.extend(named.filter_map(|name| names.get(name.as_str()?)))
                }
                _ => {}
            }
        }
        lock(&reports).push(Report {
            began,
            ended: Instant::now(),
            down,
            exit: output.status.code(),
            text: String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
        });
        tokio::time::sleep(INTERVAL).await;
    }
}
