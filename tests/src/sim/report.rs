//! Statistics and failure reports of simulator runs.

use std::fmt;

use super::checkers::Violation;

/// Statistics of one or more runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Report {
    /// Runs.
    pub seeds: u64,
    /// Virtual milliseconds.
    pub virtual_ms: u64,
    /// Events handled.
    pub events: u64,
    /// Faults injected.
    pub faults: u64,
    /// Leaders that were killed or lost power.
    pub leader_kills: u64,
    /// Other masters that were killed or lost power.
    pub other_kills: u64,
    /// The power failures among them.
    pub power_losses: u64,
    /// Masters that lost their disk.
    pub wiped: u64,
    /// Network partitions between masters.
    pub partitions: u64,
    /// Connections of a follower that a running leader refused.
    pub refused_links: u64,
    /// Terms that had a leader.
    pub terms: u64,
    /// Applied membership changes.
    pub group_changes: u64,
    /// Snapshots that a master installed from another.
    pub snapshots: u64,
    /// Committed changes.
    pub committed: u64,
    /// Tasks started.
    pub tasks: u64,
    /// Tasks reported as preempted.
    pub preempted: u64,
    /// Status updates that reached their frameworks.
    pub updates: u64,
    /// Confirmed volume creations and destructions.
    pub operations: u64,
    /// Gangs that were launched.
    pub gangs: u64,
    /// Dedicated offers.
    pub dedicated: u64,
    /// Tasks of task groups that were launched.
    pub grouped: u64,
    /// Tasks that were launched on custom executors.
    pub entrusted: u64,
    /// Corrupted agent journals.
    pub damaged: u64,
    /// Allowed calls of the guest principal.
    pub granted: u64,
    /// Requested quota changes.
    pub quotas: u64,
    /// Rejected invalid calls.
    pub refused: u64,
    /// Times that a scheduler triggered backpressure.
    pub behind: u64,
    /// Completed state store calls.
    pub state_calls: u64,
    /// State store writes that exceeded the size limit.
    pub state_refused: u64,
    /// State store calls whose response was lost.
    pub state_unknown: u64,
    /// Equal for every run of one seed.
    pub trace_hash: u64,
}

impl Report {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Report) {
        let pairs = [
            (&mut self.seeds, other.seeds),
            (&mut self.virtual_ms, other.virtual_ms),
            (&mut self.events, other.events),
            (&mut self.faults, other.faults),
            (&mut self.leader_kills, other.leader_kills),
            (&mut self.other_kills, other.other_kills),
            (&mut self.power_losses, other.power_losses),
            (&mut self.wiped, other.wiped),
            (&mut self.partitions, other.partitions),
            (&mut self.refused_links, other.refused_links),
            (&mut self.terms, other.terms),
            (&mut self.group_changes, other.group_changes),
            (&mut self.snapshots, other.snapshots),
            (&mut self.committed, other.committed),
            (&mut self.tasks, other.tasks),
            (&mut self.preempted, other.preempted),
            (&mut self.updates, other.updates),
            (&mut self.operations, other.operations),
            (&mut self.gangs, other.gangs),
            (&mut self.dedicated, other.dedicated),
            (&mut self.grouped, other.grouped),
            (&mut self.entrusted, other.entrusted),
            (&mut self.damaged, other.damaged),
            (&mut self.granted, other.granted),
            (&mut self.quotas, other.quotas),
            (&mut self.refused, other.refused),
            (&mut self.behind, other.behind),
            (&mut self.state_calls, other.state_calls),
            (&mut self.state_refused, other.state_refused),
            (&mut self.state_unknown, other.state_unknown),
        ];
        for (sum, part) in pairs {
            *sum += part;
        }
        self.trace_hash ^= other.trace_hash;
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{} seeds, {} virtual seconds, {} events, {} faults",
            self.seeds,
            self.virtual_ms / 1000,
            self.events,
            self.faults
        )?;
        writeln!(
            f,
            "masters: {} leaders killed, {} others killed ({} by loss of power, {} lost their disk), {} partitions, \
             {} refused links",
            self.leader_kills, self.other_kills, self.power_losses, self.wiped, self.partitions, self.refused_links
        )?;
        writeln!(
            f,
            "groups: {} terms with a leader, {} changes of the group, {} snapshots sent, {} committed changes",
            self.terms, self.group_changes, self.snapshots, self.committed
        )?;
        writeln!(
            f,
            "frameworks: {} tasks, {} preempted, {} status updates, {} operations; {} state calls answered, {} for lack of room refused, \
             {} with unknown outcome",
            self.tasks,
            self.preempted,
            self.updates,
            self.operations,
            self.state_calls,
            self.state_refused,
            self.state_unknown
        )?;
        writeln!(
            f,
            "also: {} gangs, {} dedicated offers, {} tasks of groups, {} of executors, {} damaged journals, \
             {} calls by a grant, {} quotas, {} calls without sense, {} times that a reader was behind",
            self.gangs,
            self.dedicated,
            self.grouped,
            self.entrusted,
            self.damaged,
            self.granted,
            self.quotas,
            self.refused,
            self.behind
        )
    }
}

/// A run that violated an invariant.
#[derive(Debug, Clone)]
pub struct SimFailure {
    /// The seed that reproduces it.
    pub seed: u64,
    pub violation: Violation,
    /// The virtual time of the violation.
    pub at_ms: u64,
    /// The tail of the trace.
    pub history: String,
}

impl fmt::Display for SimFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.history)?;
        writeln!(
            f,
            "seed {} at {} ms: {}: {}",
            self.seed, self.at_ms, self.violation.checker, self.violation.what
        )?;
        write!(
            f,
            "replay it: cargo run -p proffer-tests --bin proffer-harness -- sim --seed {} --trace",
            self.seed
        )
    }
}

impl std::error::Error for SimFailure {}
