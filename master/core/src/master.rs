//! The master's state machine and its `step` function.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proffer_proto::internal::link::agent_message::Body as FromAgent;
use proffer_proto::internal::registry as wire;
use proffer_proto::internal::registry::change::Body;
use proffer_proto::v1::FrameworkId;
use proffer_proto::v1::scheduler::call::Type as CallType;

use crate::allocation::{
    self, Allocation, evacuation, offer_hoarding, offers, quota, revocable,
    waiting::{self, gangs},
};
use crate::calls::view::View;
use crate::calls::{
    LeaderState, agent_messages, authorization, credential_revocation, framework_state, operator, operator_events,
    pending_calls, publish, request_forwarding, roles, scheduler,
};
use crate::cluster::frameworks::{self, StreamState};
use crate::cluster::{Cluster, agents, drain, maintenance, pending_updates, proposals, update_replay};
use crate::state::caller::Caller;
use crate::state::config::{Config, PlantedBug};
use crate::state::effect::{Answer, Effect, Effects};
use crate::state::event_history::EventHistory;
use crate::state::input::{Input, ProposalId};
use crate::state::registry::{Access, Registry, RegistrySnapshot};
use crate::state::step::Step;
use crate::state::time::Timestamp;
use crate::state::timers::Timer;
use crate::state::{BaseState, Counters};

#[derive(Debug, Default)]
pub struct Master {
    pub(crate) config: Config,
    pub(crate) registry: Registry,
    history: EventHistory,
    /// The log index of the last applied change.
    applied: u64,
    /// The latest time passed to `step`. It never decreases during a leadership term.
    now: Timestamp,
    /// The number of proposals so far.
    proposed: u64,
    /// The number of leadership checks (confirmations by a majority, for linearizable reads) so far.
    leadership_checks: u64,
    /// The leader's state. `None` on followers.
    pub(crate) leader: Option<Box<LeaderState>>,
}

impl Master {
    pub fn new(config: Config) -> Self {
        Master {
            config,
            ..Master::default()
        }
    }

    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Replaces the registry with a snapshot. Only for followers, because it drops the leader state.
    pub fn restore(&mut self, registry: wire::Registry) {
        self.registry = Registry::from_wire(registry);
        self.applied = 0;
        self.leader = None;
    }

    /// Adds the event of an already applied change to the history.
    pub fn restore_event(&mut self, index: u64, change: &wire::Change) {
        self.history.add(index, change, &self.registry);
    }

    /// Returns the sequence number of the latest event in the history, or 0.
    pub fn last_event(&self) -> u64 {
        self.history.last()
    }

    /// Returns a snapshot of the registry. This is cheap at any size.
    pub fn image(&self) -> RegistrySnapshot {
        self.registry.snapshot()
    }

    /// Returns the whole registry as a protobuf message.
    pub fn registry(&self) -> wire::Registry {
        self.registry.snapshot().to_wire()
    }

    /// Returns the masters of the group, by id.
    pub fn members(&self) -> &BTreeMap<u64, wire::Member> {
        self.registry.members.present()
    }

    /// Returns the ids of the last [`REMOVED_MEMBERS_MAX`](crate::REMOVED_MEMBERS_MAX) removed masters, oldest first.
    pub fn removed_members(&self) -> &VecDeque<u64> {
        self.registry.members.removed()
    }

    /// Returns the access control data. A change replaces the `Arc`, so holders can detect it by comparing pointers.
    pub fn access(&self) -> &Arc<Access> {
        &self.registry.access
    }

    /// Returns the encrypted value of a secret.
    pub fn secret(&self, name: &str) -> Option<&Bytes> {
        let entry = self.registry.state.get(proffer_proto::secrets::NAMESPACE, name);
        entry.map(|entry| &entry.value)
    }

    /// Returns the caller that last subscribed as this framework.
    pub fn caller_of(&self, framework: &FrameworkId) -> Option<&Caller> {
        let leader = self.leader.as_deref()?;
        let slot = leader.framework_ids.get(framework)?;
        leader.frameworks[*slot].caller.as_ref()
    }

    /// Returns the registry level, the format version of the replicated state. Changes that need a higher level must
    /// not be proposed.
    pub fn level(&self) -> u32 {
        self.registry.level()
    }

    pub fn is_leader(&self) -> bool {
        self.leader.is_some()
    }

    /// Returns the delay before the driver should send the next `Input::Probe`, which advances the clock for offer
    /// timeouts. Returns `None` if no probe is needed.
    pub fn next_probe(&self) -> Option<Duration> {
        let leader = self.leader.as_deref()?;
        let is_needed = !leader.offers.is_empty() || !leader.throttled.is_empty();
        leader.offer_clock.next_probe(&self.config).filter(|_| is_needed)
    }

