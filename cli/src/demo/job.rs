//! The demo's streaming job: counts requests by route and second from the service's access logs, exactly once.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use proffer_sdk::Masters;
use proffer_streaming::scheduler::{Change, Config, JobPhase, JobSpec, JobStatus, Outcome, Remote};
use serde::Deserialize;

use super::{ErrorContext, SERVICE, announce, failed, with_timeout};
use crate::exit::Failure;

const NAME: &str = "access";
const WORKERS: usize = 2;
/// Output directories of the job: snapshots, window results, and late requests.
const STORE: &str = "streams";
const WINDOWS: &str = "windows";
const LATE: &str = "late";

pub(super) struct Job {
    remote: Remote,
    directory: PathBuf,
}

/// The final status of the job.
pub(super) struct JobResult {
    pub(super) outcome: Option<Outcome>,
    pub(super) restarts: u64,
    /// Number of malformed lines.
    pub(super) rejected: u64,
    /// Number of tasks over all attempts.
    pub(super) launched: u64,
}

/// Totals of the job's output.
#[derive(Default)]
pub(super) struct JobTotals {
    pub(super) requests: u64,
    pub(super) late: u64,
    pub(super) windows: u64,
}

/// Returns the configuration of the streaming framework.
pub(super) fn config(masters: Masters, program: &Path, directory: &Path, user: &str) -> Config {
    Config {
        user: Some(user.to_owned()),
        store: directory.join(STORE).display().to_string(),
        worker: vec![program.display().to_string(), "stream-worker".to_owned()],
        ..Config::new(masters)
    }
}

fn script(directory: &Path) -> String {
    let path = |name: &str| directory.join(name).display().to_string();
    let logs = path(&format!("agent-*/work/sandboxes/*/{SERVICE}.*/**/access.log"));
    let (windows, late) = (path(WINDOWS), path(LATE));
    format!(
        "CREATE SOURCE requests (
           ts_ms BIGINT, route VARCHAR, status INT, latency_us BIGINT,
           at AS TO_TIMESTAMP_LTZ(ts_ms, 3),
           WATERMARK FOR at AS at - INTERVAL '1' SECOND
         ) WITH (connector = 'files', path = '{logs}', format = 'json', idle_ms = 500);
         CREATE SINK windows WITH (connector = 'files', path = '{windows}', format = 'json');
         CREATE SINK late WITH (connector = 'files', path = '{late}', format = 'json');
         INSERT INTO windows
         SELECT route, EPOCH_MS(window_start) AS second, COUNT(*) AS requests,
                COUNT(*) FILTER (WHERE status >= 500) AS errors, APPROX_PERCENTILE(latency_us, 0.99) AS p99_us
         FROM TUMBLE(requests, at, INTERVAL '1' SECOND, late => late)
         GROUP BY route, window_start, window_end;"
    )
}

impl Job {
    /// Starts the job, and waits until it runs.
    pub(super) async fn start(remote: Remote, directory: &Path) -> Result<Job, Failure> {
        for name in [STORE, WINDOWS, LATE] {
            let path = directory.join(name);
            let created = std::fs::create_dir_all(&path)
                .and_then(|()| std::fs::set_permissions(&path, PermissionsExt::from_mode(0o1777)));
            created.context(&format!("create {}", path.display()))?;
        }
        let spec = JobSpec {
            workers: WORKERS,
            cpus: 0.25,
            mem: 128.0,
            ..JobSpec::sql(NAME, script(directory))
        };
        let started = std::time::Instant::now();
        remote
            .change(NAME, Change::Run(Box::new(spec)))
            .await
            .context("start the streaming job")?
            .context("start the streaming job")?;
        let job = Job {
            remote,
            directory: directory.to_owned(),
        };
        let status = job
            .wait("the streaming job to run", |job| job.phase == JobPhase::Running)
            .await?;
        let workers = status.attempt.iter().flat_map(|attempt| &attempt.workers);
        announce(format!(
            "streaming job: {WORKERS} workers run after {} ms, data plane at {}",
            started.elapsed().as_millis(),
            workers.map(|worker| worker.address()).collect::<Vec<_>>().join(" ")
        ));
        Ok(job)
    }

