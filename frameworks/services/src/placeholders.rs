//! Placeholders in an instance's command, environment and files.
//!
//! `{{name}}` expands to a value, and `{{{{` to two braces. Names are checked when a specification is parsed, so an
//! accepted template always expands. Values are fixed at launch. `docs/reference/services/specification.md` lists them.

mod held_addresses;
mod member_format;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};

use proffer_proto::Rejection;
use proffer_proto::internal::address::{self, IPV6_ATTRIBUTE};
use proffer_proto::internal::secret_template::{self, Encoding, Piece};
use proffer_proto::v1::Secret;
use proffer_task_spec::secret_text;

use crate::agent_metadata::{AgentMetadata, PortAssignment};
pub use held_addresses::{AddressSource, AddressUse};
use member_format::MemberFormat;

/// The maximum number of addresses in `{{service.NAME.PORT}}`.
pub(crate) const SERVICE_ADDRESSES_MAX: usize = 100;

/// The index, host and ports of an instance.
pub type Member<'a> = (u32, &'a str, &'a [PortAssignment]);

/// A named port of another service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServicePort {
    pub service: String,
    pub port: String,
    /// True if only the primary is meant.
    pub is_primary: bool,
}

/// The hosts and port numbers behind the ports of other services.
pub type ServiceAddresses = BTreeMap<ServicePort, Vec<(String, u16)>>;

/// The values of placeholders.
#[derive(Clone, Copy, Debug)]
pub struct InstanceContext<'a> {
    pub service: &'a str,
    pub version: u64,
    pub task: &'a str,
    /// The index of the instance.
    pub instance: u32,
    /// The desired number of instances.
    pub instances: u32,
    pub agent: &'a AgentMetadata,
    pub ports: &'a [PortAssignment],
    /// The placed instances in index order, including this one. The surge instances of an update are excluded.
    pub peers: &'a [Member<'a>],
    /// The service's generated values by name, and the instance's `NAME.certificate` and `NAME.key`.
    pub generated: &'a BTreeMap<String, String>,
    pub addresses: &'a ServiceAddresses,
    /// The number of instances with data in persistent volumes, for each service in a `{{volumes.NAME}}`.
    pub volume_counts: &'a BTreeMap<String, usize>,
}

/// The template values that depend on other instances and services.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct References {
    /// True if `{{members}}`, the list of all instances of the service, is used.
    pub members: bool,
    /// True if `{{peers.NAME}}`, the addresses of the other instances' port NAME, is used.
    pub peers: bool,
    pub services: BTreeSet<ServicePort>,
    /// The services in `{{volumes.NAME}}` placeholders.
    pub volumes: BTreeSet<String>,
    /// The addresses that an instance gets at its launch, and so holds until it restarts.
    pub held: BTreeMap<AddressSource, AddressUse>,
}

