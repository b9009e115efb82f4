//! Garbage collection of old sandboxes. The fuller the disk, the sooner they are removed. On a nearly full disk, a
//! team beyond its share loses its sandboxes at once.

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use proffer_proto::internal::shares::{Tenant, Usage, share};

use super::is_pod;
use crate::faults;
use crate::storage::checkpoint::layout::{Layout, SHARED, TASKS};
use crate::storage::disk::Disk;
use crate::storage::file_modes::subdirectories;

/// Touches the sandbox of an exited container, so that its age starts now.
pub(crate) fn mark_finished(sandbox: &Path) {
    let touched = std::fs::File::open(sandbox).and_then(|directory| directory.set_modified(SystemTime::now()));
    if let Err(error) = touched {
        tracing::debug!(sandbox = %sandbox.display(), %error, "failed to update the sandbox's modification time");
    }
}

/// Sandboxes are kept this long even on a full disk, so that failures can be inspected.
const AGE_MIN: Duration = Duration::from_secs(300);

/// Returns the age at which a sandbox is removed. `used` is the fraction of the disk that is full, and `headroom` the
/// fraction to keep free. The age falls from about `delay` on an empty disk to [`AGE_MIN`] when only the headroom is
/// free.
pub(crate) fn age_max(delay: Duration, headroom: f64, used: f64) -> Duration {
    delay
        .mul_f64((1.0 - headroom - used).clamp(0.0, 1.0))
        .max(delay.min(AGE_MIN))
}

