//! The state of the cluster between two changes, and the arithmetic of quota and fair shares.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::history::{History, TaskRun, Wait};
use crate::scenario::{Job, Scenario};

pub(super) struct Snapshot<'a> {
    pub(super) scenario: &'a Scenario,
    pub(super) period: Range<u64>,
    /// The CPUs of each agent, or 0 for one that is not there.
    capacities: Vec<u32>,
    pub(super) running: Vec<(&'a TaskRun, &'a Job)>,
    /// The waiting jobs, in queue order.
    pub(super) waiting: Vec<(&'a Wait, &'a Job)>,
}

pub(super) fn all<'a>(scenario: &'a Scenario, history: &'a History) -> Vec<Snapshot<'a>> {
    let periods = history.runs.iter().map(|run| &run.period);
    let periods = periods.chain(history.waits.iter().map(|wait| &wait.period));
    let changes = periods.flat_map(|period| [period.start, period.end]);
    let changes = changes.chain(scenario.incidents.iter().map(|(at, _)| *at));
    let changes: BTreeSet<u64> = changes.chain([history.end_ms]).collect();
    let changes: Vec<u64> = changes.range(..=history.end_ms).copied().collect();
    let snapshot = |pair: &[u64]| {
        let now = &pair[0];
        let agents = history.agents.iter();
        let running = history.runs.iter().filter(|run| run.period.contains(now));
        let mut waiting: Vec<&Wait> = history.waits.iter().filter(|wait| wait.period.contains(now)).collect();
        waiting.sort_by_key(|wait| wait.job);
        Snapshot {
            scenario,
            period: pair[0]..pair[1],
            capacities: agents
                .map(|agent| agent.cpus * u32::from(agent.period.contains(now)))
                .collect(),
            running: running.map(|run| (run, &scenario.jobs[run.job])).collect(),
            waiting: waiting
                .into_iter()
                .map(|wait| (wait, &scenario.jobs[wait.job]))
                .collect(),
        }
    };
    changes.windows(2).map(snapshot).collect()
}

/// Returns a role's ancestors, top-level first, and then the role.
pub(super) fn path(role: &str) -> impl Iterator<Item = &str> {
    role.match_indices('/').map(|(end, _)| &role[..end]).chain([role])
}

