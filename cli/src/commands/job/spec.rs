//! The specification of a job, from a file and from flags.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use proffer_jobs::spec::{BYTES_MAX, JobSpec, file, mark_inline_secrets, overrides};
use proffer_proto::permissions::shell_word;
use proffer_proto::{Rejection, roles};
use proffer_sdk::internal::RequestId;
use proffer_task_spec::volumes::VolumeSpec;
use serde::Serialize;
use serde_json::{Map, Value, json};

use crate::commands::archive::Archive;
use crate::commands::name_and_value;
use crate::commands::run::{check_uploaded_script, host_volume};
use crate::exit::Failure;

#[derive(Debug, clap::Args)]
pub(crate) struct SpecArgs {
    /// Job file in YAML or JSON, a script that begins with `#!`, or `-` for standard input. Flags override the fields of
    /// the job and of all its steps.
    #[arg(required_unless_present_any = ["command", "image"])]
    file: Option<PathBuf>,
    #[command(flatten)]
    fields: FieldArgs,
    #[command(flatten)]
    step: StepFlags,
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
    /// Time zone of the schedule, such as Europe/Berlin; by default the file's, or else UTC.
    #[arg(long, value_name = "NAME")]
    time_zone: Option<String>,
    /// Program and its arguments, or the arguments of the script. No shell is involved: for pipes and variables use `sh -c '...'`.
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

/// The flags that `job retry` and `proffer run --detach` have too.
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
    /// Directory of the agent to mount, read-only by default; can be repeated. The agent's --host-volumes must allow it.
    #[arg(long, value_name = "HOST_PATH:PATH[:ro|rw]", value_parser = host_volume)]
    pub(crate) volume: Vec<VolumeSpec>,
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
    /// Run one task for each index, which it gets in JOB_INDEX, such as 1-100, 1-10,20 or 1-99:2.
    #[arg(long, value_name = "RANGES")]
    array: Option<String>,
    /// Run this many tasks that start, fail and are retried together.
    #[arg(long, value_name = "NUMBER")]
    gang: Option<u32>,
    /// Retry only after these exit codes.
    #[arg(long, value_name = "CODE,...", value_delimiter = ',')]
    retry_on: Option<Vec<u8>>,
    /// Delay before the first retry, which doubles with each further one; 1s by default.
    #[arg(long, value_name = "DURATION")]
    retry_delay: Option<String>,
    /// Never run a task twice, even if its agent is lost.
    #[arg(long)]
    at_most_once: bool,
    /// Also use resources that other roles lend. Such tasks can be preempted.
    #[arg(long)]
    revocable: bool,
    /// Give the tasks the CPU priority of services, instead of that of batch work.
    #[arg(long)]
    latency_sensitive: bool,
    /// Unix user of the tasks; by default the scheduler's if you may use it, or else your first.
    #[arg(long, short)]
    user: Option<String>,
    /// File or directory that each task leaves for `proffer job download`; can be repeated.
    #[arg(long, value_name = "PATH")]
    outputs: Vec<String>,
    /// Keep the outputs and logs of a finished run for this long, such as 2h; by default and at most 7 days.
    #[arg(long, value_name = "DURATION")]
    keep_results: Option<String>,
}

/// The flags that set the field of the same name, and that `job retry` has too.
#[derive(Debug, clap::Args, Serialize)]
pub(super) struct StepFlags {
    /// Maximum number of tasks that run at once.
    #[arg(long, value_name = "NUMBER")]
    parallel: Option<u32>,
    /// Cancel the other tasks of an array if more than this many have failed.
    #[arg(long, value_name = "NUMBER")]
    max_failures: Option<u32>,
    /// Number of retries of a failed task.
    #[arg(long, value_name = "NUMBER")]
    retries: Option<u32>,
    /// Kill an attempt after this time, such as 90s or 2h.
    #[arg(long, value_name = "DURATION")]
    time_limit: Option<String>,
    /// CPUs for each task.
    #[arg(long, value_name = "NUMBER", value_parser = proffer_task_spec::resources::parse_cpus)]
    cpus: Option<f64>,
    /// Memory for each task, such as 2GiB.
    #[arg(long, value_name = "SIZE")]
    mem: Option<String>,
    /// Disk space for the working directory of each task, such as 10GiB.
    #[arg(long, value_name = "SIZE")]
    disk: Option<String>,
    /// GPUs for each task.
    #[arg(long, value_name = "NUMBER")]
    gpus: Option<u32>,
    /// Container image. Without a command, the image's own runs.
    #[arg(long, value_name = "NAME")]
    image: Option<String>,
}

