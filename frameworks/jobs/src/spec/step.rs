//! One step of a job: its tasks, their number, and the rules for retries.

use std::time::Duration;

use proffer_proto::Rejection;
use proffer_sdk::restart_backoff::delay_ms;
use proffer_task_spec::fields::{FieldReader, read_seconds};
use proffer_task_spec::problems::Problems;
use proffer_task_spec::values::{check_count, check_label, check_range, check_sandbox_path};
use serde::Serialize;
use serde_json::Value;

use super::STEPS_MAX;
use super::array::Array;
use super::dependencies::Dependencies;
use super::task::TaskSpec;
use crate::indices::Indices;

/// The maximum number of members of a gang.
pub(crate) const GANG_MAX: u32 = 256;

const OUTPUTS_MAX: usize = 64;

const DAY_SECONDS: f64 = 86_400.0;

/// The specification of one step. Its durations are in seconds.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct StepSpec {
    pub(crate) name: String,
    #[serde(flatten)]
    pub(crate) dependencies: Dependencies,
    #[serde(flatten)]
    pub(crate) task: TaskSpec,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) array: Option<Array>,
    /// The maximum number of tasks that run at once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) parallel: Option<u32>,
    /// If more tasks than this have finally failed, the others are cancelled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) max_failures: Option<u32>,
    /// The number of tasks that start, fail and are retried together.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) gang: Option<u32>,
    pub(crate) retries: u32,
    /// The exit codes that are retried. If empty, every failure is.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) retry_on: Vec<u8>,
    /// The delay before the first retry. It doubles with each further one.
    pub(crate) retry_delay: f64,
    pub(crate) retry_delay_max: f64,
    /// The time limit of one attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) time_limit: Option<f64>,
    /// True if a task that may have started must never run again.
    pub(crate) at_most_once: bool,
    /// True if the tasks may use revocable resources, and so may be preempted.
    pub(crate) revocable: bool,
    /// True if the tasks have the CPU priority of services. Omitted if false, because older releases reject the field.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) latency_sensitive: bool,
    /// The files and directories of each sandbox that can be downloaded.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) outputs: Vec<String>,
    /// The steps whose outputs each task gets.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) inputs: Vec<String>,
}

impl StepSpec {
    /// Reads an element of `steps`.
    pub(super) fn read_named(value: Value) -> Result<Self, Problems> {
        let mut fields = FieldReader::new(value)?;
        let name = fields.required("name", "a string");
        let mut dependencies = Dependencies::read(&mut fields);
        let inputs = fields.strings("inputs", "the name of a step, or a list of them");
        fields.reject(check_count("inputs", inputs.len(), STEPS_MAX));
        inputs
            .iter()
            .take(STEPS_MAX)
            .for_each(|input| dependencies.require(input));
        let step = Self {
            dependencies,
            inputs,
            ..Self::read(name, &mut fields)
        };
        fields.finish(step)
    }

    pub(super) fn read(name: String, fields: &mut FieldReader) -> Self {
        let retry_delay = fields.nested("retry_delay", read_seconds).unwrap_or(1.0);
        Self {
            name,
            dependencies: Dependencies::default(),
            task: TaskSpec::read(fields),
            array: fields.nested("array", Array::read),
            parallel: fields.optional("parallel", "a positive integer"),
            max_failures: fields.optional("max_failures", "a non-negative integer"),
            gang: fields.optional("gang", "the number of members"),
            retries: fields.optional("retries", "a non-negative integer").unwrap_or(0),
            retry_on: fields
                .optional("retry_on", "a list of exit codes, 1 to 255")
                .unwrap_or_default(),
            retry_delay,
            retry_delay_max: fields
                .nested("retry_delay_max", read_seconds)
                .unwrap_or(retry_delay.max(300.0)),
            time_limit: fields.nested("time_limit", read_seconds),
            at_most_once: fields.optional("at_most_once", "true or false").unwrap_or(false),
            revocable: fields.optional("revocable", "true or false").unwrap_or(false),
            latency_sensitive: fields.optional("latency_sensitive", "true or false").unwrap_or(false),
            outputs: fields
                .strings("outputs", "a path, or a list of them")
                .into_iter()
                .map(normalize)
                .collect(),
            inputs: Vec::new(),
        }
    }

