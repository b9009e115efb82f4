//! Online rotation of the cluster key.
//!
//! 1. The leader checks that every master can accept a new key. It then generates one, and each master stages it:
//!    stores it without using it yet.
//! 2. Clients that wait for a key change receive the new key's pin, the fingerprint by which they recognize a key.
//!    Agents are notified, and each requests a new certificate.
//! 3. The leader restarts with the new key. Any master that sees a peer use the staged key does the same.
//!
//! Nothing takes effect before step 3. After step 3, each master switches as soon as it reaches a master that has the
//! new key. Old certificates and tokens then become invalid, because the old key may be compromised.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::{join_all, try_join_all};
use parking_lot::Mutex;
use proffer_errors::with_causes;
use proffer_identity::{Authority, NotAPublicKey, Pin, client};
use proffer_master_core::view::AgentState;
use proffer_proto::access::{JoinAnswer, KeyRotated, StageKey};
use proffer_proto::internal::link::{MasterMessage, NextKey, master_message};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::key_files::KeyFiles;
use super::{join, keys, reencryption};
use crate::driver::{Handle, MastersCall, Request};
use crate::peers::{Dial, reason_of};

/// The timeout for requests to other masters.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between notifications to agents. It also gives clients time to receive the next pin.
const NOTIFY_INTERVAL: Duration = Duration::from_secs(1);
/// The rotation stops waiting for agents after this many notification rounds without a certificate request. If this
/// master is paused, the whole pause counts as one round.
const IDLE_ROUNDS_MAX: u32 = 15;
/// How often a master with a staged key probes its peers: often at first, rarely once the rotation appears abandoned.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
const SLOW_PROBE_INTERVAL: Duration = Duration::from_secs(5);
const SLOW_PROBE_AFTER: Duration = Duration::from_secs(120);

/// A failure to rotate the key.
#[derive(Debug, thiserror::Error)]
pub enum RotationError {
    #[error("this master is not the leader")]
    NotLeader,
    #[error("a key rotation is already in progress")]
    InProgress,
    /// An external CA has certified the current key.
    #[error(
        "cannot rotate the cluster key online, because --ca-cert certifies the current key: replace the key and \
         that certificate manually, and restart with --new-key"
    )]
    ExternalCa,
    #[error(
        "the master at {address} cannot accept a new key: {reason}. Rotation needs all masters, so repair or \
     remove it"
    )]
    Master { address: String, reason: String },
    /// The membership changed, so a new master could miss the key.
    #[error("the group of masters changed during the key rotation: try again")]
    GroupChanged,
    /// The agent is unknown, or has already renewed its certificate.
    #[error("no certificate renewal is pending for this agent")]
    NoPendingRenewal,
    #[error("public_key: {0}")]
    PublicKey(#[from] NotAPublicKey),
    /// A file cannot be written.
    #[error("{0}")]
    Files(String),
}

/// The keys of a master at startup.
#[derive(Debug)]
pub struct Keys {
    pub current: Arc<Authority>,
    /// The keys in `cluster.key.old`.
    pub previous: Vec<Arc<Authority>>,
    /// The key that was staged before the master started.
    pub next: Option<Arc<Authority>>,
    pub files: KeyFiles,
    /// True if the master has `--ca-cert`.
    pub has_external_ca: bool,
    /// Set to request a restart of the master.
    pub restart: watch::Sender<bool>,
}

/// The key rotation state of one master.
#[derive(Debug)]
pub struct Rotation {
    keys: Keys,
    next: watch::Sender<Option<Arc<Authority>>>,
    /// Held while this master leads a rotation, or changes its files.
    rotation_lock: tokio::sync::Mutex<()>,
    /// The agents that may still renew their certificate, by current certificate id. The value is true if the rotation
    /// waits for the agent.
    pending_renewals: Mutex<HashMap<String, bool>>,
    address: String,
    handle: Handle,
    dial: Dial,
}

impl Rotation {
    /// Creates the state, and follows rotations led by other masters until this master stops.
    pub fn start(keys: Keys, address: String, handle: Handle, dial: Dial) -> Arc<Self> {
        let next = keys.next.clone().filter(|next| next.pin() != keys.current.pin());
        if !keys.previous.is_empty() {
            tokio::spawn(reencryption::reencrypt(
                keys.previous.clone(),
                keys.current.clone(),
                handle.clone(),
            ));
        }
        let rotation = Arc::new(Self {
            keys,
            next: watch::Sender::new(next),
            rotation_lock: tokio::sync::Mutex::default(),
            pending_renewals: Mutex::default(),
            address,
            handle,
            dial,
        });
        let follower = Arc::clone(&rotation);
        tokio::spawn(async move {
            tokio::select! {
                () = follower.adopt_staged_key() => {}
                () = follower.handle.stopped() => {}
            }
        });
        rotation
    }

