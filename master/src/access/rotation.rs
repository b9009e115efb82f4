//! Gives a running cluster another key.
//!
//! 1. The leader asks every master whether it would take one. Only then does it make a key, which each of them keeps as the next.
//! 2. Programs that wait for it hear the next pin. Agents are told it, and ask for a certificate each.
//! 3. The leader starts again with the new key. A master that sees its next key at another one does the same.
//!
//! Until step 3 nothing has changed for anybody. After it, every master follows as soon as it reaches one that has the key. Nothing
//! that the earlier key has signed counts then, as that key may be stolen.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::{join_all, try_join_all};
use proffer_errors::with_causes;
use parking_lot::Mutex;
use proffer_identity::{Authority, NotAPublicKey, Pin, client};
use proffer_master_core::view::AgentState;
use proffer_proto::access::{JoinAnswer, KeyRotated, StageKey};
use proffer_proto::link::{MasterMessage, NextKey, master_message};
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

use super::key_files::KeyFiles;
use super::{join, keys, resealing};
use crate::driver::{Handle, MastersCall, Request};
use crate::peers::{Dial, reason_of};

/// How long another master may take to answer.
const ANSWERS_WITHIN: Duration = Duration::from_secs(10);
/// Agents are told again after so long. Programs have this time to hear the next pin.
const TELL_EVERY: Duration = Duration::from_secs(1);
/// After so many rounds in which no agent has asked, the rest is not waited for. A pause of this master is one round.
const IDLE_ROUNDS_MAX: u32 = 15;
/// A master with a next key looks for it at the others: often at first, and seldom where the rotation seems given up.
const LOOK_EVERY: Duration = Duration::from_millis(250);
const LOOK_EVERY_LATER: Duration = Duration::from_secs(5);
const LATER: Duration = Duration::from_secs(120);

/// Why the key stays as it is.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    /// The call is for the leader.
    #[error("this master does not lead")]
    NotLeading,
    /// Two keys must not be handed out at once.
    #[error("the key is being replaced already")]
    UnderWay,
    /// Another authority has certified the present key.
    #[error("--ca-cert is for the present key: replace both by hand, with --new-key")]
    Certified,
    /// Every master has to take part.
    #[error("the master at {address} cannot take a new key: {reason}. All masters must, so mend it or remove it")]
    Master {
        /// Which.
        address: String,
        /// Why not.
        reason: String,
    },
    /// A master that has just joined would be left behind.
    #[error("the group of masters has changed meanwhile: try again")]
    GroupChanged,
    /// The agent is not known, or has had its certificate.
    #[error("no certificate of another key is waiting for this agent")]
    NoCertificate,
    /// There is nothing to certify.
    #[error("public_key: {0}")]
    PublicKey(#[from] NotAPublicKey),
    /// A file cannot be written.
    #[error("{0}")]
    Files(String),
}

/// What a master is, as far as its key goes.
#[derive(Debug)]
pub struct Keys {
    /// The cluster's key.
    pub present: Arc<Authority>,
    /// The one before it, while its file is there.
    pub earlier: Option<Arc<Authority>>,
    /// The one that was staged before the master started.
    pub next: Option<Arc<Authority>>,
    /// Where they are kept.
    pub files: KeyFiles,
    /// Whether the master has `--ca-cert`.
    pub is_certified: bool,
    /// Set when the master is to start again.
    pub restart: watch::Sender<bool>,
}

/// A master's part in rotations.
#[derive(Debug)]
pub struct Rotation {
    keys: Keys,
    next: watch::Sender<Option<Arc<Authority>>>,
    /// Held while this master leads a rotation, or changes its files.
    busy: tokio::sync::Mutex<()>,
    /// The agents that may still ask for a certificate, by the ids of their present ones, and whether they are waited for.
    uncertified: Mutex<HashMap<String, bool>>,
    address: String,
    handle: Handle,
    dial: Dial,
}

