//! The DNS zone: its names and their records. No I/O.
//!
//! | name | records |
//! |---|---|
//! | `DOMAIN` | SOA, NS |
//! | `ns.DOMAIN` | A, AAAA: this server |
//! | `SERVICE.GROUP.DOMAIN` | A, AAAA: the hosts of the instances |
//! | `N.SERVICE.GROUP.DOMAIN` | A, AAAA: the host of one instance. `N` is its index, or `primary` |
//! | `_PORT._tcp.SERVICE.GROUP.DOMAIN`, `_PORT._tcp.N.SERVICE.GROUP.DOMAIN` | SRV: port and host of the instances, or of one; the same with `_udp` |
//!
//! `GROUP` is the service's role in reverse order (`eng/web` becomes `web.eng`), or `default` for `*`.

use std::borrow::Cow;
use std::net::IpAddr;

use proffer_proto::Rejection;

use crate::discovery::{Entry, InstanceEntry, View};

/// The maximum combined length of `GROUP` and `DOMAIN`, so that every name stays within the DNS length limit.
const SUFFIX_BYTES_MAX: usize = 100;

/// The maximum TTL, in seconds (RFC 2181).
const TTL_MAX: u32 = i32::MAX as u32;

/// The DNS zone of one scheduler.
#[derive(Clone, Debug)]
pub struct Zone {
    domain: String,
    /// The scheduler's default role, and the `GROUP` part of the names for that role.
    role: String,
    group: String,
    ttl_seconds: u32,
    servers: Vec<IpAddr>,
}

/// The result of a lookup.
#[derive(Clone, Debug, PartialEq)]
pub enum Lookup<'a> {
    /// The name is not in the zone.
    OutsideZone,
    /// The name does not exist.
    NoSuchName,
    /// The name exists. The list is empty if it has no records of the requested type.
    Records(Vec<Record<'a>>),
}

/// A resource record.
#[derive(Clone, Debug, PartialEq)]
pub enum Record<'a> {
    /// Start of authority.
    Soa,
    /// The name server.
    Ns,
    /// An A or AAAA record.
    Address(IpAddr),
    /// An SRV record: service id, instance and port.
    Srv(&'a str, &'a InstanceEntry, u16),
}

/// The requested record type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueryType {
    /// IPv4 addresses.
    A,
    /// IPv6 addresses.
    Aaaa,
    /// Hosts and ports.
    Srv,
    /// Start of authority.
    Soa,
    /// Name servers.
    Ns,
    /// All records.
    Any,
    /// A type that this zone never has.
    Other,
}

impl QueryType {
    fn matches(self, record: &Record<'_>) -> bool {
        match record {
            Record::Soa => matches!(self, Self::Soa | Self::Any),
            Record::Ns => matches!(self, Self::Ns | Self::Any),
            Record::Address(IpAddr::V4(_)) => matches!(self, Self::A | Self::Any),
            Record::Address(IpAddr::V6(_)) => matches!(self, Self::Aaaa | Self::Any),
            Record::Srv(..) => matches!(self, Self::Srv | Self::Any),
        }
    }
}

impl Zone {
    /// Validates and creates a zone. `servers` are the DNS server's own addresses.
    pub fn new(domain: &str, role: &str, ttl_seconds: u32, servers: Vec<IpAddr>) -> Result<Self, Rejection> {
        let domain = domain.trim_end_matches('.').to_ascii_lowercase();
        let group = group(role);
        let is_label = |label: &str| {
            let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
            (1..=63).contains(&label.len()) && label.chars().all(is_allowed)
        };
        if domain.len() + group.len() > SUFFIX_BYTES_MAX || !domain.split('.').all(is_label) {
            let accepted = format!(
                "dot-separated labels of `a-z 0-9 - _`, up to {SUFFIX_BYTES_MAX} bytes together with the group \
                 `{group}`"
            );
            return Err(Rejection::new("dns-domain", format!("is {domain:?}"), accepted));
        }
        if ttl_seconds > TTL_MAX {
            let accepted = format!("seconds from 0 to {TTL_MAX}");
            return Err(Rejection::new("dns-ttl", format!("is {ttl_seconds}"), accepted));
        }
        Ok(Self {
            domain,
            role: role.to_owned(),
            group,
            ttl_seconds,
            servers,
        })
    }

    /// The name of the zone.
    pub fn domain(&self) -> &str {
        &self.domain
    }

    /// The TTL of all records.
    pub fn ttl_seconds(&self) -> u32 {
        self.ttl_seconds
    }

    pub fn server_name(&self) -> String {
        format!("ns.{}", self.domain)
    }

    /// The addresses of the name server.
    pub fn servers(&self) -> &[IpAddr] {
        &self.servers
    }

    pub fn instance_name(&self, view: &View, service: &str, index: u32) -> String {
        let role = view.services.get(service).map_or("", |entry| entry.role.as_str());
        format!("{index}.{service}.{}.{}", self.group_of(role), self.domain)
    }

