//! Housekeeping: garbage collection of sandboxes and images, eviction under disk pressure, scans of directories
//! without a kernel quota, and inspections of persistent volumes.

mod deleted_files;
mod eviction;
mod pressure;

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use proffer_images::Reclaim;
use proffer_units::unix_time;
use tokio::sync::mpsc;

use self::eviction::Evictor;
use self::pressure::Pressure;
use crate::core::{Core, Input};
use crate::event::Event;
use crate::launch::launcher::{Launcher, sandbox_path};
use crate::launch::task_spec;
use crate::spec::ContainerId;
use crate::storage::checkpoint::layout::{Layout, SHARED};
use crate::storage::disk::du::{self, INTERVAL};
use crate::storage::history::History;
use crate::storage::results::copies;
use crate::storage::sandbox::gc;

const GC_INTERVAL: Duration = Duration::from_secs(60);
/// The time for which a lease must be over before its results are released, unless `--gc-delay` is shorter.
const LEASE_GRACE: Duration = Duration::from_secs(3600);
/// The interval between checks for teams beyond their share of a nearly full disk.
const SHARE_INTERVAL: Duration = Duration::from_secs(2);
/// The time for which even such a team can read the output of a finished task.
const SHARE_GRACE: Duration = Duration::from_secs(5);
/// The interval between checks for disk pressure.
const PRESSURE_INTERVAL: Duration = Duration::from_millis(250);
/// The bounds of the pause after a scan under disk pressure that has found nothing to evict.
const EVICTION_PAUSE_MIN: Duration = Duration::from_secs(1);
const EVICTION_PAUSE_MAX: Duration = Duration::from_secs(10);
const VOLUME_INSPECTION_INTERVAL: Duration = Duration::from_secs(2);
/// The pause after a disk scan lasts this many times as long as the scan, which bounds the share of time spent
/// scanning.
const SCAN_PAUSE_FACTOR: u32 = 10;

/// Removes the sandboxes of finished containers: periodically, and when an image pull or a fetch needs their space.
#[derive(Debug, Clone)]
struct SandboxCollector {
    /// A weak reference, because the launcher's image store and fetcher hold this collector.
    launcher: Weak<Launcher>,
    history: History,
    events: mpsc::WeakSender<Event>,
    /// Serializes removals.
    removal_lock: Arc<Mutex<()>>,
}

impl SandboxCollector {
    /// Returns the containers whose sandboxes are in use, or `None` if the agent is stopping.
    fn live(&self) -> Option<HashSet<String>> {
        let (query, response) = Event::inspect(|core| {
            let tasks = core
                .tasks()
                .map(|(_, task)| task.container.pod().unwrap_or_else(|| task.container.clone()));
            let executors = core.executors().map(|(_, executor)| executor.container.clone());
            HashSet::from_iter(tasks.chain(executors).map(|container| container.0))
        });
        self.events.upgrade()?.blocking_send(query).ok()?;
        response.blocking_recv().ok()
    }

    /// Removes sandboxes of the teams beyond their share, if the disk is nearly full. Blocks.
    fn enforce_shares(&self) -> Option<u64> {
        let launcher = self.launcher.upgrade()?;
        let (layout, disk) = (&launcher.layout, &launcher.disk);
        if gc::used_fraction(layout.work_dir()).ok()? + launcher.config.gc_headroom < 1.0 {
            return None;
        }
        let _guard = self.removal_lock.lock();
        // The time is read first, so that a sandbox that is created meanwhile is never due.
        let due_us = i64::try_from(unix_time::now().saturating_sub(SHARE_GRACE).as_micros()).ok()?;
        let live = self.live()?;
        let owners = |runs: &HashSet<String>| {
            let teams = self.history.teams(runs).unwrap_or_default().into_iter();
            teams
                .map(|(run, (team, ended_us))| (run, (team, ended_us < due_us)))
                .collect()
        };
        let free_bytes = gc::disk_space(layout.work_dir()).ok()?.free_bytes;
        let spare = |sandbox: &Path| launcher.results.spare(disk, sandbox);
        Some(gc::remove_beyond_shares(
            layout, disk, &live, free_bytes, &owners, &spare,
        ))
    }

    async fn watch_shares(self) {
        loop {
            let (started, collector) = (Instant::now(), self.clone());
            let _ = tokio::task::spawn_blocking(move || collector.enforce_shares()).await;
            tokio::time::sleep((started.elapsed() * SCAN_PAUSE_FACTOR).clamp(SHARE_INTERVAL, GC_INTERVAL)).await;
        }
    }

