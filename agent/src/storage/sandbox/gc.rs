//! Garbage collection of old sandboxes. The fuller the disk, the sooner they are removed.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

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
        if spare(run) {
            continue;
        }
        faults::SANDBOX_BEFORE_REMOVAL.pass();
        match remove(disk, run) {
            Ok(()) => removed += 1,
            Err(error) => tracing::warn!(sandbox = %run.display(), %error, "failed to remove an old sandbox"),
        }
        faults::SANDBOX_REMOVED.pass();
    }
    for directory in tasks.iter().chain(&frameworks) {
        remove_empty(directory, delay);
    }
    removed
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