    fn group_of(&self, role: &str) -> Cow<'_, str> {
        match role.is_empty() || role == self.role {
            true => Cow::Borrowed(&self.group),
            false => Cow::Owned(group(role)),
        }
    }

    /// The records of a name at or below a service.
    ///
    /// `0.web.eng` may be an instance of `web` in the role `eng`, or a service `0` in `eng/web`. The shorter group
    /// wins.
    fn find_service_records<'a>(&self, view: &'a View, relative_name: &[&str]) -> Option<Vec<Record<'a>>> {
        (0..relative_name.len()).rev().find_map(|at| {
            let (id, entry) = view.services.get_key_value(relative_name[at])?;
            let rest = strip_domain(&relative_name[at + 1..], &self.group_of(&entry.role));
            rest.filter(|rest| rest.is_empty())?;
            service_records(id, entry, &relative_name[..at])
        })
    }

    /// Returns true if the name is a group or an ancestor of one. Such a name exists, without records.
    fn is_group(&self, view: &View, relative_name: &[&str]) -> bool {
        view.roles.iter().chain([&self.role]).any(|role| {
            let group = self.group_of(role);
            let mut labels = group.rsplit('.');
            relative_name.iter().rev().all(|label| labels.next() == Some(*label))
        })
    }

    /// Returns true if the name, given as lower-case labels, is in the zone.
    pub fn contains(&self, labels: &[&str]) -> bool {
        self.relative_name(labels).is_some()
    }

    /// Strips the zone's domain from a name.
    fn relative_name<'l, 'n>(&self, labels: &'l [&'n str]) -> Option<&'l [&'n str]> {
        strip_domain(labels, &self.domain)
    }

    /// Looks up a name, given as lower-case labels.
    pub fn answer<'a>(&self, view: &'a View, labels: &[&str], kind: QueryType) -> Lookup<'a> {
        let Some(relative_name) = self.relative_name(labels) else {
            return Lookup::OutsideZone;
        };
        let records = match relative_name {
            [] => Some(vec![Record::Soa, Record::Ns]),
            ["ns"] => Some(self.servers.iter().copied().map(Record::Address).collect()),
            _ => { self.find_service_records(view, relative_name) }
                .or_else(|| self.is_group(view, relative_name).then(Vec::new)),
        };
        match records {
            Some(mut records) => {
                records.retain(|record| kind.matches(record));
                Lookup::Records(records)
            }
            None => Lookup::NoSuchName,
        }
    }
}

/// The records of the name `rest.SERVICE`, or `None` if it does not exist.
fn service_records<'a>(id: &'a str, entry: &'a Entry, rest: &[&str]) -> Option<Vec<Record<'a>>> {
    let (instance, rest) = match rest {
        [rest @ .., index] if !index.starts_with('_') => (Some(find_instance(entry, index)?), rest),
        rest => (None, rest),
    };
    match rest {
        [] => Some(match instance {
            Some(instance) => instance.addresses.iter().copied().map(Record::Address).collect(),
            None => entry.addresses.iter().copied().map(Record::Address).collect(),
        }),
        ["_tcp" | "_udp"] => Some(Vec::new()),
        [port, "_tcp" | "_udp"] => {
            let port = port.strip_prefix('_')?;
            entry.ports.iter().find(|name| *name == port)?;
            let instances = match instance {
                Some(instance) => std::slice::from_ref(instance),
                None => &entry.instances[..],
            };
            let srv = |instance: &'a InstanceEntry| Some(Record::Srv(id, instance, *instance.ports.get(port)?));
            Some(instances.iter().filter_map(srv).collect())
        }
        _ => None,
    }
}

/// Finds an instance by its index in canonical decimal form, or by the label `primary`.
fn find_instance<'a>(entry: &'a Entry, index: &str) -> Option<&'a InstanceEntry> {
    let number = match index {
        "primary" => entry.primary?,
        _ => index.parse::<u32>().ok().filter(|number| number.to_string() == index)?,
    };
    let position = entry
        .instances
        .binary_search_by_key(&number, |instance| instance.index)
        .ok()?;
    Some(&entry.instances[position])
}

fn strip_domain<'l, 'n>(labels: &'l [&'n str], suffix: &str) -> Option<&'l [&'n str]> {
    let mut rest = labels;
    for expected in suffix.split('.').rev() {
        let (last, before) = rest.split_last()?;
        if *last != expected {
            return None;
        }
        rest = before;
    }
    Some(rest)
}

/// The name of a service of `role` in the zone `domain`, without a trailing dot.
pub(crate) fn service_name(service: &str, role: &str, domain: &str) -> String {
    let domain = domain.trim_end_matches('.').to_ascii_lowercase();
    format!("{service}.{}.{domain}", group(role))
}

/// Converts a role to DNS labels, in reverse order.
fn group(role: &str) -> String {
    if role == "*" {
        return "default".to_owned();
    }
    let label = |part: &str| {
        let sanitize = |c: char| {
            if c.is_ascii_alphanumeric() {
                c.to_ascii_lowercase()
            } else {
                '-'
            }
        };
        part.chars().map(sanitize).take(63).collect::<String>()
    };
    role.split('/').rev().map(label).collect::<Vec<_>>().join(".")
}

#[cfg(test)]
mod tests;
