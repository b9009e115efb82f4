//! Container recovery after an agent restart, and the destruction of *orphans*: containers that have state files or
//! cgroups, but are not in the agent's journal.

use std::io;

use super::container::Container;
use super::{Error, Inner, system_error};
use crate::spec::{ContainerId, Exit, Recovered};

/// How long a killed orphan may take to exit.
const EXIT_TIMEOUT_SECS: i64 = 10;

/// Returns the state of each `known` container (those in the journal), and destroys all other containers.
pub(super) fn recover(inner: &Inner, known: &[ContainerId]) -> Result<Vec<(ContainerId, Recovered)>, Error> {
    let mut found = inner
        .records
        .containers()
        .map_err(system_error("list the containers"))?;
    found.extend(inner.cgroups.containers().map_err(super::cgroup_error)?);
    found.extend(inner.isolators.iter().flat_map(|isolator| isolator.containers()));
    found.extend(inner.inventory.containers());
    found.extend(inner.edit_records.all().into_keys());
    found.sort();
    found.dedup();
    let has_known_child = |pod: &ContainerId| known.iter().any(|id| id.pod().as_ref() == Some(pod));
    // In reverse order, the containers of a pod are destroyed before the pod.
    for orphan in found
        .iter()
        .rev()
        .filter(|id| !known.contains(id) && !has_known_child(id))
    {
        tracing::warn!(container_id = %orphan, "destroying an orphaned container");
        destroy(inner, orphan)?;
    }
    known
        .iter()
        .map(|id| Ok((id.clone(), recover_one(inner, id)?)))
        .collect()
}

fn recover_one(inner: &Inner, id: &ContainerId) -> Result<Recovered, Error> {
    let failed = |error| system_error("read a container's state directory")(error);
    let exit = match find(inner, id).map_err(failed)? {
        FoundContainer::Running(container) => {
            let pid = container.task_pid();
            inner.insert(container);
            return Ok(Recovered::Running { pid });
        }
        FoundContainer::Exited(exit) => Some(Exit {
            refused_binds: inner.refused_binds(id),
            ended_at: exit_time(inner, id),
            ..exit
        }),
        FoundContainer::Unknown => None,
    };
    // Kills any remaining processes. A container in an unknown state may have some. So may an exited container, if its
    // supervisor was killed and it had no pid namespace.
    inner.kill_remaining(id)?;
    match &exit {
        Some(exit) => inner.insert(Container::exited(id, exit.clone())),
        None => inner.remove(id)?,
    }
    Ok(exit.map_or(Recovered::Unknown, Recovered::Exited))
}

pub(super) fn exit_time(inner: &Inner, id: &ContainerId) -> Option<std::time::SystemTime> {
    let file = inner.records.directory(id).join(proffer_shim::record::EXIT_FILE);
    file.metadata().ok()?.modified().ok()
}

enum FoundContainer {
    Running(Container),
    Exited(Exit),
    Unknown,
}

fn find(inner: &Inner, id: &ContainerId) -> io::Result<FoundContainer> {
    if !inner.records.directory(id).is_dir() {
        return Ok(FoundContainer::Unknown);
    }
    if inner.records.exit(id)?.is_none() {
        let start_prevented = inner.records.prevent_start(id)?;
        let state = inner
            .records
            .state(id)?
            .filter(|state| !start_prevented && state.boot_id == inner.boot_id);
        let Some(state) = state else {
            return Ok(FoundContainer::Unknown);
        };
        if let Some(container) = Container::adopt(id, (state.shim, state.task), None)? {
            return Ok(FoundContainer::Running(container));
        }
    }
    // Reads the exit file again, because the container may have exited since the first read.
    Ok(match inner.records.exit(id)? {
        Some(exit) if exit.failed.is_some() => FoundContainer::Unknown,
        Some(exit) => FoundContainer::Exited(exit.into()),
        None => FoundContainer::Exited(Exit::lost()),
    })
}

fn destroy(inner: &Inner, id: &ContainerId) -> Result<(), Error> {
    let failed = |error| system_error("destroy an orphaned container")(error);
    if let FoundContainer::Running(container) = find(inner, id).map_err(failed)? {
        container.terminate().map_err(failed)?;
        inner.kill_remaining(id)?;
        if !container.supervisor_exits_within(EXIT_TIMEOUT_SECS).map_err(failed)? {
            return Err(failed(io::ErrorKind::TimedOut.into()));
        }
    }
    inner.kill_remaining(id)?;
    inner.remove(id)
}
