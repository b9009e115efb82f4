//! The job specification, which users write in YAML or JSON.
//!
//! A parsed [`JobSpec`] is valid, and its steps are in an order in which each follows its dependencies. A job with one
//! step may have that step's fields at the top level. With `steps`, such fields are defaults for all steps.

mod array;
mod changes;
mod dependencies;
pub mod file;
pub mod overrides;
pub(crate) mod references;
mod schedule;
mod secrets;
mod selected_step;
mod step;
pub(crate) mod task;
#[cfg(test)]
mod tests;
mod upload;

use std::collections::BTreeSet;
use std::time::Duration;

use proffer_proto::{Rejection, roles};
use proffer_task_spec::constraints;
use proffer_task_spec::fields::{FieldReader, read_seconds};
use proffer_task_spec::patterns::PatternBudget;
use proffer_task_spec::problems::Problems;
use proffer_task_spec::values::{check_count, check_label, check_range};
use serde::{Deserialize, Deserializer, Serialize, de};
use serde_json::{Map, Value};

use crate::indices::{CHUNK_TASKS, chunks_of};
use crate::job_id::JobId;

pub(crate) use dependencies::Condition;
pub(crate) use schedule::{MissedRunPolicy, Overlap, ScheduleSpec};
pub use secrets::mark_inline_secrets;
pub(crate) use step::{GANG_MAX, StepSpec};
pub use upload::UploadId;

/// The size limit of a specification as JSON. A stored value may have 1 MiB.
pub const BYTES_MAX: usize = 1_000_000;

/// The maximum number of tasks of one job.
const TASKS_MAX: u64 = 1_000_000;

/// The maximum number of tasks with outputs in one job. The location of each is stored.
const OUTPUT_TASKS_MAX: u64 = 10_000;

/// The maximum number of chunks of task states in one job. Each is a key of the replicated state.
const CHUNKS_MAX: usize = 5000;

/// The time for which a finished run and its results are kept.
pub(crate) const RETENTION: Duration = Duration::from_secs(7 * 86_400);

const STEPS_MAX: usize = 100;

/// The name of the step of a job without `steps`.
const ONLY_STEP: &str = "main";

/// The specification of a job.
#[derive(Clone, Debug, Serialize)]
pub struct JobSpec {
    /// Its name, a DNS label.
    pub(crate) name: String,
    /// The role that owns it. Every stored job has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) role: Option<String>,
    /// Within a role, the job with the higher priority gets resources first.
    pub(crate) priority: i32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) schedule: Option<ScheduleSpec>,
    /// The checksum of an archive that is extracted into each sandbox.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) upload: Option<String>,
    /// The seconds for which the results of a finished run are kept, if not [`RETENTION`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) keep_results: Option<f64>,
    pub(crate) steps: Vec<StepSpec>,
}

impl JobSpec {
    /// Parses and validates a specification.
    ///
    /// # Errors
    /// The rejection lists the problems, and has the path of the first.
    pub fn from_value(mut value: Value) -> Result<Self, Rejection> {
        if let Value::Object(job) = &mut value {
            overrides::apply_defaults(job)?;
            mark_inline_secrets(job);
        }
        let has_steps = value.get("steps").is_some();
        let spec = Self::from_stored(value)?;
        let mut budget = PatternBudget::default();
        for step in &spec.steps {
            // The steps are sorted by now, so their positions are not those in the file.
            constraints::check_patterns(&step.task.constraints, &mut budget).map_err(|rejection| match has_steps {
                true => rejection.within(format_args!("steps[{:?}]", step.name)),
                false => rejection,
            })?;
        }
        if let Some(schedule) = &spec.schedule {
            let occurs = schedule.times.check_occurs(&schedule.cron);
            occurs.map_err(|rejection| rejection.within("schedule"))?;
        }
        let chunks = spec.chunk_count();
        if chunks > CHUNKS_MAX {
            let problem = format!("has indices in {chunks} blocks of {CHUNK_TASKS}");
            let accepted = format!("up to {CHUNKS_MAX} in one job; use denser indices, or items");
            return Err(Rejection::new("steps", problem, accepted));
        }
        Ok(spec)
    }

    /// Like [`Self::from_value`], without the checks that a job of an older release may fail.
    fn from_stored(value: Value) -> Result<Self, Rejection> {
        let mut fields = FieldReader::new(value)?;
        let has_steps = fields.has("steps");
        if let Some(Value::Array(steps)) = fields.peek("steps") {
            check_count("steps", steps.len(), STEPS_MAX)?;
        }
        let mut spec = Self {
            name: fields.required("name", "a string"),
            role: fields.optional("role", "the name of a role"),
            priority: fields.optional("priority", "an integer").unwrap_or(0),
            schedule: fields.nested("schedule", ScheduleSpec::read),
            upload: fields.optional("upload", "the checksum of an archive"),
            keep_results: fields.nested("keep_results", read_seconds),
            steps: fields.list("steps", StepSpec::read_named),
        };
        if !has_steps {
            spec.steps.push(StepSpec::read(ONLY_STEP.to_owned(), &mut fields));
        }
        Problems::from(fields.finish(())).into_result()?;
        spec.problems(has_steps).into_result()?;
        spec.steps = dependencies::sort(spec.steps)?;
        spec.check_size()?;
        Ok(spec)
    }

