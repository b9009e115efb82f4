//! Assignment of host names and listeners to services, from their [labels](crate::proxy_labels).
//!
//! A *claim* is a label that asks for a host name or a listen address at the proxy. The earlier claim wins, so that no
//! service can hijack another's traffic with a label. A claim that cannot be granted is skipped with a warning, because
//! a proxy rejects an invalid configuration as a whole.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use serde_json::{Map, Value, json};

use super::listener;
use crate::proxy_labels::{self, ClaimKind, RouteClaim};

/// The maximum number of host names that one service may claim.
const HOSTS_MAX: usize = 1_000;

pub(super) struct ProxyLimits<'a> {
    pub(super) host_bytes_max: usize,
    /// The addresses of the shared listener, at which the proxy routes requests to services by host name.
    pub(super) shared: Vec<SocketAddr>,
    /// True if one service may claim exactly the shared listener's address. In nginx that service then gets only the
    /// requests for host names that no service has claimed.
    pub(super) has_catch_all: bool,
    /// The ports at which services may listen.
    pub(super) ports: RangeInclusive<u16>,
    /// Checks that the proxy can bind an address.
    pub(super) probe: &'a mut dyn FnMut(SocketAddr) -> Result<(), String>,
}

/// Adds `proxy` to each service, with `{"listen": …, "hosts": […], "mode": …}` for each port. Returns a warning for
/// each skipped claim.
pub(super) fn assign_claims(services: &mut [Value], limits: ProxyLimits<'_>) -> Vec<String> {
    let mut proxies: Vec<Map<String, Value>> = vec![Map::new(); services.len()];
    let mut claims = Vec::new();
    for (index, service) in services.iter().enumerate() {
        let label = |name: &str| service["labels"][name].as_str();
        let id = service["id"].as_str().unwrap_or_default();
        for port in service["ports"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
        {
            let mode = if proxy_labels::is_tcp(port, label) {
                "tcp"
            } else {
                "http"
            };
            proxies[index].insert(port.to_owned(), json!({"listen": null, "hosts": [], "mode": mode}));
            for claim in proxy_labels::claims(port, label) {
                // A claim without a sequence number dates from its service's creation, or else counts as the oldest.
                let sequence = service["claimed"][claim.key()].as_u64().or(service["created"].as_u64());
                claims.push((sequence.unwrap_or_default(), id, index, claim));
            }
        }
    }
    claims.sort_by_key(|(sequence, id, ..)| (*sequence, *id));
    let mut granted = GrantedClaims {
        limits,
        listeners: HashMap::new(),
        hosts: HashMap::new(),
        host_counts: HashMap::new(),
    };
    let mut warnings = Vec::new();
    for (_, id, index, RouteClaim { kind, port, value }) in claims {
        let (owner, proxy) = (format!("{id}.{port}"), &mut proxies[index][port]);
        let result = match kind {
            ClaimKind::Host => granted.grant_host(id, owner, value),
            ClaimKind::Listen => granted.grant_listener(owner, value),
        };
        match (result, kind) {
            (Ok(()), ClaimKind::Listen) => proxy["listen"] = value.into(),
            (Ok(()), ClaimKind::Host) => proxy["hosts"]
                .as_array_mut()
                .into_iter()
                .for_each(|hosts| hosts.push(value.into())),
            (Err(reason), _) => warnings.push(format!(
                "{id}: ignoring {value:?} in the label `proxy.{port}.{}`: {reason}",
                kind.name()
            )),
        }
    }
    for (service, proxy) in services.iter_mut().zip(proxies) {
        service["proxy"] = proxy.into();
    }
    warnings
}

/// Returns true for a valid host name. No part of the name may begin with `-`, which HAProxy would read as a flag.
pub(crate) fn is_hostname(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    let is_label =
        |label: &str| (1..=63).contains(&label.len()) && !label.starts_with('-') && label.chars().all(is_allowed);
    text.len() <= 253 && text.split('.').all(is_label)
}

/// The granted claims, each with its service and port.
struct GrantedClaims<'a> {
    limits: ProxyLimits<'a>,
    /// By port and address. A wildcard is the only address of its port.
    listeners: HashMap<u16, BTreeMap<IpAddr, String>>,
    hosts: HashMap<String, String>,
    /// The number of granted host names, by service id.
    host_counts: HashMap<String, usize>,
}

