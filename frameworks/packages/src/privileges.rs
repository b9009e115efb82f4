//! The privileges that services use: everything beyond their own containers that they can reach or claim.
//!
//! The scheduler authorizes a specification with the permissions of whoever submits it. An administrator who upgrades a
//! team's installation submits the output of the team's templates, so the command first compares these privileges.

use std::collections::BTreeSet;
use std::fmt;

use proffer_services::ServiceSpec;
use proffer_services::spec::{DEFAULT_NETWORK, Mode, VolumeSource};

/// One privilege of a service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Privilege {
    /// The Unix user of commands without an image; `None` for the scheduler's.
    HostUser(Option<String>),
    /// The user inside an image; `None` for the image's own.
    ImageUser(Option<String>),
    Secret(String),
    Capability(&'static str),
    /// The scheduler grants a reference to one service, so it is not shared within an installation.
    Reference {
        from: String,
        to: String,
    },
    HostPath {
        path: String,
        is_writable: bool,
    },
    Network(String),
    FixedPort(u16),
    /// A host name or a listener at the proxies.
    Route(String),
    /// A change of who may connect to a private port.
    PortAccess {
        service: String,
        port: String,
    },
}

impl fmt::Display for Privilege {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::HostUser(Some(user)) => write!(f, "the Unix user {user:?}"),
            Self::HostUser(None) => f.write_str("the scheduler's Unix user"),
            Self::ImageUser(Some(user)) => write!(f, "the user {user:?} in an image"),
            Self::ImageUser(None) => f.write_str("the default user of an image"),
            Self::Secret(name) => write!(f, "the secret {name:?}"),
            Self::Capability(name) => write!(f, "the capability {name}"),
            Self::Reference { from, to } => write!(f, "the address of the service {to:?} in {from}"),
            Self::HostPath { path, is_writable } => {
                write!(
                    f,
                    "{} access to the host path {path:?}",
                    if *is_writable { "write" } else { "read" }
                )
            }
            Self::Network(name) => write!(f, "the network {name:?}"),
            Self::FixedPort(port) => write!(f, "the fixed port {port}"),
            Self::Route(route) => write!(f, "the proxy route {route:?}"),
            Self::PortAccess { service, port } => write!(f, "another `allow` for the port {port} of {service}"),
        }
    }
}

/// Returns the privileges of the services of one installation. `current` has its services as they are stored.
pub fn of<'a>(specs: impl IntoIterator<Item = &'a ServiceSpec>, current: &[ServiceSpec]) -> BTreeSet<Privilege> {
    let specs = Vec::from_iter(specs);
    let mut all = BTreeSet::new();
    for spec in &specs {
        add_own(spec, &mut all);
        let targets = spec.references().services.into_iter().map(|named| named.service);
        let foreign = targets.filter(|target| specs.iter().all(|other| other.id != *target));
        all.extend(foreign.map(|to| Privilege::Reference {
            from: spec.id.clone(),
            to,
        }));
        let stored = current.iter().filter(|stored| stored.id == spec.id);
        for port in stored
            .flat_map(|stored| &stored.ports)
            .filter(|port| port.allow.is_some())
        {
            // A renamed port counts as changed.
            let same = spec.ports.iter().find(|other| other.name == port.name);
            if same.is_none_or(|same| same.allow != port.allow) {
                all.insert(Privilege::PortAccess {
                    service: spec.id.clone(),
                    port: port.name.clone(),
                });
            }
        }
    }
    all
}

/// Gives a service that names no user for its commands on the host the user of the first of `others` with such commands.
/// Returns true if that changes the service.
pub fn inherit_user<'a>(spec: &mut ServiceSpec, others: impl IntoIterator<Item = &'a ServiceSpec>) -> bool {
    let inherited = others.into_iter().find_map(host_user).flatten();
    let Some(user) = inherited.filter(|_| host_user(spec) == Some(None)) else {
        return false;
    };
    // The scheduler fills in the same field.
    let field = if has_images(spec).any(|has_image| has_image) {
        &mut spec.host_user
    } else {
        &mut spec.user
    };
    *field = Some(user.to_owned());
    true
}

/// For each task of an instance, true if it has an image.
fn has_images(spec: &ServiceSpec) -> impl Iterator<Item = bool> {
    let images = spec.sidecars.iter().map(|sidecar| &sidecar.image).chain([&spec.image]);
    images.map(Option::is_some)
}

/// The user that the commands without an image name, if there are such commands.
fn host_user(spec: &ServiceSpec) -> Option<Option<&str>> {
    let user = spec.host_user.as_deref().or(spec.user.as_deref());
    has_images(spec).any(|has_image| !has_image).then_some(user)
}

