//! The commands that can affect a job's state: `update`, `restart` and `reload`, and their dry run, `plan`.
//!
//! The scheduler reviews each of these changes. One of an older release does not, so the commands first look at the
//! job's status to tell the two apart. Their requests also have a form that an older scheduler rejects, in case it
//! takes over in between.

use std::collections::BTreeSet;
use std::time::Duration;

use proffer_stream_engine::sql;
use proffer_stream_engine::update::{Action, StepChange};
use proffer_streaming::scheduler::JobDefinition;
use serde_json::{Value, json};
use tokio::net::TcpStream;

use super::follow::{self, Accepted, Review};
use super::listing::{print, read};
use super::resets::Resets;
use super::spec::SpecArgs;
use super::{StreamingArgs, WaitArgs, job_path, status};
use crate::commands::workload::client::SchedulerClient;
use crate::commands::workload::decode;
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
    pub(super) allow_state_loss: bool,
    #[command(flatten)]
    wait: WaitArgs,
}

/// The new specification of a job, for `update` and `plan`.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct UpdateArgs {
    #[command(flatten)]
    spec: SpecArgs,
    /// Keep the job's settings that neither the file nor a flag sets; by default they are reset. Repeat --set anyway.
    #[arg(long)]
    keep_flags: bool,
    /// Do not check that the changed sources and sinks work, for input or servers that do not exist yet.
    #[arg(long)]
    no_probe: bool,
}

impl UpdateArgs {
    /// Applies `--keep-flags`. Without it, returns the names of the settings that are reset.
    fn complete(
        &self,
        job: &mut JobDefinition,
        stated: &BTreeSet<String>,
        current: Option<&Value>,
    ) -> Result<Vec<String>, Failure> {
        let Some(current) = current else { return Ok(Vec::new()) };
        let resets = Resets::of(current, job, stated);
        if !self.keep_flags {
            return Ok(resets.names());
        }
        *job = resets.keep(job)?;
        Ok(Vec::new())
    }
}

pub(super) async fn update(target: &StreamingArgs, update: &UpdateArgs, args: &MigrationArgs) -> Result<(), Failure> {
    let (mut job, stated) = update.spec.read_unchecked()?;
    if !update.keep_flags {
        update.spec.validate(&job)?;
    }
    let client = target.find().await?;
    let name = &job.spec.name.clone();
    let current = find_job(&client, name).await?;
    let resets = update.complete(&mut job, &stated, current.as_ref())?;
    if !resets.is_empty() {
        let resets = output::printable(&resets.join(", "));
        eprintln!("warning: the update resets {resets} to the default; to keep the current settings, add --keep-flags");
    }

    let (method, path) = match current.as_ref().map(read).transpose()? {
        Some(current) if current.is_reviewed() => {
            let query = format!(
                "allow_state_loss={}&no_probe={}",
                args.allow_state_loss, update.no_probe
            );
            ("POST", format!("{}/update?{query}", job_path(name)))
        }
        Some(current) if current.status.versions.spec.sql != job.spec.sql => {
            args.accept_unchecked()?;
            ("PUT", job_path(name))
        }
        // A job that a restore has lost is not listed, but has state.
        None if args.allow_state_loss => ("PUT", format!("{}?allow_state_loss=true", job_path(name))),
        _ => ("PUT", job_path(name)),
    };
    let accepted: Accepted = decode(client.change(method, &path, Some(json!(job))).await?)?;
    // A job that a restore has lost continues from its state. An older scheduler reports neither field.
    if accepted.created || current.is_none() && accepted.change.is_none() {
        eprintln!("warning: there was no job `{name}`, so it was created, and starts without state");
    }
    args.report(&client, name, &accepted, true).await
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
    let accepted = decode(
        client
            .change("POST", &format!("{}/restart", job_path(name)), body)
            .await?,
    )?;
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
    let accepted = decode(
        client
            .change("POST", &format!("{}/reload", job_path(name)), Some(body))
            .await?,
    )?;
    args.report(&client, name, &accepted, false).await
}

