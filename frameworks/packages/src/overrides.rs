//! Overrides: settings that every package accepts, and that change its services after rendering.
//!
//! A key is `[SERVICE:]KIND[.NAME]`. An option of the package with the name of a kind takes its place.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use proffer_services::ServiceSpec;
use proffer_services::spec::{
    Constraint, FileSpec, Mode, Operator, PortClients, PortSpec, Spread, VolumeSource, VolumeSpec,
};

use crate::package::Package;
use crate::{Error, Overrides};

/// The kinds, with the form of each.
pub const OVERRIDE_FORMS: [(&str, &str); 8] = [
    ("constraints", "constraints.ATTRIBUTE=OPERATOR[:VALUE]"),
    ("rack", "rack=ATTRIBUTE"),
    ("env", "env.NAME=VALUE"),
    ("secrets", "secrets.NAME=ROLE/SECRET"),
    ("secret_files", "secret_files.FILE=ROLE/SECRET"),
    ("ports", "ports.NAME=NUMBER"),
    ("volumes", "volumes.NAME=HOST_PATH[:PATH][:rw]"),
    ("allow", "allow[.PORT]=ROLE,CIDR"),
];

const RACK_WEIGHT: u32 = 100;

/// A parsed override.
#[derive(Debug)]
pub(crate) struct Override<'a> {
    key: &'a str,
    /// The id of a service, with or without the installation's name; `None` for all services.
    service: Option<&'a str>,
    /// Empty for `rack`, and for `allow` of all ports.
    name: &'a str,
    change: Change,
}

#[derive(Debug)]
enum Change {
    Constraint(Constraint),
    Rack(String),
    Variable(String),
    File(FileSpec),
    Port(u16),
    Volume(VolumeSpec),
    Allow(PortClients),
}

impl<'a> Override<'a> {
    pub(crate) fn parse(key: &'a str, text: &str) -> Result<Self, Error> {
        let (service, kind, name) = split(key);
        let Some((_, form)) = OVERRIDE_FORMS.iter().find(|(other, _)| *other == kind) else {
            let kinds = OVERRIDE_FORMS.map(|(kind, _)| kind).join(", ");
            let problem = format!("is not an override, so it cannot name a service; overrides are {kinds}");
            return Err(Error::option(key, problem));
        };
        let is_secret = proffer_proto::secrets::role_of(text).is_some();
        let change = match (kind, name) {
            (_, Some("")) => None,
            ("constraints", Some(attribute)) => {
                let words = [attribute].into_iter().chain(text.splitn(2, ':'));
                let invalid = |rejection| Error::option(key, format!("is an invalid constraint: {rejection}"));
                Some(Change::Constraint(Constraint::read(words.collect()).map_err(invalid)?))
            }
            ("rack", None) => is_attribute(text).then(|| Change::Rack(text.to_owned())),
            ("env", Some(_)) => Some(Change::Variable(text.to_owned())),
            ("secrets", Some(_)) if is_secret => Some(Change::Variable(format!("{{{{secret.{text}}}}}"))),
            ("secret_files", Some(path)) if is_secret => Some(Change::File(FileSpec {
                path: path.to_owned(),
                content: String::new(),
                secret: Some(text.to_owned()),
                mode: None,
                on_change: None,
            })),
            ("ports", Some(_)) => text.parse().ok().map(Change::Port),
            ("volumes", Some(name)) => parse_volume(name, text).map(Change::Volume),
            ("allow", _) => Some(Change::Allow(parse_clients(text))),
            _ => None,
        };
        // The message omits the value, which may be a password in place of a secret's name.
        let change = change.ok_or_else(|| Error::option(key, format!("is invalid; accepted: {form}")))?;
        Ok(Self {
            key,
            service,
            name: name.unwrap_or_default(),
            change,
        })
    }

    pub(crate) fn rack(&self) -> Option<&str> {
        match &self.change {
            Change::Rack(attribute) => Some(attribute),
            _ => None,
        }
    }

    /// The setting that it changes. Overrides are applied in this order, so `allow` covers further ports.
    fn setting(&self) -> (u8, &'a str) {
        let rank = match self.change {
            Change::Constraint(_) => 0,
            Change::Rack(_) => 1,
            Change::Variable(_) => 2,
            Change::File(_) => 3,
            Change::Port(_) => 4,
            Change::Volume(_) => 5,
            Change::Allow(_) => 6,
        };
        (rank, self.name)
    }

    /// Returns true if it applies to this service. `ports` has the names of all ports of the package.
    fn selects(&self, installation: &str, spec: &ServiceSpec, ports: &BTreeSet<String>) -> bool {
        let short = spec.id.strip_prefix(installation).and_then(|id| id.strip_prefix('-'));
        match (self.service, &self.change) {
            (Some(service), _) => service == spec.id || Some(service) == short,
            (None, Change::Port(_)) if ports.contains(self.name) => {
                spec.ports.iter().any(|port| port.name == self.name)
            }
            (None, _) => true,
        }
    }

