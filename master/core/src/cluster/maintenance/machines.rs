//! Matches the machine ids of a maintenance schedule to agents.

use std::net::IpAddr;

use proffer_proto::Rejection;
use proffer_proto::v1::MachineId;

/// Returns true if the machine id matches an agent's host name and the address (`ip:port`) of its connection to the
/// master. Every field that is set must match.
pub(super) fn matches(machine: &MachineId, hostname: &str, address: &str) -> bool {
    let name_filter = machine.hostname.as_deref().filter(|name| !name.is_empty());
    let ip = machine.ip.as_deref().filter(|ip| !ip.is_empty());
    let same_name = name_filter.is_none_or(|name| name.eq_ignore_ascii_case(hostname));
    let same_ip = ip.is_none_or(|ip| ip.parse().ok() == ip_of(address));
    (name_filter.is_some() || ip.is_some()) && same_name && same_ip
}

fn ip_of(address: &str) -> Option<IpAddr> {
    let (ip, _port) = address.rsplit_once(':')?;
    ip.trim_matches(['[', ']']).parse().ok()
}

/// Rejects an empty machine id or an invalid IP address.
pub(super) fn check(machine: &MachineId, field: &str) -> Result<(), Rejection> {
    if let Some(ip) = machine.ip.as_deref().filter(|ip| !ip.is_empty())
        && ip.parse::<IpAddr>().is_err()
    {
        let problem = format!("is {ip:?}");
        return Err(Rejection::new(
            format!("{field}.ip"),
            problem,
            "an IPv4 or IPv6 address",
        ));
    }
    if machine.hostname().is_empty() && machine.ip().is_empty() {
        return Err(Rejection::new(field, "is empty", "a hostname, an ip, or both"));
    }
    Ok(())
}

/// Formats a machine id for messages.
pub(crate) fn display_name(machine: &MachineId) -> String {
    match (machine.hostname(), machine.ip()) {
        (name, "") => name.to_owned(),
        ("", ip) => ip.to_owned(),
        (name, ip) => format!("{name} ({ip})"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(hostname: &str, ip: &str) -> MachineId {
        let some = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        MachineId {
            hostname: some(hostname),
            ip: some(ip),
        }
    }

    #[test]
    fn every_field_of_a_machine_id_must_match() {
        for (hostname, ip, expected) in [
            ("HOST-1", "", true),
            ("host-2", "", false),
            ("", "10.0.0.1", true),
            ("", "10.0.0.2", false),
            ("host-1", "10.0.0.1", true),
            ("host-1", "10.0.0.2", false),
            ("", "", false),
        ] {
            let machine = machine(hostname, ip);
            assert_eq!(matches(&machine, "host-1", "10.0.0.1:41234"), expected, "{machine:?}");
        }
        assert!(matches(&machine("", "::1"), "h", "[::1]:9"));
        assert!(!matches(&machine("", "::1"), "h", ""));
    }
}
