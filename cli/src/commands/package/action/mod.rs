//! `proffer package run`: runs an action of an installation.
//!
//! An *action* is a list of steps that a package defines, such as `backup` or `restore`. A *location* is the directory
//! or bucket with the backups. An action that uses a location runs under the installation's lock.

mod checks;
mod command;
mod context;
mod instances;
mod lifecycle;
mod lock;
mod runner;
#[cfg(feature = "jobs")]
mod schedule;

use std::hash::{BuildHasher as _, RandomState};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::SystemTime;

use proffer_control_api::services::StateChange;
use proffer_packages::backup::{self, Choice, Manifest, Origin};
use proffer_packages::installation::Record;
use proffer_packages::steps::BackupAccess;
use proffer_packages::{Action, ActionInputs, Package, Values, suggestion};
use proffer_proto::permissions::shell_word;
use proffer_units::unix_time;

use self::context::Context;
use self::lock::Lock;
use self::runner::Runner;
use super::backups::{self, Catalog, Draft, Location};
use super::installation::Installation;
use super::with_hint;
use crate::commands::name_and_value;
use crate::commands::workload::SchedulerArgs;
use crate::commands::workload::client::SchedulerClient;
use crate::commands::workload::instances::framework_id;
use crate::exit::{Failure, FailureKind};
use crate::times::{format_milliseconds, unix_milliseconds};

#[derive(Debug, clap::Args)]
pub(crate) struct RunArgs {
    /// Name of the installation.
    name: String,
    /// Name of the action; `proffer package show` lists them.
    action: String,
    /// Role of the installation, if several roles have one of this name.
    #[arg(long)]
    role: Option<String>,
    /// Set a parameter of the action; can be repeated.
    #[arg(long, value_name = "PARAMETER=VALUE", value_parser = name_and_value)]
    set: Vec<(String, String)>,
    /// Directory of this machine, or s3://BUCKET/PREFIX, to write a backup to.
    #[arg(long, value_name = "LOCATION", conflicts_with_all = ["from", "backup"])]
    to: Option<String>,
    /// Directory of this machine, or s3://BUCKET/PREFIX, to read a backup from.
    #[arg(long, value_name = "LOCATION")]
    from: Option<String>,
    /// Installation whose backups to read, by its name or the id of one of them; by default this one, or the only one.
    #[arg(long, value_name = "NAME", requires = "from", conflicts_with_all = ["to", "backup"])]
    installation: Option<String>,
    /// Backup to read; by default the latest.
    #[arg(long, value_name = "ID", requires = "from")]
    backup: Option<String>,
    /// After a success of the action `backup`, keep only this number of the installation's backups.
    #[arg(long, value_name = "NUMBER", requires = "to", conflicts_with = "from", value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,
    /// Let another team's installation gain privileges with your permissions, if the action changes its options.
    #[arg(long)]
    allow_new_privileges: bool,
    /// File with the agents' token, for a cluster without credentials.
    #[arg(long, env = "PROFFER_TOKEN_FILE", value_name = "FILE")]
    token_file: Option<PathBuf>,
    #[cfg(feature = "jobs")]
    #[command(flatten)]
    schedule: schedule::ScheduleArgs,
}

pub(super) async fn run(scheduler: &SchedulerArgs, args: &RunArgs) -> Result<ExitCode, Failure> {
    let client = SchedulerClient::find(scheduler).await?;
    let installation = Installation::get(&client, scheduler, &args.name, args.role.as_deref()).await?;
    let record = installation.record()?;
    let package = record.package()?;
    let action = find_action(&package, args)?;
    // Invalid parameters must fail before the action is scheduled or waits for the lock.
    args.parameters(action)?;
    let open = |text| Location::open(text, installation.volume_bytes());
    let location = args.location(action)?.map(open).transpose()?;
    #[cfg(feature = "jobs")]
    if args.schedule.is_requested() {
        schedule::submit(scheduler, args, installation.role()).await?;
        return Ok(ExitCode::SUCCESS);
    }

    let framework = framework_id(scheduler).await?;
    let framework =
        framework.ok_or_else(|| Failure::not_found(format!("no framework is named `{}`", scheduler.framework)))?;
    let (report_loss, lock_loss) = tokio::sync::watch::channel(String::new());
    let context = Context {
        lock_loss,
        scheduler,
        client: &client,
        name: &args.name,
        role: installation.role(),
        framework: framework.value,
        token_file: args.token_file.clone(),
        allows_new_privileges: args.allow_new_privileges,
    };
    checks::check_permissions(&context, action, &[]).await?;

    // The scheduler keeps locks by service, so the first service stands for the installation.
    let service_to_lock = installation.services().next().filter(|_| location.is_some());
    let work = Box::pin(perform(&context, args, location));
    let Some((id, _)) = service_to_lock else {
        return work.await;
    };
    Lock::new(&client, id, action, &run_id(SystemTime::now()))
        .during(report_loss, work)
        .await
}

