//! Conversion of placement constraints to the offer constraints that the master evaluates.
//!
//! The result admits every agent that satisfies the constraints, and possibly others: the master cannot select by
//! `@agent`, compares only text attributes, and gets only patterns that are cheap to compile. So a scheduler still tests each offer with
//! [`first_violated`](crate::constraints::first_violated).

use proffer_proto::v1::scheduler::AttributeConstraint;
use proffer_proto::v1::scheduler::offer_constraints::{RoleConstraints, role_constraints::Group};
use proffer_sdk::offer_constraints::Attribute;

use crate::constraints::{Constraint, Operator};
use crate::container_options::ContainerOptions;
use crate::patterns::{self, MasterPattern};

/// A pattern for every value with a character outside ASCII.
const NOT_ASCII: &str = r"(?s:.*[^\x00-\x7F].*)";

/// The offer constraints of one request. `None` if any agent could be suitable.
pub fn role_constraints(constraints: &[Constraint]) -> Option<RoleConstraints> {
    let attribute_constraints = attribute_constraints(constraints);
    (!attribute_constraints.is_empty()).then(|| RoleConstraints {
        groups: vec![Group { attribute_constraints }],
    })
}

/// Like [`role_constraints`], for tasks with these options.
pub fn role_constraints_with<'a>(
    constraints: &[Constraint],
    options: impl IntoIterator<Item = &'a ContainerOptions>,
) -> Option<RoleConstraints> {
    let mut all = constraints.to_vec();
    all.extend(options.into_iter().flat_map(ContainerOptions::offer_constraints));
    role_constraints(&all)
}

/// The conditions of one group. Empty if any agent could be suitable.
pub fn attribute_constraints(constraints: &[Constraint]) -> Vec<AttributeConstraint> {
    constraints.iter().filter_map(attribute_constraint).collect()
}

fn attribute_constraint(constraint: &Constraint) -> Option<AttributeConstraint> {
    let is_hostname = matches!(constraint.attribute.as_str(), "hostname" | "@hostname");
    let attribute = match constraint.attribute.as_str() {
        "@agent" => return None,
        "@region" => Attribute::region(),
        "@zone" => Attribute::zone(),
        _ if is_hostname => Attribute::hostname(),
        name => Attribute::named(name),
    };
    match &constraint.operator {
        Operator::Like(pattern) => match patterns::for_master(pattern) {
            MasterPattern::Unchanged => Some(attribute.matches(pattern)),
            MasterPattern::Ascii(reduced) => Some(attribute.matches(format!("{reduced}|{NOT_ASCII}"))),
            MasterPattern::Unavailable => (!is_hostname).then(|| attribute.exists()),
        },
        Operator::Unlike(pattern) => match patterns::for_master(pattern) {
            MasterPattern::Unchanged => Some(attribute.differs_from(pattern)),
            MasterPattern::Ascii(reduced) => Some(attribute.differs_from(reduced)),
            MasterPattern::Unavailable => None,
        },
        Operator::Cluster(Some(value)) => Some(attribute.equals(value)),
        _ => (!is_hostname).then(|| attribute.exists()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_constraint_becomes_the_narrowest_condition_that_the_master_can_test() {
        for (text, expected) in [
            ("rack:LIKE:r[12]", Some(Attribute::named("rack").matches("r[12]"))),
            ("@zone:UNLIKE:a:b", Some(Attribute::zone().differs_from("a:b"))),
            ("hostname:CLUSTER:h1", Some(Attribute::hostname().equals("h1"))),
            ("rack:GROUP_BY:3", Some(Attribute::named("rack").exists())),
            (
                r"rack:LIKE:\d",
                Some(Attribute::named("rack").matches(format!("[0-9]|{NOT_ASCII}"))),
            ),
            (r"rack:UNLIKE:\d", Some(Attribute::named("rack").differs_from("[0-9]"))),
            ("rack:LIKE:a{9999}", Some(Attribute::named("rack").exists())),
            ("rack:UNLIKE:a)|(b", None),
            ("hostname:UNIQUE", None),
            ("@agent:CLUSTER:a1", None),
        ] {
            let constraints = [text.parse().unwrap()];
            assert_eq!(role_constraints(&constraints).is_some(), expected.is_some(), "{text}");
            assert_eq!(attribute_constraints(&constraints), Vec::from_iter(expected), "{text}");
        }
    }
}
