//! Online rotation of the cluster key.
//!
//! 1. The leader checks that every master can accept a new key. It then generates one, and each master stages it.
//! 2. Clients that watch for the next pin receive it. Agents are notified, and each requests a new certificate.
//! 3. The leader restarts with the new key. Any master that sees a peer use the staged key does the same.
//!
//! Nothing takes effect before step 3. After it, each master switches as soon as it reaches one that has the new key.
//! Old certificates and tokens then become invalid, because the old key may be compromised.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::{join_all, try_join_all};
use parking_lot::Mutex;
use proffer_errors::with_causes;
use proffer_identity::{Authority, NotAPublicKey, Pin, client};
use proffer_master_core::view::AgentState;
use proffer_proto::access::{JoinAnswer, KeyRotated, StageKey};
use proffer_proto::link::{MasterMessage, NextKey, master_message};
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
/// Remaining agents are skipped after this many rounds without a certificate request. A stall of this master counts as
/// one round.
const IDLE_ROUNDS_MAX: u32 = 15;
/// How often a master with a staged key probes its peers: often at first, rarely once the rotation appears abandoned.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
const SLOW_PROBE_INTERVAL: Duration = Duration::from_secs(5);
const SLOW_PROBE_AFTER: Duration = Duration::from_secs(120);

/// A failure to rotate the key.
#[derive(Debug, thiserror::Error)]
pub enum RotationError {
    /// Only the leader can start a rotation.
    #[error("this master is not the leader")]
    NotLeading,
    /// Only one rotation can run at a time.
    #[error("a key rotation is already in progress")]
    InProgress,
    /// An external CA has certified the current key.
    #[error("--ca-cert certifies the current key: replace both manually and restart with --new-key")]
    Certified,
    /// A master cannot take part.
    #[error(
        "the master at {address} cannot accept a new key: {reason}. Rotation needs all masters, so repair or \
     remove it"
    )]
    Master {
        /// The master's address.
        address: String,
        /// The cause.
        reason: String,
    },
    /// The membership changed, so a new master could miss the key.
    #[error("the group of masters changed during the rotation: try again")]
    GroupChanged,
    /// The agent is unknown, or has already renewed its certificate.
    #[error("no certificate renewal is pending for this agent")]
    NoCertificate,
    /// The public key is invalid.
    #[error("public_key: {0}")]
    PublicKey(#[from] NotAPublicKey),
    /// A file cannot be written.
    #[error("{0}")]
    Files(String),
}

/// The keys of a master at startup.
#[derive(Debug)]
pub struct Keys {
    /// The current cluster key.
    pub present: Arc<Authority>,
    /// The previous key, if `cluster.key.old` exists.
    pub earlier: Option<Arc<Authority>>,
    /// The key that was staged before the master started.
    pub next: Option<Arc<Authority>>,
    /// The key files.
    pub files: KeyFiles,
    /// True if the master has `--ca-cert`.
    pub is_certified: bool,
    /// Set to request a restart of the master.
    pub restart: watch::Sender<bool>,
}

/// The key rotation state of one master.
#[derive(Debug)]
pub struct Rotation {
    keys: Keys,
    next: watch::Sender<Option<Arc<Authority>>>,
    /// Held while this master leads a rotation, or changes its files.
    busy: tokio::sync::Mutex<()>,
    /// The agents that may still renew their certificate, by current certificate id. The value is true if the rotation
    /// waits for the agent.
    uncertified: Mutex<HashMap<String, bool>>,
    address: String,
    handle: Handle,
    dial: Dial,
}