/// Selects the backups, renders and checks the steps, runs them, and deletes expired backups.
async fn perform(context: &Context<'_>, args: &RunArgs, location: Option<Location>) -> Result<ExitCode, Failure> {
    // The action that had the lock may have changed the installation.
    let installation = Installation::get(context.client, context.scheduler, context.name, Some(context.role)).await?;
    let record = installation.record()?;
    let package = record.package()?;
    let action = find_action(&package, args)?;
    args.location(action)?;

    let mut manifest = new_manifest(context, &package, action, &record)?;
    let (catalog, selected) = match &location {
        Some(location) => read_catalog(location, args, &manifest).await?,
        None => Default::default(),
    };
    // The steps see the backups of one installation: that of the selected backup, or else this one.
    let origin = selected.as_ref().map_or(&manifest.origin, |selected| &selected.origin);
    let mut related = catalog.complete;
    related.retain(|backup| backup.origin == *origin);

    let inputs = ActionInputs {
        action: action.name.clone(),
        parameters: args.parameters(action)?,
        run_id: manifest.id.clone(),
        addresses: installation.addresses(),
        instances: instances::states(&installation),
        backups: related.clone(),
        selected: selected.as_ref().map(|selected| selected.id.clone()),
        is_chosen: args.backup.is_some(),
    };
    let steps = package.steps(&args.name, &installation.live_values(&record)?, inputs)?;
    checks::check_installation(&installation, action, &steps)?;
    checks::check_permissions(context, action, &steps).await?;
    let sources = location.as_ref().map(|location| command::Sources {
        location,
        backups: &related,
        selected: selected.as_ref(),
    });
    if let Some(sources) = &sources {
        checks::verify_files(sources, &installation, &steps).await?;
        checks::warn_of_unused_backups(sources, &steps);
    }

    let mut runner = Runner::new(context, sources)?;
    let target = location.as_ref().filter(|_| args.to.is_some());
    let draft = match target {
        Some(location) => Some(Draft::begin(location, &manifest.id).await?),
        None => None,
    };
    if let Err(code) = runner.run(&steps, draft, &mut manifest).await {
        return Ok(ExitCode::from(code));
    }
    report_success(context.client, &installation, &manifest, selected.as_ref()).await;

    if let Some(location) = target {
        // A run that wrote no files must not expire an older backup.
        let keep = args.keep.filter(|_| !manifest.files.is_empty());
        let expired = keep.map(|keep| backup::expired(&related, &manifest, keep as usize));
        let expired = expired.unwrap_or_default();
        let cleaning = clean(location, &expired, &catalog.partial);
        let cleaned = runner.unless_interrupted(cleaning).await;
        cleaned.map_err(|failure| {
            with_hint(
                failure,
                "the action has succeeded; only older backups remain to be deleted",
            )
        })?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Reports a restore or a full backup to the scheduler.
async fn report_success(
    client: &SchedulerClient,
    installation: &Installation,
    run: &Manifest,
    selected: Option<&Manifest>,
) {
    if run.action == "restore"
        && let Some(selected) = selected
    {
        let change = StateChange::Restored(selected.origin.installation.clone());
        installation.report(client, &change).await;
    }
    if run.action == backup::FULL_ACTION && !run.files.is_empty() {
        installation
            .report(client, &StateChange::BackedUp(run.id.clone()))
            .await;
    }
}

impl RunArgs {
    fn parameters(&self, action: &Action) -> Result<Values, Failure> {
        Ok(action.values(&self.set.iter().cloned().collect())?)
    }

    fn choice(&self) -> Choice<'_> {
        if let Some(id) = &self.backup {
            return Choice::Backup(id);
        }
        self.installation
            .as_deref()
            .map_or(Choice::Latest, Choice::Installation)
    }

    /// Returns the location that the action needs.
    fn location(&self, action: &Action) -> Result<Option<&str>, Failure> {
        let problem = match (action.backup, &self.to, &self.from) {
            (Some(BackupAccess::Write), ..) if self.keep.is_some() && action.name != backup::FULL_ACTION => {
                "takes no --keep, because a restore may need all that it has written; give --keep to the action `backup`"
            }
            (Some(BackupAccess::Write), Some(location), _) | (Some(BackupAccess::Read), _, Some(location)) => {
                return Ok(Some(location));
            }
            (None, None, None) => return Ok(None),
            (Some(BackupAccess::Write), ..) => "writes a backup; add --to DIRECTORY or --to s3://BUCKET/PREFIX",
            (Some(BackupAccess::Read), ..) => "reads a backup; add --from DIRECTORY or --from s3://BUCKET/PREFIX",
            (None, ..) => "uses no backup, so it takes neither --to nor --from",
        };
        Err(Failure::usage(format!("the action `{}` {problem}", action.name)))
    }
}

fn find_action<'a>(package: &'a Package, args: &RunArgs) -> Result<&'a Action, Failure> {
    let name = &args.name;
    let wanted = &args.action;
    if let Some(action) = package.actions.iter().find(|action| action.name == *wanted) {
        return Ok(action);
    }
    let known = Vec::from_iter(package.actions.iter().map(|action| action.name.as_str()));
    let mut text = if known.is_empty() {
        format!("`{name}` has no actions")
    } else {
        let hint = suggestion(wanted, known.iter().copied());
        format!("`{name}` has no action `{wanted}`{hint}; it has {}", known.join(", "))
    };

    let built_in = Package::built_in(&package.name)?;
    let from = &package.name;
    if built_in.is_some_and(|built_in| built_in.actions.iter().any(|action| action.name == *wanted)) {
        text += &format!(
            "; the built-in package has `{wanted}`, and `proffer package upgrade {name} --from {from}` installs it"
        );
    } else if known.is_empty() {
        text += &format!("; `proffer package upgrade {name} --from PACKAGE` installs a newer version of its package");
    }
    Err(Failure::not_found(text))
}

