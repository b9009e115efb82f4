//! The state of a running campaign, and the steps that its actions share.

use std::sync::Mutex;
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::thread::Scope;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};

use super::cluster::{Cluster, HOSTS, SCHEDULERS};
use super::health::{self, Cause, Status};
use super::retry;
use super::workload::{Probe, Workload};
use crate::systemd::page::Shell as _;

/// A restore may hold the backlog: its scheduler kills the replaced tasks of an agent that returns from a partition, and
/// afterwards cannot tell such a kill from a cancellation.
pub(super) const HELD_BACKLOG: Cause = Cause {
    kinds: &["restored"],
    name: "jobs/lab/backlog",
};

/// SplitMix64.
#[derive(Debug)]
pub(super) struct Random(pub(super) u64);

impl Random {
    pub(super) fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let hash = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((hash ^ (hash >> 31)) % limit as u64) as usize
    }

    pub(super) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }
}

/// The first keys of the registry and of the batch jobs that a backup may lack.
#[derive(Debug, Clone, Copy)]
pub(super) struct BackupMarks {
    pub(super) registry: u64,
    pub(super) launch: u64,
}

#[derive(Debug)]
pub(super) struct Campaign<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) workload: &'a Workload,
    pub(super) random: Random,
    /// The newest backup in `/var/backups` of n1.
    pub(super) backup: Option<BackupMarks>,
    /// The agents that were removed, and must be removed again after a restore.
    pub(super) removed_agents: Vec<String>,
    /// The number of printed remedies that were followed.
    pub(super) remedies: usize,
    /// Makes each client attempt its next write early.
    clients: Vec<SyncSender<()>>,
    /// The causes of outages that the current action has introduced.
    causes: &'a Mutex<Vec<Cause>>,
    /// The first outage that status did not explain.
    violation: &'a Mutex<Option<anyhow::Error>>,
}

