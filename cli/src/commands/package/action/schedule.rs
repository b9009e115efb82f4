//! `proffer package run --schedule`: a scheduled batch job that runs the same command.

use std::net::SocketAddr;
use std::path::PathBuf;

use proffer_proto::permissions::shell_word;
use proffer_proto::secrets;
use proffer_task_spec::volumes::{Mode, VolumeSource, VolumeSpec};
use serde_json::{Value, json};

use super::RunArgs;
use crate::commands::job::{self, TaskFlags};
use crate::commands::package::backups::is_bucket;
use crate::commands::package::schedules::job_name;
use crate::commands::secret::is_missing;
use crate::commands::workload::SchedulerArgs;
use crate::commands::{ClusterArgs, name_and_value};
use crate::exit::Failure;

/// The mount point of a directory location in the job's sandbox.
const MOUNT_POINT: &str = "backups";
/// The variables of the S3 client that the job inherits. None is a credential or a path of this machine.
const INHERITED: [&str; 7] = [
    "AWS_ENDPOINT",
    "AWS_ENDPOINT_URL",
    "AWS_ENDPOINT_URL_S3",
    "AWS_REGION",
    "AWS_DEFAULT_REGION",
    "AWS_ALLOW_HTTP",
    "AWS_VIRTUAL_HOSTED_STYLE_REQUEST",
];
const S3_CREDENTIALS: [&str; 2] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];
const CA_VARIABLE: &str = "AWS_CA_BUNDLE";
/// The job's copy of the file that [`CA_VARIABLE`] names.
const CA_FILE: &str = "ca-bundle.pem";

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Schedule")]
pub(super) struct ScheduleArgs {
    /// Do not run the action now, but at the times of a cron expression, such as '30 2 * * *', as the job NAME-ACTION.
    #[arg(long, value_name = "CRON", conflicts_with = "allow_new_privileges")]
    schedule: Option<String>,
    /// Time zone of the schedule, such as Europe/Berlin; UTC by default.
    #[arg(long, value_name = "NAME", requires = "schedule")]
    time_zone: Option<String>,
    /// Secret with the token that the job runs the action with; by default backup-token of the installation's role.
    #[arg(long, value_name = "ROLE/SECRET", requires = "schedule")]
    credential: Option<String>,
    /// Environment variable of the job; can be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = name_and_value, requires = "schedule")]
    env: Vec<(String, String)>,
    /// Environment variable of the job from a secret, such as AWS_SECRET_ACCESS_KEY; can be repeated.
    #[arg(long, value_name = "NAME=ROLE/SECRET", value_parser = name_and_value, requires = "schedule")]
    secret: Vec<(String, String)>,
    /// Run the job only on agents with this attribute, such as the host name of one with the directory; can be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = name_and_value, requires = "schedule")]
    attribute: Vec<(String, String)>,
    /// Unix user of the job; by default as for `proffer job run`.
    #[arg(long, requires = "schedule")]
    user: Option<String>,
    /// The proffer program on the agents; by default the one in their PATH, or this one for a cluster on this machine.
    #[arg(long, value_name = "PATH", requires = "schedule")]
    proffer: Option<PathBuf>,
}

impl ScheduleArgs {
    pub(super) fn is_requested(&self) -> bool {
        self.schedule.is_some()
    }

    fn sets(&self, variable: &str) -> bool {
        self.env.iter().chain(&self.secret).any(|(name, _)| name == variable)
    }

    /// Returns the name of the secret with the job's token, if the job needs one.
    async fn token_secret(&self, cluster: &ClusterArgs, role: &str) -> Result<Option<String>, Failure> {
        let caller = cluster.whoami().await?;
        let needs_token = caller.closed || caller.name.is_some();
        if self.credential.is_some() || !needs_token {
            return Ok(self.credential.clone());
        }
        let secret = format!("{role}/backup-token");
        if !is_missing(cluster, &secret).await {
            return Ok(Some(secret));
        }
        let words = role
            .split(|c: char| !c.is_ascii_alphanumeric())
            .filter(|word| !word.is_empty());
        let principal = Vec::from_iter(words.chain(["backups"])).join("-");
        Err(Failure::usage(format!(
            "the job needs a token; an administrator gives the role one with `proffer access add {principal} --role {} \
             | proffer secret put {}`. For a token in another secret, add --credential ROLE/SECRET",
            shell_word(role),
            shell_word(&secret)
        )))
    }

    /// Returns the job's copy of the certificates that this command trusts for S3, as an entry of `files`.
    fn ca_file(&self, location: Option<&str>) -> Result<Option<Value>, Failure> {
        let path = PathBuf::from(std::env::var_os(CA_VARIABLE).unwrap_or_default());
        if path.as_os_str().is_empty() || !location.is_some_and(is_bucket) || self.sets(CA_VARIABLE) {
            return Ok(None);
        }
        let pem = std::fs::read(&path)
            .map_err(|error| Failure::usage(format!("failed to read {CA_VARIABLE}, {}: {error}", path.display())))?;
        // The file may also have a private key, which must stay out of the specification.
        let pem = String::from_utf8_lossy(&pem);
        let blocks = pem.split_inclusive("-----END CERTIFICATE-----");
        let certificates = blocks.filter_map(|block| block.get(block.rfind("-----BEGIN CERTIFICATE-----")?..));
        let content = Vec::from_iter(certificates).join("\n") + "\n";
        Ok(Some(json!({"path": CA_FILE, "content": content})))
    }

