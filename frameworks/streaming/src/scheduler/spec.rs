//! What a job is: the description that users write, in YAML or JSON.

use std::collections::BTreeMap;

use proffer_sdk::proto::Rejection;
use proffer_sdk::yaml::{self, YamlError};
use proffer_stream_engine::state::location::StoreLocation;
use serde::{Deserialize, Serialize};

/// How many workers a job may have.
pub const WORKERS_MAX: usize = 256;

/// The longest script in bytes: it travels in the environment of every worker.
pub const SQL_BYTES_MAX: usize = 64 * 1024;

/// The most artifacts of one job.
const ARTIFACTS_MAX: usize = 64;

/// The most volumes of one job: a task may have one more, for snapshots.
const VOLUMES_MAX: usize = 31;

/// A streaming job.
///
/// ```
/// use proffer_streaming::scheduler::JobSpec;
///
/// let spec = JobSpec::from_yaml("{name: clicks, program: [./clicks], workers: 2, workers_max: 8}").unwrap();
/// assert_eq!((spec.least(), spec.most(), spec.epoch_ms), (2, 8, 1_000));
/// let rejection = JobSpec::from_yaml("{name: clicks, program: [./clicks], workers: 0}").unwrap_err();
/// assert_eq!(rejection.to_string(), "`workers` is 0; accepted: 1 to 256");
/// ```
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JobSpec {
    /// Its name, which is also its id: 1 to 64 of `a-z A-Z 0-9 _ -`.
    pub name: String,
    /// What it computes, as a script of SQL statements; either this or `program`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sql: Option<String>,
    /// A program of your own that computes it, with its arguments.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub program: Vec<String>,
    /// The image from which its workers run; the files of the agents' hosts where absent. It holds their program at the path that the
    /// program has on hosts. Without `sql` and `program` they run its command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// Directories of the hosts that its workers see at the same paths. With an image, that of snapshots is always among them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<String>,
    /// What is brought into the sandboxes of its workers before they start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub artifacts: Vec<Artifact>,
    /// The environment of its workers.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// How many workers share the work.
    #[serde(default = "defaults::workers")]
    pub workers: usize,
    /// With how few it may run where resources lack, or where there is little to do; `workers` where absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workers_min: Option<usize>,
    /// How many it may have where there is much to do; `workers` where absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workers_max: Option<usize>,
    /// Processors for each worker.
    #[serde(default = "defaults::cpus")]
    pub cpus: f64,
    /// Memory for each worker, in MiB.
    #[serde(default = "defaults::mem")]
    pub mem: f64,
    /// Its role. The default is the caller's only role, else the scheduler's. An update without it keeps the role.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// The Unix user of its workers. The default is the scheduler's if the caller may use that, else the caller's first user. An
    /// update without it keeps the user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// How long an epoch is, in milliseconds: how often results become visible, and how much is computed again after a failure.
    #[serde(default = "defaults::epoch_ms")]
    pub epoch_ms: u64,
    /// Where its snapshots are: an absolute path that all agents share; that of the scheduler where absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store: Option<String>,
    /// What happens when it fails.
    #[serde(default)]
    pub restart: RestartPolicy,
    /// After how long without a sign of life its workers are replaced, in milliseconds.
    #[serde(default = "defaults::silence_ms")]
    pub silence_ms: u64,
}

/// What happens when a job fails. What is no fault of its own, as a lost agent, never ends it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RestartPolicy {
    /// So many failures of its own in a row end it.
    pub failures_max: u32,
    /// How long the second attempt in a row waits, in milliseconds; the first one does not wait, and each further one twice as long.
    pub backoff_ms: u64,
    /// How long an attempt waits at most, in milliseconds.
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

