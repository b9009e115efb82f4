//! The `ports` field of a service specification.

use std::collections::BTreeSet;

use proffer_proto::Rejection;
use proffer_proto::internal::private_ports::PortPolicy;
use proffer_proto::permissions::ALL;
use serde::Serialize;
use serde_json::Value;

use super::fields::FieldReader;
use super::problems::Problems;
use super::values::{check_count, check_label};

/// The maximum number of ports of one instance.
pub const PORTS_MAX: usize = 32;

/// One port of an instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PortSpec {
    /// Its name, a DNS label.
    pub name: String,
    /// A fixed host port, or 0 for any.
    pub port: u16,
    /// Makes the port private.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allow: Option<PortClients>,
}

/// The clients that a private port admits besides the tasks of the service's own role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct PortClients {
    /// Each includes the roles below it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub roles: Vec<String>,
    /// The addresses or CIDR blocks of clients outside the cluster.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub networks: Vec<String>,
}

impl PortClients {
    fn read(value: Value) -> Result<Self, Problems> {
        let mut fields = FieldReader::new(value)?;
        let clients = PortClients {
            roles: fields.optional("roles", "a list of roles").unwrap_or_default(),
            networks: fields
                .optional("networks", "a list of IP addresses or CIDR blocks")
                .unwrap_or_default(),
        };
        fields.finish(clients)
    }
}

impl PortSpec {
    /// A port with any free number.
    pub fn any(name: impl Into<String>) -> Self {
        let name = name.into();
        Self {
            name,
            port: 0,
            allow: None,
        }
    }

    pub(super) fn read(value: Value) -> Result<Self, Problems> {
        let mut fields = FieldReader::new(value)?;
        let port = PortSpec {
            name: fields.required("name", "a string"),
            port: fields
                .optional("port", "a port from 1 to 65535, or 0 for any")
                .unwrap_or(0),
            allow: fields.nested("allow", PortClients::read),
        };
        fields.finish(port)
    }
}

pub(super) fn validate(ports: &[PortSpec]) -> Problems {
    let mut problems = Problems::from(check_count("ports", ports.len(), PORTS_MAX));
    let (mut names, mut numbers) = (BTreeSet::new(), BTreeSet::new());
    for (index, port) in ports.iter().enumerate() {
        let field = format!("ports[{index}].name");
        problems.push(check_label(&field, &port.name));
        if !names.insert(port.name.as_str()) {
            let problem = format!("repeats `{}`", port.name);
            let rejection = Rejection::new(field, problem, "unique port names");
            problems.push(rejection);
        }
        if let Some(allow) = &port.allow {
            let checked = PortPolicy::new(port.port, &allow.roles, &allow.networks).map(drop);
            problems.push(checked.map_err(|rejection| rejection.within(format!("ports[{index}].allow"))));
            if let Some(position) = allow.roles.iter().position(|role| role == ALL) {
                problems.push(Rejection::new(
                    format!("ports[{index}].allow.roles[{position}]"),
                    "is \"all\", which means every role only in permissions",
                    "one role; list each role, or remove `allow` to open the port to every client",
                ));
            }
        }
        if port.port != 0 && !numbers.insert(port.port) {
            let problem = format!("repeats {}", port.port);
            let accepted = "unique port numbers, or 0 for any";
            problems.push(Rejection::new(format!("ports[{index}].port"), problem, accepted));
        }
    }
    problems
}

/// Checks that a port with this name exists.
pub(super) fn check_port_exists(field: &str, name: &str, ports: &[PortSpec]) -> Result<(), Rejection> {
    if ports.iter().any(|port| port.name == name) {
        return Ok(());
    }
    let names: Vec<_> = ports.iter().map(|port| port.name.as_str()).collect();
    let accepted = match names.as_slice() {
        [] => "the name of a port in `ports`, which is empty".to_owned(),
        names => proffer_proto::rejection::shorten(format!("the name of a port: {}", names.join(", "))),
    };
    Err(Rejection::new(field, format!("is {name:?}"), accepted))
}
