//! Health findings about frameworks: disconnected, or throttled for holding offers.
//!
//! A throttled framework gets fewer offers, or none. Each `*_GRACE` constant is how long a
//! condition may last, in milliseconds, before it is reported.

use super::schedulers::rotation_advice;
use super::{Finding, IgnoreFilter, has_lasted};
use crate::links;
use crate::model::{FrameworkState, Millis, Model};
use crate::text::{count, duration, quoted};

/// The time for a restarted scheduler to reconnect. It starts when the masters detect the disconnect, up to 10 s late.
const RECONNECT_GRACE: Millis = 3_000;
/// The time for a scheduler to find the new leader after an election.
const FAILOVER_GRACE: Millis = 10_000;
const THROTTLED_GRACE: Millis = 10_000;

pub(super) fn check(model: &Model, now: Millis, filter: &mut IgnoreFilter<'_>, findings: &mut Vec<Finding>) {
    for framework in &model.frameworks {
        let name = &framework.name;
        let is_disconnected = matches!(
            framework.state,
            FrameworkState::Disconnected | FrameworkState::Recovered
        );
        // An election disconnects all schedulers, so a `Recovered` framework has been disconnected since the election.
        let since = framework
            .since
            .or(model.elected.filter(|_| framework.state == FrameworkState::Recovered));
        let grace = if framework.since.is_some() {
            RECONNECT_GRACE
        } else {
            FAILOVER_GRACE
        };
        if is_disconnected
            && (framework.tasks > 0 || framework.is_shared)
            && has_lasted(since, now, grace)
            && filter.should_report("framework-away", name)
        {
            let kill_notice = match since.map(|since| since + framework.failover_timeout - now) {
                Some(remaining) if remaining > 0 => format!("are killed in {}", duration(remaining)),
                _ => format!(
                    "are killed {} after the disconnect",
                    duration(framework.failover_timeout)
                ),
            };
            let reason = match framework.tasks {
                0 => format!(
                    "It accepts no requests and starts no workloads. Restart its scheduler, or remove it with \
                     `proffer frameworks rm {}`.",
                    quoted(&framework.id)
                ),
                1 => format!(
                    "Its task {}. Restart its scheduler.",
                    kill_notice.replacen("are", "is", 1)
                ),
                tasks => format!("Its {} tasks {kill_notice}. Restart its scheduler.", count(tasks)),
            };
            findings.push(Finding {
                reason: reason + &rotation_advice(model, &framework.principal),
                names: vec![name.clone()],
                since,
                page: links::framework(&framework.id),
                link: "Show the framework",
                command: "proffer frameworks".to_owned(),
                ..Finding::new("framework-away", format!("{name} is disconnected."))
            });
        }
        let is_hoarding =
            framework.state == FrameworkState::Throttled && has_lasted(framework.since, now, THROTTLED_GRACE);
        if is_hoarding && filter.should_report("offers-held", name) {
            findings.push(Finding {
                reason: "It gets fewer offers until it responds in time, or its backlog has shrunk.".to_owned(),
                names: vec![name.clone()],
                since: framework.since,
                page: links::framework(&framework.id),
                link: "Show the framework",
                command: format!("proffer why {}", quoted(name)),
                ..Finding::new(
                    "offers-held",
                    format!("{name} holds offers that other frameworks are waiting for, or has a backlog."),
                )
            });
        }
    }
}
