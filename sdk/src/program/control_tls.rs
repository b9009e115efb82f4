//! The TLS of the control port: its certificate from the masters, and the policy for tokens in plaintext.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use proffer_http::tls::ServerTls;
use proffer_identity::{MachineKey, SCHEDULER_NAME, scheduler_name, server};
use proffer_proto::access::{Me, Right};
use tokio::time::{Instant, sleep};

use super::Config;
use super::config::AllowPlaintext;
use super::term::retry_while_unavailable;
use crate::calls::CallError;
use crate::framework_id_store;
use crate::masters::Masters;
use crate::operator::AccessClient;
use crate::state::{State, StateError};

/// The state key that marks a scheduler whose control port has had TLS since its first start, so that none of its
/// clients depends on plaintext.
const MARKER_KEY: &str = "control-tls";

/// How often to check for a new cluster key and for changed permissions.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(600);
/// The delay before masters that issued no certificate are asked again. They may have been upgraded.
const REFUSAL_RETRY_DELAY: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct ControlTls {
    pub(super) server: ServerTls,
    setting: Option<AllowPlaintext>,
    /// True if the scheduler's state was created by a version without TLS, or if that is unknown.
    is_upgraded: AtomicBool,
    /// True if the cluster requires authentication and issues certificates. Assumed until the masters respond.
    is_secured: AtomicBool,
}

impl ControlTls {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            server: ServerTls::default(),
            setting: config.allow_plaintext,
            is_upgraded: AtomicBool::new(true),
            is_secured: AtomicBool::new(has_credential(&config.masters)),
        }
    }

    /// Returns true if a token from another host must arrive over TLS.
    pub(super) fn is_required(&self) -> bool {
        match self.setting {
            Some(setting) => setting == AllowPlaintext::Loopback,
            None => !self.is_upgraded.load(Relaxed) && self.is_secured.load(Relaxed),
        }
    }

    /// Finds out whether the scheduler was upgraded. Call it before an election, which leads to a stored framework id.
    pub(super) async fn load_default(&self, config: &Config, state: &State) {
        // A scheduler without an election may keep its state elsewhere, so its age is unknown.
        if config.takes_turns && has_credential(&config.masters) {
            match retry_while_unavailable(|| is_upgraded(state)).await {
                Ok(is_upgraded) => self.is_upgraded.store(is_upgraded, Relaxed),
                Err(error) => tracing::warn!(%error, "failed to read or write the key `{MARKER_KEY}`"),
            }
        }
        let is_exposed = !config.control.ip().is_loopback() && has_credential(&config.masters);
        if is_exposed && self.setting.is_none() && !self.is_required() {
            tracing::warn!(
                "the control port accepts tokens from other hosts without TLS; switch its clients to https://, then \
                 set --allow-plaintext loopback"
            );
        }
    }

    /// Keeps the certificate current, for the life of the process.
    pub(super) async fn renew_periodically(self: Arc<Self>, masters: Masters) {
        let mut renewal = Renewal::default();
        loop {
            let result = match has_credential(&masters) {
                true => self.renew(&masters, &mut renewal).await,
                false => Err(CallError::Rejected("this scheduler has no credential".to_owned())),
            };
            if let Err(error) = result {
                tracing::debug!(%error, "failed to renew the certificate of the control port");
                renewal.access = None;
                if !renewal.has_certificate {
                    self.server.set(None);
                    self.is_secured.fetch_and(!error.is_rejection(), Relaxed);
                }
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    async fn renew(&self, masters: &Masters, renewal: &mut Renewal) -> Result<(), CallError> {
        let connect = || AccessClient::new(masters.clone()).timeout(REQUEST_TIMEOUT);
        let access = renewal.access.get_or_insert_with(connect);
        let me = access.whoami().await;
        let is_revoked = match &me {
            Ok(me) => me.closed && !me.grants.has(Right::Run),
            Err(error) => error.is_rejection(),
        };
        if is_revoked {
            // Clients would keep sending their tokens here until the certificate expires.
            self.server.set(None);
            renewal.last.take_if(|_| me.is_err());
        }

        let me = me?;
        let is_current = |(known, until): &(Me, Instant)| *known == me && Instant::now() < *until;
        if renewal.last.as_ref().is_some_and(is_current) {
            return Ok(());
        }
        let key = MachineKey::generate();
        let chain = match access.scheduler_certificate(key.public()).await {
            Err(error) if error.is_rejection() => {
                if renewal.last.as_ref().is_none_or(|(known, _)| *known != me) {
                    tracing::warn!(%error, "the masters issue no TLS certificate for the control port");
                }
                renewal.last = Some((me, Instant::now() + REFUSAL_RETRY_DELAY));
                return Err(error);
            }
            chain => chain?,
        };
        let invalid = |error| CallError::Disconnected(format!("the masters issued an invalid certificate: {error}"));
        self.server
            .set(Some(server::of_scheduler(key, chain).map_err(invalid)?));
        self.is_secured.store(me.closed, Relaxed);
        if !std::mem::replace(&mut renewal.has_certificate, true) {
            let server_name = match me.grants.may_all(Right::Run) {
                true => SCHEDULER_NAME.to_owned(),
                false => scheduler_name(me.name()),
            };
            tracing::info!(server_name, "the control port serves TLS");
        }
        renewal.last = Some((me, Instant::now() + RENEWAL_INTERVAL));
        Ok(())
    }
}

#[derive(Default)]
struct Renewal {
    access: Option<AccessClient>,
    /// The scheduler's identity at the last request for a certificate, and the time of the next request. The identity
    /// includes the cluster key's pin and the permissions.
    last: Option<(Me, Instant)>,
    has_certificate: bool,
}

fn has_credential(masters: &Masters) -> bool {
    matches!(masters.credential(), Ok(Some(_)))
}

/// Returns true if a framework id is stored without the marker. Stores the marker in a new namespace.
async fn is_upgraded(state: &State) -> Result<bool, StateError> {
    // Read in the reverse order of the writes, because another new process may be starting too.
    let has_run = state.get(framework_id_store::KEY).await?.is_some();
    let is_marked = state.get(MARKER_KEY).await?.is_some();
    if !has_run && !is_marked {
        state.put(MARKER_KEY, "required").await?;
    }
    Ok(has_run && !is_marked)
}
