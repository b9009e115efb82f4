//! `proffer package ls` and `show`.

use proffer_packages::steps::BackupAccess;
use proffer_packages::{Action, OVERRIDE_FORMS, OptionSpec, Overrides, Package, Values};
use proffer_proto::rejection::shorten;
use serde::Serialize;
use serde_json::{Value, json};

use super::installation::Installation;
use super::schedules::{self, Schedule};
use super::{is_path, load};
use crate::commands::service::listing::{live_state, outdated_secrets, wait_reasons};
use crate::commands::workload::SchedulerArgs;
use crate::commands::workload::client::SchedulerClient;
use crate::commands::workload::flags::RoleFilter;
use crate::exit::Failure;
use crate::output::{self, Format, columns, dash_if_empty, or_dash};

#[derive(Serialize)]
struct PackageRow {
    /// The name of the installation; `None` in the row of a built-in package.
    name: Option<String>,
    package: String,
    state: &'static str,
    ready: Option<u64>,
    wanted: Option<u64>,
    role: Option<String>,
    description: String,
}

columns!(row: PackageRow {
    "NAME" => or_dash(row.name.as_ref()),
    "PACKAGE" => shorten(row.package.clone()),
    "STATE" => row.state,
    "READY" => or_dash(row.ready.zip(row.wanted).map(|(ready, wanted)| format!("{ready}/{wanted}"))),
    "ROLE" => or_dash(row.role.as_ref()),
    "DESCRIPTION" => shorten(row.description.clone()),
} optional ["ROLE"]);

impl PackageRow {
    fn available(package: &Package) -> Self {
        Self {
            name: None,
            package: package.name.clone(),
            state: "available",
            ready: None,
            wanted: None,
            role: None,
            description: package.description.clone(),
        }
    }

    fn installed(installation: &Installation) -> Self {
        let description = installation.record().ok().and_then(|record| record.description());
        Self {
            name: Some(installation.name.clone()),
            package: installation.package().to_owned(),
            state: installation.state(),
            ready: Some(installation.total(|service| service.ready)),
            wanted: Some(installation.total(|service| service.wanted)),
            role: Some(installation.role().to_owned()),
            description: description.unwrap_or_default(),
        }
    }
}

#[derive(Serialize)]
struct OptionRow<'a> {
    name: &'a str,
    /// The installation's value, or else the default.
    value: Option<&'a Value>,
    #[serde(flatten)]
    option: &'a OptionSpec,
}

columns!(row: OptionRow<'_> {
    "OPTION" => shorten(row.name.to_owned()),
    "VALUE" => row.shown_value(),
    "DESCRIPTION" => shorten(row.description()),
});

impl OptionRow<'_> {
    fn shown_value(&self) -> String {
        let display = |value| dash_if_empty(shorten(self.option.display(value)));
        self.value.map_or("(required)".to_owned(), display)
    }

    fn description(&self) -> String {
        let fixed = if self.option.fixed {
            "; fixed after the installation"
        } else {
            ""
        };
        format!("{} ({}{fixed})", self.option.description.trim(), self.option.accepted())
    }
}

fn option_rows<'a>(options: &'a [(String, OptionSpec)], values: &'a Values) -> Vec<OptionRow<'a>> {
    let row = |(name, option): &'a (String, OptionSpec)| OptionRow {
        name,
        value: values.get(name).or(option.default.as_ref()),
        option,
    };
    options.iter().map(row).collect()
}

fn action_documents(package: &Package) -> Value {
    let no_values = Values::new();
    let document = |action: &Action| {
        let parameters = option_rows(&action.parameters, &no_values);
        json!({"name": action.name, "description": action.description, "backup": action.backup, "parameters": parameters})
    };
    package.actions.iter().map(document).collect()
}

/// The overrides, or their forms if none is set, and the actions with their parameters.
fn describe_extras(package: &Package, overrides: &Overrides) -> Vec<String> {
    let mut lines = vec![String::new()];
    if overrides.is_empty() {
        let kinds = OVERRIDE_FORMS.iter().filter(|(kind, _)| package.is_override(kind));
        let forms = Vec::from_iter(kinds.map(|(_, form)| *form));
        lines.push(format!("--set also takes overrides: {}", forms.join(" ")));
    }
    lines.extend(
        overrides
            .iter()
            .map(|(key, value)| shorten(format!("override {key}={value}"))),
    );
    for action in &package.actions {
        let location = match action.backup {
            Some(BackupAccess::Write) => " --to LOCATION",
            Some(BackupAccess::Read) => " --from LOCATION",
            None => "",
        };
        lines.push(shorten(format!(
            "action {}{location}: {}",
            action.name,
            action.description.trim()
        )));
        for row in option_rows(&action.parameters, &Values::new()) {
            lines.push(shorten(format!(
                "  --set {}={}: {}",
                row.name,
                row.shown_value(),
                row.description()
            )));
        }
    }
    lines
}

