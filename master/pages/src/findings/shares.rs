//! Health findings about teams that have reached their share of a limit.

use proffer_proto::internal::shares::Tenant;

use super::{Finding, IgnoreFilter};
use crate::links;
use crate::model::Model;
use crate::text::{self, plain};

const KIND: &str = "team-at-share";

pub(super) fn check(model: &Model, filter: &mut IgnoreFilter<'_>, findings: &mut Vec<Finding>) {
    for reached in &model.reached_shares {
        let (noun, name) = match &reached.tenant {
            Tenant::Team(role) => ("team", role),
            Tenant::Principal(name) => ("principal", name),
            Tenant::System => continue,
        };
        if !filter.should_report(KIND, name) {
            continue;
        }
        let (page, link) = match noun == "team" && model.roles.contains_key(name) {
            true => (links::role(name), "Show the role"),
            false => ("/ui/roles".to_owned(), "Show the roles"),
        };
        let limit = plain(&reached.limit);
        let sentence = format!("The {noun} {} has reached its share of {limit}.", text::name(name));
        findings.push(Finding {
            reason: format!("The latest refusal: {}.", plain(&reached.refusal).trim_end_matches('.')),
            names: vec![name.clone()],
            since: Some(reached.since),
            page,
            link,
            ..Finding::new(KIND, sentence)
        });
    }
}
