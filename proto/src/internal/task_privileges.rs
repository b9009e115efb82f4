//! The Linux capabilities and rlimits that tasks may request: their names, and the attributes in which an agent
//! publishes its bounds. Agents before 0.1.4 publish none.

use super::private_ports::items;
use crate::permissions::covers;
use crate::v1::Attribute;
use crate::v1::capability_info::Capability;
use crate::v1::r_limit_info::r_limit::Type as RlimitType;

/// A set of `NAME` for all roles, and `NAME=ROLE` for a role and its descendants.
pub const CAPABILITIES_ATTRIBUTE: &str = "allow-capabilities";
/// A set of `NAME=MAXIMUM`. The other rlimits may be unlimited.
pub const RLIMITS_ATTRIBUTE: &str = "max-rlimits";

pub const UNLIMITED: u64 = u64::MAX;

/// Parses a name such as `NET_RAW` or `cap_net_raw`.
pub fn parse_capability(name: &str) -> Option<Capability> {
    let capability = Capability::from_str_name(name.to_ascii_uppercase().trim_start_matches("CAP_"));
    capability.filter(|capability| *capability != Capability::Unknown)
}

/// Parses a name such as `nofile`.
pub fn parse_rlimit_name(name: &str) -> Option<RlimitType> {
    RlimitType::from_str_name(&format!("RLMT_{}", name.to_ascii_uppercase()))
}

/// Parses a number, a size, or `unlimited`, which Docker writes as -1.
pub fn parse_rlimit_value(text: &str) -> Option<u64> {
    match text {
        "unlimited" | "-1" => Some(UNLIMITED),
        _ => proffer_parsers::bytes(text).ok(),
    }
}

/// Returns the capabilities that an agent allows for a role, or for any role if that is unknown.
pub fn allowed_capabilities(attributes: &[Attribute], role: Option<&str>) -> impl Iterator<Item = Capability> {
    let grants = items(attributes, CAPABILITIES_ATTRIBUTE).iter();
    grants.filter_map(move |grant| match grant.split_once('=') {
        Some((name, granted)) => parse_capability(name).filter(|_| role.is_none_or(|role| covers(granted, role))),
        None => parse_capability(grant),
    })
}

/// Returns the highest value of an rlimit that an agent allows; `None` if the agent publishes no bounds.
pub fn rlimit_max(attributes: &[Attribute], name: &str) -> Option<u64> {
    let bounds = items(attributes, RLIMITS_ATTRIBUTE);
    let value = |bound: &String| parse_rlimit_value(bound.strip_prefix(name)?.strip_prefix('=')?);
    // Linux always bounds `nofile`, so a published set is never empty.
    (!bounds.is_empty()).then(|| bounds.iter().find_map(value).unwrap_or(UNLIMITED))
}