    /// Removes old sandboxes until `has_enough_space` is true. `used` is the fraction of the disk that is full; the
    /// higher it is, the lower the age limit. Returns the number removed, or `None` if the agent is stopping. Blocks.
    fn remove(&self, used: f64, has_enough_space: &dyn Fn() -> bool) -> Option<u64> {
        let _guard = self.removal_lock.lock();
        let live = self.live()?;
        let launcher = self.launcher.upgrade()?;
        let age_max = gc::age_max(launcher.config.gc_delay, launcher.config.gc_headroom, used);
        let (layout, disk, results) = (&launcher.layout, &launcher.disk, &launcher.results);
        results.expire(LEASE_GRACE.min(launcher.config.gc_delay));
        let spare = |sandbox: &Path| results.spare(disk, sandbox);
        let removed = gc::remove_old(layout, disk, &live, age_max, has_enough_space, &spare);
        results.prune();
        copies::remove_orphans(layout, &live);
        if removed > 0 {
            tracing::info!(removed, "old sandboxes removed");
        }
        Some(removed)
    }
}

impl Reclaim for SandboxCollector {
    fn reclaim(&self, has_space: &dyn Fn() -> bool) -> u64 {
        self.enforce_shares().unwrap_or(0) + self.remove(1.0, has_space).unwrap_or(0)
    }
}

/// Periodically removes old sandboxes and unused images. The fuller the disk, the sooner they go.
pub(crate) async fn collect_garbage(launcher: Arc<Launcher>, history: History, events: mpsc::Sender<Event>) {
    let sandboxes = SandboxCollector {
        launcher: Arc::downgrade(&launcher),
        history,
        events: events.downgrade(),
        removal_lock: Arc::default(),
    };
    launcher.images.store().reclaim_from(Box::new(sandboxes.clone()));
    launcher.fetcher.reclaim_from(Box::new(sandboxes.clone()));
    tokio::join!(
        sandboxes.clone().watch_shares(),
        watch_pressure(Arc::clone(&launcher), sandboxes.clone(), events),
        collect_periodically(launcher, sandboxes)
    );
}

/// Frees space whenever the disk is about to be full: by garbage collection, and then by eviction.
async fn watch_pressure(launcher: Arc<Launcher>, sandboxes: SandboxCollector, events: mpsc::Sender<Event>) {
    // Exists for as long as the pressure lasts.
    let mut evictor: Option<Evictor> = None;
    loop {
        let launcher = Arc::clone(&launcher);
        let sandboxes = sandboxes.clone();
        let events = events.clone();
        let round = tokio::task::spawn_blocking(move || {
            if Pressure::measure(&launcher.layout).is_none() {
                return (None, PRESSURE_INTERVAL);
            }
            let mut evictor = evictor.unwrap_or_else(|| {
                collect(&launcher, &sandboxes);
                Evictor::new(launcher, events)
            });
            let _guard = sandboxes.removal_lock.lock();
            let started = Instant::now();
            let pause = match evictor.evict_one() {
                Some(()) => PRESSURE_INTERVAL,
                None => (started.elapsed() * SCAN_PAUSE_FACTOR).clamp(EVICTION_PAUSE_MIN, EVICTION_PAUSE_MAX),
            };
            (Some(evictor), pause)
        });
        let (next, pause) = round.await.unwrap_or((None, EVICTION_PAUSE_MAX));
        evictor = next;
        tokio::time::sleep(pause).await;
    }
}

async fn collect_periodically(launcher: Arc<Launcher>, sandboxes: SandboxCollector) {
    let gc_interval = GC_INTERVAL.min(launcher.config.gc_delay).max(Duration::from_secs(1));
    let mut gc = tokio::time::interval(gc_interval);
    let mut was_full = false;
    loop {
        gc.tick().await;
        let (launcher_ref, sandboxes) = (Arc::clone(&launcher), sandboxes.clone());
        let used = tokio::task::spawn_blocking(move || collect(&launcher_ref, &sandboxes));
        let used = used.await.ok().flatten();
        let is_full = used.is_some_and(|used| used + launcher.config.gc_headroom >= 1.0);
        if is_full != was_full {
            log_disk_state(launcher.layout.work_dir(), is_full);
            was_full = is_full;
        }
    }
}

fn log_disk_state(work_dir: &Path, is_full: bool) {
    let free_mebibytes = gc::disk_space(work_dir).unwrap_or_default().free_bytes >> 20;
    let disk = work_dir.display();
    match is_full {
        true => tracing::warn!(
            %disk,
            free_mebibytes,
            "the disk is nearly full: tasks may fail to write or to start, and their sandboxes are removed \
             soon after they finish. Free some space, or give --resources a smaller `disk`"
        ),
        false => tracing::info!(%disk, free_mebibytes, "the disk has space again"),
    }
}

/// Removes old images and sandboxes, and returns the fraction of the disk that was used before.
fn collect(launcher: &Launcher, sandboxes: &SandboxCollector) -> Option<f64> {
    launcher.persistent.reserve_all();
    let measured = gc::used_fraction(launcher.layout.work_dir()).ok();
    // A disk that cannot be measured counts as empty, so that nothing is removed early.
    let used = measured.unwrap_or(0.0);
    let age_max = gc::age_max(launcher.config.gc_delay, launcher.config.gc_headroom, used);
    match launcher.images.remove_old(age_max) {
        Ok(0) => {}
        Ok(images) => tracing::info!(images, "unused images removed"),
        Err(error) => tracing::warn!(%error, "failed to remove unused images"),
    }
    sandboxes.remove(used, &|| false)?;
    measured
}

