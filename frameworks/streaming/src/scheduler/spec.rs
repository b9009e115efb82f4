//! The job specification, which users write in YAML or JSON.

use std::collections::BTreeMap;
use std::fmt::Display;

use proffer_sdk::proto::{Rejection, secrets};
use proffer_sdk::yaml::{self, YamlError};
use proffer_stream_engine::state::location::StoreLocation;
use proffer_task_spec::artifacts;
use proffer_task_spec::env::secret_of;
use proffer_task_spec::resources::{read_cpus, read_size};
use proffer_task_spec::values::{check_count, check_range};
use serde::de::{self, DeserializeOwned};
use serde::{Deserialize, Deserializer, Serialize};

/// The maximum number of workers of one job.
pub const WORKERS_MAX: usize = 256;

/// The size limit of a script, which is passed in each worker's environment.
pub const SQL_BYTES_MAX: usize = 64 * 1024;

/// The maximum number of volumes of one job. A task needs one more mount for the snapshot store.
pub(super) const VOLUMES_MAX: usize = 31;

/// The specification of a streaming job. [`JobDefinition`](super::JobDefinition) adds GPUs, limits and other task fields.
///
/// ```
/// use proffer_streaming::scheduler::JobSpec;
///
/// let spec = JobSpec::from_yaml("{name: clicks, program: [./clicks], workers: 2, workers_max: 8}").unwrap();
/// assert_eq!((spec.min_workers(), spec.max_workers(), spec.epoch_ms), (2, 8, 1_000));
/// let rejection = JobSpec::from_yaml("{name: clicks, program: [./clicks], workers: 0}").unwrap_err();
/// assert_eq!(rejection.to_string(), "`workers` is 0; accepted: 1 to 256");
/// ```
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct JobSpec {
    /// Its name: 1 to 64 of `a-z A-Z 0-9 _ -`.
    pub name: String,
    /// A SQL script. Excludes `program`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sql: Option<String>,
    /// A Rust job's executable and arguments.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub program: Vec<String>,
    /// The container image of the workers. The image must have the workers' program at the same path as the hosts do.
    /// Without `sql` and `program`, the workers run the image's command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// Host directories that are mounted at the same paths. With an image, the snapshot directory is always mounted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<String>,
    /// Files to fetch into the workers' sandboxes before they start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub artifacts: Vec<Artifact>,
    /// The environment of its workers. A value `{{secret.ROLE/NAME}}` is replaced by that secret when a worker starts.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// The number of workers.
    #[serde(default = "defaults::workers")]
    pub workers: usize,
    /// The minimum number of workers, for autoscaling or when resources are scarce; `workers` by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workers_min: Option<usize>,
    /// The maximum number of workers for autoscaling; `workers` by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workers_max: Option<usize>,
    /// CPUs for each worker.
    #[serde(default = "defaults::cpus", deserialize_with = "cpus")]
    pub cpus: f64,
    /// Memory for each worker, in MiB. A file may also give it with a unit, such as `2GiB`.
    #[serde(default = "defaults::mem", deserialize_with = "size")]
    pub mem: f64,
    /// The job's role. It defaults to the caller's role if the caller has only one, and otherwise to the scheduler's
    /// role. An update that omits this field keeps the role.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// The Unix user of the workers. It defaults to the scheduler's user if the caller may use that user, and otherwise
    /// to the caller's first permitted user. An update that omits this field keeps the user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The snapshot interval. It determines how often results become visible, and how much is recomputed after a
    /// failure.
    #[serde(default = "defaults::epoch_ms")]
    pub epoch_ms: u64,
    /// The snapshot store, which all agents must share; the scheduler's by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store: Option<String>,
    /// The restart policy.
    #[serde(default)]
    pub restart: RestartPolicy,
    /// The workers are replaced after this long without a sign of life.
    #[serde(default = "defaults::silence_ms")]
    pub silence_ms: u64,
}

/// The restart policy of a job. External failures, such as a lost agent, never end a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct RestartPolicy {
    /// The job fails permanently after this many consecutive failures that it has caused itself.
    pub failures_max: u32,
    /// The delay after the second consecutive failure. There is none after the first, and each further one doubles it.
    pub backoff_ms: u64,
    /// The maximum delay.
    pub backoff_max_ms: u64,
}

impl Default for RestartPolicy {
    fn default() -> Self {
        Self {
            failures_max: 5,
            backoff_ms: 100,
            backoff_max_ms: 10_000,
        }
    }
}

/// A file that the agent fetches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Artifact {
    /// The source: `http://`, `https://`, `file:///`, or an absolute path on the agent's host.
    pub uri: String,
    /// `sha256:` and 64 hexadecimal digits. A file with another checksum is rejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checksum: Option<String>,
    /// True to make the file executable.
    #[serde(default)]
    pub executable: bool,
    /// The path in the sandbox; by default the last segment of the URI.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
}

