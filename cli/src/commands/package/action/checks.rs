//! The checks before the first step of an action.

use std::collections::BTreeSet;

use proffer_packages::Action;
use proffer_packages::steps::{BackupAccess, Command, INDEX_PLACEHOLDER, Operand, Operation, Selection, Step};
use proffer_proto::access::Right;

use super::command::{Sources, file_name};
use super::context::{Context, foreign_service};
use super::instances;
use crate::commands::package::backups::{FileReader, missing_file};
use crate::commands::package::installation::Installation;
use crate::exit::Failure;

/// Rejects steps for other services, and a backup whose manifest would have options that some services lack.
pub(super) fn check_installation(installation: &Installation, action: &Action, steps: &[Step]) -> Result<(), Failure> {
    let name = &installation.name;
    if let Err(text) = installation.check_complete() {
        match action.backup {
            Some(BackupAccess::Write) => return Err(Failure::rejected(text)),
            _ => eprintln!("warning: {text}"),
        }
    }
    let mut may_add_services = false;
    for step in steps {
        match step.operation.service() {
            None => may_add_services = true,
            Some(id) if installation.services().any(|(own, _)| own == id) => {}
            Some(id) if may_add_services && Installation::may_own(name, id) => {}
            Some(id) => return Err(foreign_service(name, id)),
        }
    }
    Ok(())
}

pub(super) async fn check_permissions(context: &Context<'_>, action: &Action, steps: &[Step]) -> Result<(), Failure> {
    let caller = context.scheduler.cluster.whoami().await?;
    if !caller.closed && caller.name.is_none() {
        return Ok(());
    }
    let changes = |step: &Step| {
        matches!(
            step.operation,
            Operation::Set(_) | Operation::Restart(_) | Operation::Kill(_)
        )
    };
    let needed = [
        (Right::Exec, "exec", true),
        (Right::Run, "run", steps.iter().any(changes)),
    ];
    for (right, permission, is_needed) in needed {
        if is_needed && !caller.grants.may(right, context.role) {
            let (action, role) = (&action.name, context.role);
            return Err(Failure::rejected(format!(
                "the action `{action}` needs the permission `{permission}` for the role {role}; nothing was run"
            )));
        }
    }
    Ok(())
}

/// Reads each file that the steps may load, and compares it with its manifest.
pub(super) async fn verify_files(
    sources: &Sources<'_>,
    installation: &Installation,
    steps: &[Step],
) -> Result<(), Failure> {
    let (mut verified, mut current) = (BTreeSet::new(), Some(installation));
    for step in steps {
        if matches!(step.operation, Operation::Set(_)) {
            current = None;
        }
        let Some((command, load)) = step
            .operation
            .command()
            .and_then(|command| Some((command, command.load.as_ref()?)))
        else {
            continue;
        };
        let backup = sources.backup(load)?;
        let present = backup.files.iter().map(|file| file.name.clone());
        let mut names = Vec::from_iter(present.filter(|name| is_instance_of(&load.file, name)));
        if step.when.is_none() {
            if names.is_empty() {
                return Err(missing_file(backup, &load.file));
            }
            if let Some(indices) = known_indices(command, current) {
                names = indices.into_iter().map(|index| file_name(&load.file, index)).collect();
            }
        }
        for name in names {
            if verified.insert((&backup.id, name.clone())) {
                FileReader::open(sources.location, backup, &name)
                    .await?
                    .verify()
                    .await?;
            }
        }
    }
    Ok(())
}

/// Warns if the installation has newer backups or archived logs than a restore loads.
pub(super) fn warn_of_unused_backups(sources: &Sources<'_>, steps: &[Step]) {
    let loads = steps.iter().filter_map(|step| step.operation.command()?.load.as_ref());
    let loaded = loads.filter_map(|load| sources.backup(load).ok());
    let Some(last_loaded) = loaded.map(|backup| &backup.id).max() else {
        return;
    };
    let unused = Vec::from_iter(sources.backups.iter().filter(|backup| backup.id > *last_loaded));
    if let Some(newest) = unused.last() {
        eprintln!(
            "warning: this leaves out what was saved after {last_loaded}: {} of the installation's backups, up to the \
             `{}` {}, finished at {}",
            unused.len(),
            newest.action,
            newest.id,
            newest.finished
        );
    }
}

/// The instances that a command will run in, if earlier steps cannot change them.
fn known_indices(command: &Command, installation: Option<&Installation>) -> Option<Vec<u32>> {
    match &command.instances {
        Selection::Index(Operand::Literal(index)) => Some(vec![index.parse().ok()?]),
        Selection::All => {
            let (_, service) = installation?.services().find(|(id, _)| **id == command.service)?;
            Some(
                instances::of(service)
                    .iter()
                    .map(|instance| instance.state.index)
                    .collect(),
            )
        }
        _ => None,
    }
}

/// Returns true if a name results from the pattern for some index.
fn is_instance_of(pattern: &str, name: &str) -> bool {
    let Some((prefix, _)) = pattern.split_once(INDEX_PLACEHOLDER) else {
        return pattern == name;
    };
    let rest = name.strip_prefix(prefix).unwrap_or_default();
    let mut indices = (1..=rest.len()).map_while(|length| rest.get(..length)?.parse().ok());
    indices.any(|index| file_name(pattern, index) == name)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_index_in_a_pattern_matches_a_number() {
        let names = ["data-0.tar", "data-12.tar", "data-.tar", "data-x.tar", "data-1.tar.gz"];
        let matches = names.map(|name| super::is_instance_of("data-{index}.tar", name));
        assert_eq!(matches, [true, true, false, false, false]);
    }
}