    /// Returns the pin of the cluster key, if that has replaced a key which this master still has.
    pub fn rotated_pin(&self) -> Option<Pin> {
        (!self.keys.previous.is_empty()).then(|| self.keys.current.pin())
    }

    /// Leads a rotation, up to requesting this master's restart.
    ///
    /// # Errors
    /// The rotation was aborted, and the key is unchanged.
    pub async fn rotate(&self) -> Result<KeyRotated, RotationError> {
        let _busy = self.lock_rotation()?;
        self.check_leading()?;
        // The next leader may have joined after the last rotation, and so lack the earlier keys.
        let reencrypted = reencryption::reencrypt_once(&self.keys.previous, &self.keys.current, &self.handle).await;
        reencrypted.ok_or(RotationError::NotLeader)?;
        let others = self.peer_addresses().await?;
        // A master that is leading its own rotation rejects this request, so concurrent rotations cannot overwrite each
        // other's keys.
        self.stage_on_peers(&others, None).await?;
        let next = Arc::new(Authority::generate());
        self.stage_locally(next.clone()).await?;
        self.stage_on_peers(&others, Some(next.to_pem())).await?;
        let certified = self.certify_agents(next.pin()).await;
        self.pending_renewals.lock().clear();
        let (certified, missed) = certified?;
        self.check_leading()?;
        if self.peer_addresses().await? != others {
            return Err(RotationError::GroupChanged);
        }
        self.commit_and_restart(next.clone()).await?;
        Ok(KeyRotated {
            pin: next.pin().to_string(),
            certified,
            missed,
        })
    }

    /// Stages a key from the leader. Without a key, only checks that staging is possible.
    ///
    /// # Errors
    /// This master cannot accept a new key.
    pub async fn stage(&self, next: Option<Authority>) -> Result<(), RotationError> {
        let _busy = self.lock_rotation()?;
        match next {
            Some(next) => self.stage_locally(Arc::new(next)).await,
            None => Ok(()),
        }
    }

    /// Waits for a staged key whose pin differs from `known_pin`.
    pub async fn next_pin(&self, known_pin: Option<Pin>) -> Pin {
        let mut next = self.next.subscribe();
        loop {
            let pin = next.borrow_and_update().as_ref().map(|next| next.pin());
            if let Some(pin) = pin.filter(|pin| Some(*pin) != known_pin) {
                return pin;
            }
            // Cannot fail: `self` owns the sender.
            let _ = next.changed().await;
        }
    }

    /// Issues an agent certificate under the staged key. Each registered agent gets only one, so use of a stolen key is
    /// noticed.
    ///
    /// # Errors
    /// No renewal is pending for the agent, or the public key is invalid.
    pub fn renew(&self, credential: &str, public_key: &[u8]) -> Result<JoinAnswer, RotationError> {
        let next = self.next.borrow().clone().ok_or(RotationError::NoPendingRenewal)?;
        if !self.pending_renewals.lock().contains_key(credential) {
            return Err(RotationError::NoPendingRenewal);
        }
        let response = join::certify_agent(&next, public_key)?;
        self.pending_renewals
            .lock()
            .remove(credential)
            .ok_or(RotationError::NoPendingRenewal)?;
        Ok(response)
    }