    fn problems(&self, has_steps: bool) -> Problems {
        let mut problems = Problems::from(check_label("name", &self.name));
        if let Some(role) = &self.role {
            problems.push(roles::check(role, "role"));
        }
        problems.push(check_range("priority", self.priority.into(), -1000.0, 1000.0));
        problems.push(self.upload.as_deref().map_or(Ok(()), upload::check_checksum));
        if let Some(seconds) = self.keep_results {
            problems.push(check_range("keep_results", seconds, 1.0, RETENTION.as_secs_f64()));
        }
        match self.steps.first() {
            None => problems.push(Rejection::new("steps", "is empty", "at least one step")),
            Some(only) if !has_steps => problems.push(only.validate()),
            Some(_) => problems.push_each("steps", &self.steps, StepSpec::validate),
        }
        let tasks = self.task_count();
        if tasks > TASKS_MAX {
            let field = if has_steps { "steps" } else { "array" };
            let accepted = format!("up to {TASKS_MAX} tasks in one job");
            problems.push(Rejection::new(field, format!("has {tasks} tasks"), accepted));
        }
        let tasks = self.output_task_count();
        if tasks > OUTPUT_TASKS_MAX {
            let field = if has_steps { "steps" } else { "outputs" };
            let accepted = format!("up to {OUTPUT_TASKS_MAX} in one job; write more results to a volume or storage");
            problems.push(Rejection::new(
                field,
                format!("has {tasks} tasks with outputs"),
                accepted,
            ));
        }
        problems
    }

    fn check_size(&self) -> Result<(), Rejection> {
        match self.encode().len() {
            ..=BYTES_MAX => Ok(()),
            bytes => Err(too_large(&format!("has {bytes} bytes as JSON"))),
        }
    }

    /// The names of all secrets that the steps need.
    pub(crate) fn secrets(&self) -> impl Iterator<Item = &str> {
        self.steps.iter().flat_map(|step| step.task.secrets())
    }

    pub(crate) fn has_schedule(&self) -> bool {
        self.schedule.is_some()
    }

    pub(crate) fn role(&self) -> &str {
        self.role.as_deref().unwrap_or("*")
    }

    pub(crate) fn job_id(&self) -> JobId {
        JobId::new(&self.name, roles::team(self.role()))
    }

    /// The steps that run as Unix users of the host. The users of an image are not those of the host.
    pub(crate) fn host_steps(&self) -> impl Iterator<Item = &StepSpec> {
        self.steps.iter().filter(|step| step.task.image.is_none())
    }

    /// The Unix users of [`Self::host_steps`]. `default` is that of the framework.
    pub(crate) fn users<'a>(&'a self, default: &'a str) -> BTreeSet<&'a str> {
        let users = self.host_steps().map(|step| step.task.user.as_deref());
        users.map(|user| user.unwrap_or(default)).collect()
    }

    /// Gives each step without a user that of the step with its name in `previous`, or else that of the first step.
    pub(crate) fn inherit_users(&mut self, previous: &Self) {
        let steps = self.steps.iter_mut();
        for step in steps.filter(|step| step.task.image.is_none() && step.task.user.is_none()) {
            let same = previous.host_steps().find(|old| old.name == step.name);
            let old = same.or_else(|| previous.host_steps().next());
            step.task.user = old.and_then(|old| old.task.user.clone());
        }
    }

    pub(crate) fn task_count(&self) -> u64 {
        self.steps.iter().map(|step| step.indices().len()).sum()
    }

    pub(crate) fn chunk_count(&self) -> usize {
        self.steps.iter().map(|step| chunks_of(&step.indices()).len()).sum()
    }

    pub(crate) fn output_task_count(&self) -> u64 {
        let steps = self.steps.iter().filter(|step| !step.outputs.is_empty());
        steps.map(|step| step.indices().len()).sum()
    }

    /// The positions of the steps in a step's `inputs`.
    pub(crate) fn inputs_of(&self, step: usize) -> impl Iterator<Item = usize> {
        let names = self.steps[step].inputs.iter();
        names.filter_map(|name| self.steps.iter().position(|other| other.name == *name))
    }

    /// The specification as a job file would have it.
    pub(crate) fn to_file(&self) -> Map<String, Value> {
        let mut job: Map<String, Value> = serde_json::from_slice(&self.encode()).expect("a job is encoded as a map");
        if matches!(&self.steps[..], [only] if only.name == ONLY_STEP)
            && let Some(Value::Array(mut steps)) = job.remove("steps")
            && let Some(Value::Object(step)) = steps.pop()
        {
            job.extend(step.into_iter().filter(|(field, _)| field != "name"));
        }
        job
    }

    pub(crate) fn upload_id(&self) -> Option<UploadId> {
        Some(UploadId {
            checksum: self.upload.clone()?,
            role: self.role().to_owned(),
        })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("the keys of all maps are strings")
    }
}

pub(crate) fn too_large(problem: &str) -> Rejection {
    let accepted = format!("up to {BYTES_MAX} bytes; for a long list of items, use a range and `upload`");
    Rejection::new("", problem, accepted)
}

impl<'de> Deserialize<'de> for JobSpec {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::from_stored(Value::deserialize(deserializer)?).map_err(de::Error::custom)
    }
}
