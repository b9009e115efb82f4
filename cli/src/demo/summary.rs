//! The demo's measurements and pass/fail checks.

use serde::Serialize;

use crate::exit::Failure;
use crate::output::{self, Format, columns};

/// The measurements of one run.
#[derive(Debug, Serialize)]
pub(crate) struct Summary {
    /// Requests with a complete response.
    pub(crate) requests_answered: u64,
    /// Requests that reached an instance of the web service, including those whose response was lost when an instance
    /// was killed.
    pub(crate) requests_sent: u64,
    /// Requests whose response was lost; only some of them reached the killed instance.
    pub(crate) requests_ambiguous: u64,
    /// Lines in all access logs.
    pub(crate) requests_logged: u64,
    /// Requests that the streaming job counted.
    pub(crate) requests_counted: u64,
    /// Counted requests that were too late for their window.
    pub(crate) late: u64,
    /// True if the logs hold every answered request exactly once, and nothing else.
    pub(crate) logs_agree: bool,
    /// Lines that the streaming job could not read.
    pub(crate) malformed: u64,
    /// Windows with requests.
    pub(crate) windows: u64,
    /// Size of the image that the demo built; `image_ready_ms` is the time until its service was ready.
    pub(crate) image_bytes: u64,
    pub(crate) image_ready_ms: f64,
    pub(crate) image_service_answers: bool,
    pub(crate) job_outcome: String,
    pub(crate) job_drained: bool,
    /// Number of job restarts.
    pub(crate) job_restarts: u64,
    /// Downtime of the job after a worker was killed.
    pub(crate) worker_gap_ms: u64,
    /// Tasks of the batch job when the load finished.
    pub(crate) batch_tasks_running: u64,
    pub(crate) batch_tasks_waiting: u64,
    pub(crate) batch_tasks_failed: u64,
    pub(crate) masters: u64,
    /// The time from killing the leading master until another one answered a call.
    pub(crate) leader_gap_ms: f64,
    /// Requests answered during the failover; `gap_requests_failed` counts lost responses.
    pub(crate) gap_requests_answered: u64,
    pub(crate) gap_requests_failed: u64,
    /// Tasks lost in the failover; `gap_updates_lost` counts missing terminal updates.
    pub(crate) gap_tasks_lost: u64,
    pub(crate) gap_updates_lost: u64,
    /// The time from restarting the killed master until it served again.
    pub(crate) master_back_ms: f64,
    pub(crate) tasks_launched: u64,
    /// Latency from ACCEPT to TASK_RUNNING.
    pub(crate) launch_p50_ms: f64,
    pub(crate) launch_p99_ms: f64,
    /// Instances that were replaced.
    pub(crate) restarts: u64,
    /// Time from the kill of an instance until its replacement ran, including backoff.
    pub(crate) replacement_ms: f64,
    /// Attempts to bind unallocated ports; `denied_binds` counts those that the kernel denied.
    pub(crate) tried_binds: u64,
    pub(crate) denied_binds: u64,
    pub(crate) request_p50_ms: f64,
    pub(crate) request_p99_ms: f64,
    pub(crate) requests_per_second: f64,
    /// Processes and cgroups that were not cleaned up.
    pub(crate) left_behind: Vec<String>,
    /// Steps that need root and did not run. Their measurements are zero.
    pub(crate) skipped: Vec<DemoStep>,
}

/// A step of the demo, and a row of its summary table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DemoStep {
    Launches,
    Service,
    Image,
    Job,
    Batch,
    Leader,
    Instance,
    Worker,
    Ports,
    End,
}

/// A row of the table.
#[derive(Debug, Serialize)]
struct StepRow {
    title: &'static str,
    result: String,
    /// `ok`, `FAILED` or `skipped`.
    outcome: &'static str,
}

columns!(row: StepRow {
    "" => row.outcome,
    "STEP" => row.title,
    "RESULT" => row.result,
});

impl Summary {
    /// Returns the messages of the checks that failed.
    pub(crate) fn failed_checks(&self) -> Vec<String> {
        let checks = self.checks().into_iter();
        let failed = checks.filter(|(step, passed, _)| !passed && !self.skipped.contains(step));
        failed.map(|(_, _, title)| title.to_owned()).collect()
    }