/// Prints the query plan of a script, and what an update would do if the cluster has a job of that name. With
/// `needs_verdict`, a failed dry run is an error instead of a warning.
pub(super) async fn plan(
    target: &StreamingArgs,
    update: &UpdateArgs,
    format: Format,
    needs_verdict: bool,
) -> Result<Verdict, Failure> {
    let (job, stated) = update.spec.read_unchecked()?;
    let tree = job
        .spec
        .sql
        .as_deref()
        .map(sql::explain)
        .transpose()
        .map_err(Failure::rejected)?;
    let name = job.spec.name.clone();
    let mut planned = match dry_run(target, update, job, &stated).await {
        Ok(planned) => planned,
        Err(failure) if needs_verdict => return Err(failure),
        Err(failure) => {
            eprintln!("warning: the script was not compared with a job `{name}`: {failure}");
            None
        }
    };
    let verdict = match &planned {
        Some((planned, _)) if planned.unchanged => Verdict::Unchanged,
        Some((Accepted { review, .. }, _)) if review.refusal.is_some() || review.lacks_room => Verdict::Blocked,
        _ => Verdict::Changed,
    };
    planned.iter().for_each(|(planned, _)| planned.review.print_warnings());
    if let Some((new, _)) = planned.take_if(|(planned, _)| planned.created) {
        new.review
            .refusal
            .iter()
            .for_each(|refusal| eprintln!("warning: {}", output::printable(refusal)));
    }
    if tree.is_none() && planned.is_none() {
        return Err(Failure::rejected(
            "the job is a program, not a script, so its plan cannot be shown",
        ));
    }

    let (planned, resets) = planned.unzip();
    let resets = resets.unwrap_or_default();
    let review = planned.map(|planned| planned.review);
    if format != Format::Table {
        output::document(format, &json!({ "plan": tree, "update": review, "resets": resets }))?;
        return Ok(verdict);
    }

    if let Some(tree) = tree {
        print(&format!("{}\n", tree.trim_end()))?;
    }
    let Some(review) = review else { return Ok(verdict) };
    print(&format!("\nAn update of the job `{name}`:\n"))?;
    review.print_steps()?;
    for reset in resets {
        print(&format!(
            "It resets {reset} to the default, unless you add --keep-flags.\n"
        ))?;
    }
    for problem in &review.problems {
        print(&format!("It would be refused: {problem}\n"))?;
    }
    print(match (&review.refusal, review.steps().is_empty()) {
        _ if verdict == Verdict::Unchanged => "It changes nothing.\n",
        _ if !review.problems.is_empty() => "",
        (Some(_), false) => "It loses state, so it needs --allow-state-loss.\n",
        (Some(_), true) => "Its effect on the state cannot be checked, so it needs --allow-state-loss.\n",
        (None, false) => "It needs no consent.\n",
        (None, true) => "It affects no state.\n",
    })?;
    Ok(verdict)
}

/// Returns the review of an update and the settings that it resets, or `None` if there is no scheduler to ask.
async fn dry_run(
    target: &StreamingArgs,
    update: &UpdateArgs,
    mut job: JobDefinition,
    stated: &BTreeSet<String>,
) -> Result<Option<(Accepted, Vec<String>)>, Failure> {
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
    let current = find_job(&client, &job.spec.name).await?;
    match &current {
        // The script may hold passwords, so a new one is sent only to a cluster that the user has chosen.
        None if !target.cluster.is_explicit && !target.cluster.is_implicitly_remote() => return Ok(None),
        Some(current) if !read(current)?.is_reviewed() => return Err(Failure::rejected(OLDER_SCHEDULER)),
        _ => {}
    }

    let resets = update.complete(&mut job, stated, current.as_ref())?;
    let path = format!(
        "{}/plan?create=true&no_probe={}",
        job_path(&job.spec.name),
        update.no_probe
    );
    match client.call("POST", &path, Some(json!(job))).await {
        // An older scheduler plans no new job.
        Err(failure) if failure.kind == FailureKind::NotFound => Ok(None),
        planned => Ok(Some((planned?, resets))),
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

async fn find_job(client: &SchedulerClient, name: &str) -> Result<Option<Value>, Failure> {
    match client.request("GET", &job_path(name), None).await {
        Err(failure) if failure.kind == FailureKind::NotFound => Ok(None),
        status => status.map(Some),
    }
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
    pub(super) async fn report(
        &self,
        client: &SchedulerClient,
        name: &str,
        accepted: &Accepted,
        is_update: bool,
    ) -> Result<(), Failure> {
        let review = &accepted.review;
        if is_update && !accepted.unchanged || review.steps().iter().any(|step| step.action != Action::Keep) {
            review.print_steps()?;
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
    fn steps(&self) -> &[StepChange] {
        self.update.as_ref().map_or(&[], |update| &update.steps)
    }

    fn print_steps(&self) -> Result<(), Failure> {
        match self.update.as_ref().filter(|update| !update.steps.is_empty()) {
            Some(update) => print(&format!("{}\n", update.to_string().trim_end())),
            None => Ok(()),
        }
    }
}
