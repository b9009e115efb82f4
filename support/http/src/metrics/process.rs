//! Process metrics from `/proc`, under the standard names of the Prometheus client libraries.

use std::fs;
use std::time::Duration;

use super::Page;

/// The resource usage of this process. A field is `None` if `/proc` does not provide it.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Usage {
    /// The resident set size.
    pub resident_bytes: Option<u64>,
    /// The number of open file descriptors.
    pub open_files: Option<u64>,
    /// The limit on open file descriptors.
    pub open_files_max: Option<u64>,
    /// The user and system CPU time.
    pub processor_time: Option<Duration>,
    /// The start time, since the Unix epoch.
    pub started: Option<Duration>,
}

impl Usage {
    /// Reads the current usage.
    pub fn now() -> Self {
        let read = |name: &str| fs::read_to_string(format!("/proc/self/{name}")).unwrap_or_default();
        let (times, boot) = (cpu_and_start_time(&read("stat")), boot_time());
        Self {
            resident_bytes: parse_field(&read("status"), "VmRSS:").map(|kibibytes| kibibytes * 1024),
            // The directory itself is open while it is read.
            open_files: fs::read_dir("/proc/self/fd")
                .ok()
                .map(|files| files.count().saturating_sub(1) as u64),
            open_files_max: parse_field(&read("limits"), "Max open files"),
            processor_time: times.map(|(processor_time, _)| processor_time),
            started: times.zip(boot).map(|((_, after_boot), boot)| boot + after_boot),
        }
    }
}

/// Writes the metrics for memory, file descriptors, CPU time and start time.
pub fn write(page: &mut Page) {
    let usage = Usage::now();
    if let Some(bytes) = usage.resident_bytes {
        page.gauge("process_resident_memory_bytes", "Memory that the process uses")
            .is(bytes);
    }
    if let Some(files) = usage.open_files {
        page.gauge("process_open_fds", "Number of open files and connections")
            .is(files);
    }
    if let Some(max) = usage.open_files_max {
        page.gauge("process_max_fds", "Largest number of open files and connections")
            .is(max);
    }
    if let Some(time) = usage.processor_time {
        page.counter("process_cpu_seconds_total", "Processor time that the process has used")
            .is(time.as_secs_f64());
    }
    if let Some(time) = usage.started {
        page.gauge(
            "process_start_time_seconds",
            "Time of the process's start, in seconds since 1970",
        )
        .is(time.as_secs_f64());
    }
}

/// Parses the number after `name` at the start of a line. Returns `None` for "unlimited".
fn parse_field(text: &str, name: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    rest.split_whitespace().next()?.parse().ok()
}

/// Returns the CPU time, and the start time since boot. See proc_pid_stat(5).
fn cpu_and_start_time(stat: &str) -> Option<(Duration, Duration)> {
    // The command name is in parentheses and may contain any character.
    let (_, rest) = stat.rsplit_once(')')?;
    let fields: Vec<&str> = rest.split_whitespace().collect();
    let ticks = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
    // `/proc` reports hundredths of a second, whatever the kernel's tick rate is.
    let time = |ticks: u64| Duration::from_millis(ticks.saturating_mul(10));
    Some((time(ticks(14)? + ticks(15)?), time(ticks(22)?)))
}

fn boot_time() -> Option<Duration> {
    let stat = fs::read_to_string("/proc/stat").ok()?;
    parse_field(&stat, "btime").map(Duration::from_secs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_read_from_proc() {
        let usage = Usage::now();
        assert!(usage.resident_bytes.is_some_and(|bytes| bytes > 100 << 10), "{usage:?}");
        let file = fs::File::open("/proc/self/stat").unwrap();
        assert!(Usage::now().open_files > Some(2), "{usage:?}");
        drop(file);
        let now = proffer_units::unix_time::now();
        let started = usage.started.unwrap();
        assert!(
            started < now + Duration::from_secs(2) && started + Duration::from_secs(86_400) > now,
            "{usage:?}"
        );
    }

    #[test]
    fn a_command_name_may_contain_parentheses() {
        let stat = "17 (a) b (c) S 1 2 3 4 5 6 7 8 9 10 250 50 0 0 20 0 1 0 700 8 9";
        let expected = (Duration::from_secs(3), Duration::from_secs(7));
        assert_eq!(cpu_and_start_time(stat), Some(expected));
        assert_eq!(cpu_and_start_time("17 (a"), None);
    }
}
