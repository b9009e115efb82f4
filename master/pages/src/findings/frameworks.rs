//! Frameworks that are away, and those that keep others from being served.

use super::{Finding, Ignoring, has_held};
use crate::links;
use crate::model::{FrameworkState, Millis, Model};
use crate::text::{count, quoted, span};

/// A scheduler that is restarted is back by then. The masters may have needed 10 s to notice that it left.
const AWAY: Millis = 3_000;
/// A scheduler has found a new leader by then.
const NOT_BACK: Millis = 10_000;
const HELD: Millis = 10_000;

pub(super) fn look(model: &Model, now: Millis, ignoring: &mut Ignoring<'_>, list: &mut Vec<Finding>) {
    for framework in &model.frameworks {
        let name = &framework.name;
        let is_away = matches!(framework.state, FrameworkState::Away | FrameworkState::NotBack);
        // After an election schedulers subscribe again, as after any other end of their streams.
        let since = framework
            .since
            .or(model.elected.filter(|_| framework.state == FrameworkState::NotBack));
        let least = if framework.since.is_some() { AWAY } else { NOT_BACK };
        if is_away && framework.tasks > 0 && has_held(since, now, least) && ignoring.tells("framework-away", name) {
            let ends = match since.map(|since| since + framework.failover_timeout - now) {
                Some(left) if left > 0 => format!("are killed in {}", span(left)),
                _ => format!("are killed {} after it left", span(framework.failover_timeout)),
            };
            let tasks = match framework.tasks {
                1 => format!("Its task {}.", ends.replacen("are", "is", 1)),
                tasks => format!("Its {} tasks {ends}.", count(tasks)),
            };
            list.push(Finding {
                reason: format!("{tasks} Start its scheduler again."),
                names: vec![name.clone()],
                since,
                page: links::framework(&framework.id),
                link: "Show the framework",
                command: "proffer frameworks".to_owned(),
                ..Finding::new("framework-away", format!("{name} is away."))
            });
        }
        let holds = framework.state == FrameworkState::HeldBack && has_held(framework.since, now, HELD);
        if holds && ignoring.tells("offers-held", name) {
            list.push(Finding {
                reason: "Until it answers in time, it is offered only what no other wants.".to_owned(),
                names: vec![name.clone()],
                since: framework.since,
                page: links::framework(&framework.id),
                link: "Show the framework",
                command: format!("proffer why {}", quoted(name)),
                ..Finding::new(
                    "offers-held",
                    format!("{name} holds offers that others wait for, or reads too slowly."),
                )
            });
        }
    }
}
