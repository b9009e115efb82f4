//! `proffer quota`: lists, sets and removes quotas.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use proffer_proto::v1::master::response::update_quota::Violation;
use proffer_proto::v1::quota::{QuotaConfig, QuotaStatus};
use proffer_proto::v1::value;
use serde::{Deserialize, Serialize};

use super::{ClusterArgs, ListArgs, OrFail, OutputArgs, print_list};
use crate::exit::Failure;
use crate::output::{self, columns, dash_if_empty, yes_or_no};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum QuotaCommand {
    /// List the quota and usage of each role.
    Ls(ListArgs),
    /// Set the quota of one role, or of several in one step.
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
        /// File with complete quotas, in the format of `proffer quota ls -o json`; `-` reads standard input.
        #[arg(long, short = 'f', value_name = "FILE")]
        file: Option<PathBuf>,
    },
    /// Remove the quotas of roles in one step.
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
}

columns!(row: QuotaRow {
    "ROLE" => row.role,
    "GUARANTEE" => show_amounts(&row.guarantees),
    "LIMIT" => show_amounts(&row.limits),
    "ALLOCATED" => show_amounts(&row.allocated),
    "OFFERED" => show_amounts(&row.offered),
    "RESERVED" => show_amounts(&row.reserved),
});

/// One role's quota in a `--file`.
#[derive(Debug, Deserialize)]
struct FileEntry {
    role: String,
    #[serde(default)]
    guarantees: Amounts,
    #[serde(default)]
    limits: Amounts,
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
            let status = operator.get_quota().await;
            let rows = rows(&status.or_fail(&cluster)?);
            print_list(&output, &rows, &operator)
        }
        QuotaCommand::Set {
            cluster,
            change,
            role,
            guarantee,
            limit,
            file,
        } => {
            let configs = match (role, file) {
                (_, Some(file)) => read(&file)?,
                (Some(role), None) => vec![merged_quota(&cluster, role, guarantee, limit).await?],
                (None, None) => Vec::new(),
            };
            update(&cluster, &change, configs).await
        }
        QuotaCommand::Rm { cluster, change, roles } => {
            let none = |role| QuotaConfig {
                role,
                ..QuotaConfig::default()
            };
            update(&cluster, &change, roles.into_iter().map(none).collect()).await
        }
    }
}

fn rows(status: &QuotaStatus) -> Vec<QuotaRow> {
    let to_row = |config: &QuotaConfig| {
        let usage = status.usage.iter().find(|usage| usage.role == config.role);
        let usage = usage.cloned().unwrap_or_default();
        QuotaRow {
            role: config.role.clone(),
            guarantees: amounts_of(&config.guarantees),
            limits: amounts_of(&config.limits),
            allocated: amounts_of(&usage.allocated),
            offered: amounts_of(&usage.offered),
            reserved: amounts_of(&usage.reserved),
        }
    };
    status.configs.iter().map(to_row).collect()
}

/// Merges the given guarantee and limit into the role's current quota.
async fn merged_quota(
    cluster: &ClusterArgs,
    role: String,
    guarantee: Option<String>,
    limit: Option<String>,
) -> Result<QuotaConfig, Failure> {
    let guarantee = guarantee.map(|text| parse(&text, "--guarantee")).transpose()?;
    let limit = limit.map(|text| parse(&text, "--limit")).transpose()?;
    if guarantee.is_none() && limit.is_none() {
        return Err(Failure::usage("one of --guarantee, --limit and --file is required"));
    }
    let status = cluster.operator().get_quota().await.or_fail(cluster)?;
    let current = status.configs.into_iter().find(|config| config.role == role);
    let current = current.unwrap_or_default();
    Ok(QuotaConfig {
        role,
        guarantees: guarantee.map_or(current.guarantees, to_wire),
        limits: limit.map_or(current.limits, to_wire),
    })
}

fn read(file: &Path) -> Result<Vec<QuotaConfig>, Failure> {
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
    let config = |entry: FileEntry| QuotaConfig {
        role: entry.role,
        guarantees: to_wire(entry.guarantees),
        limits: to_wire(entry.limits),
    };
    Ok(entries.into_iter().map(config).collect())
}

async fn update(cluster: &ClusterArgs, change: &ChangeArgs, configs: Vec<QuotaConfig>) -> Result<(), Failure> {
    let mut operator = cluster.operator();
    if !change.dry_run {
        return operator.update_quota(configs, change.force).await.or_fail(cluster);
    }
    let violations = operator.check_quota(configs).await.or_fail(cluster)?;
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