impl Campaign<'_> {
    /// Deploys the workload, and runs `body` while the clients probe and their outages are checked.
    pub(super) fn run(
        cluster: &Cluster,
        seed: u64,
        body: impl FnOnce(&mut Campaign<'_>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let (workload, causes, violation) = (&Workload::default(), &Mutex::new(Vec::new()), &Mutex::new(None));
        Workload::deploy(cluster)?;
        retry("the workload", || workload.discover(cluster))?;
        Workload::fill(cluster)?;
        std::thread::scope(|scope| {
            let client = |probe: Probe| repeat(scope, probe.interval(), move || workload.probe(cluster, probe));
            let _monitor = repeat(scope, Duration::from_millis(500), move || {
                let causes = causes.lock().unwrap().clone();
                if let Err(error) = health::check_outages(cluster, workload, &causes) {
                    violation.lock().unwrap().get_or_insert(error);
                }
            });
            let mut campaign = Campaign {
                cluster,
                workload,
                random: Random(seed),
                backup: None,
                removed_agents: Vec::new(),
                remedies: 0,
                clients: Probe::ALL.map(client).into(),
                causes,
                violation,
            };
            campaign.settle().context("before the first action")?;
            body(&mut campaign)
        })
    }

    pub(super) fn any_host(&mut self) -> &'static str {
        self.random.pick(&HOSTS)
    }

    pub(super) fn other_host(&mut self, host: &str) -> &'static str {
        let others: Vec<&str> = HOSTS.into_iter().filter(|other| *other != host).collect();
        self.random.pick(&others)
    }

    /// The leader's machine, the database's, or any.
    pub(super) fn victim(&mut self) -> anyhow::Result<&'static str> {
        let choices = [self.cluster.leader()?, self.cluster.database_host()?, self.any_host()];
        Ok(self.random.pick(&choices))
    }

    /// Declares findings that explain an outage during the current action.
    pub(super) fn cause(&self, kinds: &'static [&'static str], name: &'static str) -> Cause {
        let cause = Cause { kinds, name };
        self.causes.lock().unwrap().push(cause);
        cause
    }

    pub(super) fn status(&self) -> anyhow::Result<Status> {
        Status::read(self.cluster)
    }

    /// Waits until `proffer status` reports a cause, and returns the finding's text.
    pub(super) fn diagnose(&self, cause: Cause) -> anyhow::Result<String> {
        let finding = retry("a finding", || self.status()?.finding(cause))?;
        self.cluster.note(&format!("status reports: {finding}"));
        Ok(finding)
    }

    /// Runs a script, and waits until a unit then logs a line that contains `needle`. Returns the line.
    pub(super) fn provoke(&self, host: &str, script: &str, unit: &str, needle: &str) -> anyhow::Result<String> {
        let known = self.cluster.machines.log(host, unit).len();
        self.cluster.run(host, script)?;
        self.logged(host, unit, known, needle)
    }

    /// Waits for a line that contains `needle`, after the first `known` bytes of a unit's log.
    pub(super) fn logged(&self, host: &str, unit: &str, known: usize, needle: &str) -> anyhow::Result<String> {
        let line = retry(&format!("`{needle}` in the log of the {unit} on {host}"), || {
            let log = self.cluster.machines.log(host, unit);
            let mut lines = log.get(known..).unwrap_or_default().split_inclusive('\n');
            let found = lines.find(|line| line.contains(needle) && line.ends_with('\n'));
            found.map(str::to_owned).context("no such line")
        })?;
        self.cluster.note(&format!("the {unit} on {host} logs: {line}"));
        Ok(line)
    }

    /// Returns a command that a message prints, for the caller to run.
    pub(super) fn remedy(&mut self, message: &str, prefix: &str, values: &[(&str, &str)]) -> anyhow::Result<String> {
        self.remedies += 1;
        health::remedy(message, prefix, values)
    }

    /// The same for a finding. Just after an election, it may lack what only a scheduler knows.
    pub(super) fn remedy_for(&mut self, cause: Cause, prefix: &str, values: &[(&str, &str)]) -> anyhow::Result<String> {
        self.remedies += 1;
        retry("a remedy", || {
            health::remedy(&self.status()?.finding(cause)?, prefix, values)
        })
    }

    /// Checks that a message has an instruction in words, which the caller then follows.
    pub(super) fn instruction(&mut self, message: &str, words: &str) -> anyhow::Result<()> {
        self.remedies += 1;
        ensure!(message.contains(words), "this message lacks `{words}`: {message}");
        Ok(())
    }

    /// Waits until each of these probes has succeeded in an attempt that starts from now on.
    pub(super) fn progress(&self, probes: &[Probe]) -> anyhow::Result<()> {
        let start = Instant::now();
        retry("the progress of the clients", || {
            let mut pending = Vec::new();
            for probe in probes {
                let ledger = self.workload.ledger(*probe);
                if ledger.succeeded < Some(start) {
                    let _ = self.clients[*probe as usize].try_send(());
                    pending.push((probe, ledger.failing.clone().map(|outage| outage.error)));
                }
            }
            ensure!(pending.is_empty(), "{pending:?}");
            Ok(())
        })
    }

    /// Waits until three masters vote and have caught up.
    pub(super) fn masters_in_sync(&self) -> anyhow::Result<()> {
        retry("three masters in sync", || {
            let masters = self.cluster.list("proffer masters ls")?;
            let in_sync = masters
                .iter()
                .filter(|master| master["role"] == "voter" && master["reachable"] == true && master["behind"] == 0);
            ensure!(masters.len() == 3 && in_sync.count() == 3, "{masters:?}");
            Ok(())
        })
    }

    /// Waits until the cluster is healthy and all clients make progress, and checks that no data is lost.
    pub(super) fn settle(&self) -> anyhow::Result<()> {
        let settled = self
            .wait_until_healthy()
            .and_then(|()| self.workload.verify(self.cluster));
        if let Some(violation) = self.violation.lock().unwrap().take() {
            return Err(violation.context(format!("afterwards: {settled:?}")));
        }
        settled?;
        self.causes.lock().unwrap().clear();
        self.ensure_no_panic()
    }

    pub(super) fn wait_until_healthy(&self) -> anyhow::Result<()> {
        self.masters_in_sync()?;
        retry("ready services", || self.workload.discover(self.cluster))?;
        self.progress(&Probe::ALL)?;
        retry("a healthy cluster", || {
            let agents = self.cluster.list("proffer agents")?;
            let is_active = agents.len() == 3 && agents.iter().all(|agent| agent["state"] == "active");
            ensure!(is_active, "the agents are {agents:?}");
            let volumes = self.cluster.list("proffer volumes ls")?;
            ensure!(volumes.len() == 4, "four instances have the volumes {volumes:?}");
            let status = self.status()?;
            self.release_backlog(&status)?;
            status.ensure_healthy()?;
            self.workload.discover(self.cluster)
        })
    }

    /// Follows the printed remedy if a restore in the current action has held the backlog.
    fn release_backlog(&self, status: &Status) -> anyhow::Result<()> {
        let is_expected = self.causes.lock().unwrap().contains(&HELD_BACKLOG);
        if is_expected && let Ok(finding) = status.finding(HELD_BACKLOG) {
            let remedy = health::remedy(&finding, "proffer masters accept-backup", &[])?;
            self.cluster.operate(&remedy)?;
        }
        Ok(())
    }

    fn ensure_no_panic(&self) -> anyhow::Result<()> {
        for host in HOSTS {
            for unit in ["master", "agent"].into_iter().chain(SCHEDULERS) {
                if self.cluster.machines.log(host, unit).contains("panicked at") {
                    bail!("the {unit} on {host} has panicked");
                }
            }
        }
        Ok(())
    }
}

/// Repeats a step in a thread, until the returned sender is dropped. A message shortens the pause.
fn repeat<'a>(scope: &'a Scope<'a, '_>, pause: Duration, step: impl Fn() + Send + 'a) -> SyncSender<()> {
    let (sender, receiver) = mpsc::sync_channel(1);
    let shortest = pause.min(Duration::from_millis(500));
    scope.spawn(move || {
        while receiver.recv_timeout(pause - shortest) != Err(RecvTimeoutError::Disconnected) {
            step();
            // This drops a message that has arrived during the step.
            let _ = receiver.try_recv();
            std::thread::sleep(shortest);
        }
    });
    sender
}
