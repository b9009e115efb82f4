//! Leader discovery: chooses which master to try next, and how long to wait first. Agents, the SDK and joining masters use it.
//!
//! Only the leader serves calls. A follower returns gRPC `UNAVAILABLE`, with the metadata `proffer-leader: host:port` if it
//! knows the leader. The search runs in rounds. A round tries each configured master at most once, and follows redirects
//! immediately. The previous leader comes last, because it has just failed. Unsuccessful rounds are separated by exponential
//! backoff with jitter. A follower delays its response until an election is over, so a search usually succeeds in its
//! first round.

use std::collections::BTreeSet;
use std::time::Duration;

use proffer_units::backoff::Backoff;

/// The initial connect timeout. It is short, so that a dead machine does not delay the search.
const CONNECT_TIMEOUT_MIN: Duration = Duration::from_millis(500);
const CONNECT_TIMEOUT_MAX: Duration = Duration::from_secs(4);
/// The initial response timeout. It detects a frozen master, which accepts connections but never responds.
const RESPONSE_TIMEOUT_MIN: Duration = Duration::from_secs(3);
const RESPONSE_TIMEOUT_MAX: Duration = Duration::from_secs(15);
/// The maximum number of redirects that one round follows to addresses that are not in the configured list.
const UNCONFIGURED_REDIRECTS_MAX: usize = 4;
/// The maximum random delay before reconnecting after the leader is lost. It spreads out the thousands of agents that
/// lose the leader at once.
const RECONNECT_JITTER: Duration = Duration::from_millis(100);
/// The delay after a round whose redirects did not lead to the leader. The leader is probably changing: one follower
/// still named the old leader, or the new one was tried just before its election.
const FAST_RETRY_DELAY: Duration = Duration::from_millis(10);
/// The maximum number of rounds in one search that end with [`FAST_RETRY_DELAY`]. After that the backoff applies.
const FAST_RETRIES_MAX: u32 = 3;

/// The backoff settings of a search, which trade finding the leader quickly against load on the masters.
#[derive(Debug, Clone, Copy)]
pub struct SearchPolicy {
    backoff_min: Duration,
    backoff_max: Duration,
    backoff_factor: f64,
    /// If set, a round ends at the first master that responds without a usable redirect, because the other masters are
    /// unlikely to know more. The following rounds poll the same master, up to this many times. The search then moves
    /// on, because that master may be partitioned from the others.
    polls_per_master: Option<u32>,
}

impl SearchPolicy {
    /// For schedulers and commands. The backoff stays short, because an election takes less than a second.
    pub const LOW_LATENCY: Self = SearchPolicy {
        backoff_min: Duration::from_millis(100),
        backoff_max: Duration::from_secs(1),
        backoff_factor: 1.25,
        polls_per_master: None,
    };

    /// For agents, of which there are thousands, and for joining masters, which may wait for long.
    pub const LOW_LOAD: Self = SearchPolicy {
        backoff_min: Duration::from_millis(200),
        backoff_max: Duration::from_secs(5),
        backoff_factor: 1.5,
        polls_per_master: Some(3),
    };
}

/// The reason to give up on a master.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum MasterFailure {
    /// The connection failed.
    Unreachable,
    /// The master accepted the connection, but did not respond in time.
    TimedOut,
    /// The master did not serve the call. Contains the leader's address if the master sent a redirect.
    NotLeader(Option<String>),
    /// The master was the leader, and an established session with it has ended.
    SessionLost,
}

impl MasterFailure {
    /// Classifies a failed call: `NotLeader` if the master itself returned `UNAVAILABLE`, and otherwise `Unreachable`.
    pub fn from_status(status: &tonic::Status) -> Self {
        let leader = status.metadata().get(proffer_proto::metadata::LEADER);
        let leader = leader.and_then(|leader| leader.to_str().ok());
        let leader = leader.filter(|leader| !leader.is_empty()).map(str::to_owned);
        match status.code() {
            // A status with a source error was made by the local transport. One without a source came from the master.
            tonic::Code::Unavailable if std::error::Error::source(status).is_none() => Self::NotLeader(leader),
            _ => Self::Unreachable,
        }
    }
}

