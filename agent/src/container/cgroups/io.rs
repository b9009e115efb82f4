//! The `io` cgroup controller: disk I/O accounting, I/O weights proportional to a container's CPUs (cgroup v2 only),
//! and the rate limits of `--io-max`.

use std::sync::Arc;

use proffer_shim::record::number;
use rustix::io::Errno;

use super::stat_reader::{StatFile, lines};
use super::{Controller, Error, Hierarchy, Version};
use crate::spec::{ContainerId, IoMax, Resources, Usage};

/// The `io` controller, `blkio` in version 1.
#[derive(Debug)]
pub struct Io {
    pub(super) hierarchy: Arc<Hierarchy>,
}

impl Io {
    /// Applies each disk's rate limits to the container.
    pub fn set_rate_limits(&self, container: &ContainerId, limits: &[IoMax]) -> Result<(), Error> {
        for limit in limits {
            let rates = [
                ("rbps", "read_bps", limit.read_bytes),
                ("wbps", "write_bps", limit.write_bytes),
                ("riops", "read_iops", limit.read_operations),
                ("wiops", "write_iops", limit.write_operations),
            ];
            for (v2, v1, rate) in rates {
                let Some(rate) = rate else { continue };
                let device = &limit.device;
                let (file, text) = match self.hierarchy.version {
                    Version::V1 => (format!("blkio.throttle.{v1}_device"), format!("{device} {rate}")),
                    Version::V2 => ("io.max".to_owned(), format!("{device} {v2}={rate}")),
                };
                match self.hierarchy.write(container, &file, &text) {
                    // The disk was removed after the agent started.
                    Err(error) if error.is(Errno::NODEV) => {}
                    written => written?,
                }
            }
        }
        Ok(())
    }
}

impl Controller for Io {
    fn hierarchy(&self) -> &Arc<Hierarchy> {
        &self.hierarchy
    }

    /// Sets the weight, if the kernel supports one.
    fn apply(&self, container: &ContainerId, resources: &Resources) -> Result<(), Error> {
        if self.hierarchy.version == Version::V2 && self.hierarchy.has_file(container, "io.weight") {
            let weight = (resources.weight_thousandths() / 10).clamp(1, 10_000);
            self.hierarchy
                .write(container, "io.weight", &format!("default {weight}"))?;
        }
        Ok(())
    }

    fn stat_files(&self) -> &'static [StatFile] {
        match self.hierarchy.version {
            Version::V1 => &[
                ("blkio.throttle.io_service_bytes", |text, usage| {
                    (usage.io_read_bytes, usage.io_written_bytes) = sum_reads_and_writes(text);
                }),
                ("blkio.throttle.io_serviced", |text, usage| {
                    (usage.io_reads, usage.io_writes) = sum_reads_and_writes(text);
                }),
            ],
            Version::V2 => &[("io.stat", parse_io_stat)],
        }
    }
}

/// Returns the number that follows `prefix`, or zero if the text starts differently.
fn number_after(prefix: &[u8], text: &[u8]) -> u64 {
    text.strip_prefix(prefix).and_then(number).unwrap_or(0)
}

/// Sums lines such as `8:0 Read 4096`.
fn sum_reads_and_writes(text: &[u8]) -> (Option<u64>, Option<u64>) {
    let (mut read, mut written) = (0, 0);
    for (_device, rest) in lines(text) {
        read += number_after(b"Read ", rest);
        written += number_after(b"Write ", rest);
    }
    (Some(read), Some(written))
}

/// Sums lines such as `8:0 rbytes=1 wbytes=2 rios=3 wios=4 dbytes=5 dios=6`.
fn parse_io_stat(text: &[u8], usage: &mut Usage) {
    let mut totals = [0; 4];
    for (_device, rest) in lines(text) {
        for field in rest.split(|byte| *byte == b' ') {
            for (total, name) in totals.iter_mut().zip([&b"rbytes="[..], b"wbytes=", b"rios=", b"wios="]) {
                *total += number_after(name, field);
            }
        }
    }
    [
        usage.io_read_bytes,
        usage.io_written_bytes,
        usage.io_reads,
        usage.io_writes,
    ] = totals.map(Some);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn devices_are_added_up() {
        let text = b"8:0 Read 4096\n8:0 Write 512\n8:0 Sync 4608\n8:16 Read 4\nTotal 9\n";
        assert_eq!(sum_reads_and_writes(text), (Some(4100), Some(512)));
        let mut usage = Usage::default();
        parse_io_stat(
            b"8:0 rbytes=1 wbytes=2 rios=3 wios=4 dbytes=5 dios=6\n8:16 rbytes=10 wbytes=20\n8:32\n",
            &mut usage,
        );
        assert_eq!((usage.io_read_bytes, usage.io_written_bytes), (Some(11), Some(22)));
        assert_eq!((usage.io_reads, usage.io_writes), (Some(3), Some(4)));
    }
}
