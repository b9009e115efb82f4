//! The labels and attributes of private ports, and of networks that are granted to roles.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use crate::lifecycle::REFUSED_BINDS_LABEL;
use crate::v1::{Attribute, Labels};
use crate::{Rejection, output_labels, roles};

/// The label that makes a port private, as in `31000 role=data network=10.20.0.0/16`. There is one for each port, on the
/// task, or on the executor if the task has one.
pub const LABEL: &str = "proffer/private-port";
/// The status label that describes the refused connections from and to a task.
pub const REFUSED_CONNECTIONS_LABEL: &str = "proffer/refused-connections";
/// The attribute of an agent that enforces private ports: a set whose only item identifies its host.
pub const ATTRIBUTE: &str = "private-ports";
/// The attribute, a set of `NETWORK=ROLE`, that restricts networks to roles.
pub const GRANTS_ATTRIBUTE: &str = "network-roles";
/// The maximum number of roles of one port, and that of its networks.
pub const ALLOWED_MAX: usize = 32;
/// The maximum total length of the roles of one port.
pub const ROLE_BYTES_MAX: usize = 1024;

/// A block of IP addresses, such as `10.20.0.0/16`. A single address needs no prefix length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cidr {
    /// The first address.
    pub address: IpAddr,
    /// The prefix length.
    pub bits: u8,
}

impl From<IpAddr> for Cidr {
    fn from(address: IpAddr) -> Self {
        let bits = if address.is_ipv4() { 32 } else { 128 };
        Cidr { address, bits }
    }
}

impl FromStr for Cidr {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (address, bits) = text.split_once('/').map_or((text, None), |(a, b)| (a, Some(b)));
        let single = Cidr::from(address.parse::<IpAddr>().map_err(|_| "has no IP address")?);
        let bits = bits.map_or(Some(single.bits), |bits| bits.parse().ok());
        let bits = (bits.filter(|bits| *bits <= single.bits)).ok_or("has an invalid prefix length")?;
        let aligned = match single.address {
            IpAddr::V4(address) => u128::from(address.to_bits()) << 96,
            IpAddr::V6(address) => address.to_bits(),
        };
        match aligned.checked_shl(bits.into()).unwrap_or(0) {
            0 => Ok(Cidr { bits, ..single }),
            _ => Err("has bits set after its prefix"),
        }
    }
}

impl fmt::Display for Cidr {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.address, self.bits)
    }
}

/// The clients that a private port admits besides the tasks of its own role. It is displayed as the value of [`LABEL`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortPolicy {
    /// The host port.
    pub port: u16,
    /// Each includes the roles below it.
    pub roles: Vec<String>,
    /// The addresses of clients outside the cluster.
    pub networks: Vec<Cidr>,
}

impl PortPolicy {
    /// Validates the lists. A rejection names `roles` or `networks`.
    pub fn new(port: u16, roles: &[impl AsRef<str>], networks: &[impl AsRef<str>]) -> Result<Self, Rejection> {
        for (field, count) in [("roles", roles.len()), ("networks", networks.len())] {
            if count > ALLOWED_MAX {
                let accepted = format!("at most {ALLOWED_MAX}");
                return Err(Rejection::new(field, format!("has {count} entries"), accepted));
            }
        }
        let roles: Vec<String> = roles.iter().map(|role| role.as_ref().to_owned()).collect();
        for (index, role) in roles.iter().enumerate() {
            roles::check(role, &format!("roles[{index}]"))?;
        }
        let bytes: usize = roles.iter().map(String::len).sum();
        if bytes > ROLE_BYTES_MAX {
            let accepted = format!("at most {ROLE_BYTES_MAX} bytes");
            return Err(Rejection::new("roles", format!("has {bytes} bytes"), accepted));
        }
        let networks = networks.iter().enumerate().map(|(index, network)| {
            let accepted = "an IP address, or a block such as 10.20.0.0/16";
            let parsed = network.as_ref().parse::<Cidr>();
            parsed.map_err(|problem| Rejection::new(format!("networks[{index}]"), problem, accepted))
        });
        let networks = networks.collect::<Result<_, _>>()?;
        Ok(PortPolicy { port, roles, networks })
    }

