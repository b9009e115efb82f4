//! Conversion of Marathon's ports and networks.

use proffer_proto::Rejection;
use serde_json::{Map, Value};

use super::super::fields::{FieldReader, describe_value, whole_number};
use super::super::{DEFAULT_NETWORK, PortMapping, PortSpec, Protocol};
use super::application::Draft;

/// The name of an application's implicit port.
const DEFAULT: &str = "default";

/// Without `requirePorts`, a port number is meant for an external load balancer, and the instance gets any port.
pub(super) fn convert(fields: &mut FieldReader, draft: &mut Draft) {
    let required = fields.nullable("requirePorts", "true or false").unwrap_or(false);
    let numbers: Option<Vec<Value>> = fields.nullable("ports", "a list of ports from 0 to 65535");
    let definitions: Option<Vec<Value>> = fields.nullable("portDefinitions", "a list of ports");
    let mut wanted = Vec::new();
    if let Some(definitions) = definitions {
        for (index, value) in definitions.into_iter().enumerate() {
            wanted.extend(definition(&format!("portDefinitions[{index}]"), value, draft));
        }
    } else if let Some(numbers) = numbers {
        for (index, value) in numbers.into_iter().enumerate() {
            let path = format!("ports[{index}]");
            draft.map_path(format!("{path}.port"), path.clone());
            let number = whole_number(&value);
            if number.is_none() {
                let problem = format!("is {}", describe_value(&value));
                draft
                    .invalid
                    .push(Rejection::new(path, problem, "a port from 0 to 65535"));
            }
            wanted.push((None, number.unwrap_or(0)));
        }
    } else if !fields.has_problem("ports") && !fields.has_problem("portDefinitions") {
        if mapped(fields, draft) {
            return;
        }
        wanted = vec![(Some(DEFAULT.to_owned()), 0)];
    }
    let named: Vec<String> = wanted.iter().filter_map(|(name, _)| name.clone()).collect();
    for (name, number) in wanted {
        let name = name.unwrap_or_else(|| free_name(&draft.spec.ports, &named));
        if number != 0 {
            draft.numbered_ports.push((number, name.clone()));
        }
        let port = if required { number } else { 0 };
        draft.spec.ports.push(PortSpec { name, port });
    }
}

/// Finds or adds a fixed port for a health check, and returns its name.
pub(super) fn fixed(draft: &mut Draft, number: u16) -> String {
    if let Some(port) = draft.spec.ports.iter().find(|port| port.port == number) {
        return port.name.clone();
    }
    let name = free_name(&draft.spec.ports, &[]);
    draft.spec.ports.push(PortSpec {
        name: name.clone(),
        port: number,
    });
    name
}

fn definition(path: &str, value: Value, draft: &mut Draft) -> Option<(Option<String>, u16)> {
    let mut fields = draft.open(path, value)?;
    let name: Option<String> = fields.nullable("name", "a name");
    let number: Option<u16> = fields.whole("port", "a port from 0 to 65535");
    let protocol: Option<String> = fields.nullable("protocol", "tcp");
    if protocol.is_some_and(|protocol| protocol != "tcp") {
        let problem = "is not tcp, the only protocol that discovery announces";
        draft.note_unsupported(format!("{path}.protocol"), problem, "tcp");
    }
    let labels: Option<Map<String, Value>> = fields.nullable("labels", "a map");
    if labels.is_some_and(|labels| !labels.is_empty()) {
        let accepted = "`labels` of the application";
        draft.note_unsupported(format!("{path}.labels"), "is not supported", accepted);
    }
    draft.close(path, fields);
    let index = path.trim_start_matches("portDefinitions");
    draft.map_path(format!("ports{index}"), path.to_owned());
    Some((name, number.unwrap_or(0)))
}

/// Converts the port mappings of a container network. Returns false if there are none.
fn mapped(fields: &FieldReader, draft: &mut Draft) -> bool {
    let Some(container) = fields.peek("container") else {
        return false;
    };
    let lists = [
        ("container.portMappings", &container["portMappings"]),
        ("container.docker.portMappings", &container["docker"]["portMappings"]),
    ];
    let Some((path, mappings)) = lists
        .into_iter()
        .find_map(|(path, list)| Some((path, list.as_array()?)))
    else {
        return false;
    };
    let names: Vec<String> = mappings
        .iter()
        .filter_map(|one| Some(one["name"].as_str()?.to_owned()))
        .collect();
    for (index, value) in mappings.iter().enumerate() {
        mapping(&format!("{path}[{index}]"), value.clone(), &names, draft);
    }
    true
}