    /// Returns a read-only view of the cluster, or `None` on followers. This is cheap at any size.
    pub fn view(&self) -> Option<View> {
        let leader = self.leader.as_deref()?;
        Some(View::new(leader, &self.config, &self.registry, &self.history))
    }

    /// Applies one input, and appends its effects in the order in which they must be carried out.
    pub fn step(&mut self, now: Timestamp, input: Input, effects: &mut Effects) {
        self.finish_batch(self.now, effects);
        self.apply(now, input, effects);
        self.run_cycle(effects);
    }

    /// Like [`step`](Self::step), but may postpone the allocation cycle until [`finish_batch`](Self::finish_batch).
    /// Resources that a batch frees on one agent then merge into one offer, and one event carries many offers.
    pub fn step_batched(&mut self, now: Timestamp, input: Input, effects: &mut Effects) {
        if !is_batchable(&input) {
            return self.step(now, input, effects);
        }
        self.apply(now, input, effects);
        let Some((leader, mut step)) = self.handler_args(effects) else {
            return;
        };
        if allocation::may_postpone(leader) {
            leader.is_cycle_postponed = true;
            operator_events::publish(leader, &mut step);
        } else {
            self.run_cycle(effects);
        }
    }

    /// Runs the allocation cycle if [`step_batched`](Self::step_batched) has postponed it. The driver must call this
    /// before it waits for inputs.
    pub fn finish_batch(&mut self, now: Timestamp, effects: &mut Effects) {
        if self.leader.as_ref().is_some_and(|leader| leader.is_cycle_postponed) {
            self.now = self.now.max(now);
            self.run_cycle(effects);
        }
    }

    /// Handles an input, without the allocation cycle.
    fn apply(&mut self, now: Timestamp, input: Input, effects: &mut Effects) {
        self.now = match input {
            // These inputs discard all timers, so the time may go back.
            Input::BecameLeader { .. } | Input::ClockJumped => now,
            _ => self.now.max(now),
        };
        match input {
            Input::Committed {
                index,
                proposal,
                change,
            } => self.committed(index, proposal, &change, effects),
            Input::BecameLeader { incarnation } => self.become_leader(incarnation, Counters::default(), effects),
            Input::LostLeadership => self.step_down(effects),
            Input::ClockJumped => self.rebuild_leader_state(effects),
            input => match self.handler_args(effects) {
                Some((leader, mut step)) => handle(leader, &mut step, input),
                None => handle_on_follower(&self.registry, input, effects),
            },
        }
        if let Some((leader, mut step)) = self.handler_args(effects) {
            pending_calls::resume_deferred(leader, &mut step);
            request_forwarding::fail_disconnected(leader, &mut step);
            drain::advance(leader, &mut step);
        }
    }

    fn run_cycle(&mut self, effects: &mut Effects) {
        if let Some((leader, mut step)) = self.handler_args(effects) {
            leader.is_cycle_postponed = false;
            allocation::run(leader, &mut step);
            operator_events::publish(leader, &mut step);
            arm_timer(leader, &mut step);
        }
    }

