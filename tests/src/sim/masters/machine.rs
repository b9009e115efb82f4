//! A simulated master machine: its disk, its clock and its process.

use super::Process;
use super::disk::Disk;
use crate::sim::world::Event;

/// A machine that is idle, powered off, or running a master.
#[derive(Debug)]
pub(crate) struct Machine {
    /// The Raft member id, created with the work directory. `None` on an empty disk.
    pub(crate) member: Option<u64>,
    pub(crate) disk: Disk,
    pub(crate) process: Option<Process>,
    /// Incremented at each process exit. Events for an older incarnation are dropped.
    pub(crate) incarnation: u64,
    /// The clock skew, in milliseconds.
    pub(crate) clock_ahead: i64,
    /// The events queued while the process is paused.
    pub(crate) paused: Option<Vec<Event>>,
    /// Until this time, agents, frameworks and other clients cannot reach it.
    pub(crate) cut_from_clients_until: u64,
    /// True if the process is restarted when it exits.
    pub(crate) in_service: bool,
    /// The deadline of the driver's timer, in simulation time.
    pub(crate) wake: Option<u64>,
}

impl Machine {
    pub(crate) fn new(disk: Disk) -> Self {
        Machine {
            member: None,
            disk,
            process: None,
            incarnation: 0,
            clock_ahead: 0,
            paused: None,
            cut_from_clients_until: 0,
            in_service: false,
            wake: None,
        }
    }

    pub(crate) fn leads(&self) -> bool {
        self.process.as_ref().is_some_and(Process::leads)
    }

    /// The local time.
    pub(crate) fn clock(&self, now: u64) -> u64 {
        now.saturating_add_signed(self.clock_ahead)
    }

    /// Converts a local time to simulation time.
    pub(crate) fn true_time(&self, shown: u64) -> u64 {
        shown.saturating_add_signed(-self.clock_ahead)
    }
}