    /// Returns each check's step, result and failure message.
    fn checks(&self) -> [(DemoStep, bool, &'static str); 15] {
        [
            (
                DemoStep::Job,
                self.requests_counted == self.requests_sent,
                "the streaming job did not count exactly the requests sent",
            ),
            (
                DemoStep::Service,
                self.requests_logged == self.requests_sent,
                "the access logs do not hold exactly the requests sent",
            ),
            (
                DemoStep::Service,
                self.logs_agree,
                "an answered request is missing or repeated in the logs",
            ),
            (
                DemoStep::Image,
                self.image_service_answers,
                "the service did not answer from its image",
            ),
            (
                DemoStep::Job,
                self.malformed == 0,
                "the streaming job could not read some lines",
            ),
            (DemoStep::Job, self.windows > 0, "the streaming job emitted no window"),
            (
                DemoStep::Job,
                self.job_drained,
                "the streaming job did not read its sources to their end",
            ),
            (
                DemoStep::Batch,
                self.batch_tasks_running > 0 && self.batch_tasks_waiting > 0 && self.batch_tasks_failed == 0,
                "the batch job did not keep the cluster full",
            ),
            (
                DemoStep::Worker,
                self.job_restarts >= 1,
                "the killed worker was not replaced",
            ),
            (
                DemoStep::Leader,
                self.gap_requests_failed == 0,
                "a request failed during the master failover",
            ),
            (
                DemoStep::Leader,
                self.gap_tasks_lost == 0,
                "a task was lost with the leading master",
            ),
            (
                DemoStep::Leader,
                self.gap_updates_lost == 0,
                "a task's terminal status update was lost",
            ),
            (
                DemoStep::Instance,
                self.restarts >= 1,
                "the killed instance was not replaced",
            ),
            (
                DemoStep::Ports,
                self.tried_binds > 0 && self.denied_binds == self.tried_binds,
                "a bind outside the allocated ports was not denied",
            ),
            (
                DemoStep::End,
                self.left_behind.is_empty(),
                "processes or cgroups were left behind",
            ),
        ]
    }

    /// Prints it on standard output.
    pub(crate) fn print(&self, format: Format) -> Result<(), Failure> {
        match format {
            Format::Table => output::print(format, &self.rows())?,
            _ => drop(output::record(format, self)?),
        }
        Ok(())
    }

    fn rows(&self) -> Vec<StepRow> {
        let row = |step, title, result| {
            let failed = self.checks().iter().any(|(other, passed, _)| *other == step && !passed);
            let (outcome, result) = match (self.skipped.contains(&step), failed) {
                (true, _) => ("skipped", "needs root".to_owned()),
                (false, true) => ("FAILED", result),
                (false, false) => ("ok", result),
            };
            StepRow { title, result, outcome }
        };
        let left = match &self.left_behind[..] {
            [] => "no process and no cgroup is left".to_owned(),
            left => format!("left behind: {}", left.join(", ")),
        };
        vec![
            row(
                DemoStep::Launches,
                "tasks launched",
                format!(
                    "{}, each running after {:.1} ms (median)",
                    self.tasks_launched, self.launch_p50_ms
                ),
            ),
            row(
                DemoStep::Service,
                "web service",
                format!(
                    "{} requests answered, {:.0} per second, {:.1} ms (99th percentile)",
                    self.requests_answered, self.requests_per_second, self.request_p99_ms
                ),
            ),
            row(
                DemoStep::Image,
                "service from an image",
                format!(
                    "{} MB, built here, ready after {:.0} ms",
                    self.image_bytes / 1_000_000,
                    self.image_ready_ms
                ),
            ),
            row(
                DemoStep::Job,
                "streaming job",
                format!(
                    "{} of {} requests counted, in {} windows",
                    self.requests_counted, self.requests_sent, self.windows
                ),
            ),
            row(
                DemoStep::Batch,
                "another role's batch job",
                format!(
                    "{} tasks filled the cluster, {} waited for a free CPU",
                    self.batch_tasks_running, self.batch_tasks_waiting
                ),
            ),
            row(
                DemoStep::Leader,
                "leading master killed",
                format!(
                    "another one led after {:.0} ms; {} requests failed, {} tasks lost",
                    self.leader_gap_ms, self.gap_requests_failed, self.gap_tasks_lost
                ),
            ),
            row(
                DemoStep::Instance,
                "instance killed",
                format!("replaced after {:.0} ms", self.replacement_ms),
            ),
            row(
                DemoStep::Worker,
                "worker of the job killed",
                format!("the job continued after {} ms", self.worker_gap_ms),
            ),
            row(
                DemoStep::Ports,
                "forbidden ports tried",
                format!("{} of {} binds denied", self.denied_binds, self.tried_binds),
            ),
            row(DemoStep::End, "everything stopped", left),
        ]
    }
}

/// Returns a nearest-rank percentile, or 0 for no values.
pub(crate) fn percentile(values: &mut [u64], share: f64) -> u64 {
    values.sort_unstable();
    let rank = (values.len() as f64 * share).ceil() as usize;
    values.get(rank.clamp(1, values.len().max(1)) - 1).copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::percentile;

    #[test]
    fn percentiles_are_by_the_nearest_rank() {
        assert_eq!(percentile(&mut [], 0.5), 0);
        assert_eq!(percentile(&mut [7], 0.99), 7);
        let mut values: Vec<u64> = (1..=100).rev().collect();
        assert_eq!(percentile(&mut values, 0.5), 50);
        assert_eq!(percentile(&mut values, 0.99), 99);
    }
}