/// A file that is fetched by the agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Artifact {
    /// Where it is: `http://`, `https://`, `file:///`, or an absolute path on the agent's host.
    pub uri: String,
    /// `sha256:` and 64 hexadecimal digits: what has another content is not used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checksum: Option<String>,
    /// Whether it is made executable.
    #[serde(default)]
    pub executable: bool,
    /// Its path in the sandbox; the last part of the URI where absent.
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
    /// A job that a script of SQL statements describes, with all else at its default.
    pub fn sql(name: impl Into<String>, script: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            sql: Some(script.into()),
            program: Vec::new(),
            image: None,
            volumes: Vec::new(),
            artifacts: Vec::new(),
            env: BTreeMap::new(),
            workers: defaults::workers(),
            workers_min: None,
            workers_max: None,
            cpus: defaults::cpus(),
            mem: defaults::mem(),
            role: None,
            user: None,
            epoch_ms: defaults::epoch_ms(),
            store: None,
            restart: RestartPolicy::default(),
            silence_ms: defaults::silence_ms(),
        }
    }

    /// Reads a specification in YAML, of which JSON is a part, and checks it.
    ///
    /// # Errors
    /// What is wrong with which field, and what would be accepted.
    pub fn from_yaml(text: &str) -> Result<Self, Rejection> {
        let spec: Self = yaml::from_str(text).map_err(|error| match error {
            YamlError::Limit(rejection) => rejection,
            error => Rejection::new("", format!("cannot be understood ({error})"), "one job in YAML or JSON"),
        })?;
        spec.validate()?;
        Ok(spec)
    }

    /// Its role, or the scheduler's if it has none.
    pub(crate) fn role_or<'a>(&'a self, default: &'a str) -> &'a str {
        self.role.as_deref().unwrap_or(default)
    }

    /// With how few workers it may run.
    pub fn least(&self) -> usize {
        self.workers_min.unwrap_or(self.workers)
    }

    /// How many workers it may have.
    pub fn most(&self) -> usize {
        self.workers_max.unwrap_or(self.workers)
    }

    /// Whether workers of `other` may go on as workers of this job.
    pub fn same_program(&self, other: &Self) -> bool {
        let neutral = |spec: &Self| Self {
            workers: 0,
            workers_min: None,
            workers_max: None,
            restart: RestartPolicy::default(),
            ..spec.clone()
        };
        neutral(self) == neutral(other)
    }

    /// Whether a worker of `other` can be replaced by one of this job at the same place.
    pub fn same_shape(&self, other: &Self) -> bool {
        self.cpus == other.cpus && self.mem == other.mem && self.role == other.role
    }

    /// Checks every field but the script, which [`super::script::check`] reads.
    ///
    /// # Errors
    /// What is wrong with which field, and what would be accepted.
    pub fn validate(&self) -> Result<(), Rejection> {
        let plain = |c: char| c.is_ascii_alphanumeric() || "_-".contains(c);
        check(
            (1..=64).contains(&self.name.len()) && self.name.chars().all(plain),
            "name",
            format_args!("{:?}", self.name),
            "1 to 64 characters of a-z A-Z 0-9 _ -",
        )?;
        self.validate_program()?;
        let workers = format!("1 to {WORKERS_MAX}");
        check(
            (1..=WORKERS_MAX).contains(&self.workers),
            "workers",
            self.workers,
            &workers,
        )?;
        let least = (1..=self.workers).contains(&self.least());
        let accepted = format!("1 to {}, as many as `workers`", self.workers);
        check(least, "workers_min", self.least(), &accepted)?;
        let most = (self.workers..=WORKERS_MAX).contains(&self.most());
        let accepted = format!("{}, as many as `workers`, to {WORKERS_MAX}", self.workers);
        check(most, "workers_max", self.most(), &accepted)?;
        check(
            (0.01..=1e6).contains(&self.cpus),
            "cpus",
            self.cpus,
            "0.01 to 1000000 processors",
        )?;
        check((32.0..=1e9).contains(&self.mem), "mem", self.mem, "at least 32 MiB")?;
        check(
            (50..=3_600_000).contains(&self.epoch_ms),
            "epoch_ms",
            self.epoch_ms,
            "50 to 3600000 milliseconds",
        )?;
        let named = |text: &Option<String>| text.as_ref().is_none_or(|text| !text.is_empty());
        check(named(&self.role), "role", "empty", "the name of a role, or *")?;
        check(named(&self.user), "user", "empty", "the name of a user")?;
        check(named(&self.image), "image", "empty", "the name of an image")?;
        if let Some(store) = &self.store {
            validate_store(store)?;
        }
        check(
            (1_000..=3_600_000).contains(&self.silence_ms),
            "silence_ms",
            self.silence_ms,
            "1000 to 3600000 milliseconds",
        )?;
        let restart = &self.restart;
        let orderly = (1..=3_600_000).contains(&restart.backoff_ms) && restart.backoff_ms <= restart.backoff_max_ms;
        let accepted = "1 to 3600000 milliseconds, and no more than `restart.backoff_max_ms`";
        check(orderly, "restart.backoff_ms", restart.backoff_ms, accepted)?;
        let failures = (1..=1_000_000).contains(&restart.failures_max);
        check(failures, "restart.failures_max", restart.failures_max, "1 to 1000000")?;
        self.validate_volumes()?;
        self.validate_artifacts()
    }

    fn validate_volumes(&self) -> Result<(), Rejection> {
        let accepted = format!("up to {VOLUMES_MAX}");
        let few = self.volumes.len() <= VOLUMES_MAX;
        check(
            few,
            "volumes",
            format_args!("{} of them", self.volumes.len()),
            &accepted,
        )?;
        for (index, volume) in self.volumes.iter().enumerate() {
            let field = format!("volumes[{index}]");
            let accepted = "an absolute path of a directory, each once";
            let right = volume.starts_with('/') && !self.volumes[..index].contains(volume);
            check(right, &field, format_args!("{volume:?}"), accepted)?;
        }
        Ok(())
    }

    fn validate_program(&self) -> Result<(), Rejection> {
        let accepted = "either `sql`, a script, or `program`, a program with its arguments";
        match (&self.sql, self.program.first()) {
            (Some(_), Some(_)) => Err(Rejection::new("program", "is set beside `sql`", accepted)),
            // That of the image.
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
        let few = self.artifacts.len() <= ARTIFACTS_MAX;
        let accepted = format!("up to {ARTIFACTS_MAX}");
        check(
            few,
            "artifacts",
            format_args!("{} of them", self.artifacts.len()),
            &accepted,
        )?;
        for (index, artifact) in self.artifacts.iter().enumerate() {
            let validated = artifact.validate();
            validated.map_err(|rejection| rejection.at(index).within("artifacts"))?;
        }
        for (name, value) in &self.env {
            let right = !name.is_empty() && !name.contains(['=', '\0']) && !value.contains('\0');
            let accepted = "names without `=`, and text without zero bytes";
            check(right, "env", format_args!("invalid at {name:?}"), accepted)?;
        }
        Ok(())
    }
}