/// Returns the used fraction of the disk's space or inodes, whichever is higher.
pub(crate) fn used_fraction(directory: &Path) -> std::io::Result<f64> {
    let status = rustix::fs::statvfs(directory)?;
    let fraction = |total: u64, free: u64, available: u64| {
        let used = total.saturating_sub(free) as f64;
        used / (used + available as f64).max(1.0)
    };
    let space = fraction(status.f_blocks, status.f_bfree, status.f_bavail);
    let inodes = fraction(status.f_files, status.f_ffree, status.f_favail);
    Ok(space.max(inodes))
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DiskSpace {
    pub(crate) size_bytes: u64,
    /// The space available to unprivileged users.
    pub(crate) free_bytes: u64,
}

pub(crate) fn disk_space(directory: &Path) -> std::io::Result<DiskSpace> {
    let status = rustix::fs::statvfs(directory)?;
    Ok(DiskSpace {
        size_bytes: status.f_blocks * status.f_frsize,
        free_bytes: status.f_bavail * status.f_frsize,
    })
}

/// Removes the sandboxes that are older than `delay`, except those of `live` containers and those that `spare`
/// accepts, and returns their number.
///
/// It starts with the oldest, and stops when `has_enough_space` returns true.
pub(crate) fn remove_old(
    layout: &Layout,
    disk: &Disk,
    live: &HashSet<String>,
    delay: Duration,
    has_enough_space: &dyn Fn() -> bool,
    spare: &dyn Fn(&Path) -> bool,
) -> u64 {
    let frameworks = subdirectories(&layout.sandboxes()).collect::<Vec<_>>();
    let tasks: Vec<PathBuf> = frameworks
        .iter()
        .flat_map(|framework| subdirectories(framework))
        .collect();
    let is_live = |run: &PathBuf| {
        let name = run.file_name().unwrap_or_default();
        live.contains(name.to_string_lossy().as_ref())
    };
    let finished = tasks
        .iter()
        .flat_map(|task| subdirectories(task))
        .filter(|run| !is_live(run));
    let aged = finished.filter_map(|run| Some((age(&run).filter(|age| *age >= delay)?, run)));
    let mut old: Vec<(Duration, PathBuf)> = aged.collect();
    old.sort_unstable();
    let mut removed = 0;
    for (_, run) in old.iter().rev().take_while(|_| !has_enough_space()) {
        removed += u64::from(!spare(run) && try_remove(disk, run));
    }
    for directory in tasks.iter().chain(&frameworks) {
        remove_empty(directory, delay);
    }
    removed
}

/// The team of each sandbox by container, and whether its task has ended long enough ago for a removal.
pub(crate) type Owners = HashMap<String, (Tenant, bool)>;

/// Removes the largest finished sandboxes of the teams that exceed their share, and returns their number. The teams
/// share the free space and that of all finished sandboxes. A sandbox without an owner stays.
pub(crate) fn remove_beyond_shares(
    layout: &Layout,
    disk: &Disk,
    live: &HashSet<String>,
    free_bytes: u64,
    owners: &dyn Fn(&HashSet<String>) -> Owners,
    spare: &dyn Fn(&Path) -> bool,
) -> u64 {
    let named = runs(layout).filter_map(|run| Some((run.file_name()?.to_str()?.to_owned(), run)));
    let finished = named.filter(|(name, _)| !live.contains(name));
    let mut runs = Vec::from_iter(finished.map(|(name, run)| (footprint(disk, &run), name, run)));
    let total = runs.iter().fold(0, |total: u64, run| total.saturating_add(run.0));
    let room = total.saturating_add(free_bytes);
    // This saves a search of the history if no team can be beyond its share.
    if total <= share(room, &Tenant::Team(String::new()), total) {
        return 0;
    }
    let owners = owners(&runs.iter().map(|(_, name, _)| name.clone()).collect());
    runs.sort_unstable();
    let (mut usage, mut by_team) = (Usage::default(), HashMap::<&Tenant, Vec<_>>::new());
    for (bytes, name, run) in runs {
        if let Some((team, is_due)) = owners.get(&name) {
            usage.add(team, bytes);
            by_team.entry(team).or_default().push((bytes, run, *is_due));
        }
    }
    let mut removed = 0;
    while let Some(team) = usage.largest().cloned()
        && usage.of(&team) > share(room, &team, usage.total() - usage.of(&team))
        && let Some((bytes, run, true)) = by_team.get_mut(&team).and_then(Vec::pop)
    {
        usage.release(&team, bytes);
        if !spare(&run) && try_remove(disk, &run) {
            tracing::warn!(sandbox = %run.display(), bytes, %team, "the disk is nearly full: removed a sandbox beyond its team's share");
            removed += 1;
        }
    }
    removed
}

/// Lists the sandboxes of all containers and pods.
pub(crate) fn runs(layout: &Layout) -> impl Iterator<Item = PathBuf> {
    let tasks = subdirectories(&layout.sandboxes()).flat_map(|framework| subdirectories(&framework));
    tasks.flat_map(|task| subdirectories(&task))
}

/// Returns the directories of a container's or a pod's sandbox that can each have a limit.
pub(crate) fn parts(run: &Path) -> Vec<PathBuf> {
    if is_pod(run) {
        subdirectories(&run.join(TASKS)).chain([run.join(SHARED)]).collect()
    } else {
        vec![run.to_owned()]
    }
}

/// Returns the space of a container's or a pod's sandbox. It is capped, because a very deep tree has no measure.
fn footprint(disk: &Disk, run: &Path) -> u64 {
    let bytes = parts(run).into_iter().map(|part| disk.footprint(&part).unwrap_or(0));
    bytes.fold(0, u64::saturating_add).min(1 << 44)
}

fn try_remove(disk: &Disk, run: &Path) -> bool {
    faults::SANDBOX_BEFORE_REMOVAL.pass();
    let removed = remove(disk, run);
    if let Err(error) = &removed {
        tracing::warn!(sandbox = %run.display(), %error, "failed to remove an old sandbox");
    }
    faults::SANDBOX_REMOVED.pass();
    removed.is_ok()
}

/// Removes a sandbox. In a pod, the tasks' sandboxes go first, because each may have its own quota.
fn remove(disk: &Disk, run: &Path) -> std::io::Result<()> {
    if is_pod(run) {
        for task in subdirectories(&run.join(TASKS)) {
            disk.remove(&task)?;
        }
        match disk.remove(&run.join(SHARED)) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            result => result?,
        }
    }
    disk.remove(run)
}

/// Removes a directory if it is empty. Skips a recently changed directory, in which a sandbox may be about to be
/// created.
fn remove_empty(directory: &Path, delay: Duration) {
    if age(directory).is_some_and(|age| age >= delay.max(Duration::from_secs(60))) {
        let _ = std::fs::remove_dir(directory);
    }
}

