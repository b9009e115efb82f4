//! The specification of a job, from a file and from flags.

use std::fs::File;
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use proffer_jobs::spec::{BYTES_MAX, JobSpec, file};
use proffer_proto::Rejection;
use serde::Serialize;
use serde_json::{Map, Value, json};

use crate::commands::archive::Archive;
use crate::commands::name_and_value;
use crate::exit::Failure;

#[derive(Debug, clap::Args)]
pub(crate) struct SpecArgs {
    /// Job file in YAML or JSON, or `-` for standard input. Flags override its top-level fields.
    #[arg(required_unless_present_any = ["command", "image"], conflicts_with = "command")]
    file: Option<PathBuf>,
    #[command(flatten)]
    fields: FieldArgs,
    /// Run one task for this item, which it gets in JOB_ITEM; can be repeated.
    #[arg(long, value_name = "TEXT", conflicts_with_all = ["array", "lines"])]
    item: Vec<String>,
    /// Run one task for each non-blank line of this file, or of standard input for `-`.
    #[arg(long, value_name = "FILE", conflicts_with = "array")]
    lines: Option<String>,
    /// Run at most one member of the gang on each host.
    #[arg(long)]
    one_per_host: bool,
    #[command(flatten)]
    task: TaskFlags,
    /// Run at the times of a cron expression, such as '30 2 * * *'.
    #[arg(long, value_name = "CRON")]
    schedule: Option<String>,
    /// Time zone of the schedule, such as Europe/Berlin; UTC by default.
    #[arg(long, value_name = "NAME", requires = "schedule")]
    time_zone: Option<String>,
    /// Program and its arguments. No shell is involved: for pipes and variables use `sh -c '...'`.
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

/// The flags that `proffer run --detach` has too.
#[derive(Debug, clap::Args)]
pub(crate) struct TaskFlags {
    /// Environment variable; can be repeated.
    #[arg(long, short, value_name = "NAME=VALUE", value_parser = name_and_value)]
    pub(crate) env: Vec<(String, String)>,
    /// Environment variable set to a secret stored with `proffer secret put`; can be repeated.
    #[arg(long, value_name = "NAME=ROLE/SECRET", value_parser = name_and_value)]
    pub(crate) secret: Vec<(String, String)>,
    /// File to fetch into the working directory first, as a URL or a path on the agent; can be repeated.
    #[arg(long, value_name = "URI")]
    pub(crate) fetch: Vec<String>,
    /// Run only on agents with this attribute; can be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = name_and_value)]
    pub(crate) attribute: Vec<(String, String)>,
    /// Directory whose contents are copied into the working directory of each task, up to 250 MiB.
    #[arg(long, value_name = "DIR")]
    pub(crate) upload: Option<PathBuf>,
}

/// A validated specification, with the contents of local files and the checksum of its upload.
pub(super) struct LocalJob {
    pub(super) spec: Value,
    pub(super) archive: Option<Archive>,
}

/// The flags that set the field of the same name.
#[derive(Debug, clap::Args, Serialize)]
struct FieldArgs {
    /// Name of the job; without a file, a random one by default.
    #[arg(long)]
    name: Option<String>,
    /// Role whose resources are used; by default your only role, or else the scheduler's.
    #[arg(long)]
    role: Option<String>,
    /// Priority within the role, from -1000 to 1000; 0 by default.
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    priority: Option<i32>,
    /// Run one task for each index, which it gets in JOB_INDEX, such as 1-100 or 1-10,20.
    #[arg(long, value_name = "RANGES")]
    array: Option<String>,
    /// Maximum number of tasks that run at once.
    #[arg(long, value_name = "NUMBER")]
    parallel: Option<u32>,
    /// Run this many tasks that start, fail and are retried together.
    #[arg(long, value_name = "NUMBER")]
    gang: Option<u32>,
    /// Number of retries of a failed task; 0 by default.
    #[arg(long, value_name = "NUMBER")]
    retries: Option<u32>,
    /// Retry only after these exit codes.
    #[arg(long, value_name = "CODE,...", value_delimiter = ',')]
    retry_on: Option<Vec<u8>>,
    /// Delay before the first retry, which doubles with each further one; 1s by default.
    #[arg(long, value_name = "DURATION")]
    retry_delay: Option<String>,
    /// Kill an attempt after this time, such as 90s or 2h.
    #[arg(long, value_name = "DURATION")]
    time_limit: Option<String>,
    /// Never run a task twice, even if its agent is lost.
    #[arg(long)]
    at_most_once: bool,
    /// Also use resources that other roles lend. Such tasks can be preempted.
    #[arg(long)]
    revocable: bool,
    /// CPUs for each task; 1 by default.
    #[arg(long, value_name = "NUMBER", value_parser = finite)]
    cpus: Option<f64>,
    /// Memory for each task, such as 2GiB; 256MiB by default.
    #[arg(long, value_name = "SIZE")]
    mem: Option<String>,
    /// GPUs for each task.
    #[arg(long, value_name = "NUMBER")]
    gpus: Option<u32>,
    /// Container image; by default the agent's file system is used. Without a command, the image's own runs.
    #[arg(long, value_name = "NAME")]
    image: Option<String>,
    /// Unix user of the tasks; by default the scheduler's if you may use it, or else your first.
    #[arg(long, short)]
    user: Option<String>,
    /// File or directory that each task leaves for `proffer job download`; can be repeated.
    #[arg(long, value_name = "PATH")]
    outputs: Vec<String>,
}

impl SpecArgs {
    pub(super) fn read(&self) -> Result<LocalJob, Failure> {
        let rejected = |rejection: Rejection| match &self.file {
            Some(path) => Failure::rejected(format!("{}: {rejection}", path.display())),
            None => Failure::rejected(rejection),
        };
        let (mut job, upload) = match &self.file {
            Some(path) => {
                let unreadable = |error| Failure::failed(format!("cannot read {}: {error}", path.display()));
                let mut job = file::parse(read_bounded(path).map_err(unreadable)?).map_err(rejected)?;
                let directory = path.parent().unwrap_or(Path::new(""));
                file::inline(&mut job, &mut |name| read_bounded(&directory.join(name))).map_err(rejected)?;
                let upload = file::take_upload(&mut job).map_err(rejected)?;
                (job, upload.map(|upload| directory.join(upload)))
            }
            None => (unnamed_job(), None),
        };
        let zone = self.time_zone.as_deref().unwrap_or("UTC");
        let others = json!({
            "argv": self.command,
            "array": self.lines.as_ref().map_or_else(|| json!(self.item), |path| json!({ "lines": path })),
            "schedule": self.schedule.as_ref().map(|cron| json!({ "cron": cron, "time_zone": zone })),
        });
        self.task.apply(&mut job, [json!(self.fields), others]);
        if self.one_per_host
            && let Value::Array(constraints) = job.entry("constraints").or_insert(json!([]))
        {
            constraints.push(json!(["hostname", "UNIQUE"]));
        }
        file::inline(&mut job, &mut |name| read_bounded(Path::new(name))).map_err(rejected)?;
        JobSpec::from_value(job.clone().into()).map_err(rejected)?;
        LocalJob::new(job, self.task.upload.as_deref().or(upload.as_deref()))
    }
}

impl TaskFlags {
    /// Builds a job without a file.
    pub(super) fn to_job(&self, fields: [Value; 2]) -> Result<LocalJob, Failure> {
        let mut job = unnamed_job();
        self.apply(&mut job, fields);
        JobSpec::from_value(job.clone().into()).map_err(Failure::rejected)?;
        LocalJob::new(job, self.upload.as_deref())
    }