fn describe_schedule(schedule: &Schedule) -> String {
    let Schedule { action, job, cron, .. } = schedule;
    let stopped = if schedule.stopped { ", stopped" } else { "" };
    let result = schedule
        .last_run
        .map_or("no run has finished".to_owned(), |result| format!("last run: {result}"));
    format!("schedule of {action}: `{cron}`{stopped}; {result}; see `proffer job show {job}`")
}

/// Returns the installations, or none without a scheduler.
async fn installations(scheduler: Option<&SchedulerArgs>) -> Result<Vec<Installation>, Failure> {
    let Some(scheduler) = scheduler else {
        return Ok(Vec::new());
    };
    let client = SchedulerClient::find(scheduler).await;
    let client = client.map_err(|failure| super::with_hint(failure, "--built-in shows packages without a cluster"))?;
    Installation::all(&client).await
}

/// Lists the installations and, unless a role is selected, the built-in packages.
pub(super) async fn ls(scheduler: Option<&SchedulerArgs>, format: Format, role: &RoleFilter) -> Result<(), Failure> {
    let mut installed = installations(scheduler).await?;
    installed.retain(|installation| role.accepts(installation.role()));
    let mut rows = Vec::from_iter(installed.iter().map(PackageRow::installed));
    for name in Package::built_in_names().filter(|_| !role.is_set()) {
        rows.push(PackageRow::available(&load(name)?));
    }
    Ok(output::print(format, &rows)?)
}

pub(super) async fn show(
    scheduler: Option<&SchedulerArgs>,
    format: Format,
    name: &str,
    role: Option<&str>,
) -> Result<(), Failure> {
    if let Some(scheduler) = scheduler.filter(|_| !is_path(name)) {
        let mut all = installations(Some(scheduler)).await?;
        all.retain(|found| !found.is_removed());
        match (Installation::choose(all, scheduler, name, role).await?, role) {
            (Some(installation), _) => {
                let schedules = schedules::of(&scheduler.cluster, &installation).await;
                return show_installed(format, &installation, &schedules);
            }
            (None, Some(role)) => {
                return Err(Failure::not_found(format!(
                    "`{name}` is not installed in the role {role}"
                )));
            }
            (None, None) => {}
        }
    }
    let (package, no_values) = (load(name)?, Values::new());
    let options = option_rows(&package.options, &no_values);
    if format != Format::Table {
        let mut document = json!(PackageRow::available(&package));
        document["options"] = json!(options);
        document["actions"] = action_documents(&package);
        return Ok(output::document(format, &document)?);
    }
    output::sentences([
        format!("{}: {}", package.name, package.description.trim()),
        String::new(),
    ])?;
    output::print(format, &options)?;
    output::sentences(describe_extras(&package, &Overrides::new()))?;
    Ok(())
}

fn show_installed(format: Format, installation: &Installation, schedules: &[Schedule]) -> Result<(), Failure> {
    let record = installation.record()?;
    let package = record.package()?;
    let values = installation.live_values(&record)?;
    let options = option_rows(&package.options, &values);
    let connect = installation.connection(None)?.map(|connection| connection.text);
    let mut overrides = record.overrides;
    overrides.retain(|key, _| package.is_override(key));
    if format != Format::Table {
        let mut document = json!(PackageRow::installed(installation));
        document["options"] = json!(options);
        document["overrides"] = json!(overrides);
        document["actions"] = action_documents(&package);
        document["schedules"] = json!(schedules);
        document["services"] = json!(record.services);
        document["last_backup"] = json!(
            installation
                .services()
                .find_map(|(_, service)| service.live_state.last_backup.as_ref())
        );
        document["connect"] = json!(connect);
        for (service, ports) in installation.addresses() {
            for (port, addresses) in ports {
                document["addresses"][&service][port] = addresses.split_terminator(',').collect();
            }
        }
        return Ok(output::document(format, &document)?);
    }
    let (name, role, state) = (&installation.name, installation.role(), installation.state());
    let mut lines = vec![format!("{name}: package {}, role {role}, {state}", package.name)];
    for (id, service) in installation.services() {
        lines.push(format!("service {id}: {} of {} ready", service.ready, service.wanted));
        lines.extend(live_state(service));
        lines.extend(wait_reasons(service));
        lines.extend(outdated_secrets(service));
    }
    lines.extend(schedules.iter().map(describe_schedule));
    if Package::built_in(&package.name)?.is_some_and(|built_in| built_in.files != package.files) {
        let from = &package.name;
        lines.push(format!(
            "the built-in package differs; `proffer package plan {name} --from {from}` shows how"
        ));
    }
    if installation.is_incomplete() {
        lines.push(format!(
            "not all services have these options; `proffer package upgrade {name}` applies them. If they were rolled \
             back, correct them with its --set or --unset"
        ));
    } else if state != "ready" {
        lines.push("`proffer service show ID` explains what a service waits for".to_owned());
    }
    output::sentences(lines.into_iter().chain([String::new()]))?;
    output::print(format, &options)?;
    output::sentences(describe_extras(&package, &overrides))?;
    let connect = connect.unwrap_or_else(|| "The addresses are not known yet.\n".to_owned());
    Ok(output::text(&output::printable(&format!("\n{connect}")))?)
}