impl Rotation {
    /// Of the master at this address. It follows the others from now on, until its driver stops.
    pub fn start(keys: Keys, address: String, handle: Handle, dial: Dial) -> Arc<Self> {
        let next = keys.next.clone().filter(|next| next.pin() != keys.present.pin());
        if let Some(earlier) = keys.earlier.clone() {
            tokio::spawn(resealing::reseal(earlier, keys.present.clone(), handle.clone()));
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

    /// Leads a rotation up to where this master starts again.
    ///
    /// # Errors
    /// Why the key stays as it is.
    pub async fn lead(&self) -> Result<KeyRotated, Refusal> {
        let _busy = self.begin()?;
        self.check_leading()?;
        // Only one earlier key is kept.
        if let Some(earlier) = &self.keys.earlier {
            let resealed = resealing::attempt(earlier, &self.keys.present, &self.handle).await;
            resealed.ok_or(Refusal::NotLeading)?;
        }
        let others = self.others().await?;
        // A master that leads a rotation itself refuses this, so no two of them overwrite each other's keys.
        self.stage_at(&others, None).await?;
        let next = Arc::new(Authority::generate());
        self.keep(next.clone()).await?;
        self.stage_at(&others, Some(next.to_pem())).await?;
        let certified = self.certify_agents(next.pin()).await;
        self.uncertified.lock().clear();
        let (certified, missed) = certified?;
        self.check_leading()?;
        if self.others().await? != others {
            return Err(Refusal::GroupChanged);
        }
        self.take(next.clone()).await?;
        Ok(KeyRotated {
            pin: next.pin().to_string(),
            certified,
            missed,
        })
    }

    /// Keeps a key of the leader as the next one. Without a key it only says whether it would.
    ///
    /// # Errors
    /// Why it does not.
    pub async fn stage(&self, next: Option<Authority>) -> Result<(), Refusal> {
        let _busy = self.begin()?;
        match next {
            Some(next) => self.keep(Arc::new(next)).await,
            None => Ok(()),
        }
    }

    /// Waits until there is a next key, other than the one that is known.
    pub async fn next_pin(&self, known: Option<Pin>) -> Pin {
        let mut next = self.next.subscribe();
        loop {
            let pin = next.borrow_and_update().as_ref().map(|next| next.pin());
            if let Some(pin) = pin.filter(|pin| Some(*pin) != known) {
                return pin;
            }
            // The sender is a part of this.
            let _ = next.changed().await;
        }
    }

    /// Certifies an agent under the next key. Each agent of the registry gets one certificate, so a stolen key gets none unnoticed.
    ///
    /// # Errors
    /// Why it gets none.
    pub fn renew(&self, credential: &str, public_key: &[u8]) -> Result<JoinAnswer, Refusal> {
        let next = self.next.borrow().clone().ok_or(Refusal::NoCertificate)?;
        if !self.uncertified.lock().contains_key(credential) {
            return Err(Refusal::NoCertificate);
        }
        let answer = join::certify_agent(&next, public_key)?;
        self.uncertified
            .lock()
            .remove(credential)
            .ok_or(Refusal::NoCertificate)?;
        Ok(answer)
    }

    fn begin(&self) -> Result<tokio::sync::MutexGuard<'_, ()>, Refusal> {
        if self.keys.is_certified {
            return Err(Refusal::Certified);
        }
        let busy = self.busy.try_lock().ok();
        busy.filter(|_| !*self.keys.restart.borrow()).ok_or(Refusal::UnderWay)
    }

    fn check_leading(&self) -> Result<(), Refusal> {
        let leads = self.handle.leader().as_ref() == Some(&self.address);
        leads.then_some(()).ok_or(Refusal::NotLeading)
    }

    /// The addresses of the other masters, those without a vote too.
    async fn others(&self) -> Result<BTreeSet<String>, Refusal> {
        let (reply, listed) = oneshot::channel();
        let call = MastersCall::List;
        // A driver that has stopped drops the reply.
        let _ = self.handle.send(Request::Masters { call, reply }).await;
        let masters = listed
            .await
            .ok()
            .and_then(Result::ok)
            .ok_or(Refusal::NotLeading)?
            .masters;
        let addresses = masters.into_iter().map(|master| master.address);
        Ok(addresses.filter(|address| *address != self.address).collect())
    }

    async fn stage_at(&self, others: &BTreeSet<String>, cluster_key: Option<String>) -> Result<(), Refusal> {
        let stage = async |address: &String| {
            let mut client = self.dial.connect_for_keys(address).await?;
            let cluster_key = cluster_key.clone();
            let staged = timeout(ANSWERS_WITHIN, client.stage(StageKey { cluster_key })).await;
            let staged = staged.map_err(|_| "it does not answer".to_owned())?;
            staged.map_err(|status| reason_of(&status))
        };
        let mut all = Vec::new();
        for address in others {
            let refused = |reason| Refusal::Master {
                address: address.clone(),
                reason,
            };
            let staging = stage(address);
            all.push(async move { staging.await.map_err(refused) });
        }
        try_join_all(all).await.map(drop)
    }

    async fn keep(&self, next: Arc<Authority>) -> Result<(), Refusal> {
        let staged = next.clone();
        self.write(move |files| files.stage(&staged)).await?;
        self.dial.expect_other_key();
        self.next.send_replace(Some(next));
        Ok(())
    }

    async fn take(&self, next: Arc<Authority>) -> Result<(), Refusal> {
        self.write(move |files| files.decide(&next)).await?;
        self.dial.expect_other_key();
        tracing::info!("the cluster has a new key: this master starts again");
        self.keys.restart.send_replace(true);
        Ok(())
    }

    async fn write(
        &self,
        write: impl FnOnce(&KeyFiles) -> Result<(), keys::Error> + Send + 'static,
    ) -> Result<(), Refusal> {
        let files = self.keys.files.clone();
        let written = tokio::task::spawn_blocking(move || write(&files)).await;
        let written = written.map_err(|error| Refusal::Files(error.to_string()))?;
        written.map_err(|error| Refusal::Files(with_causes(&error)))
    }

    /// Tells the agents until the connected ones have asked. Returns how many got a certificate, and how many did not.
    async fn certify_agents(&self, pin: Pin) -> Result<(u64, u64), Refusal> {
        let view = self.handle.view().await.ok().flatten().ok_or(Refusal::NotLeading)?;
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
            let told = self.handle.send(Request::TellAgents(message)).await;
            told.map_err(|_| Refusal::NotLeading)?;
            sleep(TELL_EVERY).await;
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

    /// Takes the next key as soon as another master shows a certificate of it.
    async fn follow(&self) {
        let mut pin = self.next_pin(None).await;
        self.dial.expect_other_key();
        let mut staged = Instant::now();
        loop {
            let dial = self.dial.over_tls(client::settings(pin, None));
            // Where they are not known now, they are looked for after the pause.
            let others = self.others().await.unwrap_or_default();
            let connections = join_all(others.iter().map(|address| dial.connect_to_join(address))).await;
            if connections.iter().any(Result::is_ok) {
                let _busy = self.busy.lock().await;
                let next = self.next.borrow().clone().filter(|next| next.pin() == pin);
                if let Some(next) = next {
                    match self.take(next).await {
                        Ok(()) => return,
                        Err(error) => tracing::error!(%error, "the cluster's new key cannot be taken"),
                    }
                }
            }
            let pause = if staged.elapsed() < LATER {
                LOOK_EVERY
            } else {
                LOOK_EVERY_LATER
            };
            if let Ok(other) = timeout(pause, self.next_pin(Some(pin))).await {
                (pin, staged) = (other, Instant::now());
            }
        }
    }
}