    /// The variables, secrets and placement of the job.
    fn task_flags(
        &self,
        cluster: &ClusterArgs,
        location: Option<&str>,
        token_secret: Option<String>,
    ) -> Result<TaskFlags, Failure> {
        let credential = token_secret
            .into_iter()
            .map(|secret| ("PROFFER_CREDENTIAL".to_owned(), secret));
        let mut flags = TaskFlags {
            env: vec![("PROFFER_MASTER".to_owned(), cluster.master.addresses().join(","))],
            secret: credential.chain(self.secret.iter().cloned()).collect(),
            fetch: Vec::new(),
            attribute: self.attribute.clone(),
            volume: Vec::new(),
            upload: None,
        };
        match location {
            Some(location) if is_bucket(location) => {
                let is_lost = |name: &str| std::env::var_os(name).is_some() && !self.sets(name);
                if let Some(name) = S3_CREDENTIALS.into_iter().find(|name| is_lost(name)) {
                    return Err(Failure::usage(format!(
                        "the job would not get your {name}; store it with `proffer secret put`, and add --secret {name}=ROLE/SECRET"
                    )));
                }
                let inherited = INHERITED.map(|name| Some((name.to_owned(), std::env::var(name).ok()?)));
                flags.env.extend(inherited.into_iter().flatten());
            }
            Some(directory) if directory.starts_with('/') => flags.volume.push(VolumeSpec {
                source: VolumeSource::Host(directory.trim_end_matches('/').to_owned()),
                path: MOUNT_POINT.to_owned(),
                mode: Mode::Rw,
            }),
            Some(directory) => {
                return Err(Failure::usage(format!(
                    "{directory} would be in the job's sandbox; a schedule needs s3://BUCKET/PREFIX, or an absolute \
                     path that the agents' --host-volumes allow"
                )));
            }
            None => {}
        }
        flags.env.extend(self.env.iter().cloned());
        Ok(flags)
    }
}

pub(super) async fn submit(scheduler: &SchedulerArgs, args: &RunArgs, role: &str) -> Result<(), Failure> {
    let cluster = &scheduler.cluster;
    let options = &args.schedule;
    let location = args.to.as_deref().or(args.from.as_deref());
    let mut flags = options.task_flags(cluster, location, options.token_secret(cluster, role).await?)?;
    let ca_file = options.ca_file(location)?;
    if ca_file.is_some() {
        flags.env.push((CA_VARIABLE.to_owned(), CA_FILE.to_owned()));
    }
    check_secrets(cluster, &flags).await?;
    let name = job_name(&args.name, &args.action);
    let fields = json!({
        "name": name,
        "role": role,
        "user": options.user,
        "schedule": {"cron": options.schedule, "time_zone": options.time_zone.as_deref().unwrap_or("UTC")},
        "files": Value::from_iter(ca_file),
        "argv": command_line(scheduler, args, role)?,
    });
    // The grace period leaves time for the steps that clean up. The largest parts of an upload need 1 GiB.
    let resources = json!({"cpus": 0.1, "mem": 128, "limits": {"cpus": 2, "mem": 2048}, "kill_grace_seconds": 60});
    job::submit_command(cluster, [fields, resources], &flags).await?;
    if !flags.volume.is_empty() && flags.attribute.is_empty() {
        eprintln!(
            "the job may run on any agent, so all must share the directory; otherwise add --attribute hostname=HOST"
        );
    }
    eprintln!("`proffer job start {name} --wait` tries it now");
    Ok(())
}

/// Rejects an invalid name of a secret, and warns of a missing one.
async fn check_secrets(cluster: &ClusterArgs, flags: &TaskFlags) -> Result<(), Failure> {
    for (variable, name) in &flags.secret {
        if secrets::role_of(name).is_none() {
            return Err(Failure::usage(format!(
                "{variable} needs the name of a secret, as ROLE/SECRET"
            )));
        }
        if is_missing(cluster, name).await {
            eprintln!(
                "warning: you have no secret `{name}`; the job fails until `proffer secret put {name}` stores it"
            );
        }
    }
    Ok(())
}

fn command_line(scheduler: &SchedulerArgs, args: &RunArgs, role: &str) -> Result<Vec<String>, Failure> {
    let is_loopback = |address: &String| {
        address
            .parse::<SocketAddr>()
            .is_ok_and(|address| address.ip().is_loopback())
    };
    let program = match &args.schedule.proffer {
        Some(path) => path.clone(),
        None if scheduler.cluster.master.addresses().iter().all(is_loopback) => std::env::current_exe()?,
        None => "proffer".into(),
    };
    let program = program.display().to_string();
    let words = [&program, "package", "run", &args.name, &args.action].map(str::to_owned);
    let location = |text: &String| {
        if is_bucket(text) {
            text.clone()
        } else {
            MOUNT_POINT.to_owned()
        }
    };
    let flags = [
        ("role", Some(role.to_owned())),
        ("framework", Some(scheduler.framework.clone())),
        ("to", args.to.as_ref().map(location)),
        ("from", args.from.as_ref().map(location)),
        ("installation", args.installation.clone()),
        ("backup", args.backup.clone()),
        ("keep", args.keep.map(|keep| keep.to_string())),
    ];
    let flags = flags
        .into_iter()
        .filter_map(|(flag, value)| Some(format!("--{flag}={}", value?)));
    let parameters = args.set.iter().map(|(name, value)| format!("--set={name}={value}"));
    Ok(words.into_iter().chain(flags).chain(parameters).collect())
}
