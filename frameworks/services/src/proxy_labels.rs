//! The host names and listeners that a service's labels claim at a proxy.
//!
//! | label | value |
//! |---|---|
//! | `proxy.NAME.listen` | a dedicated listener for the service's port NAME: `PORT` or `ADDRESS:PORT` |
//! | `proxy.NAME.host` | host names that the proxy's shared listener routes to the port |
//! | `proxy.NAME.mode` | `tcp` to proxy the port as TCP; the default is HTTP |
//!
//! If two services claim the same host name or listener, the earlier claim wins. A claim normally dates from the
//! creation of its service. A claim that is added later gets its own sequence number, so that an old service cannot
//! take a host name from a newer one by changing a label.

use std::collections::{BTreeMap, BTreeSet};

use crate::spec::ServiceSpec;

/// The sequence numbers of the claims that a service added after its creation, by [`RouteClaim::key`]. They come from
/// the same counter as the creation sequence numbers of services. If two services claim the same host name or listener
/// of a reverse proxy, the lower number wins.
pub type ClaimSequences = BTreeMap<String, u64>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClaimKind {
    Host,
    Listen,
}

/// One host name or listener from a label.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RouteClaim<'a> {
    pub(crate) kind: ClaimKind,
    pub(crate) port: &'a str,
    pub(crate) value: &'a str,
}

impl ClaimKind {
    /// The last part of the label.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Host => "host",
            Self::Listen => "listen",
        }
    }
}

impl RouteClaim<'_> {
    /// A key that identifies the claim across versions, even if the claim moves to another port of the service.
    pub(crate) fn key(&self) -> String {
        format!("{} {}", self.kind.name(), self.value.to_ascii_lowercase())
    }
}

/// Returns true if the port is proxied as TCP instead of HTTP.
pub(crate) fn is_tcp<'a>(port: &str, label: impl Fn(&str) -> Option<&'a str>) -> bool {
    label(&format!("proxy.{port}.mode")) == Some("tcp")
}

/// The claims of one port, given a lookup of the service's labels.
pub(crate) fn claims<'a>(port: &'a str, label: impl Fn(&str) -> Option<&'a str>) -> Vec<RouteClaim<'a>> {
    let values = |kind: ClaimKind| label(&format!("proxy.{port}.{}", kind.name())).filter(|value| !value.is_empty());
    let hosts = values(ClaimKind::Host).filter(|_| !is_tcp(port, &label));
    let hosts = hosts
        .into_iter()
        .flat_map(str::split_whitespace)
        .map(|value| (ClaimKind::Host, value));
    let all = hosts.chain(values(ClaimKind::Listen).map(|value| (ClaimKind::Listen, value)));
    all.map(|(kind, value)| RouteClaim { kind, port, value }).collect()
}

/// Computes the sequence numbers after a change. Existing claims keep theirs, and new ones get `next`.
pub(crate) fn renumber(
    claimed: &ClaimSequences,
    before: &ServiceSpec,
    after: &ServiceSpec,
    next: u64,
) -> ClaimSequences {
    let keys = |spec: &ServiceSpec| -> BTreeSet<String> {
        let label = |name: &str| spec.labels.get(name).map(String::as_str);
        let all = spec.ports.iter().flat_map(|port| claims(&port.name, label));
        all.map(|claim| claim.key()).collect()
    };
    let previous_keys = keys(before);
    let number = |key: &String| match previous_keys.contains(key) {
        true => claimed.get(key).copied(),
        false => Some(next),
    };
    let numbered = keys(after).into_iter().filter_map(|key| Some((number(&key)?, key)));
    numbered.map(|(number, key)| (key, number)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_is_numbered_when_added_and_forgotten_when_removed() {
        let spec = |hosts: &str, mode: &str| {
            let labels = format!("{{proxy.http.host: {hosts}, proxy.http.mode: {mode}}}");
            ServiceSpec::from_yaml(&format!(
                "{{id: a, command: x, ports: [{{name: http}}], labels: {labels}}}"
            ))
            .unwrap()
        };
        let (mut before, mut claimed) = (spec("a.org", "http"), ClaimSequences::new());
        for (next, hosts, mode, expected) in [
            (2, "A.org b.org", "http", vec![("host b.org", 2)]),
            (3, "B.org a.org", "http", vec![("host b.org", 2)]),
            (4, "a.org", "tcp", vec![]),
            (5, "a.org", "http", vec![("host a.org", 5)]),
        ] {
            let after = spec(hosts, mode);
            claimed = renumber(&claimed, &before, &after, next);
            let found: Vec<_> = claimed.iter().map(|(key, number)| (key.as_str(), *number)).collect();
            assert_eq!(found, expected);
            before = after;
        }
    }
}
