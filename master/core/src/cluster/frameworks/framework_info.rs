//! Validation of `FrameworkInfo` and subscription options, including the fields that must not change.

use std::collections::BTreeSet;

use proffer_proto::v1::framework_info::capability::Type as Capability;
use proffer_proto::v1::{self, scheduler};
use proffer_proto::{Rejection, limits, roles};

use crate::allocation::allocator::Constraints;
use crate::allocation::offer_preferences::{self, SubscriptionOptions};
use crate::state::framework::has_capability;

/// The size limit of an encoded `FrameworkInfo`. The registry stores it, and every launch sends it to an agent.
const INFO_BYTES_MAX: usize = 512 << 10;
/// The limit for the user name, `LOGIN_NAME_MAX` of Linux. The master stores a copy of the name with every task.
const USER_BYTES_MAX: usize = 256;

/// Validates the fields that SUBSCRIBE and UPDATE_FRAMEWORK share.
pub(super) fn check(
    info: &v1::FrameworkInfo,
    suppressed: Vec<String>,
    constraints: Option<scheduler::OfferConstraints>,
) -> Result<SubscriptionOptions, Rejection> {
    check_info(info).map_err(|rejection| rejection.within("framework_info"))?;
    let roles = offer_preferences::roles_of(info);
    for (index, role) in suppressed.iter().enumerate() {
        if !roles.contains(role) {
            let problem = format!("is {role:?}, which is not a role of the framework");
            let field = format!("suppressed_roles[{index}]");
            return Err(Rejection::new(field, problem, "a role that `framework_info` names"));
        }
    }
    let compile = |raw_constraints| {
        check_constraints(raw_constraints).and_then(|()| offer_preferences::compile(raw_constraints, &roles))
    };
    let compiled = constraints.as_ref().map(compile);
    let compiled = compiled
        .transpose()
        .map_err(|rejection| rejection.within("offer_constraints"))?;
    Ok(SubscriptionOptions {
        suppressed: suppressed.into_iter().collect(),
        constraints: compiled.unwrap_or_default(),
        raw_constraints: constraints,
    })
}

/// Checks the size of offer constraints before they are compiled.
fn check_constraints(raw_constraints: &scheduler::OfferConstraints) -> Result<(), Rejection> {
    limits::check_size(raw_constraints, "a set of constraints", limits::DESCRIPTION_BYTES_MAX)?;
    let checked = Constraints::check_patterns(raw_constraints.role_constraints.values());
    checked.map_err(|rejection| rejection.within("role_constraints"))
}

fn check_info(info: &v1::FrameworkInfo) -> Result<(), Rejection> {
    limits::check_size(info, "a framework", INFO_BYTES_MAX)?;
    if info.user.len() > USER_BYTES_MAX {
        let problem = format!("has {} bytes", info.user.len());
        return Err(Rejection::new("user", problem, format!("up to {USER_BYTES_MAX} bytes")));
    }
    let timeout = info.failover_timeout();
    if timeout.is_nan() || timeout < 0.0 {
        let problem = format!("is {timeout}");
        return Err(Rejection::new("failover_timeout", problem, "seconds, 0 or more"));
    }
    let multi_role = has_capability(info, Capability::MultiRole);
    #[allow(deprecated)]
    let role = info.role.as_deref();
    if multi_role && role.is_some_and(|role| role != roles::ANY) {
        let accepted = "`roles` alone, for a framework with the capability MULTI_ROLE";
        return Err(Rejection::new("role", "is set", accepted));
    }
    if !multi_role && !info.roles.is_empty() {
        let accepted = "`role`, or the capability MULTI_ROLE";
        return Err(Rejection::new("roles", "is set", accepted));
    }
    if let Some(role) = role {
        roles::check(role, "role")?;
    }
    let mut seen = BTreeSet::new();
    for (index, role) in info.roles.iter().enumerate() {
        let field = format!("roles[{index}]");
        roles::check(role, &field)?;
        if !seen.insert(role) {
            return Err(Rejection::new(
                field,
                format!("is a duplicate of {role:?}"),
                "each role once",
            ));
        }
    }
    for (role, filters) in &info.offer_filters {
        offer_preferences::minimum_offer_size(filters)
            .map_err(|rejection| rejection.within(format!("offer_filters[{role:?}]")))?;
    }
    Ok(())
}

/// Overwrites the immutable fields in `new` with those of the first subscription. The master does this instead of
/// rejecting a scheduler that sends other values, because a rejection would lock the framework out and eventually kill
/// its tasks.
pub(super) fn keep_immutable_fields(old: &v1::FrameworkInfo, new: &mut v1::FrameworkInfo) {
    new.user.clone_from(&old.user);
    new.checkpoint = old.checkpoint;
}

/// Rejects changes of immutable fields.
pub(super) fn check_change(old: &v1::FrameworkInfo, new: &v1::FrameworkInfo) -> Result<(), Rejection> {
    let immutable = |field: &str, old: String, new: String| {
        Err(Rejection::new(
            field,
            format!("changes from {old} to {new}"),
            "the value from the framework's first subscription",
        ))
    };
    // A framework that predates authentication may set its principal once.
    if old.principal != new.principal && !old.principal().is_empty() {
        let text = |info: &v1::FrameworkInfo| format!("{:?}", info.principal());
        return immutable("principal", text(old), text(new));
    }
    if old.user != new.user {
        return immutable("user", format!("{:?}", old.user), format!("{:?}", new.user));
    }
    if old.checkpoint() != new.checkpoint() {
        return immutable("checkpoint", old.checkpoint().to_string(), new.checkpoint().to_string());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proffer_proto::v1::scheduler::attribute_constraint::predicate::Predicate;
    use scheduler::attribute_constraint::{self, predicate::TextMatches};
    use scheduler::offer_constraints::{RoleConstraints, role_constraints::Group};

    use super::*;

    /// Builds constraints for this many roles, with one regular expression each.
    fn constraints(roles: usize, regex: &str) -> scheduler::OfferConstraints {
        let predicate = Some(Predicate::TextMatches(TextMatches { regex: regex.into() }));
        let attribute_constraints = vec![scheduler::AttributeConstraint {
            predicate: attribute_constraint::Predicate { predicate },
            ..Default::default()
        }];
        let groups = vec![Group { attribute_constraints }];
        let of_role = |role| (format!("r{role}"), RoleConstraints { groups: groups.clone() });
        scheduler::OfferConstraints {
            role_constraints: (0..roles).map(of_role).collect(),
        }
    }

    #[test]
    fn a_long_user_is_rejected() {
        let info = v1::FrameworkInfo {
            user: "u".repeat(257),
            ..Default::default()
        };
        assert_eq!(check_info(&info).unwrap_err().field, "user");
    }

    #[test]
    fn regular_expressions_are_limited_across_roles() {
        assert_eq!(check_constraints(&constraints(256, "a.*")), Ok(()));
        for raw_constraints in [
            constraints(257, "a.*"),
            constraints(1, &"a".repeat(9_000)),
            constraints(20, r"(?i)[\S]"),
        ] {
            let rejection = check(&v1::FrameworkInfo::default(), Vec::new(), Some(raw_constraints)).err();
            assert_eq!(rejection.unwrap().field, "offer_constraints.role_constraints");
        }
    }
}
