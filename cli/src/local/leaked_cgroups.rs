//! Detection of cgroups that a stopped cluster has leaked.

use std::collections::BTreeSet;
use std::path::PathBuf;

/// Returns the cgroups whose names begin with `prefix`. Searches the root of every hierarchy, and the root of the
/// subtree that is delegated to this user.
pub fn cgroups_left(prefix: &str) -> Vec<PathBuf> {
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let mut hierarchies: BTreeSet<PathBuf> = mounts
        .lines()
        .filter_map(|line| {
            let mut fields = line.split(' ').skip(1);
            let directory = fields.next()?;
            fields.next()?.starts_with("cgroup").then(|| directory.into())
        })
        .collect();
    let delegated = proffer_agent::container::cgroups::delegated();
    hierarchies.extend(delegated.v1.into_iter().map(|(_, top)| top).chain(delegated.v2));
    let groups = hierarchies
        .into_iter()
        .flat_map(|hierarchy| std::fs::read_dir(hierarchy).into_iter().flatten().flatten());
    groups
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix))
        .map(|entry| entry.path())
        .collect()
}
