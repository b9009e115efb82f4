//! The commands that can affect a job's state: `update`, `restart` and `reload`, and their dry run, `plan`.
//!
//! The scheduler reviews each of these changes. One of an older release does not, so the commands first look at the
//! job's status to tell the two apart. Their requests also have a form that an older scheduler rejects, in case it
//! takes over in between.

use std::time::Duration;

use proffer_stream_engine::sql;
use proffer_stream_engine::update::Action;
use proffer_streaming::scheduler::{JobDefinition, JobResponse, JobSpec};
use serde_json::{Value, json};
use tokio::net::TcpStream;

use super::follow::{self, Accepted, Review};
use super::listing::{print, read};
use super::{StreamingArgs, WaitArgs, job_path, status};
use crate::commands::workload::client::SchedulerClient;
use crate::commands::workload::flags::Verdict;
use crate::commands::workload::instances::framework_id;
use crate::exit::{Failure, FailureKind};
use crate::output::{self, Format};

/// The time in which a master must accept a connection for `plan` to ask the cluster.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

const OLDER_SCHEDULER: &str = "the scheduler is of an older release, which cannot check a change of a job's state";

/// The options of a change that can lose state.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct MigrationArgs {
    /// Apply this change even if the job loses state, or its sinks keep outdated rows.
    #[arg(long)]
    allow_state_loss: bool,
    #[command(flatten)]
    wait: WaitArgs,
}

pub(super) async fn update(target: &StreamingArgs, job: &JobDefinition, args: &MigrationArgs) -> Result<(), Failure> {
    let (client, name) = (target.find().await?, &job.spec.name);
    let current = find_job(&client, name).await?;
    let reset = current.as_ref().map(|current| reset_fields(&current.spec, job));
    let (method, path) = match current.map(|current| current.response) {
        Some(current) if current.is_reviewed() => {
            let query = format!("allow_state_loss={}", args.allow_state_loss);
            ("POST", format!("{}/update?{query}", job_path(name)))
        }
        Some(current) if current.status.versions.spec.sql != job.spec.sql => {
            args.accept_unchecked()?;
            ("PUT", job_path(name))
        }
        _ => ("PUT", job_path(name)),
    };
    let accepted = client.call(method, &path, Some(json!(job))).await?;
    if let Some(reset) = reset.filter(|reset| !reset.is_empty()) {
        eprintln!(
            "warning: the update resets {} to the default; to keep a setting, repeat its flag or put it in the file",
            reset.join(", ")
        );
    }
    args.report(&client, name, &accepted, true).await
}

/// The fields of a job's current specification that an update sets back to their defaults. The scheduler keeps the role,
/// the user and the store.
fn reset_fields(current: &Value, job: &JobDefinition) -> Vec<String> {
    let (new, defaults) = (json!(job), json!(JobSpec::sql("", "")));
    let fields = current.as_object().into_iter().flatten();
    let reset = fields.filter(|(name, value)| new[name] != **value && new[name] == defaults[name]);
    let names = reset.map(|(name, _)| name.clone());
    names
        .filter(|name| !["role", "user", "store"].contains(&name.as_str()))
        .collect()
}

pub(super) async fn restart(
    target: &StreamingArgs,
    name: &str,
    savepoint: Option<u64>,
    args: &MigrationArgs,
) -> Result<(), Failure> {
    let client = target.find().await?;
    let mut body = None;
    if savepoint.is_some() || args.allow_state_loss {
        let current = status(&client, name).await?;
        let body = body.insert(json!({ "savepoint": savepoint }));
        if current.is_reviewed() {
            body["allow_state_loss"] = args.allow_state_loss.into();
        } else if current.status.versions.spec.sql.is_some() {
            args.accept_unchecked()?;
        }
    }
    let accepted = client
        .call("POST", &format!("{}/restart", job_path(name)), body)
        .await?;
    args.report(&client, name, &accepted, false).await
}

pub(super) async fn reload(
    target: &StreamingArgs,
    name: &str,
    tables: &[String],
    args: &MigrationArgs,
) -> Result<(), Failure> {
    let client = target.find().await?;
    if !status(&client, name).await?.is_reviewed() {
        let text = "the scheduler is of an older release, which cannot reload a table; upgrade it";
        return Err(Failure::rejected(text));
    }
    let body = json!({ "tables": tables, "allow_state_loss": args.allow_state_loss });
    let accepted = client
        .call("POST", &format!("{}/reload", job_path(name)), Some(body))
        .await?;
    args.report(&client, name, &accepted, false).await
}

