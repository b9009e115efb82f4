//! The addresses that an instance holds: those that its templates expanded to at its launch.

use std::collections::BTreeMap;
use std::fmt;

use super::{AddressPart, InstanceContext, Placeholder, References, SERVICE_ADDRESSES_MAX, ServicePort};

/// A placeholder that expands to addresses. Its text is the key under which a launch stores them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AddressSource {
    Service(ServicePort),
    /// The port with this name of the service's other instances.
    Peers(String),
}

impl fmt::Display for AddressSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Service(ServicePort {
                service,
                port,
                is_primary,
            }) => {
                write!(
                    f,
                    "service.{service}.{port}{}",
                    if *is_primary { ".primary" } else { "" }
                )
            }
            Self::Peers(port) => write!(f, "peers.{port}"),
        }
    }
}

/// The parts of a list of addresses that templates use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressUse {
    /// The list, of which one valid address is enough.
    List,
    /// The list, which must be the current one.
    All,
    FirstHost,
    FirstPort,
    /// The host and the port of the first address.
    First,
}

impl AddressUse {
    /// The used part of `host:port`.
    pub fn part_of(self, address: &str) -> &str {
        match (self, address.rsplit_once(':')) {
            (Self::FirstHost, Some((host, _))) => host,
            (Self::FirstPort, Some((_, port))) => port,
            _ => address,
        }
    }
}

impl References {
    pub(super) fn hold(&mut self, placeholder: &Placeholder<'_>) {
        let (source, part) = match placeholder {
            Placeholder::Peers(port) => (AddressSource::Peers((*port).to_owned()), AddressPart::List),
            Placeholder::Address { named, part } => (AddressSource::Service(named.clone()), *part),
            _ => return,
        };
        let used = match part {
            AddressPart::List => AddressUse::List,
            AddressPart::All => AddressUse::All,
            AddressPart::FirstHost => AddressUse::FirstHost,
            AddressPart::FirstPort => AddressUse::FirstPort,
        };
        let known = self.held.entry(source).or_insert(used);
        if *known == AddressUse::All || used == AddressUse::All {
            *known = AddressUse::All;
        } else if *known != used {
            *known = AddressUse::First;
        }
    }

    /// The addresses that an instance holds, as `host:port` by source. A service that has no address is left out.
    pub fn held_by(&self, context: &InstanceContext<'_>) -> BTreeMap<String, Vec<String>> {
        let held = self.held.iter().filter_map(|(source, used)| {
            let list = match source {
                AddressSource::Service(named) => AddressPart::List.of(context.addresses.get(named)?),
                AddressSource::Peers(port) => Placeholder::Peers(port).value(context),
            };
            let count = if matches!(used, AddressUse::List | AddressUse::All) {
                SERVICE_ADDRESSES_MAX
            } else {
                1
            };
            let addresses = list.split_terminator(',').take(count).map(str::to_owned);
            Some((source.to_string(), addresses.collect()))
        });
        held.collect()
    }
}