impl GrantedClaims<'_> {
    fn grant_listener(&mut self, owner: String, requested: &str) -> Result<(), String> {
        let address =
            listener::parse(requested).ok_or("the value is not a listen address; expected PORT or ADDRESS:PORT")?;
        let limits = &mut self.limits;
        let is_catch_all = limits.has_catch_all && limits.shared.contains(&address);
        if !is_catch_all && limits.shared.iter().any(|shared| listener::overlap(*shared, address)) {
            return Err("the address overlaps the proxy's shared listener".to_owned());
        }
        if !limits.ports.contains(&address.port()) {
            return Err(format!(
                "the port is outside the range that `listen_ports` allows, {}-{}",
                limits.ports.start(),
                limits.ports.end()
            ));
        }
        let at_port = self.listeners.entry(address.port()).or_default();
        let first = at_port.first_key_value();
        let overlapping = first.filter(|(ip, _)| listener::overlap(SocketAddr::new(**ip, address.port()), address));
        if let Some(other) = overlapping.map(|(_, other)| other).or(at_port.get(&address.ip())) {
            return Err(format!("the address is already claimed by {other}"));
        }
        // A claim that cannot be bound now is still recorded, or a later claim could take the port permanently.
        at_port.insert(address.ip(), owner);
        if is_catch_all { Ok(()) } else { (limits.probe)(address) }
    }

    fn grant_host(&mut self, service: &str, owner: String, host: &str) -> Result<(), String> {
        let name = host.to_ascii_lowercase();
        let count = self.host_counts.entry(service.to_owned()).or_default();
        if !is_hostname(host) {
            return Err("the value is not a valid host name".to_owned());
        }
        if host.len() > self.limits.host_bytes_max {
            return Err(format!(
                "the host name is too long; the proxy accepts at most {} bytes",
                self.limits.host_bytes_max
            ));
        }
        if let Some(other) = self.hosts.get(&name) {
            return Err(format!("the host name is already claimed by {other}"));
        }
        if *count == HOSTS_MAX {
            return Err(format!("a service may have at most {HOSTS_MAX} host names"));
        }
        *count += 1;
        self.hosts.insert(name, owner);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assign_claims(services: &mut [Value], host_bytes_max: usize, shared: Option<&str>) -> Vec<String> {
        let limits = ProxyLimits {
            host_bytes_max,
            shared: listener::shared(shared.unwrap_or_default()),
            has_catch_all: false,
            ports: 1..=u16::MAX,
            probe: &mut |_| Ok(()),
        };
        super::assign_claims(services, limits)
    }

    fn service(id: &str, created: u64, labels: &[(&str, &str)]) -> Value {
        let labels: Map<String, Value> = labels
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).into()))
            .collect();
        json!({"id": id, "created": created, "ports": ["http"], "labels": labels})
    }

    #[test]
    fn the_older_service_keeps_its_port_and_its_host() {
        let mut services = [
            service(
                "a-thief",
                9,
                &[
                    ("proxy.http.listen", "127.0.0.1:8080"),
                    ("proxy.http.host", "Shop.example.org own.org"),
                ],
            ),
            service(
                "shop",
                4,
                &[("proxy.http.listen", "8080"), ("proxy.http.host", "shop.example.org")],
            ),
            service(
                "other",
                5,
                &[("proxy.http.listen", "10.0.0.1:80"), ("proxy.http.host", "a{b")],
            ),
        ];
        let warnings = assign_claims(&mut services, 46, Some("*:80"));
        let proxy = |index: usize| &services[index]["proxy"]["http"];
        assert_eq!(
            *proxy(1),
            json!({"listen": "8080", "hosts": ["shop.example.org"], "mode": "http"})
        );
        assert_eq!(*proxy(0), json!({"listen": null, "hosts": ["own.org"], "mode": "http"}));
        assert_eq!(*proxy(2), json!({"listen": null, "hosts": [], "mode": "http"}));
        assert_eq!(
            warnings,
            [
                "other: ignoring \"a{b\" in the label `proxy.http.host`: the value is not a valid host name",
                "other: ignoring \"10.0.0.1:80\" in the label `proxy.http.listen`: the address overlaps the proxy's shared listener",
                "a-thief: ignoring \"Shop.example.org\" in the label `proxy.http.host`: the host name is already claimed by shop.http",
                "a-thief: ignoring \"127.0.0.1:8080\" in the label `proxy.http.listen`: the address is already claimed by shop.http",
            ]
        );
    }

    #[test]
    fn an_older_service_cannot_take_a_host_by_claiming_it_later() {
        let mut services = [
            service("old", 1, &[("proxy.http.host", "old.org SHOP.org")]),
            service("shop", 2, &[("proxy.http.host", "shop.org")]),
        ];
        services[0]["claimed"] = json!({"host shop.org": 3});
        assign_claims(&mut services, 46, None);
        let hosts = services.map(|service| service["proxy"]["http"]["hosts"].clone());
        assert_eq!(hosts, [json!(["old.org"]), json!(["shop.org"])]);
    }

    #[test]
    fn distinct_addresses_may_share_a_port_and_long_names_are_skipped() {
        let long = format!("{}.example.org", "x".repeat(35));
        let mut services = [
            service(
                "a",
                1,
                &[("proxy.http.listen", "10.0.0.1:80"), ("proxy.http.host", &long)],
            ),
            service(
                "b",
                1,
                &[("proxy.http.listen", "[fd00::1]:80"), ("proxy.http.host", &long[1..])],
            ),
        ];
        let warnings = assign_claims(&mut services, 46, None);
        assert!(
            warnings.len() == 1 && warnings[0].ends_with("the proxy accepts at most 46 bytes"),
            "{warnings:?}"
        );
        assert_eq!(services[1]["proxy"]["http"]["listen"], "[fd00::1]:80");
        assert_eq!(services[1]["proxy"]["http"]["hosts"][0], long[1..]);
    }
}
