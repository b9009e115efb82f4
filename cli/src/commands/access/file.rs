//! `proffer access export` and `proffer access apply`: principals and permissions as a file, for version control.

use std::path::{Path, PathBuf};

use proffer_proto::access::NamedGrants;
use proffer_sdk::{CallError, yaml};
use serde_json::json;

use super::grants::{PrincipalEntry, PrincipalsFile};
use crate::commands::{ClusterArgs, FormatArgs, OrFail, read_file_or_stdin};
use crate::exit::Failure;
use crate::output::{self, Format};

#[derive(Debug, clap::Args)]
pub(crate) struct ApplyArgs {
    /// File in the format of `proffer access export`; `-` reads standard input.
    file: PathBuf,
    /// Only show what would change.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    format: FormatArgs,
}

pub(super) async fn export(cluster: &ClusterArgs, format: Format) -> Result<(), Failure> {
    let state = cluster.access().show().await.or_fail(cluster)?;
    let entries = state.principals.iter();
    let entries: PrincipalsFile = entries
        .map(|principal| (principal.name.clone(), PrincipalEntry::from(&principal.grants)))
        .collect();
    let format = if format == Format::Table { Format::Yaml } else { format };
    Ok(output::document(format, &entries)?)
}

pub(super) async fn apply(cluster: &ClusterArgs, args: &ApplyArgs) -> Result<(), Failure> {
    let unreadable = |error| Failure::usage(format!("cannot read {}: {error}", args.file.display()));
    let text = read_file_or_stdin(&args.file).map_err(unreadable)?;
    let entries = parse(&args.file, &text)?;
    let names: Vec<String> = entries.keys().cloned().collect();
    let principals = entries.into_iter().map(|(name, entry)| NamedGrants {
        name,
        grants: entry.into(),
    });
    let applied = cluster.access().apply(principals.collect(), args.dry_run).await;
    let changes = applied.map_err(|error| match &error {
        CallError::Rejected(reason) => match rejected_line_number(reason, &names, &text) {
            Some(line) => Failure::rejected(format!("{}:{line}: {reason}", args.file.display())),
            None => cluster.failure(error),
        },
        _ => cluster.failure(error),
    })?;
    let lists = [('+', &changes.added), ('-', &changes.removed), ('~', &changes.changed)];
    let lines = lists
        .iter()
        .flat_map(|(sign, names)| names.iter().map(move |name| format!("{sign} {name}")));
    match args.format.output {
        Format::Table => drop(output::lines(lines)?),
        format => {
            let changes = json!({ "added": changes.added, "removed": changes.removed, "changed": changes.changed });
            output::document(format, &changes)?;
        }
    }
    if !args.dry_run && !changes.added.is_empty() {
        eprintln!("new principals have no token yet; `proffer access renew NAME` issues one");
    }
    Ok(())
}

fn parse(file: &Path, text: &str) -> Result<PrincipalsFile, Failure> {
    let entries = yaml::from_str::<Option<PrincipalsFile>>(text).map_err(|error| {
        let line = match &error {
            yaml::YamlError::Invalid { line: Some(line), .. } => format!(":{line}"),
            _ => String::new(),
        };
        Failure::usage(format!("{}{line}: {error}", file.display()))
    });
    entries.map(Option::unwrap_or_default)
}

/// Returns the line number of the principal that the masters' rejection message refers to as `principals[INDEX]`.
fn rejected_line_number(rejection: &str, names: &[String], text: &str) -> Option<usize> {
    let (_, rest) = rejection.split_once("principals[")?;
    let (index, _) = rest.split_once(']')?;
    let name = names.get(index.parse::<usize>().ok()?)?;
    let is_entry = |line: &str| {
        let key = line.split(':').next().unwrap_or_default().trim_end();
        !line.starts_with([' ', '#']) && key.trim_matches(['"', '\'']) == name
    };
    text.lines().position(is_entry).map(|index| index + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "# ours\nservices: {run: [web], users: [www-data]}\n\nanna:\n  list: [all]\n  operate: true\n";

    #[test]
    fn errors_include_the_line_number() {
        let file = Path::new("access.yaml");
        let entries = parse(file, TEXT).unwrap();
        let names: Vec<String> = entries.keys().cloned().collect();
        assert_eq!(names, ["anna", "services"]);
        let line = |rejection| rejected_line_number(rejection, &names, TEXT);
        assert_eq!(
            line("`principals[0].grants.users[0]` is \"\"; accepted: a name"),
            Some(4)
        );
        assert_eq!(line("`principals[1].name` is wrong"), Some(2));
        assert_eq!(line("something else"), None);
        for wrong in ["anna: {lists: [all]}", "a: {}\nanna:\n  list: web", &"[".repeat(50_000)] {
            let refused = parse(file, wrong).unwrap_err().to_string();
            assert!(refused.starts_with("access.yaml:"), "{refused}");
        }
        assert!(parse(file, "").unwrap().is_empty());
    }
}