impl Artifact {
    fn validate(&self) -> Result<(), Rejection> {
        let known = ["http://", "https://", "file:///", "/"];
        check(
            known.iter().any(|begin| self.uri.starts_with(begin)),
            "uri",
            format_args!("{:?}", self.uri),
            "http://, https://, file:/// or an absolute path",
        )?;
        let Some(checksum) = &self.checksum else { return Ok(()) };
        let digits = checksum.strip_prefix("sha256:").unwrap_or_default();
        check(
            digits.len() == 64 && digits.bytes().all(|byte| byte.is_ascii_hexdigit()),
            "checksum",
            format_args!("{checksum:?}"),
            "`sha256:` and 64 hexadecimal digits",
        )
    }
}

/// Whether something may be the place of snapshots.
pub(super) fn validate_store(store: &str) -> Result<(), Rejection> {
    let known = store.parse::<StoreLocation>().is_ok();
    check(known, "store", format_args!("{store:?}"), StoreLocation::ACCEPTED)
}

fn check(holds: bool, field: &str, found: impl std::fmt::Display, accepted: &str) -> Result<(), Rejection> {
    match holds {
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
        assert!(with("program: [x]").starts_with("`program` is set beside `sql`"));
        assert_eq!(
            with("workers: 2, workers_min: 3"),
            "`workers_min` is 3; accepted: 1 to 2, as many as `workers`"
        );
        assert_eq!(
            with("cpus: .nan"),
            "`cpus` is NaN; accepted: 0.01 to 1000000 processors"
        );
        assert_eq!(
            with("epoch_ms: 1"),
            "`epoch_ms` is 1; accepted: 50 to 3600000 milliseconds"
        );
        assert!(with("store: here").starts_with("`store` is \"here\"; accepted: an absolute path"));
        assert!(with("volumes: [/a, b]").starts_with("`volumes[1]` is \"b\"; accepted: an absolute path"));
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