impl SpecArgs {
    pub(super) fn read(&self, request_id: Option<&str>) -> Result<LocalJob, Failure> {
        let rejected = |rejection| rejected(self.file.as_deref(), rejection);
        let (mut job, upload) = match &self.file {
            Some(path) => read_file(path, &self.command, request_id)?,
            None => (unnamed_job(request_id), None),
        };
        let others = json!({
            "argv": self.file.is_none().then_some(&self.command),
            "array": self.lines.as_ref().map_or_else(|| json!(self.item), |path| json!({ "lines": path })),
        });
        let fields = self.task.with([json!(self.fields), json!(self.step), others]);
        overrides::override_job(&mut job, fields).map_err(rejected)?;
        self.override_schedule(&mut job)?;
        if self.one_per_host {
            let mut steps = overrides::steps_mut(&mut job);
            let has_gang = steps.iter().any(|step| step.contains_key("gang"));
            steps.retain(|step| !has_gang || step.contains_key("gang"));
            for step in steps {
                if let Value::Array(constraints) = step.entry("constraints").or_insert(json!([])) {
                    constraints.push(json!(["hostname", "UNIQUE"]));
                }
            }
        }
        file::inline(&mut job, &mut |name| read_bounded(Path::new(name))).map_err(rejected)?;
        validate(&job).map_err(rejected)?;
        LocalJob::new(job, self.task.upload.as_deref().or(upload.as_deref()))
    }

    /// Sets the expression and the time zone, and keeps the other fields of the file's schedule.
    fn override_schedule(&self, job: &mut Map<String, Value>) -> Result<(), Failure> {
        if self.schedule.is_none() && self.time_zone.is_some() && !job.contains_key("schedule") {
            return Err(Failure::usage(
                "--time-zone needs --schedule, or a file with a `schedule`",
            ));
        }
        for (field, value) in [("cron", &self.schedule), ("time_zone", &self.time_zone)] {
            let Some(value) = value else { continue };
            let schedule = job.entry("schedule").or_insert(json!({}));
            if !schedule.is_object() {
                *schedule = json!({ "cron": schedule.take() });
            }
            schedule[field] = json!(value);
        }
        Ok(())
    }
}

impl TaskFlags {
    /// Builds a job without a file.
    pub(super) fn to_job(&self, fields: [Value; 2]) -> Result<LocalJob, Failure> {
        let mut job = unnamed_job(None);
        job.extend(self.with(fields));
        validate(&job).map_err(Failure::rejected)?;
        LocalJob::new(job, self.upload.as_deref())
    }

    /// The fields that these flags set, and those of some JSON objects. Omits null, false and empty values.
    pub(super) fn with(&self, objects: impl IntoIterator<Item = Value>) -> Map<String, Value> {
        let artifacts = self.fetch.iter().map(|uri| json!({ "uri": uri }));
        let attributes = self.attribute.iter();
        let constraints = attributes.map(|(name, value)| json!([name, "CLUSTER", value]));
        let secrets = self.secret.iter();
        let secrets = secrets.map(|(name, secret)| (name.clone(), format!("{{{{secret.{secret}}}}}")));
        let own = json!({
            "artifacts": Value::from_iter(artifacts),
            "constraints": Value::from_iter(constraints),
            "env": Value::from_iter(self.env.iter().cloned().chain(secrets)),
            "volumes": self.volume,
        });
        let unset = [Value::Null, json!(false), json!([]), json!({})];
        let fields = objects.into_iter().chain([own]);
        let fields = fields.flat_map(|object| object.as_object().cloned().unwrap_or_default());
        fields.filter(|(_, value)| !unset.contains(value)).collect()
    }
}

impl LocalJob {
    pub(super) fn new(mut job: Map<String, Value>, upload: Option<&Path>) -> Result<Self, Failure> {
        let archive = upload.map(Archive::create).transpose()?;
        if let (Some(archive), Some(directory)) = (&archive, upload) {
            for step in overrides::steps_mut(&mut job) {
                let line = step.get("command").and_then(Value::as_str);
                let program = step.get("argv").and_then(|argv| argv[0].as_str());
                let program = program.or_else(|| line?.split_whitespace().find(|word| *word != "exec"));
                check_uploaded_script(directory, program.unwrap_or_default())?;
            }
            job.insert("upload".to_owned(), archive.checksum.clone().into());
        }
        mark_inline_secrets(&mut job);
        let spec = job.into();
        Ok(Self { spec, archive })
    }
}