/// The state of a search. Keep it across reconnections, so that it remembers the previous leader.
#[derive(Debug)]
pub struct LeaderSearch {
    masters: Vec<String>,
    policy: SearchPolicy,
    candidate: String,
    previous_leader: Option<String>,
    /// The leader according to the master that was tried last.
    redirect: Option<String>,
    /// The index in `masters` at which a round starts.
    round_start: usize,
    /// The masters tried in this round.
    tried: BTreeSet<String>,
    /// Some master was reachable in this round.
    reached: bool,
    /// Some master named a leader in this round.
    redirected: bool,
    /// The rounds that ended with [`FAST_RETRY_DELAY`] since a leader was last found.
    fast_retries: u32,
    /// True if the next connection asks for the leader only. See [`LeaderSearch::is_leader_only`].
    leader_only: bool,
    /// Consecutive rounds in which no master was reachable.
    unreachable_rounds: u32,
    /// Response timeouts since a leader was last found.
    timeouts: u32,
    /// How often the current candidate has been polled. See [`SearchPolicy::polls_per_master`].
    polls: u32,
    backoff: Backoff,
    /// Returns a number in [0, 1).
    random: fn() -> f64,
}

impl LeaderSearch {
    /// Starts at the first of the masters.
    pub fn new(masters: Vec<String>, policy: SearchPolicy) -> Self {
        LeaderSearch {
            masters,
            policy,
            candidate: String::new(),
            previous_leader: None,
            redirect: None,
            round_start: 0,
            tried: BTreeSet::new(),
            reached: false,
            redirected: false,
            fast_retries: 0,
            leader_only: false,
            unreachable_rounds: 0,
            timeouts: 0,
            polls: 0,
            backoff: Backoff::new(policy.backoff_min, policy.backoff_max, policy.backoff_factor, 0),
            random: || f64::from(u32::from_le_bytes(proffer_identity::random())) / 2_f64.powi(32),
        }
    }

    /// Replaces the list of masters, after the group has changed.
    pub fn set_masters(&mut self, masters: Vec<String>) {
        self.masters = masters;
    }

    /// Advances to the next master, and returns its address.
    pub fn next_candidate(&mut self) -> String {
        // The round is exhausted here only if the caller cancelled an attempt without reporting its result.
        if self.peek().is_none() {
            self.tried.clear();
        }
        self.candidate = self.peek().cloned().unwrap_or_default();
        self.redirect = None;
        self.tried.insert(self.candidate.clone());
        self.candidate.clone()
    }

    /// Returns the address that [`next_candidate`](Self::next_candidate) returned last.
    pub fn candidate(&self) -> &str {
        &self.candidate
    }

    /// Returns true if the candidate should complete the TLS handshake only if it is the leader. This holds for one round after a
    /// lost session, and saves the followers a handshake for each agent.
    pub fn is_leader_only(&self) -> bool {
        self.leader_only
    }

    /// Returns the timeout for connecting. It doubles with each round in which no master is reachable.
    pub fn connect_timeout(&self) -> Duration {
        doubled(CONNECT_TIMEOUT_MIN, self.unreachable_rounds).min(CONNECT_TIMEOUT_MAX)
    }

    /// Returns the timeout for the candidate's response. It doubles each time it expires.
    pub fn response_timeout(&self) -> Duration {
        doubled(RESPONSE_TIMEOUT_MIN, self.timeouts).min(RESPONSE_TIMEOUT_MAX)
    }

    /// Records the leader, and resets the backoff and the timeouts.
    pub fn found(&mut self, leader: &str) {
        *self = LeaderSearch {
            candidate: leader.to_owned(),
            previous_leader: Some(leader.to_owned()),
            round_start: self.round_start,
            random: self.random,
            ..LeaderSearch::new(std::mem::take(&mut self.masters), self.policy)
        };
    }

