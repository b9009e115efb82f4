//! `--allow-capabilities` and `--max-rlimits`, and the attributes that publish them to schedulers.

use proffer_proto::internal::task_privileges::{
    CAPABILITIES_ATTRIBUTE, RLIMITS_ATTRIBUTE, UNLIMITED, parse_capability, parse_rlimit_name, parse_rlimit_value,
};
use proffer_proto::{roles, v1};
use rustix::process::getrlimit;

use super::Error;
use crate::container::isolators::{RLIMITS, settable_rlimit_max};
use crate::container::networks::set;
use crate::spec::CAPABILITY_ENUM_BASE;

/// Returns the mask of the capabilities that any role may request.
pub(super) fn capabilities(grants: &[String]) -> Result<u64, Error> {
    grants.iter().try_fold(0, |all, grant| Ok(all | capability(grant)?))
}

/// Returns the mask of `NAME` or `NAME=ROLE`, or zero for an empty text.
pub(super) fn capability(grant: &str) -> Result<u64, Error> {
    let grant = grant.trim();
    if grant.is_empty() {
        return Ok(0);
    }
    let (name, role) = grant.split_once('=').unwrap_or((grant, roles::ANY));
    let capability = parse_capability(name).filter(|_| roles::check(role, "").is_ok());
    let problem = "names of Linux capabilities, such as NET_RAW or NET_ADMIN=ROLE, are accepted";
    let capability = capability.ok_or_else(|| Error::new("allow-capabilities", problem))?;
    Ok(1 << (i32::from(capability) - CAPABILITY_ENUM_BASE))
}

/// Parses `NAME=MAXIMUM`, and returns the name in the v1 API.
pub(super) fn rlimit(text: &str) -> Result<(&'static str, u64), Error> {
    let (name, value) = text.trim().split_once('=').unwrap_or_default();
    let name = parse_rlimit_name(name).map(|kind| kind.as_str_name());
    let problem = "limits such as nofile=65536, memlock=1GiB or core=unlimited are accepted";
    name.zip(parse_rlimit_value(value))
        .ok_or_else(|| Error::new("max-rlimits", problem))
}

pub(super) fn capabilities_attribute(grants: &[String]) -> Option<v1::Attribute> {
    let grants = grants.iter().map(|grant| grant.trim().to_owned());
    let mut grants = Vec::from_iter(grants.filter(|grant| !grant.is_empty()));
    grants.sort();
    grants.dedup();
    (!grants.is_empty()).then(|| set(CAPABILITIES_ATTRIBUTE, grants))
}

/// Lists the `configured` maximums, and the agent's own hard limits for the others.
pub(super) fn rlimits_attribute(configured: &[(&str, u64)]) -> Result<v1::Attribute, Error> {
    let mut bounds = Vec::new();
    for (kind, resource) in RLIMITS {
        let name = kind.trim_start_matches("RLMT_").to_lowercase();
        let maximums = configured.iter().filter(|(other, _)| *other == kind);
        let configured_max = maximums.map(|(_, max)| *max).min();
        let settable = settable_rlimit_max(resource);
        if configured_max > Some(settable) {
            let problem = format!("the agent cannot raise {name} above {settable}; raise the agent's own hard limit");
            return Err(Error::new("max-rlimits", problem));
        }
        let max = configured_max
            .or(getrlimit(resource).maximum)
            .unwrap_or(UNLIMITED)
            .min(settable);
        if max != UNLIMITED {
            bounds.push(format!("{name}={max}"));
        }
    }
    Ok(set(RLIMITS_ATTRIBUTE, bounds))
}