/// Prints the query plan of a script, and what an update would do if the cluster has a job of that name.
pub(super) async fn plan(target: &StreamingArgs, job: &JobDefinition, format: Format) -> Result<Verdict, Failure> {
    let Some(script) = &job.spec.sql else {
        let text = "the job is a program, not a script, so its plan cannot be shown";
        return Err(Failure::rejected(text));
    };
    let tree = sql::explain(script).map_err(Failure::rejected)?;
    let name = &job.spec.name;
    let planned = dry_run(target, job).await.unwrap_or_else(|failure| {
        eprintln!("warning: the script was not compared with a job `{name}`: {failure}");
        None
    });
    let is_unchanged = planned.as_ref().is_some_and(|planned| planned.unchanged);
    let review = planned.and_then(|planned| planned.review);
    let verdict = match &review {
        _ if is_unchanged => Verdict::Unchanged,
        Some(Review { refusal: Some(_), .. }) => Verdict::Blocked,
        _ => Verdict::Changed,
    };
    if format != Format::Table {
        output::document(format, &json!({ "plan": tree, "update": review }))?;
        return Ok(verdict);
    }
    print(&format!("{}\n", tree.trim_end()))?;
    let Some(review) = review else { return Ok(verdict) };
    print(&format!("\nAn update of the job `{name}`:\n"))?;
    review.print_steps()?;
    print(match (&review.refusal, review.update.steps.is_empty()) {
        _ if is_unchanged => "It changes nothing.\n",
        (Some(_), false) => "It loses state, so it needs --allow-state-loss.\n",
        (Some(_), true) => "Its effect on the state cannot be checked, so it needs --allow-state-loss.\n",
        (None, false) => "It needs no consent.\n",
        (None, true) => "It affects no state.\n",
    })?;
    Ok(verdict)
}

/// Returns the review of an update, or `None` if there is no cluster, scheduler or job.
async fn dry_run(target: &StreamingArgs, job: &JobDefinition) -> Result<Option<Accepted>, Failure> {
    if target.control.as_deref().is_none_or(str::is_empty) && !has_master(target).await {
        let cluster = &target.cluster;
        return match cluster.is_explicit || cluster.is_implicitly_remote() {
            true => Err(Failure::unreachable(format!(
                "no master responds at {}",
                cluster.master
            ))),
            false => Ok(None),
        };
    }
    let client = match SchedulerClient::find_registered(&target.scheduler()).await {
        Err(failure) if failure.kind == FailureKind::NotFound && !has_framework(target).await => return Ok(None),
        client => client?,
    };
    // The script may hold passwords, so it is sent only if the job exists.
    match find_job(&client, &job.spec.name).await? {
        None => Ok(None),
        Some(current) if current.response.is_reviewed() => {
            let path = format!("{}/plan", job_path(&job.spec.name));
            client.call("POST", &path, Some(json!(job))).await
        }
        Some(_) => Err(Failure::rejected(OLDER_SCHEDULER)),
    }
}

/// Returns true if a master accepts connections. A request would be retried for seconds on a machine without a cluster.
async fn has_master(target: &StreamingArgs) -> bool {
    for address in target.cluster.master.addresses() {
        if let Ok(Ok(_)) = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address.as_str())).await {
            return true;
        }
    }
    false
}

/// Returns true if the scheduler's framework is registered, so that it may have jobs.
async fn has_framework(target: &StreamingArgs) -> bool {
    !matches!(framework_id(&target.scheduler()).await, Ok(None))
}

struct CurrentJob {
    response: JobResponse,
    /// The specification with the fields that [`JobSpec`] lacks.
    spec: Value,
}

async fn find_job(client: &SchedulerClient, name: &str) -> Result<Option<CurrentJob>, Failure> {
    let mut value = match client.request("GET", &job_path(name), None).await {
        Err(failure) if failure.kind == FailureKind::NotFound => return Ok(None),
        value => value?,
    };
    let response = read(&value)?;
    let spec = value["spec"].take();
    Ok(Some(CurrentJob { response, spec }))
}

impl MigrationArgs {
    fn accept_unchecked(&self) -> Result<(), Failure> {
        if !self.allow_state_loss {
            let text = format!("{OLDER_SCHEDULER}; upgrade it, or add --allow-state-loss to skip the check");
            return Err(Failure::rejected(text));
        }
        eprintln!("warning: {OLDER_SCHEDULER}");
        Ok(())
    }

    /// Prints the review of an accepted change, and waits for the change if that was requested. The steps of a restart
    /// are printed only if some are affected.
    async fn report(
        &self,
        client: &SchedulerClient,
        name: &str,
        accepted: &Accepted,
        is_update: bool,
    ) -> Result<(), Failure> {
        if let Some(review) = &accepted.review {
            if is_update && !accepted.unchanged || review.update.steps.iter().any(|step| step.action != Action::Keep) {
                review.print_steps()?;
            }
            review
                .warnings
                .iter()
                .for_each(|warning| eprintln!("warning: {warning}"));
        }
        follow::wait_for_change(client, name, accepted, self.wait.wait).await?;
        if self.wait.wait.is_none()
            && status(client, name)
                .await
                .is_ok_and(|current| current.migration().is_some())
        {
            eprintln!("{name} is still applying the change; `proffer stream show {name}` has the progress");
        }
        Ok(())
    }
}

impl Review {
    fn print_steps(&self) -> Result<(), Failure> {
        match self.update.steps.is_empty() {
            true => Ok(()),
            false => print(&format!("{}\n", self.update.to_string().trim_end())),
        }
    }
}
