//! `proffer quota`: lists, sets and removes quotas and task bounds.

mod running_tasks;
mod task_bounds;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use proffer_proto::v1::master::call::UpdateQuota;
use proffer_proto::v1::master::response::update_quota::Violation;
use proffer_proto::v1::quota::{QuotaConfig, QuotaStatus};
use proffer_proto::v1::value;
use proffer_sdk::operator::{OperatorClient, TaskBounds};
use proffer_task_spec::bounds::Bounds;
use serde::{Deserialize, Serialize};

use self::task_bounds::{BoundArgs, BoundsChange, BoundsFields, Requested};
use super::{ClusterArgs, ListArgs, OrFail, OutputArgs, print_list};
use crate::exit::Failure;
use crate::output::{self, columns, dash_if_empty, yes_or_no};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum QuotaCommand {
    /// List the quota, usage and task bounds of each role.
    Ls(ListArgs),
    /// Set the quota and task bounds of one role, or of several in one step.
    Set {
        #[command(flatten)]
        cluster: ClusterArgs,
        #[command(flatten)]
        change: ChangeArgs,
        /// Name of the role.
        #[arg(required_unless_present = "file", conflicts_with = "file")]
        role: Option<String>,
        /// Guarantee for the role and its children, such as `cpus:4;mem:1024;ports:10`; `none` removes it. Unchanged by
        /// default.
        #[arg(long, value_name = "AMOUNTS", conflicts_with = "file")]
        guarantee: Option<String>,
        /// Limit for the role and its children; `none` removes it. Unchanged by default.
        #[arg(long, value_name = "AMOUNTS", conflicts_with = "file")]
        limit: Option<String>,
        #[command(flatten)]
        bounds: BoundArgs,
        /// File with complete quotas, in the format of `proffer quota ls -o json`; `-` reads standard input.
        #[arg(long, short = 'f', value_name = "FILE")]
        file: Option<PathBuf>,
    },
    /// Remove the quotas and task bounds of roles in one step.
    Rm {
        #[command(flatten)]
        cluster: ClusterArgs,
        #[command(flatten)]
        change: ChangeArgs,
        /// Names of the roles.
        #[arg(required = true, value_name = "ROLE")]
        roles: Vec<String>,
    },
}

/// Options of a quota change.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct ChangeArgs {
    #[command(flatten)]
    output: OutputArgs,
    /// Only validate the change, and list all violations.
    #[arg(long)]
    dry_run: bool,
    /// Allow guarantees above the cluster's capacity, and limits below the current usage.
    #[arg(long, conflicts_with = "dry_run")]
    force: bool,
}

/// Amounts by resource name.
pub(super) type Amounts = BTreeMap<String, f64>;

#[derive(Debug, Serialize)]
struct QuotaRow {
    role: String,
    guarantees: Amounts,
    limits: Amounts,
    allocated: Amounts,
    offered: Amounts,
    reserved: Amounts,
    #[serde(skip_serializing_if = "Option::is_none")]
    task_bounds: Option<BoundsFields>,
    /// The `disk` that the results of batch jobs use.
    #[serde(skip_serializing_if = "Amounts::is_empty")]
    results: Amounts,
}

columns!(row: QuotaRow {
    "ROLE" => row.role,
    "GUARANTEE" => show_amounts(&row.guarantees),
    "LIMIT" => show_amounts(&row.limits),
    "ALLOCATED" => show_amounts(&row.allocated),
    "OFFERED" => show_amounts(&row.offered),
    "RESERVED" => show_amounts(&row.reserved),
    "TASK BOUNDS" => output::or_dash(row.task_bounds),
    "RESULTS" => show_amounts(&row.results),
} terminal {
    "ROLE" => row.role,
    "GUARANTEE" => describe_amounts(&row.guarantees),
    "LIMIT" => describe_amounts(&row.limits),
    "ALLOCATED" => describe_amounts(&row.allocated),
    "RESERVED" => describe_amounts(&row.reserved),
    "TASK BOUNDS" => output::or_dash(row.task_bounds),
    "RESULTS" => describe_amounts(&row.results),
} optional ["RESERVED", "TASK BOUNDS", "RESULTS"]);

