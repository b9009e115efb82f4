//! Conversion of Marathon's ports and networks.

use proffer_proto::Rejection;
use serde_json::{Map, Value};

use super::super::fields::{FieldReader, describe_value, whole_number};
use super::super::{DEFAULT_NETWORK, PortMapping, PortSpec, Protocol};
use super::application::DraftSpec;

/// The name of an application's implicit port.
const DEFAULT_PORT_NAME: &str = "default";

/// Converts `portDefinitions`, `ports` or the container's port mappings. Without `requirePorts`, a port number is meant
/// for an external load balancer, and the instance gets any free port.
pub(super) fn convert(fields: &mut FieldReader, draft: &mut DraftSpec) {
    let required = fields.nullable("requirePorts", "true or false").unwrap_or(false);
    let numbers: Option<Vec<Value>> = fields.nullable("ports", "a list of ports from 0 to 65535");
    let definitions: Option<Vec<Value>> = fields.nullable("portDefinitions", "a list of ports");
    // In a container network, port mappings take precedence: an application exported from Marathon only repeats the
    // mappings' service ports in `ports` and `portDefinitions`.
    if draft.spec.network.is_some() && convert_mappings(fields, draft) {
        return;
    }
    let mut requested = Vec::new();
    if let Some(definitions) = definitions {
        for (index, value) in definitions.into_iter().enumerate() {
            requested.extend(convert_definition(&format!("portDefinitions[{index}]"), value, draft));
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
            requested.push((None, number.unwrap_or(0)));
        }
    } else if !fields.has_problem("ports") && !fields.has_problem("portDefinitions") {
        if convert_mappings(fields, draft) {
            return;
        }
        requested = vec![(Some(DEFAULT_PORT_NAME.to_owned()), 0)];
    }
    let used_names: Vec<String> = requested.iter().filter_map(|(name, _)| name.clone()).collect();
    for (name, number) in requested {
        let name = name.unwrap_or_else(|| unused_port_name(&draft.spec.ports, &used_names));
        if number != 0 {
            draft.numbered_ports.push((number, name.clone()));
        }
        let port = if required { number } else { 0 };
        draft.spec.ports.push(PortSpec {
            name,
            port,
            allow: None,
        });
    }
}

/// Returns the name of the port with the fixed number `number`, for a health check. Adds the port if it is missing.
pub(super) fn ensure_fixed_port(draft: &mut DraftSpec, number: u16) -> String {
    if let Some(port) = draft.spec.ports.iter().find(|port| port.port == number) {
        return port.name.clone();
    }
    let name = unused_port_name(&draft.spec.ports, &[]);
    draft.spec.ports.push(PortSpec {
        name: name.clone(),
        port: number,
        allow: None,
    });
    name
}

fn convert_definition(path: &str, value: Value, draft: &mut DraftSpec) -> Option<(Option<String>, u16)> {
    let mut fields = draft.begin_object(path, value)?;
    let name: Option<String> = fields.nullable("name", "a name");
    let number: Option<u16> = fields.integer("port", "a port from 0 to 65535");
    let protocol: Option<String> = fields.nullable("protocol", "tcp");
    if protocol.is_some_and(|protocol| protocol != "tcp") {
        let problem = "is not tcp, the only protocol that discovery announces";
        draft.add_unsupported(format!("{path}.protocol"), problem, "tcp");
    }
    check_no_labels(&mut fields, path, draft);
    draft.finish_object(path, fields);
    let index = path.trim_start_matches("portDefinitions");
    draft.map_path(format!("ports{index}"), path.to_owned());
    Some((name, number.unwrap_or(0)))
}

/// Converts the port mappings of a container network. Returns false if there are none.
fn convert_mappings(fields: &FieldReader, draft: &mut DraftSpec) -> bool {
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
        .filter_map(|mapping| Some(mapping["name"].as_str()?.to_owned()))
        .collect();
    for (index, value) in mappings.iter().enumerate() {
        convert_mapping(&format!("{path}[{index}]"), value.clone(), &names, draft);
    }
    true
}

fn convert_mapping(path: &str, value: Value, names: &[String], draft: &mut DraftSpec) {
    let Some(mut fields) = draft.begin_object(path, value) else {
        return;
    };
    let name: Option<String> = fields.nullable("name", "a name");
    let container: Option<u16> = fields.integer("containerPort", "a port from 0 to 65535");
    let host: Option<u16> = fields.integer("hostPort", "a port from 0 to 65535");
    // The service port is meant for an external load balancer.
    let _: Option<u16> = fields.integer("servicePort", "a port from 0 to 65535");
    let protocols: Option<String> = fields.nullable("protocol", "tcp, udp, or udp,tcp");
    check_no_labels(&mut fields, path, draft);
    let name = name.unwrap_or_else(|| unused_port_name(&draft.spec.ports, names));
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
        // Without a container port, the host port's number is used. Marathon ignores mappings in the host network.
        if let Some(container_port) = container.filter(|port| *port != 0 && draft.spec.network.is_some()) {
            let spec_path = format!("port_mappings[{}]", draft.spec.port_mappings.len());
            draft.map_path(spec_path, path.to_owned());
            draft.spec.port_mappings.push(PortMapping {
                port: name.clone(),
                container_port,
                protocol,
            });
        }
    }
    draft.finish_object(path, fields);
    draft.map_path(format!("ports[{}]", draft.spec.ports.len()), path.to_owned());
    let port = host.unwrap_or(0);
    draft.spec.ports.push(PortSpec {
        name,
        port,
        allow: None,
    });
}

/// Converts `networks`, or the older `docker.network`.
pub(super) fn network(fields: &mut FieldReader, draft: &mut DraftSpec) {
    let networks = fields.values("networks");
    let docker_network = fields
        .peek("container")
        .and_then(|container| container["docker"]["network"].as_str());
    draft.spec.network = (docker_network == Some("BRIDGE")).then(|| DEFAULT_NETWORK.to_owned());
    draft.map_path("network".into(), "networks[0]".into());
    for (index, value) in networks.into_iter().enumerate() {
        let path = format!("networks[{index}]");
        if index > 0 {
            draft.add_unsupported(path, "is an additional network", "one network");
            continue;
        }
        let Some(mut fields) = draft.begin_object(&path, value) else {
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
        draft.finish_object(&path, fields);
    }
}

/// Generates an unused name: `port0`, `port1`..., by position.
fn unused_port_name(ports: &[PortSpec], used_names: &[String]) -> String {
    let is_free = |name: &String| !used_names.contains(name) && ports.iter().all(|port| port.name != *name);
    let mut names = (ports.len()..).map(|index| format!("port{index}"));
    names.find(is_free).unwrap_or_default()
}

fn check_no_labels(fields: &mut FieldReader, path: &str, draft: &mut DraftSpec) {
    let labels: Option<Map<String, Value>> = fields.nullable("labels", "a map");
    if labels.is_some_and(|labels| !labels.is_empty()) {
        let accepted = "`labels` of the application";
        draft.add_unsupported(format!("{path}.labels"), "is not supported", accepted);
    }
}
