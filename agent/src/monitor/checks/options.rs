//! The [options](proffer_proto::internal::checks) of a check that come from the labels and variables of its task.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use http::{HeaderMap, HeaderName, HeaderValue};
use proffer_network::has_listener;
use proffer_proto::internal::checks::{Headers, PUBLISHED_PORTS_LABEL, TLS_LABEL};
use proffer_proto::secrets;

use crate::auth::caller::is_local;
use crate::core::checks::{CheckKind, CheckRequest};

fn label<'a>(request: &'a CheckRequest, key: &str) -> Option<&'a str> {
    let mut labels = request.task.labels.iter().flat_map(|labels| &labels.labels);
    Some(labels.find(|label| label.key == key)?.value())
}

pub(super) fn uses_tls(request: &CheckRequest) -> bool {
    request.kind == CheckKind::Status && label(request, TLS_LABEL) == Some("true")
}

/// The error never contains a value, which may be a secret.
pub(super) fn headers(request: &CheckRequest) -> Result<HeaderMap, String> {
    let headers = match request.kind {
        CheckKind::Health => Headers::OF_HEALTH_CHECK,
        CheckKind::Status => Headers::OF_CHECK,
    };
    let environment = request.task.command.iter().flat_map(|command| &command.environment);
    let variables = environment.flat_map(|environment| &environment.variables);
    let header = |(position, name): (usize, &str)| {
        let wanted = headers.variable(position);
        let variable = variables.clone().find(|variable| variable.name == wanted);
        // A secret that `echo` has written ends with a line feed.
        let value = variable.and_then(|variable| HeaderValue::from_str(secrets::variable(variable).ok()?.trim()).ok());
        let header = HeaderName::try_from(name).ok().zip(value);
        header.ok_or_else(|| format!("the header {name:?} is invalid; its value must be one line of text"))
    };
    let names = label(request, headers.label)
        .into_iter()
        .flat_map(|names| names.split(','));
    names.enumerate().map(header).collect()
}

/// Returns `None` if the check does not test the task's published ports.
pub(super) fn published_ports(request: &CheckRequest) -> Option<Vec<u16>> {
    let ports = label(request, PUBLISHED_PORTS_LABEL).filter(|_| request.kind == CheckKind::Status)?;
    Some(ports.split(',').filter_map(|port| port.parse().ok()).collect())
}

/// Describes the problem if some of the ports have a listener on loopback, and none has one at a `published` address.
pub(super) fn find_loopback_only(ports: &[u16], published: &[IpAddr]) -> Option<String> {
    let addresses = |ips: Vec<IpAddr>| {
        let of_port = move |port: &u16| Vec::from_iter(ips.iter().map(|ip| SocketAddr::new(*ip, *port)));
        ports.iter().flat_map(of_port)
    };
    if addresses(published.to_vec()).any(has_listener) {
        return None;
    }
    // An advertised address may belong to a router.
    let expected = addresses(published.to_vec()).find(|address| is_local(*address))?.ip();
    let loopback = vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    let found = addresses(loopback).find(|address| has_listener(*address))?;
    let expected = SocketAddr::new(expected, found.port());
    let wildcard = if expected.is_ipv6() { "::" } else { "0.0.0.0" };
    Some(format!(
        "the task listens only on {found}, but clients connect to {expected}; let it listen on {wildcard} or on $HOST"
    ))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn one_reachable_port_suffices() {
        let listeners = ["127.0.0.1:0", "0.0.0.0:0", "127.38.0.3:0"].map(|address| TcpListener::bind(address).unwrap());
        let [local, any, own] = listeners
            .each_ref()
            .map(|listener| listener.local_addr().unwrap().port());
        if !has_listener(listeners[0].local_addr().unwrap()) {
            proffer_skip::skip!("failed to look up a socket's cgroup: the kernel lacks sock_diag");
            return;
        }
        let problem = |ports: &[u16], published: &str| find_loopback_only(ports, &[published.parse().unwrap()]);
        assert!(
            problem(&[local], "127.38.0.3")
                .unwrap()
                .contains(&format!("127.38.0.3:{local}"))
        );
        assert_eq!(problem(&[local, any], "127.38.0.3"), None);
        assert_eq!(problem(&[local, own], "127.38.0.3"), None);
        assert_eq!(problem(&[local], "127.0.0.1"), None);
        assert_eq!(problem(&[local], "192.0.2.9"), None, "the address is a router's");
        assert_eq!(problem(&[own], "127.38.0.4"), None, "nothing listens on loopback");
    }
}
