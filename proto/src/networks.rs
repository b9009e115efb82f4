//! Agent attributes that report container networks, and the label with which a task joins such a network conditionally.

use crate::v1::Attribute;

/// The start of the agents' default port range. A task that accepts any port gets a lower one only as a last choice,
/// because lower ports are meant for tasks that request them by number.
pub const FIRST_DYNAMIC_PORT: u16 = 31_000;

/// The attribute, a set, that lists an agent's networks.
pub const ATTRIBUTE: &str = "networks";
/// The attribute that says why an agent has no default network.
pub const NO_DEFAULT_ATTRIBUTE: &str = "no-default-network";
/// The attribute that is set together with [`NO_DEFAULT_ATTRIBUTE`] if tasks on the agent have used the default network
/// before. The missing network is then a failure rather than a feature that the agent never had.
pub const DEFAULT_FAILED_ATTRIBUTE: &str = "default-network-failed";
/// A label of a task's `NetworkInfo`: the task stays in the host's network unless its image exposes a port.
pub const IF_EXPOSED_LABEL: &str = "proffer.if-exposed";

/// Returns true if an agent with these attributes has the network, or `None` if the attribute is missing. Older
/// agents do not report it.
pub fn has_network(attributes: &[Attribute], network: &str) -> Option<bool> {
    let attribute = attributes.iter().find(|attribute| attribute.name == ATTRIBUTE)?;
    Some(attribute.set.as_ref()?.item.iter().any(|name| name == network))
}