    fn lock_rotation(&self) -> Result<tokio::sync::MutexGuard<'_, ()>, RotationError> {
        if self.keys.has_external_ca {
            return Err(RotationError::ExternalCa);
        }
        let rotation_lock = self.rotation_lock.try_lock().ok();
        rotation_lock
            .filter(|_| !*self.keys.restart.borrow())
            .ok_or(RotationError::InProgress)
    }

    fn check_leading(&self) -> Result<(), RotationError> {
        let is_leader = self.handle.leader().as_ref() == Some(&self.address);
        is_leader.then_some(()).ok_or(RotationError::NotLeader)
    }

    /// Returns the addresses of the other masters, including learners.
    async fn peer_addresses(&self) -> Result<BTreeSet<String>, RotationError> {
        let call = MastersCall::List;
        let response = self.handle.call(|reply| Request::Masters { call, reply }).await;
        let masters = response
            .ok()
            .and_then(Result::ok)
            .ok_or(RotationError::NotLeader)?
            .masters;
        let addresses = masters.into_iter().map(|master| master.address);
        Ok(addresses.filter(|address| *address != self.address).collect())
    }

    async fn stage_on_peers(
        &self,
        others: &BTreeSet<String>,
        cluster_key: Option<String>,
    ) -> Result<(), RotationError> {
        let stage = async |address: &String| {
            let mut client = self.dial.connect_for_keys(address).await?;
            let cluster_key = cluster_key.clone();
            let staged = timeout(REQUEST_TIMEOUT, client.stage(StageKey { cluster_key })).await;
            let staged = staged.map_err(|_| "the request to stage the key timed out".to_owned())?;
            staged.map_err(|status| reason_of(&status))
        };
        let mut requests = Vec::new();
        for address in others {
            let peer_error = |reason| RotationError::Master {
                address: address.clone(),
                reason,
            };
            let staging = stage(address);
            requests.push(async move { staging.await.map_err(peer_error) });
        }
        try_join_all(requests).await.map(drop)
    }

    async fn stage_locally(&self, next: Arc<Authority>) -> Result<(), RotationError> {
        let staged = next.clone();
        self.write(move |files| files.stage(&staged)).await?;
        self.dial.expect_other_key();
        self.next.send_replace(Some(next));
        Ok(())
    }

    async fn commit_and_restart(&self, next: Arc<Authority>) -> Result<(), RotationError> {
        self.write(move |files| files.commit(&next)).await?;
        self.dial.expect_other_key();
        tracing::info!("restarting with the new cluster key");
        self.keys.restart.send_replace(true);
        Ok(())
    }

    async fn write(
        &self,
        write: impl FnOnce(&KeyFiles) -> Result<(), keys::Error> + Send + 'static,
    ) -> Result<(), RotationError> {
        let files = self.keys.files.clone();
        let result = tokio::task::spawn_blocking(move || write(&files)).await;
        let result = result.map_err(|error| RotationError::Files(error.to_string()))?;
        result.map_err(|error| RotationError::Files(with_causes(&error)))
    }

    /// Notifies agents until all connected ones have renewed. Returns the numbers of renewed and missed agents.
    async fn certify_agents(&self, pin: Pin) -> Result<(u64, u64), RotationError> {
        let view = self
            .handle
            .view()
            .await
            .ok()
            .flatten()
            .ok_or(RotationError::NotLeader)?;
        let agents = view.agents().filter_map(|agent| {
            let credential = agent.credential()?.to_owned();
            Some((credential, agent.state() == AgentState::Connected))
        });
        let agents: HashMap<String, bool> = agents.collect();
        drop(view);
        let total = agents.len();
        *self.pending_renewals.lock() = agents;
        let body = Some(master_message::Body::NextKey(NextKey { pin: pin.to_string() }));
        let (mut remaining, mut idle_rounds) = (total, 0);
        loop {
            let message = Box::new(MasterMessage { body: body.clone() });
            let sent = self.handle.send(Request::BroadcastToAgents(message)).await;
            sent.map_err(|_| RotationError::NotLeader)?;
            sleep(NOTIFY_INTERVAL).await;
            self.check_leading()?;
            let pending_renewals = self.pending_renewals.lock();
            idle_rounds += 1;
            if pending_renewals.len() < remaining {
                (remaining, idle_rounds) = (pending_renewals.len(), 0);
            }
            if !pending_renewals.values().any(|is_awaited| *is_awaited) || idle_rounds >= IDLE_ROUNDS_MAX {
                return Ok(((total - remaining) as u64, remaining as u64));
            }
        }
    }

    /// Adopts the staged key as soon as another master presents a certificate signed by it.
    async fn adopt_staged_key(&self) {
        let mut pin = self.next_pin(None).await;
        self.dial.expect_other_key();
        let mut staged = Instant::now();
        loop {
            let dial = self.dial.over_tls(client::settings(pin, None));
            // If the peers are unknown now, the next round tries again.
            let others = self.peer_addresses().await.unwrap_or_default();
            let connections = join_all(others.iter().map(|address| dial.connect_to_join(address))).await;
            if connections.iter().any(Result::is_ok) {
                let _busy = self.rotation_lock.lock().await;
                let next = self.next.borrow().clone().filter(|next| next.pin() == pin);
                if let Some(next) = next {
                    match self.commit_and_restart(next).await {
                        Ok(()) => return,
                        Err(error) => tracing::error!(%error, "failed to install the new cluster key"),
                    }
                }
            }
            let interval = if staged.elapsed() < SLOW_PROBE_AFTER {
                PROBE_INTERVAL
            } else {
                SLOW_PROBE_INTERVAL
            };
            if let Ok(other) = timeout(interval, self.next_pin(Some(pin))).await {
                (pin, staged) = (other, Instant::now());
            }
        }
    }
}