fn age(path: &Path) -> Option<Duration> {
    std::fs::symlink_metadata(path).ok()?.modified().ok()?.elapsed().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::disk::BackEndChoice;

    #[test]
    fn the_fuller_the_disk_the_sooner_a_sandbox_goes() {
        let age = |used| age_max(Duration::from_secs(10_000), 0.1, used).as_secs_f64().round();
        assert_eq!(
            [age(0.0), age(0.5), age(0.85), age(0.9), age(1.0)],
            [9000.0, 4000.0, 500.0, 300.0, 300.0]
        );
        assert_eq!(
            age_max(Duration::from_secs(1), 0.1, 1.0),
            Duration::from_secs(1),
            "no longer than asked for"
        );
        let used = used_fraction(Path::new("/var/tmp")).unwrap();
        assert!((0.0..=1.0).contains(&used), "{used}");
    }

    #[test]
    fn only_old_sandboxes_of_ended_containers_are_removed() {
        let directory = tempfile::tempdir().unwrap();
        let layout = Layout::new(directory.path());
        let disk = Disk::open(&layout.sandboxes(), layout.sandbox_images(), BackEndChoice::None).unwrap();
        for (task, run) in [("a", "dead"), ("a", "live"), ("b", "dead-2")] {
            std::fs::create_dir_all(layout.sandbox("f", task, run).unwrap().join("deep/er")).unwrap();
        }
        let live = HashSet::from(["live".to_owned()]);
        assert_eq!(
            remove_old(&layout, &disk, &live, Duration::from_secs(3600), &|| false, &|_| false),
            0
        );
        assert_eq!(
            remove_old(&layout, &disk, &live, Duration::ZERO, &|| false, &|_| false),
            2
        );
        assert!(layout.sandbox("f", "a", "live").unwrap().exists());
        assert!(!layout.sandbox("f", "b", "dead-2").unwrap().exists());
    }

    #[test]
    fn only_a_team_beyond_its_share_loses_sandboxes_early() {
        let directory = tempfile::tempdir().unwrap();
        let layout = Layout::new(directory.path());
        let disk = Disk::open(&layout.sandboxes(), layout.sandbox_images(), BackEndChoice::None).unwrap();
        let runs = [("a1", 100), ("b1", 50), ("b2", 900), ("b-live", 2000)].map(|(name, kibibytes)| {
            let run = layout.sandbox("f", "task", name).unwrap();
            std::fs::create_dir_all(&run).unwrap();
            std::fs::write(run.join("file"), vec![1; kibibytes << 10]).unwrap();
            run
        });
        let remove = |free_bytes, is_due| {
            let owner = |name: &String| (name.clone(), (Tenant::of_role(&name[..1]), is_due));
            let owners = |names: &HashSet<String>| names.iter().map(owner).collect();
            let live = HashSet::from(["b-live".to_owned()]);
            remove_beyond_shares(&layout, &disk, &live, free_bytes, &owners, &|_| false)
        };
        assert_eq!([remove(10 << 20, true), remove(0, false), remove(0, true)], [0, 0, 1]);
        assert_eq!(runs.map(|run| run.exists()), [true, true, false, true]);
    }

    #[test]
    fn the_oldest_sandboxes_go_first_and_no_more_than_needed() {
        let directory = tempfile::tempdir().unwrap();
        let layout = Layout::new(directory.path());
        let disk = Disk::open(&layout.sandboxes(), layout.sandbox_images(), BackEndChoice::None).unwrap();
        let runs = [("a", 2), ("b", 3), ("c", 1)].map(|(task, hours)| {
            let run = layout.sandbox("f", task, "run").unwrap();
            std::fs::create_dir_all(&run).unwrap();
            let finished = SystemTime::now() - Duration::from_secs(3600 * hours);
            std::fs::File::open(&run).unwrap().set_modified(finished).unwrap();
            run
        });
        remove_old(&layout, &disk, &HashSet::new(), AGE_MIN, &|| !runs[1].exists(), &|_| {
            false
        });
        assert_eq!(runs.map(|run| run.exists()), [true, false, true]);
    }
}
