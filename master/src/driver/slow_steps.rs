//! Logging of steps that are slow enough to delay raft heartbeats.
//!
//! A step is the handling of one input by the master's state machine. Steps and raft share one thread.

use std::time::{Duration, Instant};

use proffer_master_core::Input;

/// A step that takes longer than this puts the leader at risk of an election timeout.
const SLOW_STEP_THRESHOLD: Duration = Duration::from_millis(100);

/// Times one step, including its effects.
#[derive(Debug)]
pub(super) struct StepTimer {
    kind: &'static str,
    started: Instant,
}

impl StepTimer {
    pub(super) fn start(kind: &'static str) -> Self {
        StepTimer {
            kind,
            started: Instant::now(),
        }
    }

    pub(super) fn finish(self, effects: usize) {
        let elapsed = self.started.elapsed();
        if elapsed >= SLOW_STEP_THRESHOLD {
            let (input, spent_ms) = (self.kind, elapsed.as_millis() as u64);
            tracing::warn!(
                input,
                spent_ms,
                effects,
                "the master's event loop took so long to handle one input that it may have delayed raft heartbeats"
            );
        }
    }
}

/// Returns the name of an input, without its content.
pub(super) fn kind(input: &Input) -> &'static str {
    match input {
        Input::Committed { .. } => "committed",
        Input::ProposalDropped { .. } => "proposal dropped",
        Input::BecameLeader { .. } => "became leader",
        Input::LostLeadership => "lost leadership",
        Input::AgentRegister { .. } => "agent register",
        Input::AgentMessage { .. } => "agent message",
        Input::AgentDisconnected { .. } => "agent disconnected",
        Input::Subscribe { .. } => "SUBSCRIBE",
        Input::SchedulerCall { call, .. } => call.r#type().as_str_name(),
        Input::SchedulerDisconnected { .. } => "scheduler disconnected",
        Input::Behind { .. } => "behind",
        Input::Continue { .. } => "continue",
        Input::Operator { call, .. } => call.r#type().as_str_name(),
        Input::OperatorSubscribe { .. } => "operator SUBSCRIBE",
        Input::OperatorDisconnected { .. } => "operator left",
        Input::Quotas { .. } => "quotas",
        Input::Access { .. } => "access",
        Input::State { .. } => "state",
        Input::Watch { .. } => "watch",
        Input::WatchEnded { .. } => "watch ended",
        Input::AtShare { .. } => "at share",
        Input::Resumed => "resumed",
        Input::Readable { .. } => "readable",
        Input::Unreadable { .. } => "unreadable",
        Input::ClockJumped => "clock set",
        Input::Probe => "probe",
        Input::Tick => "tick",
    }
}
