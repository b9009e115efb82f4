//! The check that offered ports are outside the kernel's ephemeral range.
//!
//! A program that binds port 0 or opens an outgoing connection gets an ephemeral port from the kernel, and port
//! isolation cannot deny that. If the ranges overlapped, the program could take a port that is offered to another task.

use std::ops::RangeInclusive;

use proffer_proto::v1;

use super::Error;

const EPHEMERAL: &str = "/proc/sys/net/ipv4/ip_local_port_range";
const RESERVED: &str = "/proc/sys/net/ipv4/ip_local_reserved_ports";

/// Checks the offered ports against the kernel's settings. Unreadable settings are ignored.
pub(super) fn check(resources: &[v1::Resource]) -> Result<(), Error> {
    let ephemeral = std::fs::read_to_string(EPHEMERAL).unwrap_or_default();
    let Some(ephemeral) = parse_range(&ephemeral) else {
        return Ok(());
    };
    let reserved = std::fs::read_to_string(RESERVED).unwrap_or_default();
    let offered = resources
        .iter()
        .filter(|resource| resource.name == "ports")
        .filter_map(|ports| ports.ranges.as_ref());
    let offered: Vec<_> = offered
        .flat_map(|ranges| &ranges.range)
        .map(|range| range.begin..=range.end)
        .collect();
    match first_conflict(&offered, &ephemeral, &ranges(&reserved)) {
        None => Ok(()),
        Some(port) => Err(Error::new(
            "resources",
            format!(
                "port {port} is in the kernel's ephemeral range {}-{}: offer ports outside of it, or reserve them with \
                 `sysctl net.ipv4.ip_local_reserved_ports`",
                ephemeral.start(),
                ephemeral.end()
            ),
        )),
    }
}

/// Returns the first offered port that is ephemeral and not in the kernel's `reserved` list.
fn first_conflict(
    offered: &[RangeInclusive<u64>],
    ephemeral: &RangeInclusive<u64>,
    reserved: &[RangeInclusive<u64>],
) -> Option<u64> {
    let mut overlap = offered.iter().flat_map(|ports| {
        // The cap at 65535 bounds the iteration even if a range is invalid.
        *ports.start().max(ephemeral.start())..=*ports.end().min(ephemeral.end()).min(&65_535)
    });
    overlap.find(|port| !reserved.iter().any(|ports| ports.contains(port)))
}

fn parse_range(text: &str) -> Option<RangeInclusive<u64>> {
    let mut numbers = text.split_whitespace().map(str::parse);
    Some(numbers.next()?.ok()?..=numbers.next()?.ok()?)
}

fn ranges(text: &str) -> Vec<RangeInclusive<u64>> {
    let parse = |part: &str| match part.split_once('-') {
        Some((begin, end)) => Some(begin.parse().ok()?..=end.parse().ok()?),
        None => part.parse().ok().map(|port| port..=port),
    };
    text.trim().split(',').filter_map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ephemeral_ports_are_offered_only_when_reserved() {
        let ephemeral = parse_range("32768\t60999\n").unwrap();
        assert_eq!(first_conflict(&[31_000..=31_999], &ephemeral, &[]), None);
        assert_eq!(first_conflict(&[31_000..=40_000], &ephemeral, &[]), Some(32_768));
        assert_eq!(
            first_conflict(&[40_000..=40_002], &ephemeral, &ranges("39000,40000-40001\n")),
            Some(40_002)
        );
        assert_eq!(
            first_conflict(&[40_000..=40_002], &ephemeral, &ranges("40000-40002")),
            None
        );
    }
}