/// Reads a job file with the local files that it names, or a script with its arguments. Also returns the directory to
/// upload.
pub(super) fn read_file(
    path: &Path,
    arguments: &[String],
    request_id: Option<&str>,
) -> Result<(Map<String, Value>, Option<PathBuf>), Failure> {
    let rejected = |rejection| rejected(Some(path), rejection);
    let unreadable = |error| Failure::failed(format!("cannot read {}: {error}", path.display()));
    let bytes = read_bounded(path).map_err(unreadable)?;
    if let Some(fields) = file::from_script(&bytes, arguments).map_err(rejected)? {
        if let Some(directives) = foreign_directives(&String::from_utf8_lossy(&bytes)) {
            eprintln!(
                "warning: the script's directives for another batch system are ignored: {}. Pass flags such as --array, \
                 --cpus, --mem and --time-limit instead",
                crate::output::printable(&directives)
            );
        }
        return Ok((unnamed_job(request_id).into_iter().chain(fields).collect(), None));
    }
    let mut job = file::parse(bytes).map_err(rejected)?;
    if !arguments.is_empty() {
        return Err(Failure::usage("a job file cannot be used with a command"));
    }
    let directory = path.parent().unwrap_or(Path::new(""));
    file::inline(&mut job, &mut |name| read_bounded(&directory.join(name))).map_err(rejected)?;
    let upload = file::take_upload(&mut job).map_err(rejected)?;
    Ok((job, upload.map(|upload| directory.join(upload))))
}

/// Lists the lines of a script that Slurm, PBS, LSF, Grid Engine or HyperQueue would take as options.
fn foreign_directives(script: &str) -> Option<String> {
    let is_directive = |line: &&str| {
        let mut options = ["#SBATCH", "#PBS", "#BSUB", "#$", "#HQ"]
            .into_iter()
            .filter_map(|prefix| line.strip_prefix(prefix));
        options.any(|option| option.trim_start().starts_with('-'))
    };
    crate::commands::abbreviated_list(script.lines().map(str::trim).filter(is_directive))
}

/// Validates a job. Other commands take `TEAM/NAME`, so the rejection of such a name gives the equivalent flags.
fn validate(job: &Map<String, Value>) -> Result<(), Rejection> {
    let name = job.get("name").and_then(Value::as_str).unwrap_or_default();
    if let Some((team, plain)) = name.rsplit_once('/')
        && !plain.is_empty()
        && roles::check(team, "name").is_ok()
    {
        let role = job.get("role").and_then(Value::as_str);
        let role = role.filter(|role| roles::is_within(role, team)).unwrap_or(team);
        let (plain, role) = (shell_word(plain), shell_word(role));
        let accepted = format!("a name without a team; pass `--name {plain} --role {role}`");
        return Err(Rejection::new("name", format!("is {name:?}"), accepted));
    }
    JobSpec::from_value(job.clone().into()).map(drop)
}

fn rejected(file: Option<&Path>, rejection: Rejection) -> Failure {
    match file {
        Some(path) if rejection.field.is_empty() => {
            let Rejection { problem, accepted, .. } = rejection;
            Failure::rejected(format!("{} {problem}; accepted: {accepted}", path.display()))
        }
        Some(path) => Failure::rejected(format!("{}: {rejection}", path.display())),
        None => Failure::rejected(rejection),
    }
}