mod defaults {
    pub(super) fn workers() -> usize {
        1
    }
    pub(super) fn cpus() -> f64 {
        0.5
    }
    pub(super) fn mem() -> f64 {
        256.0
    }
    pub(super) fn epoch_ms() -> u64 {
        1_000
    }
    pub(super) fn silence_ms() -> u64 {
        3_000
    }
}

impl JobSpec {
    /// Creates a SQL job with default settings.
    pub fn sql(name: impl Into<String>, script: impl Into<String>) -> Self {
        let fields = serde_json::json!({ "name": name.into(), "sql": script.into() });
        serde_json::from_value(fields).expect("all other fields have defaults")
    }

    /// Parses and validates a specification in YAML or JSON.
    ///
    /// # Errors
    /// The rejection names the invalid field and the accepted values.
    pub fn from_yaml(text: &str) -> Result<Self, Rejection> {
        let spec: Self = parse_yaml(text)?;
        spec.validate()?;
        Ok(spec)
    }

    /// Its role, or the scheduler's if it has none.
    pub(crate) fn role_or<'a>(&'a self, default: &'a str) -> &'a str {
        self.role.as_deref().unwrap_or(default)
    }

    /// The names of the secrets in `env`.
    pub(super) fn secrets(&self) -> impl Iterator<Item = &str> {
        self.env.values().filter_map(|value| secret_of(value))
    }

    /// The effective minimum number of workers.
    pub fn min_workers(&self) -> usize {
        self.workers_min.unwrap_or(self.workers)
    }

    /// The effective maximum number of workers.
    pub fn max_workers(&self) -> usize {
        self.workers_max.unwrap_or(self.workers)
    }

    /// Returns true if workers of `other` can keep running under this specification.
    pub fn same_program(&self, other: &Self) -> bool {
        let normalize = |spec: &Self| Self {
            workers: 0,
            workers_min: None,
            workers_max: None,
            restart: RestartPolicy::default(),
            ..spec.clone()
        };
        normalize(self) == normalize(other)
    }

    /// Returns true if workers of both specifications need the same resources and role.
    pub fn same_shape(&self, other: &Self) -> bool {
        self.cpus == other.cpus && self.mem == other.mem && self.role == other.role
    }

    /// Validates every field except the script: see [`super::script::check`].
    ///
    /// # Errors
    /// The rejection names the invalid field and the accepted values.
    pub fn validate(&self) -> Result<(), Rejection> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_-".contains(c);
        check(
            (1..=64).contains(&self.name.len()) && self.name.chars().all(is_allowed),
            "name",
            format_args!("{:?}", self.name),
            "1 to 64 characters of a-z A-Z 0-9 _ -",
        )?;
        self.validate_program()?;
        check_range("workers", self.workers, 1, WORKERS_MAX)?;
        let (min, max) = (self.min_workers(), self.max_workers());
        let accepted = format!("1 to {}, the value of `workers`", self.workers);
        check((1..=self.workers).contains(&min), "workers_min", min, &accepted)?;
        let accepted = format!("{}, the value of `workers`, to {WORKERS_MAX}", self.workers);
        check(
            (self.workers..=WORKERS_MAX).contains(&max),
            "workers_max",
            max,
            &accepted,
        )?;
        check_range("cpus", self.cpus, 0.01, 1e6)?;
        check_range("mem", self.mem, 32.0, 1e9)?;
        check_range("epoch_ms", self.epoch_ms, 50, 3_600_000)?;
        let is_not_empty = |text: &Option<String>| text.as_ref().is_none_or(|text| !text.is_empty());
        check(is_not_empty(&self.role), "role", "empty", "the name of a role, or *")?;
        check(is_not_empty(&self.user), "user", "empty", "the name of a user")?;
        check(is_not_empty(&self.image), "image", "empty", "the name of an image")?;
        if let Some(store) = &self.store {
            validate_store(store)?;
        }
        check_range("silence_ms", self.silence_ms, 1_000, 3_600_000)?;
        let restart = &self.restart;
        let is_valid = (1..=restart.backoff_max_ms.min(3_600_000)).contains(&restart.backoff_ms);
        let accepted = "1 to 3600000 milliseconds, and no more than `restart.backoff_max_ms`";
        check(is_valid, "restart.backoff_ms", restart.backoff_ms, accepted)?;
        check_range("restart.failures_max", restart.failures_max, 1, 1_000_000)?;
        self.validate_volumes()?;
        self.validate_artifacts()
    }

    fn validate_volumes(&self) -> Result<(), Rejection> {
        check_count("volumes", self.volumes.len(), VOLUMES_MAX)?;
        for (index, volume) in self.volumes.iter().enumerate() {
            let field = format!("volumes[{index}]");
            let accepted = "unique absolute paths of directories";
            let is_valid = volume.starts_with('/') && !self.volumes[..index].contains(volume);
            check(is_valid, &field, format_args!("{volume:?}"), accepted)?;
        }
        Ok(())
    }

    fn validate_program(&self) -> Result<(), Rejection> {
        let accepted = "either `sql`, a script, or `program`, a program with its arguments";
        match (&self.sql, self.program.first()) {
            (Some(_), Some(_)) => Err(Rejection::new("program", "cannot be combined with `sql`", accepted)),
            // The image's own command runs.
            (None, None) if self.image.is_some() => Ok(()),
            (None, None) => Err(Rejection::new("sql", "is missing", accepted)),
            (Some(sql), None) if sql.len() > SQL_BYTES_MAX => {
                let problem = format!("has {} bytes", sql.len());
                Err(Rejection::new("sql", problem, format!("up to {SQL_BYTES_MAX} bytes")))
            }
            (None, Some(program)) => check(!program.is_empty(), "program[0]", "empty", "the path of a program"),
            (Some(_), None) => Ok(()),
        }
    }

    fn validate_artifacts(&self) -> Result<(), Rejection> {
        let shared = self.artifacts.iter().map(|artifact| artifacts::Artifact {
            checksum: artifact.checksum.clone(),
            ..artifacts::Artifact::new(&artifact.uri)
        });
        artifacts::validate(&shared.collect::<Vec<_>>()).into_result()?;
        for (name, value) in &self.env {
            let is_valid = !name.is_empty() && !name.contains(['=', '\0']) && !value.contains('\0');
            let accepted = "non-empty names without `=`, and no NUL bytes";
            check(is_valid, "env", format_args!("invalid at {name:?}"), accepted)?;
            let is_valid = secret_of(value).is_none_or(|secret| secrets::role_of(secret).is_some());
            let accepted = "secrets in the form {{secret.ROLE/NAME}}, as `proffer secret ls` lists them";
            check(is_valid, "env", format_args!("invalid at {name:?}"), accepted)?;
        }
        Ok(())
    }
}

