//! The features of the unified (v2) cgroup hierarchy that need no controller: `cgroup.kill`, CPU time, process counts
//! and pressure. They also work on a host whose controllers are in v1 hierarchies.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use proffer_shim::record::number;

use super::stat_reader::{StatFile, lines};
use super::{Error, Hierarchy};
use crate::spec::{ContainerId, Pressure, Usage};

#[derive(Debug)]
pub struct Unified {
    pub(super) hierarchy: Arc<Hierarchy>,
}

impl Unified {
    pub fn hierarchy(&self) -> &Arc<Hierarchy> {
        &self.hierarchy
    }

    /// Opens the container's cgroup, to attach BPF programs to.
    pub fn open(&self, container: &ContainerId) -> Result<OwnedFd, Error> {
        self.hierarchy.open_container(container)
    }

    /// Kills all processes of the container atomically. Returns false before Linux 5.14, which lacks `cgroup.kill`.
    pub fn kill(&self, container: &ContainerId) -> Result<bool, Error> {
        if !self.hierarchy.has_file(container, "cgroup.kill") {
            return Ok(false);
        }
        self.hierarchy.write(container, "cgroup.kill", "1").map(|()| true)
    }

    /// Returns the CPU time of all containers, including exited ones.
    pub(crate) fn cpu_time(&self) -> Option<Duration> {
        let text = std::fs::read_to_string(self.hierarchy.root().join("cpu.stat")).ok()?;
        let microseconds = text.lines().find_map(|line| line.strip_prefix("usage_usec "))?;
        microseconds.parse().ok().map(Duration::from_micros)
    }

    /// Returns the files for CPU time, processes and pressure.
    pub(super) fn stat_files() -> &'static [StatFile] {
        &[
            ("cpu.stat", cpu),
            ("cgroup.procs", |text, usage| usage.processes = processes(text)),
            ("cpu.pressure", |text, usage| usage.cpu_pressure = pressure(text)),
            ("memory.pressure", |text, usage| usage.memory_pressure = pressure(text)),
            ("io.pressure", |text, usage| usage.io_pressure = pressure(text)),
        ]
    }
}

fn cpu(text: &[u8], usage: &mut Usage) {
    for (key, value) in lines(text) {
        let field = match key {
            b"usage_usec" => &mut usage.cpu_usec,
            b"user_usec" => &mut usage.cpu_user_usec,
            b"system_usec" => &mut usage.cpu_system_usec,
            // Present only with the `cpu` controller.
            b"nr_periods" => &mut usage.cpu_periods,
            b"nr_throttled" => &mut usage.cpu_periods_throttled,
            b"throttled_usec" => &mut usage.cpu_throttled_usec,
            _ => continue,
        };
        *field = number(value);
    }
}

/// A read of `cgroup.procs` with this many bytes or more may be incomplete: one read returns at most a page of whole
/// lines.
const PROCESSES_BYTES_MAX: usize = 4000;

/// Counts the processes in `cgroup.procs`. Returns `None` if the list may be incomplete.
fn processes(text: &[u8]) -> Option<u64> {
    let lines = text.iter().filter(|byte| **byte == b'\n').count();
    (text.len() < PROCESSES_BYTES_MAX).then_some(lines as u64)
}

/// Parses lines such as `some avg10=0.12 avg60=0.03 avg300=0.01 total=12345` (Documentation/accounting/psi.rst).
pub(crate) fn pressure(text: &[u8]) -> Option<Pressure> {
    let mut pressure = Pressure::default();
    for (kind, fields) in lines(text) {
        let (percent, usec) = match kind {
            b"some" => (&mut pressure.some_percent, &mut pressure.some_usec),
            b"full" => (&mut pressure.full_percent, &mut pressure.full_usec),
            _ => continue,
        };
        let field = |name: &[u8]| {
            fields
                .split(|byte| *byte == b' ')
                .find_map(|field| field.strip_prefix(name))
        };
        let average = field(b"avg10=").and_then(|text| std::str::from_utf8(text).ok()?.parse().ok());
        *percent = average.unwrap_or_default();
        *usec = field(b"total=").and_then(number).unwrap_or_default();
    }
    (!text.is_empty()).then_some(pressure)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processes_are_counted_unless_the_list_may_be_incomplete() {
        assert_eq!((processes(b""), processes(b"1\n22\n")), (Some(0), Some(2)));
        // The kernel's response for 1,200 processes.
        assert_eq!(processes(&b"12345\n".repeat(682)), None);
    }

    #[test]
    fn pressure_is_read() {
        let text = b"some avg10=0.12 avg60=1.00 avg300=0.00 total=55\nfull avg10=0.02 avg60=0.00 avg300=0.00 total=7\n";
        let expected = Pressure {
            some_percent: 0.12,
            full_percent: 0.02,
            some_usec: 55,
            full_usec: 7,
        };
        assert_eq!(pressure(text), Some(expected));
        assert_eq!(pressure(b""), None);
    }
}