    pub(super) fn validate(&self) -> Problems {
        let mut problems = Problems::from(check_label("name", &self.name));
        problems.push(self.task.validate(self.gang.is_some()));
        for (field, value, min, max) in [
            ("parallel", self.parallel.map(f64::from), 1.0, 1_000_000.0),
            ("gang", self.gang.map(f64::from), 1.0, GANG_MAX.into()),
            ("retries", Some(self.retries.into()), 0.0, 1000.0),
            ("retry_delay", Some(self.retry_delay), 0.0, DAY_SECONDS),
            (
                "retry_delay_max",
                Some(self.retry_delay_max),
                self.retry_delay.min(DAY_SECONDS),
                DAY_SECONDS,
            ),
            ("time_limit", self.time_limit, 0.001, 365.0 * DAY_SECONDS),
        ] {
            problems.push(value.map_or(Ok(()), |value| check_range(field, value, min, max)));
        }
        problems.push(check_count("retry_on", self.retry_on.len(), 255));
        if self.retry_on.contains(&0) {
            problems.push(Rejection::new("retry_on", "has 0, which is a success", "1 to 255"));
        }
        if !self.retry_on.is_empty() && self.retries == 0 {
            problems.push(Rejection::new("retry_on", "has no effect", "`retries` of at least 1"));
        }
        problems.push(check_count("outputs", self.outputs.len(), OUTPUTS_MAX));
        for (index, path) in self.outputs.iter().enumerate().take(OUTPUTS_MAX) {
            problems.push(check_output(&format!("outputs[{index}]"), path));
        }
        let is_gang = self.gang.is_some();
        for (field, other, is_conflict) in [
            ("retries", "at_most_once", self.retries > 0 && self.at_most_once),
            ("array", "gang", self.array.is_some() && is_gang),
            ("parallel", "gang", self.parallel.is_some() && is_gang),
            ("max_failures", "gang", self.max_failures.is_some() && is_gang),
            ("at_most_once", "gang", self.at_most_once && is_gang),
            ("revocable", "gang", self.revocable && is_gang),
        ] {
            if is_conflict {
                problems.push(Rejection::new(
                    field,
                    format!("cannot be combined with `{other}`"),
                    "one of them",
                ));
            }
        }
        problems
    }

    pub(crate) fn time_limit(&self) -> Option<Duration> {
        self.time_limit.map(Duration::from_secs_f64)
    }

    /// The delay before the retry with this number, in milliseconds.
    pub(crate) fn retry_delay_ms(&self, retry: u32) -> u64 {
        let millis = |seconds: f64| (seconds * 1000.0) as u64;
        delay_ms(retry, millis(self.retry_delay), 2.0, millis(self.retry_delay_max))
    }

    /// The indices of all tasks.
    pub(crate) fn indices(&self) -> Indices {
        match &self.array {
            Some(array) => array.indices(),
            None => Indices::range(0..=self.gang.unwrap_or(1).saturating_sub(1)),
        }
    }
}

/// Removes `./` and surplus slashes from a relative path, unless nothing would remain.
fn normalize(path: String) -> String {
    let parts = Vec::from_iter(path.split('/').filter(|part| !matches!(*part, "" | ".")));
    match parts.is_empty() || path.starts_with('/') {
        true => path.clone(),
        false => parts.join("/"),
    }
}

fn check_output(field: &str, path: &str) -> Result<(), Rejection> {
    match path.contains('*') {
        true => Err(Rejection::new(
            field,
            "is a pattern",
            "the path of a file or a directory",
        )),
        false => check_sandbox_path(field, path),
    }
}