    /// Splits the master into the arguments of a handler. Returns `None` on followers.
    fn handler_args<'a>(&'a mut self, effects: &'a mut Effects) -> Option<(&'a mut LeaderState, Step<'a>)> {
        let leader = self.leader.as_deref_mut()?;
        let step = Step {
            config: &self.config,
            registry: &self.registry,
            history: &self.history,
            proposed: &mut self.proposed,
            leadership_checks: &mut self.leadership_checks,
            now: self.now,
            effects,
        };
        Some((leader, step))
    }

    fn committed(&mut self, index: u64, proposal: Option<ProposalId>, change: &wire::Change, effects: &mut Effects) {
        if index <= self.applied {
            return;
        }
        self.applied = index;
        let is_disconnection = matches!(change.body, Some(Body::FrameworkDisconnected(_)));
        if is_disconnection && self.leader.is_none() && self.config.has_planted_bug(PlantedBug::FollowersSkipChanges) {
            return;
        }
        let removed = match &change.body {
            Some(Body::SetPrincipals(set)) => credential_revocation::holders(&self.registry.access, &set.removed),
            _ => Vec::new(),
        };
        let applied = self.registry.apply(index, change);
        self.history.add(index, change, &self.registry);
        let Some((leader, mut step)) = self.handler_args(effects) else {
            return;
        };
        framework_state::on_applied(leader, &mut step, index, change, &applied);
        if matches!(change.body, Some(Body::SetAccess(_) | Body::SetPrincipals(_))) {
            credential_revocation::enforce(leader, &mut step, &removed);
        }
        if let Some(pending) = proposal.and_then(|id| leader.pending.remove(&id)) {
            pending_calls::on_committed(leader, &mut step, pending, (index, &applied));
        } else if let Some(proposal) = proposal.and_then(|id| leader.proposals.remove(&id)) {
            proposals::on_committed(leader, &mut step, proposal);
        } else if !framework_state::is_independent(change) {
            self.rebuild_leader_state(effects);
        }
    }

    /// Rebuilds the leader state, so that all agents and schedulers reconnect. Needed after a clock jump, or after an
    /// unexpected registry change: one that was reported as dropped, or one from an earlier term.
    fn rebuild_leader_state(&mut self, effects: &mut Effects) {
        let Some(leader) = &mut self.leader else { return };
        let (incarnation, counters) = (leader.incarnation.clone(), std::mem::take(&mut leader.counters));
        self.become_leader(incarnation, counters, effects);
    }

    /// Builds the leader state from the registry. New ids use `incarnation` and continue from `counters`.
    fn become_leader(&mut self, incarnation: String, counters: Counters, effects: &mut Effects) {
        self.step_down(effects);
        let allocation = Allocation::new(BaseState::new(incarnation, counters, self.now), &self.config);
        self.leader = Some(Box::new(LeaderState::new(Cluster::new(allocation))));
        if let Some((leader, mut step)) = self.handler_args(effects) {
            agents::recover(leader, &mut step);
            quota::recover(leader, &mut step);
            frameworks::recover(leader, &mut step);
            maintenance::apply_to_all_agents(leader, &mut step);
        }
    }

    /// Drops the leader state, fails pending calls and closes all streams.
    fn step_down(&mut self, effects: &mut Effects) {
        let Some(leader) = self.leader.take() else { return };
        for request in pending_calls::unanswered_requests(&leader) {
            effects.answer(request, Answer::NotLeader);
        }
        for connection in leader.connections.sorted().into_keys().copied() {
            effects.push(Effect::CloseAgent { connection });
        }
        for (stream, state) in &leader.streams {
            if let StreamState::Open(_) = state {
                effects.push(Effect::CloseStream { stream: *stream });
            }
        }
        leader.state.close(effects);
        leader.subscribers.close(effects);
    }
}

/// Returns true for the frequent inputs that do not rely on a completed allocation cycle. The ACCEPT of a gang does,
/// because older gangs have the first claim to freed resources.
fn is_batchable(input: &Input) -> bool {
    match input {
        Input::AgentMessage { message, .. } => matches!(
            message.body,
            Some(FromAgent::StatusUpdate(_) | FromAgent::Freed(_) | FromAgent::Pong(_))
        ),
        Input::SchedulerCall { call, .. } => match call.r#type() {
            CallType::Accept => call.accept.as_ref().is_some_and(|accept| accept.gang.is_none()),
            CallType::Decline | CallType::Acknowledge => true,
            _ => false,
        },
        Input::State { .. } | Input::Probe => true,
        _ => false,
    }
}

/// Sets the driver's timer if an earlier wake-up is needed.
fn arm_timer(leader: &mut LeaderState, step: &mut Step<'_>) {
    allocation::set_timers(leader, step);
    if let Some(at) = leader.timers.arm() {
        step.effects.push(Effect::Wake { at });
    }
}

fn tick(leader: &mut LeaderState, step: &mut Step<'_>) {
    leader.timers.tick(step.now);
    while let Some(timer) = leader.timers.pop_due(step.now) {
        match timer {
            Timer::Ping(agent) => agents::ping(leader, step, agent),
            Timer::AgentTimeout(agent) => agents::check_timeout(leader, step, agent),
            Timer::Drain(agent) => drain::retry(leader, agent),
            Timer::DrainDeadline(agent) => drain::kill_tasks(leader, step, agent),
            Timer::Heartbeat(framework) => frameworks::send_heartbeat(leader, step, framework),
            Timer::FrameworkTimeout(framework) => frameworks::check_timeout(leader, step, framework),
            Timer::Offers => offers::expire(leader, step),
            // The allocation cycle follows.
            Timer::Admission => {}
            Timer::UpdateRetry(framework) => pending_updates::retry(leader, step, framework),
            Timer::HoardingPenalty(framework) => offer_hoarding::start_trial(leader, step, framework),
            Timer::Gang(gang) => gangs::cancel_unplaced(leader, step, gang),
            Timer::WaitingScan => waiting::request_scan(leader),
            Timer::Revocable => revocable::request_scan(leader),
            Timer::Preemption(agent) => revocable::on_deadline(leader, step, agent),
            Timer::InverseOffer(agent, framework) => evacuation::on_filter_expired(leader, agent, framework),
            Timer::Filters => offers::expire_filters(leader, step.now),
            Timer::Workloads(framework) => publish::expire(leader, step, framework),
            Timer::PrivatePorts => crate::cluster::private_ports::flush(leader, step),
            Timer::ForwardedRequests => request_forwarding::expire(leader, step),
        }
    }
}