/// One role's quota in a `--file`.
#[derive(Debug, Deserialize)]
struct FileEntry {
    role: String,
    #[serde(default)]
    guarantees: Amounts,
    #[serde(default)]
    limits: Amounts,
    /// Absent in the files of older releases, which must not remove the bounds.
    task_bounds: Option<BoundsFields>,
}

#[derive(Debug, Serialize)]
struct ViolationRow {
    role: String,
    resource: Option<String>,
    field: String,
    problem: String,
    /// The values that would be accepted.
    accepted: String,
    /// True if `--force` overrides this violation.
    forcible: bool,
}

columns!(row: ViolationRow {
    "ROLE" => row.role,
    "FIELD" => row.field,
    "PROBLEM" => row.problem,
    "ACCEPTED" => row.accepted,
    "FORCIBLE" => yes_or_no(row.forcible),
});

pub(super) fn amounts_of(amounts: &BTreeMap<String, value::Scalar>) -> Amounts {
    let amounts = amounts.iter();
    amounts.map(|(name, amount)| (name.clone(), amount.value)).collect()
}

fn to_wire(amounts: Amounts) -> BTreeMap<String, value::Scalar> {
    let amounts = amounts.into_iter();
    amounts.map(|(name, value)| (name, value::Scalar { value })).collect()
}

/// Formats amounts for a terminal, such as `4 cpus, 8 GiB mem`.
pub(super) fn describe_amounts(amounts: &Amounts) -> String {
    let describe = |(name, amount): (&String, &f64)| match *amount {
        0.0 => format!("0 {name}"),
        amount => format!("{} {name}", super::resources::amount(name, amount, None)),
    };
    output::dash_if_empty(Vec::from_iter(amounts.iter().map(describe)).join(", "))
}

/// Formats amounts as `cpus:4;mem:1024`.
pub(super) fn show_amounts(amounts: &Amounts) -> String {
    let parts: Vec<String> = amounts
        .iter()
        .map(|(name, amount)| format!("{name}:{amount}"))
        .collect();
    dash_if_empty(parts.join(";"))
}

/// Parses `cpus:4;ports:10` or `none`.
fn parse(text: &str, option: &str) -> Result<Amounts, Failure> {
    if text == "none" {
        return Ok(Amounts::new());
    }
    let usage = |problem: String| {
        let accepted = "amounts such as `cpus:4;mem:1024;ports:10`, or `none`";
        Failure::usage(format!("{option}: {problem}; expected {accepted}"))
    };
    let mut amounts = Amounts::new();
    for part in text.split(';').map(str::trim).filter(|part| !part.is_empty()) {
        let (name, value) = part
            .split_once(':')
            .ok_or_else(|| usage(format!("`{part}` has no `:`")))?;
        let parsed = value.trim().parse();
        let value = parsed.map_err(|_| usage(format!("`{value}` is not a number")))?;
        if amounts.insert(name.trim().to_owned(), value).is_some() {
            return Err(usage(format!("{name} appears twice")));
        }
    }
    if amounts.is_empty() {
        return Err(usage("the value is empty".to_owned()));
    }
    Ok(amounts)
}

pub(crate) async fn run(command: QuotaCommand) -> Result<(), Failure> {
    match command {
        QuotaCommand::Ls(ListArgs { cluster, output }) => {
            let mut operator = cluster.operator();
            let status = operator.get_quota().await.or_fail(&cluster)?;
            let bounds = operator.get_task_bounds().await.or_fail(&cluster)?;
            let rows = rows(&status, &bounds.by_role);
            #[cfg(feature = "jobs")]
            let rows = with_results(&cluster, rows).await;
            print_list(&output, &rows, &operator)
        }
        QuotaCommand::Set {
            cluster,
            change,
            role,
            guarantee,
            limit,
            bounds,
            file,
        } => {
            let requests = match (role, file) {
                (_, Some(file)) => read(&file)?,
                (role, None) => vec![from_flags(role.unwrap_or_default(), guarantee, limit, &bounds)?],
            };
            update(&cluster, &change, requests).await
        }
        QuotaCommand::Rm { cluster, change, roles } => {
            let none = |role| Request {
                role,
                guarantees: Some(Amounts::new()),
                limits: Some(Amounts::new()),
                bounds: Requested::Removal,
            };
            update(&cluster, &change, roles.into_iter().map(none).collect()).await
        }
    }
}

