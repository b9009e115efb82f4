//! Leader election among several schedulers of one framework. One scheduler is *active*, and the others are *standbys*.
//! Each has a *control port*, on which it serves its HTTP API.
//!
//! The active scheduler holds a lease under the key `leader` in the framework state (the masters' key-value store), and
//! renews it once a second. A standby takes over when:
//!
//! - the key does not exist, as after a graceful shutdown,
//! - the active scheduler's control port refuses connections, or its address is now the standby's own, which proves
//!   that the active process is dead, or
//! - the lease has not been renewed for five seconds, measured on the standby's clock. Clocks are never compared.
//!
//! A scheduler that was only slow, and has lost its lease, does no harm. It checks the lease after every write to the
//! state, and acts on the write only if it still holds the lease. If a successor took over before that check, the old
//! scheduler does not act. If the successor took over later, it reads the write. The masters also reject the old
//! scheduler's later calls, because the subscription belongs to the successor. Before the old scheduler subscribes
//! again, it checks the lease.
//!
//! A scheduler's life cycle:
//!
//! ```text
//!   standby ---- acquires the lease ----> loads its state ----> subscribes, is active
//!      ^                                                              |
//!      +---------------------- loses the lease -----------------------+
//! ```
//!
//! [`ControlListener`] serves the control port. A standby redirects requests to the active scheduler.
//!
//! The `program` module (feature `program`) combines these parts.

#[cfg(feature = "program")]
pub(crate) mod background_renewal;
mod control_listener;

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::time::Instant;

pub use self::control_listener::ControlListener;
#[allow(deprecated)]
pub use crate::deprecated::Door;
use crate::masters::Masters;
use crate::platform::{host_name, network_id};
use crate::state::{Entry, Outcome, State, StateError};

/// The state key of the lease.
pub const LEADER: &str = "leader";

const RENEW_INTERVAL: Duration = Duration::from_secs(1);

/// The lease duration: a standby takes over after this long without a renewal.
const LEASE: Duration = Duration::from_secs(5);

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// If a standby has not polled the lease for this long, it may have missed renewals. It then restarts its lease timer.
const POLL_GAP_MAX: Duration = Duration::from_secs(1);

/// The timeout for probing a control port.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// This scheduler is not the active one, or that could not be determined.
#[derive(Debug, thiserror::Error)]
pub enum LeadershipError {
    /// Another scheduler is active.
    #[error("another scheduler has become the active one")]
    Overtaken,
    /// A call to the framework state failed.
    #[error("failed to {action} the key `{LEADER}` in the framework state")]
    State {
        /// The operation that failed.
        action: &'static str,
        /// The cause.
        source: StateError,
    },
}

/// The lease record, which identifies the active scheduler.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leader {
    /// A random id that is unique to this run of the scheduler.
    id: String,
    /// The address of its control port.
    control: String,
    /// If the control address is a loopback address: the network namespace in which it is valid.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    network: Option<String>,
    /// The number of times that the lease has been renewed.
    beat: u64,
}

impl Leader {
    /// Creates the record for a scheduler with this control port.
    pub fn new(control: SocketAddr) -> Self {
        Self {
            id: uuid::Uuid::new_v4().simple().to_string(),
            control: reachable(control),
            network: control.ip().is_loopback().then(network_id),
            beat: 0,
        }
    }

    /// Returns the address of the control port.
    pub fn control(&self) -> &str {
        &self.control
    }

    fn read(value: &[u8]) -> Option<Self> {
        serde_json::from_slice(value).ok()
    }

    fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("the leader record serializes to JSON")
    }

    /// Returns true if the control address means the same socket in this process as in the scheduler that wrote the
    /// record.
    fn is_same_network(&self) -> bool {
        self.network.as_ref().is_none_or(|network| *network == network_id())
    }
}

/// A scheduler that runs for election.
#[derive(Debug)]
pub struct Candidate {
    state: State,
    me: Leader,
}

/// A standby's view of the current lease.
struct LeaseObservation {
    version: u64,
    since: Instant,
    polled_at: Instant,
}

