//! Findings about frameworks: disconnected, or throttled for holding offers.

use super::{Finding, IgnoreFilter, has_lasted};
use crate::links;
use crate::model::{FrameworkState, Millis, Model};
use crate::text::{count, quoted, span};

/// A restarted scheduler reconnects within this time. The masters may have needed 10 s to detect the disconnect.
const AWAY: Millis = 3_000;
/// A scheduler finds a new leader within this time.
const NOT_BACK: Millis = 10_000;
const HELD: Millis = 10_000;

pub(super) fn look(model: &Model, now: Millis, filter: &mut IgnoreFilter<'_>, list: &mut Vec<Finding>) {
    for framework in &model.frameworks {
        let name = &framework.name;
        let is_away = matches!(
            framework.state,
            FrameworkState::Disconnected | FrameworkState::Recovered
        );
        // An election disconnects all schedulers.
        let since = framework
            .since
            .or(model.elected.filter(|_| framework.state == FrameworkState::Recovered));
        let least = if framework.since.is_some() { AWAY } else { NOT_BACK };
        if is_away
            && framework.tasks > 0
            && has_lasted(since, now, least)
            && filter.should_report("framework-away", name)
        {
            let ends = match since.map(|since| since + framework.failover_timeout - now) {
                Some(left) if left > 0 => format!("are killed in {}", span(left)),
                _ => format!("are killed {} after the disconnect", span(framework.failover_timeout)),
            };
            let tasks = match framework.tasks {
                1 => format!("Its task {}.", ends.replacen("are", "is", 1)),
                tasks => format!("Its {} tasks {ends}.", count(tasks)),
            };
            list.push(Finding {
                reason: format!("{tasks} Restart its scheduler."),
                names: vec![name.clone()],
                since,
                page: links::framework(&framework.id),
                link: "Show the framework",
                command: "proffer frameworks".to_owned(),
                ..Finding::new("framework-away", format!("{name} is disconnected."))
            });
        }
        let holds = framework.state == FrameworkState::Throttled && has_lasted(framework.since, now, HELD);
        if holds && filter.should_report("offers-held", name) {
            list.push(Finding {
                reason: "Until it responds in time, it is offered only resources that no other framework wants."
                    .to_owned(),
                names: vec![name.clone()],
                since: framework.since,
                page: links::framework(&framework.id),
                link: "Show the framework",
                command: format!("proffer why {}", quoted(name)),
                ..Finding::new(
                    "offers-held",
                    format!("{name} holds offers that other frameworks are waiting for, or reads events too slowly."),
                )
            });
        }
    }
}
