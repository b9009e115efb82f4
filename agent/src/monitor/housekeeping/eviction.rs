//! Eviction of sandboxes under disk pressure, so that no task fills the disk that it shares with the agent, other tasks
//! and perhaps a master.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use proffer_proto::v1;
use tokio::sync::mpsc;

use super::deleted_files::ProcessTree;
use super::pressure::{Baseline, Candidate, Pressure, Unit};
use crate::core::{Core, Input};
use crate::event::Event;
use crate::launch::launcher::{Launcher, sandbox_path};
use crate::launch::task_spec;
use crate::spec::ContainerId;
use crate::storage::checkpoint::layout::{Layout, SHARED};
use crate::storage::disk::du;
use crate::storage::sandbox::gc;

/// The time to wait for a killed container, during which no other sandbox is evicted.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The evictions of one period of pressure. All methods block.
pub(super) struct Evictor {
    launcher: Arc<Launcher>,
    events: mpsc::Sender<Event>,
    baselines: HashMap<Unit, Baseline>,
    /// The sandboxes that have only their logs and results left.
    trimmed: HashSet<PathBuf>,
    /// The sandboxes of which nothing more can be removed.
    exhausted: HashSet<PathBuf>,
}

/// The task, executor or pod that uses a sandbox.
struct Occupant {
    container: ContainerId,
    pid: Option<u32>,
    /// Its `disk`, or 0. A role's default disk does not count, because no space is allocated for it.
    allocated_bytes: u64,
}

impl Evictor {
    pub(super) fn new(launcher: Arc<Launcher>, events: mpsc::Sender<Event>) -> Self {
        Self {
            launcher,
            events,
            baselines: HashMap::new(),
            trimmed: HashSet::new(),
            exhausted: HashSet::new(),
        }
    }

    /// Evicts one sandbox. Returns `None` if none is to blame, or the pressure is gone.
    pub(super) fn evict_one(&mut self) -> Option<()> {
        let pressure = Pressure::measure(&self.launcher.layout)?;
        // The sandboxes are listed first, so that a new one is never taken for finished.
        let runs = Vec::from_iter(gc::runs(&self.launcher.layout).map(|run| (gc::parts(&run), run)));
        let occupants = self.occupants()?;
        let paths = runs.into_iter().flat_map(|(parts, run)| {
            if self.is_pod(&run, &occupants) {
                parts
            } else {
                vec![run]
            }
        });
        let paths = paths.filter(|path| !self.exhausted.contains(path));

        let mut processes = ProcessTree::read();
        let candidates = Vec::from_iter(paths.filter_map(|path| {
            let occupant = occupants.get(&path);
            let size = self.evictable_size(&path, occupant, pressure.unit, &mut processes)?;
            Some(Candidate {
                path,
                size,
                is_finished: occupant.is_none(),
            })
        }));
        let baseline = self
            .baselines
            .entry(pressure.unit)
            .or_insert_with(|| pressure.baseline(&candidates));
        let victim = pressure.victim(candidates, baseline)?;

        // Space may have been freed during the scan.
        Pressure::measure(&self.launcher.layout)?;
        tracing::warn!(
            sandbox = %victim.path.display(),
            is_finished = victim.is_finished,
            size = victim.size,
            free = pressure.free,
            unit = ?pressure.unit,
            "the disk is nearly full: evicting a sandbox"
        );
        if let Some(occupant) = occupants.get(&victim.path) {
            self.kill(&occupant.container, &victim.path)?;
        }
        self.clear(&victim.path);
        Some(())
    }

    /// Returns the occupants by sandbox, or `None` if the agent is stopping.
    fn occupants(&self) -> Option<HashMap<PathBuf, Occupant>> {
        let layout = self.launcher.layout.clone();
        let (query, response) = Event::inspect(move |core| occupants(core, &layout));
        self.events.blocking_send(query).ok()?;
        response.blocking_recv().ok()
    }

    /// Returns true for a pod's sandbox. A task of the agent's own user can have directories like those of a pod.
    fn is_pod(&self, run: &Path, occupants: &HashMap<PathBuf, Occupant>) -> bool {
        if occupants.contains_key(run) || self.launcher.results.is_kept(run) {
            return false;
        }
        let shared = run.join(SHARED);
        occupants.contains_key(&shared) || shared.exists()
    }