fn handle(leader: &mut LeaderState, step: &mut Step<'_>, input: Input) {
    match input {
        Input::ProposalDropped { proposal } => {
            if let Some(pending) = leader.pending.remove(&proposal) {
                pending_calls::on_dropped(leader, step, pending);
            } else if let Some(proposal) = leader.proposals.remove(&proposal) {
                proposals::on_dropped(leader, step, proposal);
            }
        }
        Input::AgentRegister {
            connection,
            register,
            address,
            credential,
        } => {
            let from = agents::Peer { address, credential };
            agents::register(leader, step, connection, *register, from);
        }
        Input::AgentMessage { connection, message } => agent_messages::handle(leader, step, connection, *message),
        Input::AgentDisconnected { connection } => agents::on_disconnected(leader, step, connection),
        Input::Subscribe {
            request,
            stream,
            dialect,
            caller,
            mut call,
        } => match authorization::authorize_subscribe(leader, step, &caller, &mut call) {
            Ok(()) => frameworks::subscribe(leader, step, request, (stream, dialect, caller), *call),
            Err(denial) => step.effects.answer(request, denial),
        },
        Input::SchedulerCall { request, stream, call } => scheduler::call(leader, step, request, stream, *call),
        Input::SchedulerDisconnected { stream } => frameworks::on_disconnected(leader, step, stream),
        Input::Behind { .. } if step.config.has_planted_bug(PlantedBug::SlowReadersFlooded) => {}
        Input::Behind { stream } => frameworks::set_lagging(leader, stream, true),
        Input::Continue { stream } => {
            frameworks::set_lagging(leader, stream, false);
            update_replay::resume(leader, step, stream);
        }
        Input::Operator { request, caller, call } => operator::call(leader, step, request, &caller, *call),
        Input::OperatorSubscribe {
            request,
            caller,
            stream,
        } => operator_events::subscribe(leader, step, request, &caller, stream),
        Input::Quotas { request, caller, call } => roles::quota_call(leader, step, request, &caller, *call),
        Input::OperatorDisconnected { stream } => operator_events::unsubscribe(leader, stream),
        Input::Access { request, caller, call } => authorization::call(leader, step, request, &caller, *call),
        Input::State { request, caller, call } => framework_state::call(leader, step, request, &caller, *call),
        Input::Watch {
            request,
            caller,
            stream,
            watch,
        } => framework_state::watch(leader, step, request, (&caller, stream), *watch),
        Input::AtShare { tenant, limit, refusal } => leader.at_share.note(step.now, &tenant, limit, &refusal),
        Input::Resumed => leader.suspend_timeouts(step.now),
        Input::WatchEnded { stream } => framework_state::on_stream_closed(leader, stream),
        Input::Readable { read } => framework_state::on_read_confirmed(leader, step, read),
        Input::Unreadable { read } => framework_state::on_read_failed(leader, step, read),
        Input::Probe => leader.offer_clock.advance(step.config),
        Input::Tick => tick(leader, step),
        Input::Committed { .. } | Input::BecameLeader { .. } | Input::LostLeadership | Input::ClockJumped => {}
    }
}

/// Handles an input on a follower. Everything that needs the leader is redirected.
fn handle_on_follower(registry: &Registry, input: Input, effects: &mut Effects) {
    match input {
        Input::Access { request, caller, call } => {
            let answer = authorization::call_on_follower(registry, &caller, &call);
            effects.answer(request, answer.unwrap_or(Answer::NotLeader));
        }
        Input::AgentRegister { connection, .. } => effects.push(Effect::CloseAgent { connection }),
        Input::Subscribe { request, .. }
        | Input::SchedulerCall { request, .. }
        | Input::Operator { request, .. }
        | Input::Quotas { request, .. }
        | Input::OperatorSubscribe { request, .. }
        | Input::State { request, .. }
        | Input::Watch { request, .. } => {
            effects.answer(request, Answer::NotLeader);
        }
        _ => {}
    }
}
