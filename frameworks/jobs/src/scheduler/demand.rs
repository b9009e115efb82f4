//! Requests for offers: declaring demand, and reviving or suppressing offers. The *demand* is a list of *shapes*, each
//! the resources of one task with the number of such tasks.

use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::limits::SHAPES_MAX;
use proffer_proto::v1::Request as Shape;
use proffer_sdk::{Context, offer_constraints};

use super::{Jobs, now};
use crate::Millis;
use crate::queue::{Launchable, RunKey};
use crate::request::Request;

/// A gang or a revocable task needs several offers at the same time, so the offer filters are cleared this often while
/// such a step waits.
const REVIVE_INTERVAL_MS: Millis = 1000;

/// The demand that was last sent to the master.
#[derive(Debug, Default)]
pub(super) struct Demand {
    /// The number of launchable tasks of each step; `None` if nothing was sent in this subscription.
    counts: Option<BTreeMap<(RunKey, usize), u64>>,
    /// True if tasks were launched since then. The master has lowered its counts, even if ours are the same again.
    pub(super) is_stale: bool,
    revived_ms: Millis,
    /// True if offers were declined that the scheduler could have used.
    pub(super) needs_revive: bool,
}

impl Jobs {
    pub(super) fn request_offers(&mut self, context: &mut Context<Request>) {
        if !context.is_connected() {
            return;
        }
        let (now, subscribed) = (now(), self.roles.subscribed());
        let mut steps = self.queue.launchable(now);
        steps.retain(|step| self.store_error.is_none() && subscribed.contains(step.spec.role()));
        let counts: BTreeMap<_, _> = steps.iter().map(|step| ((step.key, step.step), step.count)).collect();
        let previous = self.demand.counts.as_ref();
        let has_new_step = counts
            .keys()
            .any(|step| previous.is_none_or(|previous| !previous.contains_key(step)));
        let mut specs = steps.iter().map(|step| &step.spec.steps[step.step]);
        let combines_offers = specs.any(|spec| spec.gang.is_some() || spec.revocable);
        let needs_revive = std::mem::take(&mut self.demand.needs_revive)
            || has_new_step
            || combines_offers && now.abs_diff(self.demand.revived_ms) >= REVIVE_INTERVAL_MS as u64;
        let is_stale = std::mem::take(&mut self.demand.is_stale);
        if previous == Some(&counts) && !is_stale && !needs_revive {
            return;
        }
        let active: BTreeSet<String> = steps.iter().map(|step| step.spec.role().to_owned()).collect();
        if !active.is_empty() {
            context.request(shapes(&steps));
            if needs_revive {
                context.revive_roles(active.iter().cloned().collect());
                self.demand.revived_ms = now;
            }
        }
        let idle: Vec<String> = subscribed.difference(&active).cloned().collect();
        if !idle.is_empty() && previous.is_none_or(|previous| !previous.keys().eq(counts.keys())) {
            context.suppress_roles(idle);
        }
        self.demand.counts = Some(counts);
    }
}

type Scalars = BTreeMap<String, f64>;

/// Returns the shapes, largest first, because the master counts a launch against the first shape that the task's
/// resources cover. With too many shapes it returns none: no demand is declared, and all agents are offered.
fn shapes(steps: &[Launchable]) -> Vec<Shape> {
    let mut shapes: Vec<((Scalars, &str), u32)> = Vec::new();
    for (step, scalars) in steps
        .iter()
        .flat_map(|step| shapes_of_step(step).into_iter().map(move |shape| (step, shape)))
    {
        let shape = (scalars, step.spec.role());
        let count = u32::try_from(step.count).unwrap_or(u32::MAX);
        match shapes.iter_mut().find(|(existing, _)| *existing == shape) {
            Some((_, total)) => *total = total.saturating_add(count),
            None => shapes.push((shape, count)),
        }
        if shapes.len() > SHAPES_MAX {
            return Vec::new();
        }
    }
    let size = |scalars: &BTreeMap<String, f64>| scalars.values().sum::<f64>();
    shapes.sort_by(|((a, _), _), ((b, _), _)| size(b).total_cmp(&size(a)));
    let requests = shapes.iter().map(|((scalars, role), count)| {
        let amounts: Vec<String> = scalars
            .iter()
            .map(|(name, amount)| format!("{name}:{amount}"))
            .collect();
        offer_constraints::demand(&amounts.join(";"), *count).map(|shape| offer_constraints::demand_for(role, shape))
    });
    requests.collect::<Result<_, _>>().unwrap_or_default()
}

/// The shapes of a step. A revocable step has one shape per resource, because revocable resources come in separate
/// offers, and such an offer may contain only one resource, such as CPUs.
fn shapes_of_step(step: &Launchable) -> Vec<BTreeMap<String, f64>> {
    let spec = &step.spec.steps[step.step];
    match spec.revocable {
        true => spec
            .task
            .scalars()
            .into_iter()
            .map(|scalar| BTreeMap::from([scalar]))
            .collect(),
        false => vec![spec.task.scalars()],
    }
}