    /// Measures a sandbox. Returns `None` if its `disk` protects it.
    fn evictable_size(
        &self,
        sandbox: &Path,
        occupant: Option<&Occupant>,
        unit: Unit,
        processes: &mut ProcessTree,
    ) -> Option<u64> {
        let disk = &self.launcher.disk;
        let allocated_bytes = occupant.map_or(0, |occupant| occupant.allocated_bytes);
        if disk.is_limited(sandbox) {
            if unit == Unit::Bytes {
                return disk.footprint(sandbox).ok().filter(|_| allocated_bytes == 0);
            }
            // A disk image has its own inodes.
            let device = |path: &Path| rustix::fs::stat(path).ok().map(|status| status.st_dev);
            if device(sandbox) != device(sandbox.parent()?) {
                return None;
            }
        }

        let files = du::usage(sandbox).ok()?;
        let pid = occupant.and_then(|occupant| occupant.pid);
        let deleted = pid.map(|pid| processes.deleted_files(pid, sandbox)).unwrap_or_default();
        match unit {
            Unit::Bytes => Some(files.bytes.saturating_add(deleted.bytes)).filter(|bytes| *bytes > allocated_bytes),
            Unit::Inodes => Some(files.inodes + deleted.inodes),
        }
    }

    /// Kills a container or a pod, and waits until its sandbox is finished. Returns `None` on a timeout.
    fn kill(&self, container: &ContainerId, sandbox: &Path) -> Option<()> {
        let input = Input::Evicted(container.clone());
        self.events.blocking_send(Event::Input(input)).ok()?;
        let containerizer = &self.launcher.containerizer;
        let deadline = Instant::now() + EXIT_TIMEOUT;
        while self.occupants()?.contains_key(sandbox) {
            if Instant::now() >= deadline {
                return None;
            }
            // The core's own kill waits for the journal, which may be waiting for this space.
            for id in containerizer.containers() {
                if id == *container || id.pod().as_ref() == Some(container) {
                    let _ = containerizer.destroy(&id);
                }
            }
            std::thread::sleep(EXIT_POLL_INTERVAL);
        }
        Some(())
    }

    /// Reduces a finished sandbox to its logs and results. The second time, its logs go too, unless they are results.
    fn clear(&mut self, sandbox: &Path) {
        let Launcher {
            disk, results, layout, ..
        } = &*self.launcher;
        let cleared = if self.trimmed.insert(sandbox.to_owned()) {
            results.trim(disk, sandbox)
        } else {
            self.exhausted.insert(sandbox.to_owned());
            if results.is_kept(sandbox) {
                return;
            }
            disk.remove(sandbox)
        };
        if let Err(error) = cleared {
            tracing::warn!(sandbox = %sandbox.display(), %error, "failed to remove the files of an evicted sandbox");
        }

        // Some file systems account for removed files only after a sync.
        if Pressure::measure(layout).is_some()
            && let Ok(directory) = File::open(layout.sandboxes())
        {
            let _ = rustix::fs::syncfs(directory);
        }
    }
}

fn occupants(core: &Core, layout: &Layout) -> HashMap<PathBuf, Occupant> {
    let allocated = |resources: &[v1::Resource]| task_spec::disk_bytes(resources).ok().flatten().unwrap_or(0);
    let mut occupants = HashMap::new();
    for (name, task) in core.tasks().filter(|(_, task)| task.is_alive()) {
        if let Ok(sandbox) = sandbox_path(layout, &name.framework, &task.info, &task.container) {
            let occupant = Occupant {
                container: task.container.clone(),
                pid: task.pid(),
                allocated_bytes: allocated(&task.info.resources),
            };
            occupants.insert(sandbox, occupant);
        }
    }
    for (name, executor) in core.executors() {
        let Ok(sandbox) = layout.sandbox(&name.framework, &name.executor, executor.container.as_str()) else {
            continue;
        };
        let (directory, allocated_bytes) = if executor.is_pod() {
            (sandbox.join(SHARED), allocated(&executor.info.resources))
        } else {
            let shares = core.executor_resources(name).into_iter().flat_map(|size| size.shares);
            (sandbox, shares.map(|share| allocated(&share.resources)).sum())
        };
        let occupant = Occupant {
            container: executor.container.clone(),
            pid: executor.pid(),
            allocated_bytes,
        };
        occupants.insert(directory, occupant);
    }
    occupants
}