impl Candidate {
    /// Creates a candidate for the election in a state namespace.
    pub fn new(masters: Masters, namespace: &str, me: Leader) -> Self {
        Self {
            state: State::of(masters, namespace),
            me,
        }
    }

    /// Waits until this scheduler is elected. Meanwhile `on_leader` is called with the current leader.
    ///
    /// # Errors
    /// Fails if the masters do not support framework state or reject the namespace.
    pub async fn lead(self, mut on_leader: impl FnMut(Option<&Leader>)) -> Result<Lease, LeadershipError> {
        let mut observation: Option<LeaseObservation> = None;
        loop {
            let entry = match self.state.get(LEADER).await {
                Ok(entry) => entry,
                Err(StateError::Unavailable(why)) => {
                    tracing::warn!(why, "waiting for a leading master");
                    continue;
                }
                Err(source) => return Err(failed("get")(source)),
            };
            let version = entry.as_ref().map_or(0, |entry| entry.version);
            // An unreadable record cannot belong to a participant in this election.
            let leader = entry.as_ref().and_then(|entry| Leader::read(&entry.value));
            let is_vacant = match &leader {
                None => true,
                Some(leader) => is_lease_expired(&mut observation, version) || self.is_dead(leader).await,
            };
            on_leader(leader.as_ref().filter(|_| !is_vacant));
            if is_vacant && let Some(lease) = self.try_acquire(version).await? {
                return Ok(lease);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn try_acquire(&self, version: u64) -> Result<Option<Lease>, LeadershipError> {
        let value = self.me.to_json();
        let outcome = self.state.compare_and_set(LEADER, version, value.clone()).await;
        match outcome.map_err(failed("set"))?.settle(&value) {
            Outcome::Done { version } => Ok(Some(Lease {
                state: self.state.clone(),
                me: self.me.clone(),
                version,
            })),
            Outcome::Conflict { .. } | Outcome::Unknown { .. } => Ok(None),
        }
    }

    /// Returns true if the leader's process is certainly dead.
    async fn is_dead(&self, leader: &Leader) -> bool {
        if !leader.is_same_network() {
            return false;
        }
        if leader.control == self.me.control {
            return true;
        }
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(&leader.control)).await;
        matches!(connected, Ok(Err(error)) if error.kind() == std::io::ErrorKind::ConnectionRefused)
    }
}

/// Returns true if the version has stayed the same for a whole lease, with no gap in polling.
fn is_lease_expired(observation: &mut Option<LeaseObservation>, version: u64) -> bool {
    let now = Instant::now();
    let previous = observation.take().filter(|previous| {
        let is_continuous = now.duration_since(previous.polled_at) < POLL_GAP_MAX + POLL_INTERVAL + CONNECT_TIMEOUT;
        previous.version == version && is_continuous
    });
    let since = previous.map_or(now, |previous| previous.since);
    *observation = Some(LeaseObservation {
        version,
        since,
        polled_at: now,
    });
    now.duration_since(since) >= LEASE
}

/// The active scheduler's lease. It is valid until another scheduler takes over.
#[derive(Debug)]
pub struct Lease {
    state: State,
    me: Leader,
    version: u64,
}

impl Lease {
    /// Returns a fence that checks this lease.
    pub fn fence(&self) -> Fence {
        Fence {
            state: self.state.clone(),
            id: Some(self.me.id.clone()),
        }
    }

    /// Renews the lease continuously. Returns when another scheduler has taken over.
    pub async fn keep(&mut self) {
        let mut delay = RENEW_INTERVAL;
        loop {
            tokio::time::sleep(std::mem::replace(&mut delay, RENEW_INTERVAL)).await;
            self.me.beat += 1;
            let value = self.me.to_json();
            let outcome = self.state.compare_and_set(LEADER, self.version, value.clone()).await;
            match outcome.map(|outcome| outcome.settle(&value)) {
                Ok(Outcome::Done { version }) => self.version = version,
                Ok(_) => match self.state.get(LEADER).await {
                    // The conflict is with this scheduler's own write: a background renewal, or one whose response was lost.
                    Ok(Some(entry)) if Leader::read(&entry.value).is_some_and(|leader| leader.id == self.me.id) => {
                        self.version = entry.version;
                        delay = Duration::ZERO;
                    }
                    Ok(_) => return,
                    Err(error) => tracing::warn!(%error, "failed to read which scheduler is active"),
                },
                Err(error) => tracing::warn!(%error, "failed to renew the scheduler's lease"),
            }
        }
    }

    /// Releases the lease, so that a standby can take over immediately.
    ///
    /// # Errors
    /// Fails if the state cannot be updated. Standbys then wait for the lease to expire.
    pub async fn release(self) -> Result<(), LeadershipError> {
        let Some(entry) = self.state.get(LEADER).await.map_err(failed("get"))? else {
            return Ok(());
        };
        if Leader::read(&entry.value).is_some_and(|leader| leader.id == self.me.id) {
            let deleted = self.state.compare_and_delete(LEADER, entry.version).await;
            let _ = deleted.map_err(failed("delete"))?;
        }
        Ok(())
    }
}

/// A fencing check: it verifies that a scheduler still holds the lease, and so is still the active one.
#[derive(Clone, Debug)]
pub struct Fence {
    state: State,
    /// `None` if there is no election.
    id: Option<String>,
}

impl Fence {
    /// Creates a fence that always passes, for a scheduler without standbys.
    #[cfg(feature = "program")]
    pub(crate) fn unfenced(state: State) -> Self {
        Self { state, id: None }
    }

    /// Checks the lease. Call this after a write and before acting on it.
    ///
    /// # Errors
    /// Fails if another scheduler is active or the lease cannot be read.
    pub async fn check(&self) -> Result<(), LeadershipError> {
        let Some(id) = &self.id else { return Ok(()) };
        let entry = self.state.get(LEADER).await.map_err(failed("get"))?;
        let leader = entry.as_ref().and_then(|entry| Leader::read(&entry.value));
        if leader.is_some_and(|leader| leader.id == *id) {
            return Ok(());
        }
        Err(LeadershipError::Overtaken)
    }

    /// Waits for a leading master, and returns true if it shows that this scheduler has lost the lease.
    pub(crate) async fn is_overtaken(&self) -> bool {
        loop {
            match self.check().await {
                Err(LeadershipError::State {
                    source: StateError::Unavailable(_) | StateError::Unknown(_),
                    ..
                }) => tokio::time::sleep(POLL_INTERVAL).await,
                result => return matches!(result, Err(LeadershipError::Overtaken)),
            }
        }
    }
}

/// Rewrites every entry under a prefix with its current value, and returns the entries. This bumps their versions, so a
/// slow predecessor that uses [`State::compare_and_set`] can no longer change or delete them. A newly elected scheduler
/// should call this before reading anything else.
///
/// # Errors
/// Fails if a call to the framework state fails.
pub async fn claim(state: &State, prefix: &str) -> Result<Vec<Entry>, StateError> {
    loop {
        let entries = state.list(prefix).await?;
        let writes = entries.into_iter().map(async |mut entry: Entry| {
            let set = state.compare_and_set(&entry.key, entry.version, entry.value.clone());
            Ok::<_, StateError>(match set.await?.settle(&entry.value) {
                Outcome::Done { version } => {
                    entry.version = version;
                    Some(entry)
                }
                Outcome::Conflict { .. } | Outcome::Unknown { .. } => None,
            })
        });
        let written: Option<Vec<Entry>> = try_join_all(writes).await?.into_iter().collect();
        if let Some(entries) = written {
            return Ok(entries);
        }
    }
}

/// Returns the address to advertise for a listening address. An unspecified IP is replaced with the host name.
pub fn reachable(address: SocketAddr) -> String {
    if !address.ip().is_unspecified() {
        return address.to_string();
    }
    format!("{}:{}", host_name(), address.port())
}

fn failed(action: &'static str) -> impl FnOnce(StateError) -> LeadershipError {
    move |source| LeadershipError::State { action, source }
}