impl Rotation {
    /// Creates the state, and follows rotations led by other masters until the driver stops.
    pub fn start(keys: Keys, address: String, handle: Handle, dial: Dial) -> Arc<Self> {
        let next = keys.next.clone().filter(|next| next.pin() != keys.present.pin());
        if let Some(earlier) = keys.earlier.clone() {
            tokio::spawn(reencryption::reencrypt(earlier, keys.present.clone(), handle.clone()));
        }
        let rotation = Arc::new(Self {
            keys,
            next: watch::Sender::new(next),
            busy: tokio::sync::Mutex::default(),
            uncertified: Mutex::default(),
            address,
            handle,
            dial,
        });
        let following = Arc::clone(&rotation);
        tokio::spawn(async move {
            tokio::select! {
                () = following.follow() => {}
                () = following.handle.stopped() => {}
            }
        });
        rotation
    }

    /// Leads a rotation, up to requesting this master's restart.
    ///
    /// # Errors
    /// The rotation was aborted, and the key is unchanged.
    pub async fn lead(&self) -> Result<KeyRotated, RotationError> {
        let _busy = self.begin()?;
        self.check_leading()?;
        // Only one previous key is kept.
        if let Some(earlier) = &self.keys.earlier {
            let resealed = reencryption::attempt(earlier, &self.keys.present, &self.handle).await;
            resealed.ok_or(RotationError::NotLeading)?;
        }
        let others = self.others().await?;
        // A master that leads a rotation itself rejects this, so concurrent rotations cannot overwrite each other's
        // keys.
        self.stage_at(&others, None).await?;
        let next = Arc::new(Authority::generate());
        self.stage_locally(next.clone()).await?;
        self.stage_at(&others, Some(next.to_pem())).await?;
        let certified = self.certify_agents(next.pin()).await;
        self.uncertified.lock().clear();
        let (certified, missed) = certified?;
        self.check_leading()?;
        if self.others().await? != others {
            return Err(RotationError::GroupChanged);
        }
        self.take(next.clone()).await?;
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
        let _busy = self.begin()?;
        match next {
            Some(next) => self.stage_locally(Arc::new(next)).await,
            None => Ok(()),
        }
    }