    /// Records that the candidate failed, and returns the delay before the next attempt.
    pub fn failed(&mut self, failure: MasterFailure) -> Duration {
        self.reached |= failure != MasterFailure::Unreachable;
        match failure {
            MasterFailure::Unreachable => {}
            MasterFailure::TimedOut => self.timeouts = self.timeouts.saturating_add(1),
            MasterFailure::SessionLost => return self.restart(),
            MasterFailure::NotLeader(leader) => {
                self.redirected |= leader.is_some();
                (self.redirect, self.leader_only) = (leader, false);
                if let Some(polls_max) = self.policy.polls_per_master
                    && self.usable_redirect().is_none()
                {
                    return self.poll_again(polls_max);
                }
            }
        }
        if self.peek().is_some() {
            return Duration::ZERO;
        }
        if std::mem::take(&mut self.leader_only) {
            // The followers refused the handshake, and the leader may not be in the configured list: ask for a redirect
            // now.
            self.tried.clear();
            return Duration::ZERO;
        }
        self.round_start += 1;
        self.end_round()
    }

    /// Starts over at a random other master, so that the agents spread over all of them.
    fn restart(&mut self) -> Duration {
        let leader = std::mem::take(&mut self.candidate);
        self.found(&leader);
        let others: Vec<_> = (0..self.masters.len())
            .filter(|&index| self.masters[index] != leader)
            .collect();
        let choice = (others.len() as f64 * (self.random)()) as usize;
        self.round_start = others.get(choice).copied().unwrap_or_default();
        // With a single configured master, only its redirect can lead to the leader.
        self.leader_only = self.masters.len() > 1;
        RECONNECT_JITTER.mul_f64((self.random)())
    }

    /// Ends the round. The next one starts at the candidate, unless that has been polled `polls_max` times.
    fn poll_again(&mut self, polls_max: u32) -> Duration {
        self.polls += 1;
        self.previous_leader = None;
        let index = self.masters.iter().position(|master| *master == self.candidate);
        self.round_start = index.unwrap_or(self.round_start);
        if self.polls >= polls_max || index.is_none() {
            (self.polls, self.redirect) = (0, None);
            self.round_start += 1;
        }
        self.end_round()
    }

    /// Returns the delay of a fast retry, or one between half and all of the current backoff.
    fn end_round(&mut self) -> Duration {
        self.unreachable_rounds = match std::mem::take(&mut self.reached) {
            true => 0,
            false => self.unreachable_rounds.saturating_add(1),
        };
        self.tried.clear();
        if std::mem::take(&mut self.redirected) && self.fast_retries < FAST_RETRIES_MAX {
            self.fast_retries += 1;
            return FAST_RETRY_DELAY;
        }
        self.backoff.next_delay_with((self.random)())
    }

    /// Returns the redirect if this round may follow it. Otherwise it is kept for the next round.
    fn usable_redirect(&self) -> Option<&String> {
        let is_configured = |address: &String| self.masters.contains(address);
        let unconfigured = self.tried.iter().filter(|address| !is_configured(address)).count();
        let redirect = self.redirect.as_ref().filter(|leader| !self.tried.contains(*leader));
        redirect.filter(|leader| unconfigured < UNCONFIGURED_REDIRECTS_MAX || is_configured(leader))
    }

    /// Returns the next master of this round.
    fn peek(&self) -> Option<&String> {
        let (before, after) = self.masters.split_at(self.round_start % self.masters.len().max(1));
        let others = after.iter().chain(before);
        let others = others.filter(|address| Some(*address) != self.previous_leader.as_ref());
        let mut untried = others
            .chain(&self.previous_leader)
            .filter(|address| !self.tried.contains(*address));
        self.usable_redirect().or_else(|| untried.next())
    }
}

fn doubled(duration: Duration, times: u32) -> Duration {
    duration * (1 << times.min(8))
}

#[cfg(test)]
mod tests;
