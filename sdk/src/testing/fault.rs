//! The faults that every framework must survive.

use std::fmt;

/// A fault for [`StandardFaults`](super::StandardFaults) or a [`FakeMaster`](super::FakeMaster).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Fault {
    /// The scheduler is killed, and started again.
    SchedulerKill,
    /// A second scheduler replaces one that is still alive.
    Takeover,
    /// The leading master is killed.
    Election,
    /// An agent is killed and restarted. Its tasks keep running.
    AgentRestart,
    /// An agent becomes unreachable. Its tasks keep running, and return with it.
    LostAgent,
    /// An agent is drained, which kills its tasks.
    Drain,
}

impl Fault {
    /// The six standard faults.
    pub const STANDARD: [Fault; 6] = [
        Fault::SchedulerKill,
        Fault::Takeover,
        Fault::Election,
        Fault::AgentRestart,
        Fault::LostAgent,
        Fault::Drain,
    ];
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Fault::SchedulerKill => "scheduler kill",
            Fault::Takeover => "takeover",
            Fault::Election => "election",
            Fault::AgentRestart => "agent restart",
            Fault::LostAgent => "lost agent",
            Fault::Drain => "drain",
        })
    }
}