fn rows(status: &QuotaStatus, bounds: &BTreeMap<String, TaskBounds>) -> Vec<QuotaRow> {
    let to_row = |role: &String| {
        let config = config_of(status, role);
        let usage = status.usage.iter().find(|usage| usage.role == *role);
        let usage = usage.cloned().unwrap_or_default();
        QuotaRow {
            role: role.clone(),
            guarantees: amounts_of(&config.guarantees),
            limits: amounts_of(&config.limits),
            allocated: amounts_of(&usage.allocated),
            offered: amounts_of(&usage.offered),
            reserved: amounts_of(&usage.reserved),
            task_bounds: bounds.get(role).copied().map(BoundsFields::from),
            results: Amounts::new(),
        }
    };
    let roles = status.configs.iter().map(|config| &config.role).chain(bounds.keys());
    BTreeSet::from_iter(roles).into_iter().map(to_row).collect()
}

#[cfg(feature = "jobs")]
async fn with_results(cluster: &ClusterArgs, mut rows: Vec<QuotaRow>) -> Vec<QuotaRow> {
    let kept = super::job::results::kept(cluster, None)
        .await
        .unwrap_or_else(|failure| {
            eprintln!("warning: the results of batch jobs are not shown: {failure}");
            Default::default()
        });
    for row in &mut rows {
        let within = kept
            .bytes_by_role
            .iter()
            .filter(|(role, _)| proffer_proto::roles::is_within(role, &row.role));
        let mebibytes = within.map(|(_, bytes)| bytes).sum::<u64>().div_ceil(1 << 20);
        if mebibytes > 0 {
            row.results.insert("disk".to_owned(), mebibytes as f64);
        }
    }

    // These get no rows, because `quota set --file` would read such a row as the removal of a quota.
    for (role, &bytes) in &kept.bytes_by_role {
        let is_listed = rows.iter().any(|row| proffer_proto::roles::is_within(role, &row.role));
        if bytes > 0 && !is_listed {
            let size = proffer_units::format_bytes(bytes);
            eprintln!("note: the role {} keeps {size} of results", output::printable(role));
        }
    }
    rows
}

fn config_of(status: &QuotaStatus, role: &str) -> QuotaConfig {
    let config = status.configs.iter().find(|config| config.role == role);
    config.cloned().unwrap_or_default()
}

/// The requested change of one role. An absent part stays.
struct Request {
    role: String,
    guarantees: Option<Amounts>,
    limits: Option<Amounts>,
    bounds: Requested,
}

fn from_flags(
    role: String,
    guarantee: Option<String>,
    limit: Option<String>,
    bounds: &BoundArgs,
) -> Result<Request, Failure> {
    let guarantees = guarantee.map(|text| parse(&text, "--guarantee")).transpose()?;
    let limits = limit.map(|text| parse(&text, "--limit")).transpose()?;
    let bounds = bounds.requested();
    if guarantees.is_none() && limits.is_none() && bounds == Requested::NOTHING {
        return Err(Failure::usage(
            "one of --guarantee, --limit, --file and the flags of task bounds is required",
        ));
    }
    Ok(Request {
        role,
        guarantees,
        limits,
        bounds,
    })
}

fn read(file: &Path) -> Result<Vec<Request>, Failure> {
    let invalid = |error: &dyn std::fmt::Display| {
        let accepted = r#"[{"role":"ads","guarantees":{"cpus":4},"limits":{"cpus":6}}]"#;
        let text = format!(
            "cannot read quotas from {}: {error}; expected JSON such as {accepted}",
            file.display()
        );
        Failure::usage(text)
    };
    let text = super::read_file_or_stdin(file).map_err(|error| invalid(&error))?;
    let entries: Vec<FileEntry> = serde_json::from_str(&text).map_err(|error| invalid(&error))?;
    let request = |entry: FileEntry| Request {
        role: entry.role,
        guarantees: Some(entry.guarantees),
        limits: Some(entry.limits),
        bounds: entry.task_bounds.map_or(Requested::NOTHING, Requested::from),
    };
    Ok(entries.into_iter().map(request).collect())
}