pub(super) fn is_within(role: &str, ancestor: &str) -> bool {
    let rest = role.strip_prefix(ancestor);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

impl Snapshot<'_> {
    /// Returns true if an incident happened at the start of this period.
    pub(super) fn follows_incident(&self) -> bool {
        self.scenario.incidents.iter().any(|(at, _)| *at == self.period.start)
    }

    /// The CPUs of each agent that remain beside the running tasks of the selected jobs.
    pub(super) fn free_beside(&self, is_counted: impl Fn(&Job) -> bool) -> Vec<u32> {
        let mut free = self.capacities.clone();
        for (run, job) in self.running.iter().filter(|(_, job)| is_counted(job)) {
            free[run.agent] -= job.cpus;
        }
        free
    }

    fn used_by(&self, is_counted: impl Fn(&str) -> bool) -> u32 {
        let own = self.running.iter().filter(|(_, job)| is_counted(&job.role));
        own.map(|(_, job)| job.cpus).sum()
    }

    /// The CPUs that a role and its descendants use.
    pub(super) fn usage(&self, role: &str) -> u32 {
        self.used_by(|own| is_within(own, role))
    }

    /// Returns true if the limits of a role and its ancestors allow this many more CPUs.
    pub(super) fn is_within_limits(&self, role: &str, cpus: u32) -> bool {
        path(role).all(|role| {
            let limit = self.scenario.settings(role).limit;
            limit.is_none_or(|limit| self.usage(role) + cpus <= limit)
        })
    }

    /// The CPUs that are kept free for the guarantees of other top-level roles.
    pub(super) fn headroom(&self, role: &str) -> u32 {
        let others = self.scenario.roles.iter().filter(|(other, _)| !is_within(role, other));
        let unmet = others.map(|(other, settings)| settings.guarantee.saturating_sub(self.usage(other)));
        unmet.sum()
    }

    /// Returns true if a role is below its fair share on every level of the tree, even if all active roles want
    /// everything.
    pub(super) fn is_surely_below_share(&self, role: &str) -> bool {
        let guaranteed: u32 = self.scenario.roles.values().map(|settings| settings.guarantee).sum();
        let capacity = self.capacities.iter().sum::<u32>().saturating_sub(guaranteed);
        let levels = self.levels(role, capacity, |_| f64::INFINITY);
        levels.into_iter().all(|(used, share)| used < share)
    }

    /// Returns true if a role is below its guarantee, or below its fair share on some level of the tree once the shares
    /// that other roles do not want are redistributed.
    pub(super) fn may_be_below_share(&self, role: &str) -> bool {
        let is_guaranteed = path(role).any(|role| self.usage(role) < self.scenario.settings(role).guarantee);
        let demand = |group: Group<'_>| {
            let waiting = self.waiting.iter().filter(|(_, job)| group.contains(&job.role));
            let wanted = waiting.map(|(_, job)| job.width()).sum::<u32>() + self.used_by(|role| group.contains(role));
            f64::from(wanted.min(self.scenario.settings(group.role).limit.unwrap_or(u32::MAX)))
        };
        let levels = self.levels(role, self.capacities.iter().sum(), demand);
        is_guaranteed || levels.into_iter().any(|(used, share)| used < share)
    }

    /// Returns the usage and the weighted max-min fair share of each group that contains a role and has competitors.
    fn levels(&self, role: &str, capacity: u32, demand: impl Fn(Group<'_>) -> f64) -> Vec<(f64, f64)> {
        let jobs = self.running.iter().map(|(_, job)| job);
        let jobs = jobs.chain(self.waiting.iter().map(|(_, job)| job));
        let mut active: BTreeSet<&str> = jobs.map(|job| job.role.as_str()).chain([role]).collect();
        let (mut share, mut levels) = (f64::from(capacity), Vec::new());
        for depth in 0..=path(role).count() {
            let own = Group::of(role, depth);
            let groups: BTreeSet<Group<'_>> = active.iter().map(|role| Group::of(role, depth)).collect();
            let claim = |group: &Group<'_>| (group.weight(self.scenario), demand(*group));
            let others = groups.iter().filter(|group| **group != own).map(claim).collect();
            share = fill(share, own.weight(self.scenario), others);
            if depth == 0 || groups.len() > 1 {
                levels.push((f64::from(self.used_by(|role| own.contains(role))), share));
            }
            active.retain(|role| own.contains(role));
        }
        levels
    }
}

/// Siblings that compete in the role tree: a role with its descendants, or a role's own frameworks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Group<'a> {
    role: &'a str,
    has_descendants: bool,
}

impl<'a> Group<'a> {
    fn of(role: &'a str, depth: usize) -> Self {
        let ancestor = path(role).nth(depth);
        Group {
            role: ancestor.unwrap_or(role),
            has_descendants: ancestor.is_some(),
        }
    }

    fn contains(self, role: &str) -> bool {
        role == self.role || self.has_descendants && is_within(role, self.role)
    }

    fn weight(self, scenario: &Scenario) -> f64 {
        let weight = scenario.settings(self.role).weight;
        f64::from(if self.has_descendants { weight } else { 1 })
    }
}

/// Returns the max-min fair share of a group with unlimited demand, given the weights and demands of the others.
fn fill(mut capacity: f64, weight: f64, mut others: Vec<(f64, f64)>) -> f64 {
    others.sort_by(|a, b| (a.1 / a.0).total_cmp(&(b.1 / b.0)));
    let mut weights = weight + others.iter().map(|(weight, _)| weight).sum::<f64>();
    for (weight, demand) in others {
        capacity -= demand.min(capacity * weight / weights);
        weights -= weight;
    }
    capacity
}
