//! The initial registry of a new group.
//!
//! A level is a version of the registry's format; a group uses the highest level that all of its masters support.
//! `Access::closed` is true if the cluster requires authentication.

use proffer_proto::access::Access;
use proffer_proto::internal::registry::{Member, Registry};

/// New groups at this level or above require authentication, and their masters need a cluster key.
pub const AUTHENTICATION_LEVEL: u32 = 4;

/// Returns true if a new group at this level requires authentication.
pub fn requires_authentication_at(level: u32) -> bool {
    level >= AUTHENTICATION_LEVEL
}

/// Returns the initial registry, which is identical on all masters of the group.
pub fn first_registry(members: &[Member]) -> Registry {
    let mut members = members.to_vec();
    members.sort_by_key(|member| member.id);
    let level = members.iter().map(|member| member.level).min();
    let requires_authentication = level.is_some_and(requires_authentication_at);
    Registry {
        level,
        members,
        access: requires_authentication.then_some(Access { closed: Some(true) }),
        ..Registry::default()
    }
}
