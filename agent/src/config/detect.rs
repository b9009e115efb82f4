//! Auto-detection of the resources that the operator does not specify.

use std::io;
use std::path::Path;
use std::time::Duration;

use proffer_proto::v1;

use super::{Error, syntax};
use crate::spec::scalar_resource;
use crate::storage::checkpoint::layout::Layout;
use crate::storage::disk::du;

/// The default ports, below Linux's ephemeral range.
const PORTS: (u64, u64) = (31_000, 31_999);

/// The timeout for measuring the size of the work directory. Each agent start measures it until one measurement
/// completes in time. That result is stored.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(3);

/// Detects and adds whichever of cpus, mem, disk and ports the operator did not specify. Returns true if `disk` was
/// detected.
pub(super) fn add_missing(resources: &mut Vec<v1::Resource>, work_dir: &Path) -> Result<bool, Error> {
    let missing = |resources: &[v1::Resource], name: &str| resources.iter().all(|resource| resource.name != name);
    if missing(resources, "cpus") {
        let cpus = std::thread::available_parallelism()
            .map_err(|error| Error::new("resources", format!("failed to detect cpus ({error}): specify them")))?;
        resources.push(scalar_resource("cpus", cpus.get() as f64));
    }
    if missing(resources, "mem") {
        let total = memory_mebibytes()
            .ok_or_else(|| Error::new("resources", "failed to detect mem from /proc/meminfo: specify it"))?;
        resources.push(scalar_resource("mem", subtract_reserve(total, 1024) as f64));
    }
    let is_disk_missing = missing(resources, "disk");
    if is_disk_missing {
        let disk = disk_mebibytes(&Layout::new(work_dir))
            .map_err(|error| Error::new("resources", format!("failed to detect disk ({error}): specify it")))?;
        resources.push(scalar_resource("disk", disk as f64));
    }
    if missing(resources, "ports") {
        resources.push(syntax::range("ports", PORTS.0, PORTS.1));
    }
    Ok(is_disk_missing)
}

/// Returns the disk space to offer: the size of the file system, minus the space that other programs used at the
/// agent's first start, minus a reserve. The other programs' usage is stored in a file, so a restarted agent offers the
/// same amount, however much its tasks have written.
fn disk_mebibytes(layout: &Layout) -> io::Result<u64> {
    let status = rustix::fs::statvfs(layout.work_dir())?;
    let mebibytes = |blocks: u64| (blocks * status.f_frsize) >> 20;
    let (size, free) = (mebibytes(status.f_blocks), mebibytes(status.f_bavail));
    let stored = std::fs::read_to_string(layout.non_agent_disk_usage());
    let used_by_others = match stored.ok().and_then(|text| text.trim().parse().ok()) {
        Some(used_by_others) => used_by_others,
        None => {
            let (work_dir_bytes, is_complete) = du::measure_within(layout.work_dir(), MEASURE_TIMEOUT)?;
            let used_by_others = size.saturating_sub(free).saturating_sub(work_dir_bytes >> 20);
            if is_complete && let Err(error) = std::fs::write(layout.non_agent_disk_usage(), used_by_others.to_string())
            {
                tracing::warn!(
                    %error,
                    "failed to save how much disk space other programs use; the agent measures it again at its next \
                     start"
                );
            }
            used_by_others
        }
    };
    Ok(subtract_reserve(size.saturating_sub(used_by_others), 5 * 1024))
}

/// Subtracts a reserve for the host from `total`, but at most half of `total`.
fn subtract_reserve(total: u64, reserve: u64) -> u64 {
    total.saturating_sub(reserve).max(total / 2)
}

fn memory_mebibytes() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/meminfo").ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kibibytes: u64 = line.split_whitespace().next()?.parse().ok()?;
    Some(kibibytes >> 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detected_disk_excludes_other_programs_and_ignores_task_writes() {
        let directory = tempfile::tempdir().unwrap();
        let layout = Layout::new(directory.path());
        let size = || {
            let status = rustix::fs::statvfs(directory.path()).unwrap();
            (status.f_blocks * status.f_frsize) >> 20
        };
        let first = disk_mebibytes(&layout).unwrap();
        let used_by_others: u64 = std::fs::read_to_string(layout.non_agent_disk_usage())
            .unwrap()
            .parse()
            .unwrap();
        assert_eq!(first, subtract_reserve(size() - used_by_others, 5 * 1024));
        std::fs::write(directory.path().join("sandbox"), vec![1; 8 << 20]).unwrap();
        assert_eq!(disk_mebibytes(&layout).unwrap(), first);
        std::fs::write(layout.non_agent_disk_usage(), (size() - 100).to_string()).unwrap();
        assert_eq!(disk_mebibytes(&layout).unwrap(), 50);
    }
}