impl References {
    /// Adds the references of a template.
    pub(crate) fn add(&mut self, template: &str, is_fixed_at_launch: bool) {
        for placeholder in placeholders(template) {
            if is_fixed_at_launch {
                self.hold(&placeholder);
            }
            match placeholder {
                Placeholder::Members(_) => self.members = true,
                Placeholder::Peers(_) => self.peers = true,
                Placeholder::Address { named, .. } => drop(self.services.insert(named)),
                Placeholder::Volumes(service) => drop(self.volumes.insert(service.to_owned())),
                _ => {}
            }
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Placeholder<'a> {
    Service,
    Version,
    Task,
    Instance { offset: u32 },
    Instances,
    Host,
    BindAddress,
    Agent,
    Attribute(&'a str),
    Port(&'a str),
    Peers(&'a str),
    Members(MemberFormat<'a>),
    Generated(&'a str),
    Secret(&'a str, Encoding),
    Volumes(&'a str),
    Address { named: ServicePort, part: AddressPart },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AddressPart {
    List,
    /// The list, for an instance that needs each address in it.
    All,
    FirstHost,
    FirstPort,
}

enum Part<'a> {
    Text(&'a str),
    Value(Placeholder<'a>),
}

/// Checks that all placeholders are valid.
pub(crate) fn check(field: &str, template: &str, ports: &[&str]) -> Result<(), Rejection> {
    let reject = |problem: String| Rejection::new(field, problem, accepted_placeholders(ports));
    for part in tokenize(template) {
        let named = match part.map_err(reject)? {
            Part::Value(Placeholder::Port(name) | Placeholder::Peers(name)) => vec![name],
            Part::Value(Placeholder::Members(format)) => format.ports().collect(),
            _ => continue,
        };
        if let Some(name) = named.iter().find(|name| !ports.contains(name)) {
            return Err(reject(format!("has a placeholder for the unknown port `{name}`")));
        }
    }
    Ok(())
}

/// Returns the number of placeholders, and the most addresses that they expand to in a service with `instances`.
pub(crate) fn count(template: &str, instances: usize) -> (usize, usize) {
    placeholders(template).fold((0, 0), |(all, addresses), placeholder| {
        let more = match placeholder {
            Placeholder::Peers(_) => instances,
            Placeholder::Members(format) => format.weight().saturating_mul(instances),
            Placeholder::Address { .. } => SERVICE_ADDRESSES_MAX,
            _ => 0,
        };
        (all + 1, addresses.saturating_add(more))
    })
}

/// The names in the `{{generated.NAME}}` placeholders of a template.
pub fn generated_names(template: &str) -> impl Iterator<Item = &str> {
    placeholders(template).filter_map(|placeholder| match placeholder {
        Placeholder::Generated(name) => Some(name),
        _ => None,
    })
}

/// The names in the `{{secret.ROLE/NAME}}` placeholders of a template.
pub(crate) fn secret_names(template: &str) -> impl Iterator<Item = &str> {
    placeholders(template).filter_map(|placeholder| match placeholder {
        Placeholder::Secret(name, _) => Some(name),
        _ => None,
    })
}

fn accepted_placeholders(ports: &[&str]) -> String {
    let mut accepted = "{{service}}, {{version}}, {{task}}, {{instance}}, {{instance+N}}, {{instances}}, {{host}}, \
                        {{bind_address}}, {{agent}}, {{attribute.NAME}}, {{generated.NAME}}, {{service.NAME.PORT}}, \
                        {{secret.ROLE/NAME}}, also with `| url` or `| json`, \
                        {{volumes.NAME}}, {{members \"FORMAT\" \"SEPARATOR\"}}"
        .to_owned();
    for port in ports {
        accepted.push_str(&format!(", {{{{port.{port}}}}}, {{{{peers.{port}}}}}"));
    }
    accepted.push_str("; {{{{ for two braces");
    // An invalid name of a port can have any length.
    match accepted.len() {
        ..=8_192 => accepted,
        _ => proffer_proto::rejection::shorten(accepted),
    }
}

/// Expands the placeholders. An invalid template is returned unchanged.
pub fn fill(template: &str, context: &InstanceContext<'_>) -> String {
    match expand(template, context).as_deref_mut() {
        Some([Piece::Text(text)]) => std::mem::take(text),
        _ => template.to_owned(),
    }
}

/// Like [`fill`], for a template that may name secrets. The masters insert their values.
pub(crate) fn fill_secret(template: &str, context: &InstanceContext<'_>) -> Secret {
    let pieces = expand(template, context).unwrap_or_else(|| vec![Piece::Text(template.to_owned())]);
    secret_template::to_secret(&pieces)
}

fn expand(template: &str, context: &InstanceContext<'_>) -> Option<Vec<Piece>> {
    let mut pieces = Vec::new();
    let mut expanded = String::with_capacity(template.len());
    let mut parts = tokenize(template).peekable();
    while let Some(part) = parts.next() {
        match part {
            Ok(Part::Text(text)) => expanded.push_str(text),
            Ok(Part::Value(Placeholder::Secret(name, encoding))) => {
                pieces.push(Piece::Text(std::mem::take(&mut expanded)));
                pieces.push(Piece::Secret(name.to_owned(), encoding));
            }
            Ok(Part::Value(name)) => {
                let precedes_colon = matches!(parts.peek(), Some(Ok(Part::Text(text))) if text.starts_with(':'));
                push_value(&mut expanded, &name.value(context), precedes_colon);
            }
            Err(_) => return None,
        }
    }
    pieces.push(Piece::Text(expanded));
    Some(pieces)
}

/// Appends a value. An IPv6 address before a colon gets brackets, so that `{{host}}:80` works with every host.
fn push_value(text: &mut String, value: &str, precedes_colon: bool) {
    if precedes_colon && value.parse::<Ipv6Addr>().is_ok() {
        text.extend(["[", value, "]"]);
    } else {
        text.push_str(value);
    }
}

fn placeholders(template: &str) -> impl Iterator<Item = Placeholder<'_>> {
    tokenize(template).filter_map(|part| match part {
        Ok(Part::Value(placeholder)) => Some(placeholder),
        _ => None,
    })
}

/// Splits a template into text and placeholders. It stops after the first error.
fn tokenize(template: &str) -> impl Iterator<Item = Result<Part<'_>, String>> {
    let mut rest = template;
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let (part, after) = if let Some(after) = rest.strip_prefix("{{{{") {
            (Ok(Part::Text("{{")), after)
        } else if let Some(inside) = rest.strip_prefix("{{") {
            match Placeholder::parse(inside) {
                Ok((placeholder, after)) => (Ok(Part::Value(placeholder)), after),
                Err(problem) => (Err(problem), ""),
            }
        } else {
            let end = rest.find("{{").unwrap_or(rest.len());
            (Ok(Part::Text(&rest[..end])), &rest[end..])
        };
        rest = after;
        Some(part)
    })
}

impl<'a> Placeholder<'a> {
    /// Parses the text after `{{`. Also returns the text after the closing braces.
    fn parse(text: &'a str) -> Result<(Self, &'a str), String> {
        if let Some(arguments) = text.trim_start().strip_prefix("members") {
            return MemberFormat::parse(arguments).map(|(format, after)| (Self::Members(format), after));
        }
        let (name, after) = text.split_once("}}").ok_or("has `{{` without `}}`")?;
        let name = name.trim();
        let placeholder = Self::named(name).ok_or_else(|| format!("has the unknown placeholder `{{{{{name}}}}}`"))?;
        Ok((placeholder, after))
    }

    fn named(text: &'a str) -> Option<Self> {
        Some(match text {
            "service" => Self::Service,
            "version" => Self::Version,
            "task" => Self::Task,
            "instances" => Self::Instances,
            "host" => Self::Host,
            "bind_address" => Self::BindAddress,
            "agent" => Self::Agent,
            _ => match text.split_once('.') {
                Some(("attribute", name)) if !name.is_empty() => Self::Attribute(name),
                Some(("generated", name)) if !name.is_empty() => Self::Generated(name),
                Some(("volumes", name)) if is_name(name) => Self::Volumes(name),
                Some(("secret", text)) => {
                    secret_text::parse(text).map(|(name, encoding)| Self::Secret(name, encoding))?
                }
                Some(("port", name)) => Self::Port(name),
                Some(("peers", name)) => Self::Peers(name),
                Some(("service", path)) => Self::address(path)?,
                _ => Self::Instance {
                    offset: offset_of(text, "instance")?,
                },
            },
        })
    }

    fn address(path: &'a str) -> Option<Self> {
        let mut names = path.split('.').peekable();
        let (service, port) = (names.next()?, names.next()?);
        let is_primary = names.next_if_eq(&"primary").is_some();
        let part = match names.next() {
            None => AddressPart::List,
            Some("all") if !is_primary => AddressPart::All,
            Some("host") => AddressPart::FirstHost,
            Some("port") => AddressPart::FirstPort,
            Some(_) => return None,
        };
        let named = ServicePort {
            is_primary,
            ..service_port(service, port)
        };
        (is_name(service) && is_name(port) && names.next().is_none()).then_some(Self::Address { named, part })
    }

    fn value(&self, context: &InstanceContext<'_>) -> String {
        match self {
            Self::Service => context.service.to_owned(),
            Self::Version => context.version.to_string(),
            Self::Task => context.task.to_owned(),
            Self::Instance { offset } => (u64::from(context.instance) + u64::from(*offset)).to_string(),
            Self::Instances => context.instances.to_string(),
            Self::Host => context.agent.hostname.clone(),
            Self::BindAddress => match context.agent.hostname.trim_matches(['[', ']']).parse::<IpAddr>() {
                Ok(address) => address.to_string(),
                Err(_) if context.agent.value(IPV6_ATTRIBUTE).is_some() => "::".to_owned(),
                Err(_) => "0.0.0.0".to_owned(),
            },
            Self::Agent => context.agent.agent_id.clone(),
            Self::Attribute(name) => context.agent.value(name).unwrap_or_default().to_owned(),
            Self::Port(name) => port(context.ports, name)
                .map(|port| port.to_string())
                .unwrap_or_default(),
            Self::Peers(name) => {
                let address = |(index, host, ports): &Member<'_>| {
                    let is_peer = *index != context.instance && !host.is_empty();
                    let port = port(ports, name).filter(|_| is_peer)?;
                    Some(address::join(host, port))
                };
                context.peers.iter().filter_map(address).collect::<Vec<_>>().join(",")
            }
            Self::Members(format) => format.expand(context.peers),
            Self::Secret(..) => unreachable!("only the masters have the values of secrets"),
            Self::Generated(name) => context.generated.get(*name).cloned().unwrap_or_default(),
            Self::Volumes(service) => context.volume_counts.get(*service).unwrap_or(&0).to_string(),
            Self::Address { named, part } => {
                let addresses = context.addresses.get(named);
                part.of(addresses.map_or(&[], Vec::as_slice))
            }
        }
    }
}

impl AddressPart {
    fn of(self, addresses: &[(String, u16)]) -> String {
        match (self, addresses.first()) {
            (Self::FirstHost, Some((host, _))) => host.clone(),
            (Self::FirstPort, Some((_, port))) => port.to_string(),
            _ => {
                let listed = addresses.iter().take(SERVICE_ADDRESSES_MAX);
                let listed: Vec<String> = listed.map(|(host, port)| address::join(host, port)).collect();
                listed.join(",")
            }
        }
    }
}

fn is_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=63).contains(&name.len()) && name.bytes().all(is_allowed)
}

fn service_port(service: &str, port: &str) -> ServicePort {
    ServicePort {
        service: service.to_owned(),
        port: port.to_owned(),
        is_primary: false,
    }
}

/// Parses `NAME` as 0, and `NAME+N` as N.
fn offset_of(text: &str, name: &str) -> Option<u32> {
    match text.strip_prefix(name)?.trim_start() {
        "" => Some(0),
        sum => sum.strip_prefix('+')?.trim_start().parse().ok(),
    }
}

fn port(ports: &[PortAssignment], name: &str) -> Option<u16> {
    ports.iter().find(|port| port.name == name).map(|port| port.port)
}

#[cfg(test)]
mod tests;