pub(super) fn parse_yaml<T: DeserializeOwned>(text: &str) -> Result<T, Rejection> {
    yaml::from_str(text).map_err(|error| match error {
        YamlError::Limit(rejection) => rejection,
        error => Rejection::new("", format!("is not valid ({error})"), "one job in YAML or JSON"),
    })
}

fn cpus<'de, D: Deserializer<'de>>(deserializer: D) -> Result<f64, D::Error> {
    let cpus = read_cpus(Deserialize::deserialize(deserializer)?);
    cpus.map_err(|rejection| de::Error::custom(rejection.within("cpus")))
}

fn size<'de, D: Deserializer<'de>>(deserializer: D) -> Result<f64, D::Error> {
    let size = read_size(Deserialize::deserialize(deserializer)?);
    size.map_err(|rejection| de::Error::custom(rejection.within("mem")))
}

/// Validates the location of a snapshot store.
pub(super) fn validate_store(store: &str) -> Result<(), Rejection> {
    let is_valid = store.parse::<StoreLocation>().is_ok();
    check(is_valid, "store", format_args!("{store:?}"), StoreLocation::ACCEPTED)
}

fn check(is_valid: bool, field: &str, found: impl Display, accepted: &str) -> Result<(), Rejection> {
    match is_valid {
        true => Ok(()),
        false => Err(Rejection::new(field, format!("is {found}"), accepted)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_field_is_named_with_what_would_be_accepted() {
        let refused = |text: &str| JobSpec::from_yaml(text).unwrap_err().to_string();
        let with = |more: &str| refused(&format!("{{name: clicks, sql: SELECT 1, {more}}}"));
        assert!(refused("{name: a/b, sql: x}").starts_with("`name` is \"a/b\"; accepted: 1 to 64"));
        assert!(refused(&"[".repeat(50_000)).contains("has too many"));
        assert!(refused("{name: a}").starts_with("`sql` is missing; accepted: either `sql`"));
        assert!(with("program: [x]").starts_with("`program` cannot be combined with `sql`"));
        assert_eq!(
            with("workers: 2, workers_min: 3"),
            "`workers_min` is 3; accepted: 1 to 2, the value of `workers`"
        );
        assert!(with("cpus: .nan").contains("`cpus` is "));
        assert_eq!(with("cpus: 5m"), "`cpus` is 0.005; accepted: 0.01 to 1000000");
        assert_eq!(with("epoch_ms: 1"), "`epoch_ms` is 1; accepted: 50 to 3600000");
        assert!(with("store: here").starts_with("`store` is \"here\"; accepted: an absolute path"));
        assert!(with("volumes: [/a, b]").starts_with("`volumes[1]` is \"b\"; accepted: unique absolute paths"));
        assert!(with("artifacts: [{uri: ftp://x}]").starts_with("`artifacts[0].uri` is"));
        assert!(with("artifacts: [{uri: /x, checksum: 'md5:1'}]").starts_with("`artifacts[0].checksum` is"));
        assert!(
            with("worker: 2").contains("unknown field `worker`, expected one of `name`"),
            "{}",
            with("worker: 2")
        );
    }

    #[test]
    fn an_image_has_a_program_of_its_own() {
        let spec = JobSpec::from_yaml("{name: a, image: 'team/clicks:1', volumes: [/srv/clicks]}").unwrap();
        assert_eq!((spec.sql, spec.program.len()), (None, 0));
    }
}