/// Merges the requests into the current quotas and task bounds. Also returns the resulting bounds of all roles.
async fn plan(
    cluster: &ClusterArgs,
    operator: &mut OperatorClient,
    requests: Vec<Request>,
) -> Result<(Vec<QuotaConfig>, task_bounds::Plan, Bounds), Failure> {
    let status = operator.get_quota().await.or_fail(cluster)?;
    let current = operator.get_task_bounds().await.or_fail(cluster)?;
    let (mut configs, mut changes) = (Vec::new(), Vec::new());
    for request in requests {
        let before = config_of(&status, &request.role);
        let limits_before = amounts_of(&before.limits);
        changes.push(BoundsChange {
            role: request.role.clone(),
            requested: request.bounds,
            limits: request.limits.clone().unwrap_or_else(|| limits_before.clone()),
            limits_before,
        });
        configs.push(QuotaConfig {
            role: request.role,
            guarantees: request.guarantees.map_or(before.guarantees, to_wire),
            limits: request.limits.map_or(before.limits, to_wire),
        });
    }
    let mut has_older_agents = false;
    if current.read_only_reason.is_none() && changes.iter().any(|change| change.limits.contains_key("disk")) {
        let agents = operator.get_agents().await.or_fail(cluster)?.agents;
        has_older_agents = agents
            .iter()
            .any(|agent| agent.version == task_bounds::OLDER_AGENT_VERSION);
    }
    let read_only_reason = current.read_only_reason.as_deref();
    let plan = task_bounds::plan(&current.by_role, changes, read_only_reason, has_older_agents);
    let mut all = current.by_role;
    all.extend(plan.changed.clone());
    Ok((configs, plan, Bounds(all)))
}

async fn update(cluster: &ClusterArgs, change: &ChangeArgs, requests: Vec<Request>) -> Result<(), Failure> {
    let mut operator = cluster.operator();
    let (configs, bounds, all_bounds) = plan(cluster, &mut operator, requests).await?;
    let updated = if !bounds.changed.is_empty() {
        let quotas = UpdateQuota {
            force: Some(change.force),
            quota_configs: configs,
            dry_run: Some(change.dry_run),
        };
        operator.update_task_bounds(bounds.changed.clone(), quotas).await
    } else if change.dry_run {
        operator.check_quota(configs).await
    } else {
        operator.update_quota(configs, change.force).await.map(|()| Vec::new())
    };
    let violations = updated.or_fail(cluster)?;
    for note in bounds.notes {
        eprintln!("{note}");
    }
    running_tasks::warn(&mut operator, &bounds.changed, &all_bounds).await;
    if !change.dry_run {
        return Ok(());
    }
    let row = |violation: &Violation| ViolationRow {
        role: violation.role.clone(),
        resource: violation.resource.clone(),
        field: violation.field.clone(),
        problem: violation.problem.clone(),
        accepted: violation.accepted.clone(),
        forcible: violation.forcible,
    };
    let rows: Vec<ViolationRow> = violations.iter().map(row).collect();
    output::print(change.output.output, &rows)?;
    let advice = match violations.iter().all(|violation| violation.forcible) {
        _ if violations.is_empty() => return Ok(()),
        true => "; --force sets it anyway",
        false => ", and --force cannot override all of them",
    };
    let count = violations.len();
    Err(Failure::rejected(format!("the quota has {count} violations{advice}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exit::FailureKind;

    #[test]
    fn amounts_are_read_as_they_are_shown() {
        let amounts = parse("cpus:4.5; mem:1024;ports:10", "--limit").expect("amounts");
        assert_eq!(show_amounts(&amounts), "cpus:4.5;mem:1024;ports:10");
        assert!(parse("none", "--limit").expect("nothing").is_empty());
        for (invalid, text) in [
            ("", "is empty"),
            ("cpus", "has no `:`"),
            ("cpus:x", "is not a number"),
            ("cpus:1;cpus:2", "twice"),
        ] {
            let failure = parse(invalid, "--limit").expect_err(invalid);
            assert_eq!(failure.kind, FailureKind::Usage);
            assert!(failure.message.contains(text), "{}", failure.message);
        }
    }
}
