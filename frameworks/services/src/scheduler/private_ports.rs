//! The labels that make the ports of an instance private.

use proffer_proto::internal::private_ports::{ALLOWED_MAX, LABEL, PortPolicy, ROLE_BYTES_MAX};
use proffer_proto::v1::Label;

use crate::plan::PortAssignment;
use crate::spec::ServiceSpec;

/// The role that may connect to every port with a route at a proxy.
const INGRESS_ROLE: &str = "edge";

/// Returns the labels for an instance's task, or for its pod if it has sidecars.
pub(super) fn labels(spec: &ServiceSpec, assigned: &[PortAssignment]) -> Vec<Label> {
    let label = |assigned: &PortAssignment| {
        let name = &assigned.name;
        let allow = spec.ports.iter().find(|port| port.name == *name)?.allow.as_ref()?;
        let mut policy = PortPolicy {
            port: assigned.port,
            roles: allow.roles.clone(),
            networks: allow.networks.iter().filter_map(|block| block.parse().ok()).collect(),
        };
        let route = |kind: &str| spec.labels.get(&format!("proxy.{name}.{kind}"));
        let has_route = ["host", "listen"]
            .into_iter()
            .filter_map(route)
            .any(|value| !value.is_empty());
        let bytes = policy.roles.iter().map(String::len).sum::<usize>() + INGRESS_ROLE.len();
        if has_route && policy.roles.len() < ALLOWED_MAX && bytes <= ROLE_BYTES_MAX {
            policy.roles.push(INGRESS_ROLE.to_owned());
        }
        Some(Label {
            key: LABEL.to_owned(),
            value: Some(policy.to_string()),
        })
    };
    assigned.iter().filter_map(label).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(fields: &str) -> Result<ServiceSpec, String> {
        ServiceSpec::from_yaml(&format!("{{id: db, command: x, {fields}}}")).map_err(|error| error.to_string())
    }

    #[test]
    fn only_a_routed_port_admits_the_ingress() {
        let fields = "ports: [{name: a, allow: {roles: [data], networks: [10.0.0.1]}}, {name: b}, {name: c, allow: {}}], \
                      labels: {proxy.c.host: db.example, proxy.b.host: b.example}";
        let assigned = [("a", 1), ("b", 2), ("c", 3)].map(|(name, port)| PortAssignment {
            name: name.to_owned(),
            port,
        });
        let labels = labels(&parse(fields).unwrap(), &assigned);
        let values: Vec<&str> = labels.iter().map(Label::value).collect();
        assert_eq!(values, ["1 role=data network=10.0.0.1/32", "3 role=edge"]);
    }

    #[test]
    fn a_rule_that_cannot_hold_is_rejected() {
        for (fields, expected) in [
            ("ports: [{name: a, allow: {role: [x]}}]", "ports[0].allow.role"),
            ("ports: [{name: a, allow: null}]", "ports[0].allow"),
            ("ports: [{name: a, allow: {roles: ['a b']}}]", "ports[0].allow.roles[0]"),
            (
                "ports: [{name: a, allow: {networks: [10.0.0.1/8]}}]",
                "ports[0].allow.networks[0]",
            ),
            (
                "ports: [{name: a, allow: {}}], network: office",
                "in the network `office`",
            ),
            (
                "ports: [{name: a, allow: {}}, {name: b}], \
                 port_mappings: [{port: a, container_port: 80}, {port: b, container_port: 80}]",
                "the same container port",
            ),
        ] {
            let error = parse(fields).unwrap_err();
            assert!(error.contains(expected), "{fields}: {error}");
        }
    }
}