/// Periodically looks for lost persistent volumes, and for those that are back.
pub(crate) async fn inspect_volumes(launcher: Arc<Launcher>) {
    loop {
        tokio::time::sleep(VOLUME_INSPECTION_INTERVAL).await;
        let volumes = Arc::clone(&launcher.persistent);
        let _ = tokio::task::spawn_blocking(move || volumes.inspect_all()).await;
    }
}

/// Periodically scans the sandboxes and volumes that have no kernel quota.
pub(crate) async fn watch_disks(launcher: Arc<Launcher>, events: mpsc::Sender<Event>) {
    if launcher.disk.name().is_none() {
        return;
    }
    let mut interval = INTERVAL;
    let mut last_usage = HashMap::new();
    loop {
        tokio::time::sleep(interval).await;
        let layout = launcher.layout.clone();
        let (query, response) = Event::inspect(move |core| limited_directories(core, &layout));
        if events.send(query).await.is_err() {
            return;
        }
        let Ok(directories) = response.await else { return };
        let started = Instant::now();
        let launcher_ref = Arc::clone(&launcher);
        let previous = std::mem::take(&mut last_usage);
        let found = tokio::task::spawn_blocking(move || {
            let (mut last_usage, mut exceeded) = (HashMap::new(), Vec::new());
            for limited in directories {
                let Some(used) = measure(&launcher_ref, &limited) else {
                    continue;
                };
                // An executor whose limit shrank when a task finished may keep the data that it had.
                let previous = previous.get(&limited.directory).copied().unwrap_or(0);
                if used > limited.bytes.max(previous) {
                    exceeded.push((limited.container, used));
                } else {
                    last_usage.insert(limited.directory, used);
                }
            }
            (last_usage, exceeded)
        });
        let (new_usage, exceeded) = found.await.unwrap_or_default();
        last_usage = new_usage;
        for (container, used_bytes) in exceeded {
            tracing::info!(container_id = %container, used_bytes, "a task exceeded its disk limit");
            let _ = events.send(Event::Input(Input::DiskExceeded(container))).await;
        }
        // The upper bound matters if the agent was suspended or the disk stalled during the scan.
        interval = (started.elapsed() * SCAN_PAUSE_FACTOR).clamp(INTERVAL, 20 * INTERVAL);
    }
}

/// A directory with a limit.
struct LimitedDirectory {
    /// The task's, executor's or pod's container.
    container: ContainerId,
    directory: PathBuf,
    /// True for a volume, false for a sandbox.
    is_volume: bool,
    bytes: u64,
}

fn limited_directories(core: &Core, layout: &Layout) -> Vec<LimitedDirectory> {
    let running = core.tasks().filter(|(_, task)| task.pid().is_some());
    let tasks = running.flat_map(|(name, task)| {
        let limited = |is_volume, directory, bytes| LimitedDirectory {
            container: task.container.clone(),
            directory,
            is_volume,
            bytes,
        };
        let sandbox = sandbox_path(layout, &name.framework, &task.info, &task.container).ok();
        let bytes = task_spec::sandbox_bytes(&task.info.resources, &task.info.limits)
            .ok()
            .flatten();
        let sandbox = sandbox.zip(bytes).map(|(path, bytes)| limited(false, path, bytes));
        let volumes = core
            .volumes_of(&task.info.resources)
            .into_iter()
            .filter_map(move |volume| Some(limited(true, layout.volume(&volume).ok()?, volume.bytes)));
        sandbox.into_iter().chain(volumes).collect::<Vec<_>>()
    });
    let executors = core.executors().filter_map(|(name, executor)| {
        let container = executor.container.clone();
        let sandbox = layout.sandbox(&name.framework, &name.executor, container.as_str());
        let sandbox = sandbox.ok()?;
        let shares = core.executor_resources(name)?.shares;
        let (directory, bytes) = match executor.is_pod() {
            true => (sandbox.join(SHARED), task_spec::shared_bytes(&executor.info, &shares)),
            false => (sandbox, task_spec::executor_disk_bytes(&shares)),
        };
        Some(LimitedDirectory {
            container,
            directory,
            is_volume: false,
            bytes: bytes.ok()??,
        })
    });
    tasks.chain(executors).collect()
}

/// Scans a directory, unless it has a kernel quota.
fn measure(launcher: &Launcher, limited: &LimitedDirectory) -> Option<u64> {
    let disk = match limited.is_volume {
        true => launcher.persistent.disk(),
        false => &launcher.disk,
    };
    if disk.is_limited(&limited.directory) {
        return None;
    }
    du::measure(&limited.directory).ok()
}
