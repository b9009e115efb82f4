//! Each team's share of the constraints that the masters accept from one framework.
//!
//! A call that exceeds a limit fails for all teams. Constraints only save offers, so those beyond a team's share are
//! left out, and the scheduler declines the unsuitable offers itself.

use std::collections::BTreeSet;

use proffer_proto::internal::pattern_cost::{FRAMEWORK_REGEXES_MAX, ROLE_CONSTRAINTS_MAX};
use proffer_proto::internal::shares::{Tenant, Usage};
use proffer_proto::v1::scheduler::OfferConstraints;
use proffer_proto::v1::scheduler::attribute_constraint::predicate::Predicate;
use proffer_proto::v1::scheduler::offer_constraints::RoleConstraints;
use prost::Message as _;

use super::TaskRequest;

/// The size limit of the constraints in one call. A request carries them as JSON, which can be six times as large.
const BYTES_MAX: u64 = 2 << 20;

#[derive(Default)]
struct Shares {
    regexes: Usage,
    bytes: Usage,
}

impl Shares {
    /// Counts the constraints and returns true if they fit into the share of the role's team.
    fn admit(&mut self, role: &str, constraints: &RoleConstraints, counts_regexes: bool) -> bool {
        let all = || constraints.groups.iter().flat_map(|group| &group.attribute_constraints);
        let predicates = all().filter_map(|constraint| constraint.predicate.predicate.as_ref());
        let regexes = predicates
            .filter(|predicate| matches!(predicate, Predicate::TextMatches(_) | Predicate::TextNotMatches(_)));
        let regexes = if counts_regexes { regexes.count() as u64 } else { 0 };
        let (team, bytes) = (Tenant::of_role(role), constraints.encoded_len() as u64);
        let fits = all().count() <= ROLE_CONSTRAINTS_MAX
            && self.regexes.check(FRAMEWORK_REGEXES_MAX as u64, &team, regexes).is_ok()
            && self.bytes.check(BYTES_MAX, &team, bytes).is_ok();
        if fits {
            self.regexes.add(&team, regexes);
            self.bytes.add(&team, bytes);
        }
        fits
    }
}

/// Removes the constraints of the requests beyond their team's share. Their roles take any offers, because the master
/// may keep choosing an unsuitable agent for such a request.
pub(super) fn limit_requests(requests: &mut [TaskRequest], any_offers: &mut BTreeSet<String>) {
    let (mut shares, mut distinct) = (Shares::default(), BTreeSet::new());
    for request in requests {
        let Some(constraints) = &request.options.constraints else {
            continue;
        };
        // The master compiles equal constraints once.
        let encoded = constraints.encode_to_vec();
        if shares.admit(&request.size.role, constraints, !distinct.contains(&encoded)) {
            distinct.insert(encoded);
        } else {
            request.options.constraints = None;
            any_offers.insert(request.size.role.clone());
        }
    }
}

/// Removes the offer constraints of the roles beyond their team's share. The `active` roles come first.
pub(super) fn limit_roles(constraints: &mut OfferConstraints, active: &BTreeSet<&String>) {
    let mut shares = Shares::default();
    for is_active in [true, false] {
        constraints
            .role_constraints
            .retain(|role, constraints| active.contains(role) != is_active || shares.admit(role, constraints, true));
    }
}

#[cfg(test)]
mod tests {
    use proffer_proto::v1::scheduler::AttributeConstraint;

    use super::*;
    use crate::offer_constraints::{Attribute, constraints};
    use crate::offers::TaskShape;
    use crate::{Demand, RequestOptions};

    fn patterns(prefix: &str, count: usize) -> Vec<AttributeConstraint> {
        let pattern = |number| Attribute::hostname().matches(format!("{prefix}-{number}.*"));
        (0..count).map(pattern).collect()
    }

    fn add(demand: &mut Demand, role: &str, id: usize, group: Vec<AttributeConstraint>) {
        let mut options = RequestOptions::default();
        options.id = Some(format!("{role}-{id}"));
        options.constraints = constraints([(role, [group])]).role_constraints.remove(role);
        demand.add_with(role, &TaskShape::default().cpus(1.0), 1, options);
    }

    #[test]
    fn one_team_leaves_offer_constraints_for_the_others() {
        let greedy = (0..20).map(|number| (format!("a/{number}"), vec![patterns("a", 32)]));
        let wide = ("b".to_owned(), vec![vec![Attribute::named("rack").exists(); 32]; 9]);
        let mut all = constraints(greedy.chain([wide, ("c".to_owned(), vec![patterns("c", 32)])]));
        let active = ["a/7", "b", "c"].map(str::to_owned);
        limit_roles(&mut all, &active.iter().collect());
        let kept: BTreeSet<&str> = all.role_constraints.keys().map(String::as_str).collect();
        assert!(
            kept.contains("a/7") && kept.contains("c") && kept.len() == 4,
            "{kept:?}"
        );
    }

    #[test]
    fn requests_beyond_the_share_lose_their_constraints_and_take_any_offers() {
        let mut demand = Demand::new();
        for id in 0..100 {
            add(&mut demand, "a", id, patterns(&id.to_string(), 32));
            add(
                &mut demand,
                "b",
                id,
                vec![Attribute::hostname().equals("x".repeat(100_000))],
            );
            add(&mut demand, "c", id, patterns("same", 32));
        }
        let sent = demand.for_master(&["a", "b", "c"].map(str::to_owned).into());
        let constrained = |role: &str| {
            let requests = sent.requests.iter().filter(|request| request.size.role == role);
            requests.filter(|request| request.options.constraints.is_some()).count()
        };
        assert_eq!(
            (sent.requests.len(), ["a", "b", "c"].map(constrained)),
            (300, [3, 9, 100])
        );
        assert_eq!(Vec::from_iter(sent.any_offers), ["a", "b"]);
    }
}