    /// Returns false if the service has no port for an `allow`.
    fn apply(&self, spec: &mut ServiceSpec) -> bool {
        match &self.change {
            Change::Constraint(constraint) => add_constraint(spec, constraint.clone()),
            Change::Rack(attribute) => {
                add_constraint(spec, Constraint::new(attribute, Operator::Like(".+".to_owned())));
                if !spec.per_agent && spec.spread.iter().all(|spread| spread.attribute != *attribute) {
                    spec.spread.push(Spread {
                        attribute: attribute.clone(),
                        weight: RACK_WEIGHT,
                    });
                }
            }
            Change::Variable(value) => drop(spec.env.insert(self.name.to_owned(), value.clone())),
            Change::File(file) => spec.files.push(file.clone()),
            Change::Port(number) => match spec.ports.iter_mut().find(|port| port.name == self.name) {
                Some(port) => port.port = *number,
                None => spec.ports.push(PortSpec {
                    port: *number,
                    ..PortSpec::any(self.name)
                }),
            },
            Change::Volume(volume) => spec.volumes.push(volume.clone()),
            Change::Allow(clients) => {
                let mut has_port = false;
                for port in &mut spec.ports {
                    if self.name.is_empty() || port.name == self.name {
                        (port.allow, has_port) = (Some(clients.clone()), true);
                    }
                }
                return has_port;
            }
        }
        true
    }
}

impl Package {
    /// Returns true if a key of `--set` is an override, and not an option.
    pub fn is_override(&self, key: &str) -> bool {
        let (service, kind, _) = split(key);
        let is_option = self.options.iter().any(|(name, _)| name == kind);
        service.is_some() || !is_option && OVERRIDE_FORMS.iter().any(|(other, _)| *other == kind)
    }

    /// Applies the overrides to the rendered services of an installation. One for a single service replaces one for all.
    /// Returns the keys that match no service or port.
    pub fn apply_overrides(
        &self,
        installation: &str,
        overrides: &Overrides,
        specs: &mut [ServiceSpec],
    ) -> Result<Vec<String>, Error> {
        let parsed = overrides.iter().filter(|(key, _)| self.is_override(key));
        let parsed = parsed.map(|(key, text)| Override::parse(key, text));
        let mut parsed = parsed.collect::<Result<Vec<_>, _>>()?;
        parsed.sort_by_key(|found| found.service.is_some());
        let ports = specs.iter().flat_map(|spec| &spec.ports);
        let ports = ports.map(|port| port.name.clone()).collect();
        let mut unmatched: BTreeSet<&str> = parsed.iter().map(|found| found.key).collect();
        for spec in specs {
            let mut chosen = BTreeMap::new();
            for found in parsed.iter().filter(|found| found.selects(installation, spec, &ports)) {
                match chosen.insert(found.setting(), found) {
                    Some(other) if other.service.is_some() == found.service.is_some() => {
                        return Err(Error::option(found.key, format!("conflicts with `{}`", other.key)));
                    }
                    Some(other) => drop(unmatched.remove(other.key)),
                    None => {}
                }
            }
            for found in chosen.values().filter(|found| found.apply(spec)) {
                unmatched.remove(found.key);
            }
            if !chosen.is_empty() {
                let invalid = |rejection| Error::file(&format!("the overrides of `{}`", spec.id), rejection);
                spec.validate().map_err(invalid)?;
            }
        }
        Ok(unmatched.into_iter().map(str::to_owned).collect())
    }
}

/// Splits a key into its service, kind and name.
fn split(key: &str) -> (Option<&str>, &str, Option<&str>) {
    let (head, name) = key
        .split_once('.')
        .map_or((key, None), |(head, name)| (head, Some(name)));
    match head.split_once(':') {
        Some((service, kind)) => (Some(service), kind, name),
        None => (None, head, name),
    }
}

/// Templates put the attribute into a placeholder, so it must not contain the syntax of one.
fn is_attribute(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "@._-/".contains(c))
}

fn add_constraint(spec: &mut ServiceSpec, constraint: Constraint) {
    if !spec.constraints.contains(&constraint) {
        spec.constraints.push(constraint);
    }
}

fn parse_volume(name: &str, text: &str) -> Option<VolumeSpec> {
    let (paths, mode) = match text.strip_suffix(":rw") {
        Some(paths) => (paths, Mode::Rw),
        None => (text.strip_suffix(":ro").unwrap_or(text), Mode::Ro),
    };
    let (host, path) = paths.split_once(':').unwrap_or((paths, name));
    (host.starts_with('/') && !path.contains(':')).then(|| VolumeSpec {
        source: VolumeSource::Host(host.to_owned()),
        path: path.to_owned(),
        mode,
    })
}

fn parse_clients(text: &str) -> PortClients {
    let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
    // A mistyped address must not pass as the name of a role.
    let is_network = |item: &String| {
        let address = item.split('/').next().unwrap_or_default();
        address.parse::<IpAddr>().is_ok()
            || address.contains('.') && address.chars().all(|c| c.is_ascii_digit() || c == '.')
    };
    let (networks, roles) = items.map(str::to_owned).partition(is_network);
    PortClients { roles, networks }
}
