//! Conversion between the networks of the v1 API and those of `proffer_network`.

mod request;
mod status;

use proffer_network::Networks;
use proffer_proto::internal::private_ports;
use proffer_proto::networks::{ATTRIBUTE, DEFAULT_FAILED_ATTRIBUTE, NO_DEFAULT_ATTRIBUTE};
use proffer_proto::v1;
use proffer_proto::v1::value::Type;

pub(crate) use request::{group_request, hostname, needs_plugins, task_port_mappings, task_request};
pub(crate) use status::{infos, with_labels};

/// Returns the agent's attributes: the `configured` ones, plus generated ones that list the available networks and, if
/// the default network is unavailable, give the reason. `grants` restricts networks to roles, and `host` is set if the
/// agent enforces private ports. Blocks while it inspects the host.
pub(crate) fn attributes(
    configured: &[v1::Attribute],
    networks: &Networks,
    grants: &[String],
    host: Option<&str>,
) -> Vec<v1::Attribute> {
    let available = networks.availability();
    let mut attributes = configured.to_vec();
    attributes.retain(|other| ![private_ports::ATTRIBUTE, private_ports::GRANTS_ATTRIBUTE].contains(&&*other.name));
    attributes.extend(host.map(|host| set(private_ports::ATTRIBUTE, vec![host.to_owned()])));
    attributes.extend((!grants.is_empty()).then(|| set(private_ports::GRANTS_ATTRIBUTE, grants.to_vec())));
    let mut add = |attribute: v1::Attribute| {
        if !configured.iter().any(|other| other.name == attribute.name) {
            attributes.push(attribute);
        }
    };
    add(set(ATTRIBUTE, available.names));
    if let Some(unavailability) = available.unavailability {
        add(text(NO_DEFAULT_ATTRIBUTE, unavailability));
        if available.is_default_in_use {
            add(text(DEFAULT_FAILED_ATTRIBUTE, "true".into()));
        }
    }
    attributes
}

pub(crate) fn set(name: &str, item: Vec<String>) -> v1::Attribute {
    v1::Attribute {
        name: name.into(),
        r#type: Type::Set.into(),
        set: Some(v1::value::Set { item }),
        ..v1::Attribute::default()
    }
}

pub(crate) fn text(name: &str, value: String) -> v1::Attribute {
    v1::Attribute {
        name: name.into(),
        r#type: Type::Text.into(),
        text: Some(v1::value::Text { value }),
        ..v1::Attribute::default()
    }
}