    fn parse(text: &str) -> Result<Self, Rejection> {
        let invalid = || {
            let accepted = "a port, and then any number of `role=ROLE` and `network=CIDR`, separated by spaces";
            Rejection::new("", "is malformed", accepted)
        };
        let mut words = text.split(' ');
        let port = words.next().and_then(|port| port.parse().ok());
        let (mut roles, mut networks) = (Vec::new(), Vec::new());
        for word in words {
            match word.split_once('=') {
                Some(("role", role)) => roles.push(role),
                Some(("network", network)) => networks.push(network),
                _ => return Err(invalid()),
            }
        }
        Self::new(port.filter(|port| *port != 0).ok_or_else(invalid)?, &roles, &networks)
    }
}

impl fmt::Display for PortPolicy {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}", self.port)?;
        (self.roles.iter()).try_for_each(|role| write!(formatter, " role={role}"))?;
        (self.networks.iter()).try_for_each(|network| write!(formatter, " network={network}"))
    }
}

/// Parses the private ports among the labels of a task or an executor.
pub fn policies(labels: Option<&Labels>) -> Result<Vec<PortPolicy>, Rejection> {
    let mut policies = std::collections::BTreeMap::new();
    let labels = labels.iter().flat_map(|labels| &labels.labels);
    for label in labels.filter(|label| label.key == LABEL) {
        let field = format!("labels[{LABEL:?}]");
        let policy = PortPolicy::parse(label.value()).map_err(|rejection| rejection.within(field.clone()))?;
        if let Some(PortPolicy { port, .. }) = policies.insert(policy.port, policy) {
            let problem = format!("repeats port {port}");
            return Err(Rejection::new(field, problem, "one label for each port"));
        }
    }
    Ok(policies.into_values().collect())
}

/// Returns the id of an agent's host, or `None` if the agent does not enforce private ports.
pub fn host(attributes: &[Attribute]) -> Option<&str> {
    items(attributes, ATTRIBUTE).first().map(String::as_str)
}

/// Returns an agent's grants of networks.
pub fn grants(attributes: &[Attribute]) -> &[String] {
    items(attributes, GRANTS_ATTRIBUTE)
}

/// Returns true if the tasks of `role` may join the network. A network without grants is open to all.
pub fn is_granted(grants: &[String], network: &str, role: &str) -> bool {
    let granted = grants.iter().filter_map(|grant| grant.split_once('='));
    let mut granted = granted.filter(|(name, _)| *name == network).peekable();
    granted.peek().is_none() || granted.any(|(_, granted)| roles::is_within(role, granted))
}

/// Returns the reports of refused binds and connections among the labels of a status, as one text.
pub fn refusals(labels: Option<&Labels>) -> Option<String> {
    let keys = [REFUSED_BINDS_LABEL, REFUSED_CONNECTIONS_LABEL];
    let reports: Vec<&str> = (keys.iter())
        .filter_map(|key| output_labels::value(labels, key))
        .collect();
    (!reports.is_empty()).then(|| reports.join("; "))
}

pub(super) fn items<'a>(attributes: &'a [Attribute], name: &str) -> &'a [String] {
    let attribute = attributes.iter().find(|attribute| attribute.name == name);
    let set = attribute.and_then(|attribute| attribute.set.as_ref());
    set.map_or(&[], |set| &set.item)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_is_read_as_it_was_written() {
        let text = "31000 role=data role=a=b,c/d network=10.20.0.0/16 network=::/0 network=2001:db8::1/128";
        assert_eq!(PortPolicy::parse(text).unwrap().to_string(), text);
        for bad in ["", "0", "65536", "80 user=a", "80 role=", "80  role=a"] {
            assert!(PortPolicy::parse(bad).is_err(), "{bad}");
        }
        for bad in ["10.20.0.1/16", "10.0.0.0/33", "10.0.0.0/", "db", "::1/64"] {
            assert!(bad.parse::<Cidr>().is_err(), "{bad}");
        }
    }

    #[test]
    fn a_grant_covers_the_roles_below_and_closes_the_network_to_others() {
        let grants = ["office=a".to_owned(), "office=b/x".to_owned()];
        let granted = ["a", "a/y", "ab", "b", "b/x", "*"].map(|role| is_granted(&grants, "office", role));
        assert_eq!(granted, [true, true, false, false, true, false]);
        assert!(is_granted(&grants, "lab", "b"));
    }
}