fn add_own(spec: &ServiceSpec, all: &mut BTreeSet<Privilege>) {
    all.extend(host_user(spec).map(|user| Privilege::HostUser(user.map(str::to_owned))));
    if has_images(spec).any(|has_image| has_image) {
        all.insert(Privilege::ImageUser(spec.user.clone()));
    }

    all.extend(spec.secrets().map(|name| Privilege::Secret(name.to_owned())));
    let capabilities = spec.containers().flat_map(|options| &options.capabilities);
    all.extend(capabilities.copied().map(Privilege::Capability));

    let host_path = |path: &str, is_writable| Privilege::HostPath {
        path: path.to_owned(),
        is_writable,
    };
    for volume in &spec.volumes {
        if let VolumeSource::Host(path) = &volume.source {
            all.extend([host_path(path, false), host_path(path, volume.mode == Mode::Rw)]);
        }
    }
    let artifacts = spec.sidecars.iter().flat_map(|sidecar| &sidecar.artifacts);
    let uris = artifacts.chain(&spec.artifacts).map(|artifact| artifact.uri.as_str());
    let local = uris.filter(|uri| !uri.starts_with("http://") && !uri.starts_with("https://"));
    all.extend(local.map(|uri| host_path(uri, false)));

    let implied = if spec.port_mappings.is_empty() {
        "host"
    } else {
        DEFAULT_NETWORK
    };
    all.insert(Privilege::Network(
        spec.network.as_deref().unwrap_or(implied).to_owned(),
    ));
    let fixed = spec.ports.iter().filter(|port| port.port != 0);
    all.extend(fixed.map(|port| Privilege::FixedPort(port.port)));
    let is_route = |name: &str| name.starts_with("proxy.") && (name.ends_with(".host") || name.ends_with(".listen"));
    let routes = spec.labels.iter().filter(|(name, _)| is_route(name));
    let routes = routes.flat_map(|(_, value)| value.split_whitespace());
    all.extend(routes.map(|route| Privilege::Route(route.to_owned())));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(fields: &str) -> ServiceSpec {
        ServiceSpec::from_yaml(&format!("{{id: app, command: x, {fields}}}")).unwrap()
    }

    fn gained(before: &str, after: &str) -> Vec<String> {
        let current = [service(before)];
        let (held, wanted) = (of(&current, &current), of([&service(after)], &current));
        wanted.difference(&held).map(Privilege::to_string).collect()
    }

    #[test]
    fn every_privileged_field_is_compared() {
        let mount = "volumes: [{host: /srv, path: a, mode: ro}]";
        let private = "ports: [{name: a, allow: {roles: [a]}}]";
        for (before, after, expected) in [
            ("user: a", "user: b", "the Unix user \"b\""),
            ("user: a", "user: a, host_user: b", "the Unix user \"b\""),
            ("user: a", "mem: 9", "the scheduler's Unix user"),
            ("image: i, user: root", "user: root", "the Unix user \"root\""),
            (
                "image: i, user: root",
                "image: i, user: root, sidecars: [{name: s, command: x}]",
                "the Unix user \"root\"",
            ),
            ("image: i, user: a", "image: i", "the default user of an image"),
            ("", "env: {A: '{{secret.a/b}}'}", "the secret \"a/b\""),
            ("", "capabilities: [NET_RAW]", "the capability NET_RAW"),
            ("", "files: [{path: f, secret: a/b}]", "the secret \"a/b\""),
            (
                "",
                "env: {A: '{{service.db.sql}}'}",
                "the address of the service \"db\" in app",
            ),
            ("", mount, "read access to the host path \"/srv\""),
            (
                mount,
                &mount.replace("ro}", "rw}"),
                "write access to the host path \"/srv\"",
            ),
            (
                "",
                "artifacts: [{uri: /srv/a}]",
                "read access to the host path \"/srv/a\"",
            ),
            ("network: a", "", "the network \"host\""),
            ("", "ports: [{name: a, port: 80}]", "the fixed port 80"),
            ("", "labels: {proxy.a.host: a.example}", "the proxy route \"a.example\""),
            (private, "ports: [{name: a}]", "another `allow` for the port a of app"),
        ] {
            assert_eq!(gained(before, after), [expected], "{after}");
            assert_eq!(gained(after, &format!("cpus: 2, {after}")), [""; 0], "{after}");
        }
    }

    #[test]
    fn a_service_without_a_user_inherits_that_of_commands_on_the_host() {
        let others = [service("image: i, user: root"), service("user: www-data")];
        let mut spec = service("");
        assert!(inherit_user(&mut spec, &others) && !inherit_user(&mut spec, &others));
        assert_eq!(spec.user.as_deref(), Some("www-data"));
        assert!(!inherit_user(&mut service("image: i"), &others));
    }
}