fn run_id(now: SystemTime) -> String {
    backup::run_id(unix_time::from_system_time(now), RandomState::new().hash_one(()) as u16)
}

/// Starts the manifest of this run. A run that writes no backup has one too, because it holds the run's id.
fn new_manifest(
    context: &Context<'_>,
    package: &Package,
    action: &Action,
    record: &Record,
) -> Result<Manifest, Failure> {
    let now = SystemTime::now();
    Ok(Manifest {
        format: backup::FORMAT,
        id: run_id(now),
        action: action.name.clone(),
        origin: Origin {
            package: package.name.clone(),
            installation: context.name.to_owned(),
            role: context.role.to_owned(),
            cluster: context.framework.clone(),
            installed_ms: record.installed_ms,
        },
        started: format_milliseconds(unix_milliseconds(now)),
        finished: String::new(),
        options: package.values(&record.overrides)?,
        outputs: Default::default(),
        files: Vec::new(),
    })
}

/// Lists a location, and for `--from` selects a backup.
async fn read_catalog(
    location: &Location,
    args: &RunArgs,
    run: &Manifest,
) -> Result<(Catalog, Option<Manifest>), Failure> {
    // An incremental backup may run each minute, so it reads the catalog only back to its previous run.
    let is_incremental = args.to.is_some() && run.action != backup::FULL_ACTION;
    let is_previous = |other: &Manifest| is_incremental && other.origin == run.origin && other.action == run.action;
    let catalog = match Catalog::read(location, is_previous).await {
        Err(failure) if failure.kind == FailureKind::NotFound && args.to.is_some() => Catalog::default(),
        read => read?,
    };
    if args.from.is_none() {
        return Ok((catalog, None));
    }
    let word = shell_word(args.from.as_deref().unwrap_or_default());
    let refuse = |problem| {
        Failure::rejected(format!(
            "{location} {problem}; `proffer package backups {word}` lists them"
        ))
    };
    let selected = backup::select(&catalog.complete, &run.origin, args.choice()).map_err(refuse)?;
    let later = catalog.unreadable.iter().find(|id| **id > selected.id);
    if let Some(id) = later.filter(|_| args.backup.is_none()) {
        return Err(refuse(format!(
            "has the later backup {id}, which cannot be used; choose another with --backup ID"
        )));
    }
    eprintln!(
        "selected the backup {} of `{}`, finished at {}",
        selected.id, selected.origin.installation, selected.finished
    );
    // After a disaster, a schedule may have saved the new, empty installation before anyone restores the old one.
    for other in backup::latest_of_each_installation(&catalog.complete) {
        if other.origin != selected.origin && other.origin.has_name_of(&selected.origin) {
            eprintln!(
                "warning: another installation of this name has a backup of {}; --installation {} selects it",
                other.finished, other.id
            );
        }
    }
    let selected = selected.clone();
    Ok((catalog, Some(selected)))
}

/// Deletes expired backups, oldest first, and those that a killed command has left.
async fn clean(location: &Location, expired: &[&Manifest], partial: &[String]) -> Result<(), Failure> {
    for backup in expired {
        backups::delete(location, &backup.id).await?;
        eprintln!("deleted the backup {}", backup.id);
    }
    for id in partial {
        match backups::delete_abandoned(location, id).await {
            Ok(true) => eprintln!("deleted the incomplete backup {id}"),
            Ok(false) => {}
            Err(failure) => eprintln!("warning: {failure}"),
        }
    }
    Ok(())
}
