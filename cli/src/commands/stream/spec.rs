//! Builds a job specification from a file and from flags, which override the file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use proffer_stream_engine::sql::{self, SqlError};
use proffer_streaming::scheduler::{JobDefinition, JobSpec};
use proffer_task_spec::resources::parse_size;
use serde::de::IgnoredAny;

use crate::commands::{name_and_value, read_file_or_stdin};
use crate::exit::Failure;

/// The file and flags that specify a job.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct SpecArgs {
    /// SQL script (FILE.sql), or a specification in YAML or JSON; `-` reads a script from standard input.
    file: PathBuf,
    /// Name of the job; by default the file's name.
    #[arg(long)]
    name: Option<String>,
    /// Number of workers.
    #[arg(long, short = 'w')]
    workers: Option<usize>,
    /// Smallest number of workers with which the job may run.
    #[arg(long, value_name = "WORKERS")]
    workers_min: Option<usize>,
    /// Largest number of workers under load.
    #[arg(long, value_name = "WORKERS")]
    workers_max: Option<usize>,
    /// CPUs for each worker.
    #[arg(long, value_parser = proffer_task_spec::resources::parse_cpus)]
    cpus: Option<f64>,
    /// Memory for each worker, such as 512MiB or 2GiB; a plain number is in MiB.
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    mem: Option<f64>,
    /// Role of the job; by default your only role, else the scheduler's. An update keeps the role.
    #[arg(long)]
    role: Option<String>,
    /// Unix user of the workers; by default the scheduler's user if you may use it, or else your default user.
    #[arg(long)]
    user: Option<String>,
    /// Container image of the workers.
    #[arg(long)]
    image: Option<String>,
    /// Host directory to mount at the same path in the workers; can be repeated.
    #[arg(long = "volume", value_name = "DIR")]
    volumes: Vec<String>,
    /// Environment variable of the workers, set to a secret stored with `proffer secret put`; can be repeated.
    #[arg(long = "secret", value_name = "NAME=ROLE/SECRET", value_parser = name_and_value)]
    secrets: Vec<(String, String)>,
    /// Length of an epoch, in milliseconds.
    #[arg(long, value_name = "MS")]
    epoch_ms: Option<u64>,
    /// Directory or bucket for snapshots; all agents must share it.
    #[arg(long, value_name = "DIR|URL")]
    store: Option<String>,
    #[command(flatten)]
    parameters: ParameterArgs,
}

/// Values for the parameters of a script.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct ParameterArgs {
    /// Value for `${NAME}` in the script; can be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = name_and_value)]
    set: Vec<(String, String)>,
}

impl ParameterArgs {
    /// Substitutes the values into a script.
    pub(super) fn fill(&self, script: &str) -> Result<String, SqlError> {
        sql::substitute(script, &self.set.iter().cloned().collect())
    }
}

impl SpecArgs {
    /// Reads the specification and validates it for a cluster.
    pub(super) fn read(&self) -> Result<JobDefinition, Failure> {
        let (job, _) = self.read_unchecked()?;
        self.validate(&job)?;
        Ok(job)
    }

    pub(super) fn validate(&self, job: &JobDefinition) -> Result<(), Failure> {
        job.validate().map_err(|rejection| self.rejected(&rejection))
    }

    /// The fields that the flags and the file's text set, even if to their defaults.
    fn stated_fields(&self, text: &str) -> BTreeSet<String> {
        let flags = [
            ("workers", self.workers.is_some()),
            ("workers_min", self.workers_min.is_some()),
            ("workers_max", self.workers_max.is_some()),
            ("cpus", self.cpus.is_some()),
            ("mem", self.mem.is_some()),
            ("image", self.image.is_some()),
            ("volumes", !self.volumes.is_empty()),
            ("epoch_ms", self.epoch_ms.is_some()),
        ];
        let mut stated: BTreeSet<String> = flags
            .iter()
            .filter(|(_, is_set)| *is_set)
            .map(|(name, _)| (*name).to_owned())
            .collect();
        if !is_script(&self.file) {
            let fields: BTreeMap<String, IgnoredAny> = proffer_sdk::yaml::from_str(text).unwrap_or_default();
            stated.extend(fields.into_keys());
        }
        stated
    }

    fn rejected(&self, reason: &dyn std::fmt::Display) -> Failure {
        Failure::rejected(format!("{}: {reason}", self.file.display()))
    }

    /// Reads the file and applies the flags, without validating the result. `proffer stream plan` uses this, because
    /// the planner accepts longer scripts than a cluster does. Also returns the [stated fields](Self::stated_fields).
    pub(super) fn read_unchecked(&self) -> Result<(JobDefinition, BTreeSet<String>), Failure> {
        let text = text(&self.file)?;
        let stated = self.stated_fields(&text);
        let rejected = |reason: &dyn std::fmt::Display| self.rejected(reason);
        let mut job = match is_script(&self.file) {
            true => JobSpec::sql(name_of(&self.file), text).into(),
            false => JobDefinition::from_yaml(&text).map_err(|rejection| rejected(&rejection))?,
        };
        if !self.volumes.is_empty() {
            job.set_volumes(self.volumes.clone());
        }
        let spec = &mut job.spec;
        match &spec.sql {
            Some(script) => spec.sql = Some(self.parameters.fill(script).map_err(|error| rejected(&error))?),
            None if self.parameters.set.is_empty() => {}
            None => return Err(rejected(&"only scripts have parameters; a program takes arguments")),
        }
        set(&mut spec.name, &self.name);
        set(&mut spec.workers, &self.workers);
        spec.workers_min = self.workers_min.or(spec.workers_min);
        spec.workers_max = self.workers_max.or(spec.workers_max);
        set(&mut spec.cpus, &self.cpus);
        set(&mut spec.mem, &self.mem);
        set(&mut spec.epoch_ms, &self.epoch_ms);
        spec.role = self.role.clone().or(spec.role.take());
        spec.user = self.user.clone().or(spec.user.take());
        spec.image = self.image.clone().or(spec.image.take());
        for (name, secret) in &self.secrets {
            spec.env.insert(name.clone(), format!("{{{{secret.{secret}}}}}"));
        }
        spec.store = self.store.clone().or(spec.store.take());
        Ok((job, stated))
    }
}

fn set<T: Clone>(field: &mut T, flag: &Option<T>) {
    if let Some(flag) = flag {
        field.clone_from(flag);
    }
}

/// Returns true if the file is a SQL script rather than a specification.
fn is_script(file: &Path) -> bool {
    file == Path::new("-") || file.extension().is_some_and(|extension| extension == "sql")
}

/// Reads a file, or standard input for `-`.
pub(super) fn text(file: &Path) -> Result<String, Failure> {
    let read = read_file_or_stdin(file);
    read.map_err(|error| Failure::not_found(format!("{}: {error}", file.display())))
}

/// Derives a valid job name from a script's file name.
pub(super) fn name_of(file: &Path) -> String {
    let stem = file.file_stem().map(|stem| stem.to_string_lossy()).unwrap_or_default();
    let sanitize = |c: char| if c.is_ascii_alphanumeric() || c == '_' { c } else { '-' };
    let name: String = stem.chars().map(sanitize).take(64).collect();
    if name.chars().all(|c| c == '-') {
        "job".to_owned()
    } else {
        name
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_is_called_as_its_script() {
        let names = ["/x/clicks by route.sql", "-", "a.b.sql"].map(|file| name_of(Path::new(file)));
        assert_eq!(names, ["clicks-by-route", "job", "a-b"]);
    }
}