    fn status(&self) -> Option<JobStatus> {
        let catalogue = self.remote.catalogue();
        catalogue.jobs.get(NAME).map(|job| JobStatus::clone(job))
    }

    /// Waits until the job meets the condition or has ended.
    async fn wait(&self, what: &str, condition: impl Fn(&JobStatus) -> bool) -> Result<JobStatus, Failure> {
        let waiting = self.remote.wait_for(|catalogue| {
            let job = catalogue.jobs.get(NAME);
            job.is_some_and(|job| job.outcome.is_some() || condition(job))
        });
        with_timeout(what, waiting)
            .await?
            .context("wait for the streaming job")?;
        let status = self
            .status()
            .ok_or_else(|| failed("find the streaming job", "the scheduler no longer lists it"))?;
        match &status.outcome {
            Some(Outcome::Failed(reason)) => Err(failed("run the streaming job", reason)),
            _ => Ok(status),
        }
    }

    /// Returns the requests read and the window rows written in the current attempt.
    pub(super) fn progress(&self) -> (u64, u64) {
        let report = self.status().and_then(|status| status.report);
        let vertices = report.map(|report| report.vertices).unwrap_or_default();
        let rows = |name: &str| {
            let vertex = vertices.iter().find(|vertex| vertex.name == name);
            vertex.map_or(0, |vertex| vertex.rows_in)
        };
        (rows("requests"), rows(WINDOWS))
    }

    /// Returns the current attempt, and the task id of one of its workers.
    pub(super) fn worker(&self) -> Result<(u64, String), Failure> {
        let attempt = self.status().and_then(|status| status.attempt);
        let found = attempt.and_then(|attempt| Some((attempt.number, attempt.workers.last()?.task_id.clone())));
        found.ok_or_else(|| failed("find a worker of the job", "the job has no running worker"))
    }

    /// Waits until a later attempt runs, and returns the downtime in milliseconds.
    pub(super) async fn wait_for_restart(&self, attempt: u64) -> Result<u64, Failure> {
        let is_later = |job: &JobStatus| job.attempt.as_ref().is_some_and(|item| item.number > attempt);
        let condition = |job: &JobStatus| job.phase == JobPhase::Running && is_later(job);
        let status = self.wait("the job to resume", condition).await?;
        Ok(status.last_gap_ms.unwrap_or_default())
    }

    /// Drains the job and waits for it to finish.
    pub(super) async fn drain(&self) -> Result<JobResult, Failure> {
        self.remote
            .change(NAME, Change::Drain)
            .await
            .context("drain the streaming job")?
            .context("drain the streaming job")?;
        let rejected = self.status().and_then(|status| status.report);
        let rejected = rejected.map_or(0, |report| report.vertices.iter().map(|vertex| vertex.rejected).sum());
        let status = self.wait("the streaming job to end", |_| false).await?;
        Ok(JobResult {
            outcome: status.outcome,
            restarts: status.restarts,
            rejected,
            launched: (status.restarts + 1) * WORKERS as u64,
        })
    }

    /// Sums the job's output.
    pub(super) fn counted(&self) -> Result<JobTotals, Failure> {
        #[derive(Deserialize)]
        struct Row {
            second: u64,
            requests: u64,
        }
        let mut counted = JobTotals::default();
        let mut seconds = BTreeSet::new();
        for line in lines(&self.directory.join(WINDOWS))? {
            let row: Row = serde_json::from_str(&line).context("read a row of a window")?;
            counted.requests += row.requests;
            seconds.insert(row.second);
        }
        counted.late = lines(&self.directory.join(LATE))?.len() as u64;
        counted.requests += counted.late;
        counted.windows = seconds.len() as u64;
        Ok(counted)
    }
}

/// Returns the lines of a sink's committed files. Uncommitted files begin with a dot.
fn lines(directory: &Path) -> Result<Vec<String>, Failure> {
    let error = |error: std::io::Error| failed(&format!("read {}", directory.display()), error);
    let mut lines = Vec::new();
    for entry in std::fs::read_dir(directory).map_err(error)? {
        let path = entry.map_err(error)?.path();
        let hidden = path
            .file_name()
            .is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
        if !hidden && path.is_file() {
            let text = std::fs::read_to_string(&path).map_err(error)?;
            lines.extend(text.lines().map(str::to_owned));
        }
    }
    Ok(lines)
}