    /// Waits for a staged key whose pin differs from `known`.
    pub async fn next_pin(&self, known: Option<Pin>) -> Pin {
        let mut next = self.next.subscribe();
        loop {
            let pin = next.borrow_and_update().as_ref().map(|next| next.pin());
            if let Some(pin) = pin.filter(|pin| Some(*pin) != known) {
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
        let next = self.next.borrow().clone().ok_or(RotationError::NoCertificate)?;
        if !self.uncertified.lock().contains_key(credential) {
            return Err(RotationError::NoCertificate);
        }
        let answer = join::certify_agent(&next, public_key)?;
        self.uncertified
            .lock()
            .remove(credential)
            .ok_or(RotationError::NoCertificate)?;
        Ok(answer)
    }

    fn begin(&self) -> Result<tokio::sync::MutexGuard<'_, ()>, RotationError> {
        if self.keys.is_certified {
            return Err(RotationError::Certified);
        }
        let busy = self.busy.try_lock().ok();
        busy.filter(|_| !*self.keys.restart.borrow())
            .ok_or(RotationError::InProgress)
    }

    fn check_leading(&self) -> Result<(), RotationError> {
        let leads = self.handle.leader().as_ref() == Some(&self.address);
        leads.then_some(()).ok_or(RotationError::NotLeading)
    }

    /// Returns the addresses of the other masters, including learners.
    async fn others(&self) -> Result<BTreeSet<String>, RotationError> {
        let call = MastersCall::List;
        let response = self.handle.call(|reply| Request::Masters { call, reply }).await;
        let masters = response
            .ok()
            .and_then(Result::ok)
            .ok_or(RotationError::NotLeading)?
            .masters;
        let addresses = masters.into_iter().map(|master| master.address);
        Ok(addresses.filter(|address| *address != self.address).collect())
    }

    async fn stage_at(&self, others: &BTreeSet<String>, cluster_key: Option<String>) -> Result<(), RotationError> {
        let stage = async |address: &String| {
            let mut client = self.dial.connect_for_keys(address).await?;
            let cluster_key = cluster_key.clone();
            let staged = timeout(REQUEST_TIMEOUT, client.stage(StageKey { cluster_key })).await;
            let staged = staged.map_err(|_| "request timed out".to_owned())?;
            staged.map_err(|status| reason_of(&status))
        };
        let mut all = Vec::new();
        for address in others {
            let refused = |reason| RotationError::Master {
                address: address.clone(),
                reason,
            };
            let staging = stage(address);
            all.push(async move { staging.await.map_err(refused) });
        }
        try_join_all(all).await.map(drop)
    }

    async fn stage_locally(&self, next: Arc<Authority>) -> Result<(), RotationError> {
        let staged = next.clone();
        self.write(move |files| files.stage(&staged)).await?;
        self.dial.expect_other_key();
        self.next.send_replace(Some(next));
        Ok(())
    }

    async fn take(&self, next: Arc<Authority>) -> Result<(), RotationError> {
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
        let written = tokio::task::spawn_blocking(move || write(&files)).await;
        let written = written.map_err(|error| RotationError::Files(error.to_string()))?;
        written.map_err(|error| RotationError::Files(with_causes(&error)))
    }

    /// Notifies agents until all connected ones have renewed. Returns the numbers of renewed and missed agents.
    async fn certify_agents(&self, pin: Pin) -> Result<(u64, u64), RotationError> {
        let view = self
            .handle
            .view()
            .await
            .ok()
            .flatten()
            .ok_or(RotationError::NotLeading)?;
        let agents = view.agents().filter_map(|agent| {
            let credential = agent.credential()?.to_owned();
            Some((credential, agent.state() == AgentState::Connected))
        });
        let agents: HashMap<String, bool> = agents.collect();
        drop(view);
        let all = agents.len();
        *self.uncertified.lock() = agents;
        let body = Some(master_message::Body::NextKey(NextKey { pin: pin.to_string() }));
        let (mut left, mut idle_rounds) = (all, 0);
        loop {
            let message = Box::new(MasterMessage { body: body.clone() });
            let told = self.handle.send(Request::BroadcastToAgents(message)).await;
            told.map_err(|_| RotationError::NotLeading)?;
            sleep(NOTIFY_INTERVAL).await;
            self.check_leading()?;
            let uncertified = self.uncertified.lock();
            idle_rounds += 1;
            if uncertified.len() < left {
                (left, idle_rounds) = (uncertified.len(), 0);
            }
            if !uncertified.values().any(|is_awaited| *is_awaited) || idle_rounds >= IDLE_ROUNDS_MAX {
                return Ok(((all - left) as u64, left as u64));
            }
        }
    }

    /// Adopts the staged key as soon as another master presents a certificate signed by it.
    async fn follow(&self) {
        let mut pin = self.next_pin(None).await;
        self.dial.expect_other_key();
        let mut staged = Instant::now();
        loop {
            let dial = self.dial.over_tls(client::settings(pin, None));
            // If the peers are unknown now, the next round tries again.
            let others = self.others().await.unwrap_or_default();
            let connections = join_all(others.iter().map(|address| dial.connect_to_join(address))).await;
            if connections.iter().any(Result::is_ok) {
                let _busy = self.busy.lock().await;
                let next = self.next.borrow().clone().filter(|next| next.pin() == pin);
                if let Some(next) = next {
                    match self.take(next).await {
                        Ok(()) => return,
                        Err(error) => tracing::error!(%error, "failed to install the new cluster key"),
                    }
                }
            }
            let pause = if staged.elapsed() < SLOW_PROBE_AFTER {
                PROBE_INTERVAL
            } else {
                SLOW_PROBE_INTERVAL
            };
            if let Ok(other) = timeout(pause, self.next_pin(Some(pin))).await {
                (pin, staged) = (other, Instant::now());
            }
        }
    }
}