fn mapping(path: &str, value: Value, names: &[String], draft: &mut Draft) {
    let Some(mut fields) = draft.open(path, value) else {
        return;
    };
    let name: Option<String> = fields.nullable("name", "a name");
    let container: Option<u16> = fields.whole("containerPort", "a port from 0 to 65535");
    let host: Option<u16> = fields.whole("hostPort", "a port from 0 to 65535");
    // The service port is meant for an external load balancer.
    let _: Option<u16> = fields.whole("servicePort", "a port from 0 to 65535");
    let protocols: Option<String> = fields.nullable("protocol", "tcp, udp, or udp,tcp");
    let labels: Option<Map<String, Value>> = fields.nullable("labels", "a map");
    if labels.is_some_and(|labels| !labels.is_empty()) {
        let accepted = "`labels` of the application";
        draft.note_unsupported(format!("{path}.labels"), "is not supported", accepted);
    }
    let name = name.unwrap_or_else(|| free_name(&draft.spec.ports, names));
    for protocol in protocols.as_deref().unwrap_or("tcp").split(',') {
        let protocol = match protocol {
            "tcp" => Protocol::Tcp,
            "udp" => Protocol::Udp,
            _ => {
                let accepted = "tcp, udp, or udp,tcp";
                fields.reject(Rejection::new("protocol", format!("is {protocol:?}"), accepted));
                continue;
            }
        };
        // Without a container port, the host port's number is used.
        if let Some(container_port) = container.filter(|port| *port != 0) {
            let ours = format!("port_mappings[{}]", draft.spec.port_mappings.len());
            draft.map_path(ours, path.to_owned());
            draft.spec.port_mappings.push(PortMapping {
                port: name.clone(),
                container_port,
                protocol,
            });
        }
    }
    draft.close(path, fields);
    draft.map_path(format!("ports[{}]", draft.spec.ports.len()), path.to_owned());
    let port = host.unwrap_or(0);
    draft.spec.ports.push(PortSpec { name, port });
}

/// Converts `networks`, or the older `docker.network`.
pub(super) fn network(fields: &mut FieldReader, draft: &mut Draft) {
    let networks = fields.values("networks");
    let of_docker = fields
        .peek("container")
        .and_then(|container| container["docker"]["network"].as_str());
    let of_docker = match of_docker {
        Some("BRIDGE") => Some(DEFAULT_NETWORK.to_owned()),
        _ => None,
    };
    draft.spec.network = of_docker;
    draft.map_path("network".into(), "networks[0]".into());
    for (index, value) in networks.into_iter().enumerate() {
        let path = format!("networks[{index}]");
        if index > 0 {
            draft.note_unsupported(path, "is an additional network", "one network");
            continue;
        }
        let Some(mut fields) = draft.open(&path, value) else {
            continue;
        };
        let name: Option<String> = fields.nullable("name", "the name of a network");
        let mode: Option<String> = fields.nullable("mode", "host, container or container/bridge");
        draft.require_default(&mut fields, &path, "labels", &serde_json::json!({}));
        draft.spec.network = match (mode.as_deref().unwrap_or("container"), name) {
            ("host", _) => None,
            ("container/bridge", _) => Some(DEFAULT_NETWORK.to_owned()),
            ("container", Some(name)) => Some(name),
            ("container", None) => {
                fields.reject(Rejection::new("name", "is missing", "the name of a network"));
                None
            }
            (other, _) => {
                let accepted = "host, container or container/bridge";
                fields.reject(Rejection::new("mode", format!("is {other:?}"), accepted));
                None
            }
        };
        draft.close(&path, fields);
    }
    if draft.spec.network.is_none() && !draft.spec.port_mappings.is_empty() {
        // Marathon ignores mappings in the host network.
        draft.spec.port_mappings.clear();
    }
}

/// Generates an unused name: `port0`, `port1`..., by position.
fn free_name(ports: &[PortSpec], named: &[String]) -> String {
    let is_free = |name: &String| !named.contains(name) && ports.iter().all(|port| port.name != *name);
    let mut names = (ports.len()..).map(|index| format!("port{index}"));
    names.find(is_free).unwrap_or_default()
}