/// A job with only a name. It follows from the request id, so that a repeated command submits the same job.
fn unnamed_job(request_id: Option<&str>) -> Map<String, Value> {
    let random = RequestId::random();
    let seed = request_id.unwrap_or(&random.id).to_owned();
    let name = format!("job-{:08x}", random.with_body(seed.as_bytes()).checksum);
    Map::from_iter([("name".to_owned(), name.into())])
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

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[derive(clap::Parser)]
    struct Command {
        #[command(flatten)]
        spec: SpecArgs,
    }

    /// Reads a file with flags. `DIR` in a flag is the file's directory, in which the file has the name `file`.
    fn read(text: &str, flags: &[&str]) -> Result<Value, String> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().display().to_string();
        std::fs::write(directory.path().join("file"), text).unwrap();
        let words = ["run"].iter().chain(flags).map(|word| word.replace("DIR", &path));
        let job = Command::parse_from(words).spec.read(None);
        job.map(|job| job.spec).map_err(|failure| failure.to_string())
    }

    #[test]
    fn a_name_with_a_team_is_rejected_with_the_flags_to_pass() {
        let refusal = read("", &["--name=data/c2", "--", "x"]).unwrap_err();
        assert!(refusal.ends_with("`--name c2 --role data`"), "{refusal}");
        let file = "{name: data/c2, role: data/etl, command: x}";
        let refusal = read(file, &["DIR/file"]).unwrap_err();
        assert!(refusal.ends_with("`--name c2 --role data/etl`"), "{refusal}");
        assert!(read(file, &["DIR/file", "--name", "c2", "--role", "data/etl"]).is_ok());
    }

    #[test]
    fn directives_of_other_batch_systems_are_found() {
        let script =
            "#!/bin/sh\n#SBATCH --array=1-10\r\n##SBATCH -n 2\n#$HOME is set\n#PBS -l mem=1gb\necho '#SBATCH -x'";
        assert_eq!(
            foreign_directives(script).unwrap(),
            "#SBATCH --array=1-10, #PBS -l mem=1gb"
        );
        assert_eq!(foreign_directives("#!/bin/sh\ntrue"), None);
    }

    #[test]
    fn flags_keep_the_rest_of_a_schedule() {
        let file = "{name: a, command: x, schedule: {cron: '@daily', time_zone: Asia/Tokyo, overlap: queue}}";
        let job = read(file, &["DIR/file", "--schedule=@hourly"]).unwrap();
        let expected = json!({ "cron": "@hourly", "time_zone": "Asia/Tokyo", "overlap": "queue" });
        assert_eq!(job["schedule"], expected);
        let job = read(
            "{name: a, command: x, schedule: '@daily'}",
            &["DIR/file", "--time-zone=Asia/Tokyo"],
        );
        assert_eq!(
            job.unwrap()["schedule"],
            json!({ "cron": "@daily", "time_zone": "Asia/Tokyo" })
        );
        assert!(
            read("", &["--time-zone=UTC", "--", "x"])
                .unwrap_err()
                .contains("--schedule")
        );
    }

    #[test]
    fn flags_override_all_steps_and_steps_override_defaults() {
        let file = "{name: a, cpus: 2, mem: 64, env: {A: a, B: a}, volumes: [{host: /a, path: a}], steps: [
            {name: one, command: x}, {name: two, command: x, cpus: 3, mem: 128, env: {B: b, C: b}}]}";
        let job = read(file, &["DIR/file", "--mem=1GiB", "-eC=c", "--volume=/b:b:rw"]).unwrap();
        let summary = |step: &Value| json!([step["cpus"], step["mem"], step["env"], step["volumes"][1]]);
        let volume = json!({ "host": "/b", "path": "b", "mode": "rw" });
        let expected =
            [(2, "a"), (3, "b")].map(|(cpus, b)| json!([cpus, "1GiB", { "A": "a", "B": b, "C": "c" }, volume]));
        assert_eq!([summary(&job["steps"][0]), summary(&job["steps"][1])], expected);
        assert!(
            read(file, &["DIR/file", "--array=1-2"])
                .unwrap_err()
                .contains("in one of the steps")
        );
    }

    #[test]
    fn a_script_is_a_job_and_its_line_endings_are_converted_or_explained() {
        let script = "#!/bin/sh\r\necho a: $1\r\n";
        let job = read(script, &["DIR/file", "--", "it's"]).unwrap();
        assert_eq!(job["files"][0]["content"], "#!/bin/sh\necho a: $1\n");
        assert_eq!(job["command"], r#"exec "$MESOS_SANDBOX/job-script" 'it'\''s'"#);
        assert!(
            read(script, &["--upload=DIR", "--", "./file"])
                .unwrap_err()
                .contains("CRLF")
        );
        assert!(read(script, &["--upload=DIR", "--", "python3", "file"]).is_ok());
        assert!(
            read("echo hello", &["DIR/file"])
                .unwrap_err()
                .contains("begins with `#!`")
        );
        let executable = "#!/usr/bin/env -S proffer job run\nname: a\ncommand: x\n";
        assert_eq!(read(executable, &["DIR/file"]).unwrap()["command"], "x");
    }
}