    /// Writes these flags and the JSON objects in `fields` into `job`. Skips null, false and empty lists.
    fn apply(&self, job: &mut Map<String, Value>, fields: [Value; 2]) {
        let artifacts: Vec<Value> = self.fetch.iter().map(|uri| json!({ "uri": uri })).collect();
        let constraints: Vec<Value> = self
            .attribute
            .iter()
            .map(|(name, value)| json!([name, "CLUSTER", value]))
            .collect();
        let own = json!({ "artifacts": artifacts, "constraints": constraints });
        let is_set = |value: &Value| ![Value::Null, json!(false), json!([])].contains(value);
        for flags in fields.into_iter().chain([own]) {
            let flags = flags
                .as_object()
                .into_iter()
                .flatten()
                .filter(|(_, value)| is_set(value));
            job.extend(flags.map(|(name, value)| (name.clone(), value.clone())));
        }
        let secrets = self
            .secret
            .iter()
            .map(|(name, secret)| (name.clone(), format!("{{{{secret.{secret}}}}}")));
        for (name, value) in self.env.iter().cloned().chain(secrets) {
            if let Value::Object(env) = job.entry("env").or_insert(json!({})) {
                env.insert(name, value.into());
            }
        }
    }
}

impl LocalJob {
    fn new(mut job: Map<String, Value>, upload: Option<&Path>) -> Result<Self, Failure> {
        let archive = upload.map(Archive::create).transpose()?;
        if let Some(archive) = &archive {
            job.insert("upload".to_owned(), archive.checksum.clone().into());
        }
        let spec = job.into();
        Ok(Self { spec, archive })
    }
}

/// A job with only a random name.
fn unnamed_job() -> Map<String, Value> {
    let name = format!("job-{:08x}", RandomState::new().hash_one(()) as u32);
    Map::from_iter([("name".to_owned(), name.into())])
}

fn finite(text: &str) -> Result<f64, &'static str> {
    text.parse()
        .ok()
        .filter(|number: &f64| number.is_finite())
        .ok_or("expected a number, such as 0.5")
}

/// Reads a file, or standard input for `-`, up to just above the size limit of a job.
fn read_bounded(path: &Path) -> io::Result<Vec<u8>> {
    let reader: Box<dyn Read> = match path == Path::new("-") {
        true => Box::new(io::stdin()),
        false => Box::new(File::open(path)?),
    };
    let mut bytes = Vec::new();
    reader.take(BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}
