//! Health findings about stalls: waiting work that the allocator's invariants require to have started.

use super::{Finding, IgnoreFilter};
use crate::links;
use crate::model::{Model, StallKind};
use crate::text::quoted;

pub(super) fn check(model: &Model, filter: &mut IgnoreFilter<'_>, findings: &mut Vec<Finding>) {
    for stall in &model.stalls {
        let (kind, role, framework) = (stall.kind.finding(), &stall.role, &stall.framework_name);
        let (sentence, reason) = match stall.kind {
            StallKind::Idle => (
                format!("The cluster is idle, although {framework} has waiting tasks in role {role}."),
                "They fit the free resources and the role's limits. Check whether its scheduler declines its offers.",
            ),
            StallKind::Starved => (
                format!("{role} is below its fair share, and the tasks of {framework} still wait."),
                "Every task that ran when they began to wait has finished.",
            ),
        };
        if filter.should_report(kind, role) {
            findings.push(Finding {
                reason: reason.to_owned(),
                names: vec![role.clone()],
                since: Some(stall.since),
                page: links::role(role),
                link: "Show the role",
                command: format!("proffer why {}", quoted(role)),
                ..Finding::new(kind, sentence)
            });
        }
    }
}
