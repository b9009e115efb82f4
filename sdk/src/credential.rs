//! The token with which a program authenticates to the masters.
//!
//! Most programs need no code for this. [`Masters`](crate::Masters) reads the environment variable
//! `PROFFER_CREDENTIAL`, which contains either a token or `@` followed by a file path. If the variable is unset, root
//! on a master's host authenticates as the administrator.
//!
//! A token contains a *pin*, the fingerprint of its cluster's key. The token is sent only over TLS, and only to masters
//! that match the pin. Without a token the SDK connects in plaintext, which works if the cluster does not require
//! authentication.

use std::env;
use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use http::{HeaderValue, Uri};
use proffer_http::tls::{self, Connector};
use proffer_identity::{Kind, Pin, Token, administrators, certificate_pem, client};

use crate::state_directory::StoredPins;

/// The reload interval of a token file, which can be replaced while the program runs. The administrator's token is
/// replaced daily.
pub(crate) const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// The environment variable that contains a token, or `@` followed by the path of a token file.
pub const CREDENTIAL_VARIABLE: &str = "PROFFER_CREDENTIAL";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The credential of a user or a program. Its `Debug` output omits the secret.
#[derive(Clone)]
pub struct Credential(Arc<Shared>);

struct Shared {
    active: Mutex<ActiveToken>,
    file: Option<PathBuf>,
    /// The pin in the token as it was first read.
    configured_pin: Pin,
}

struct ActiveToken {
    token: Token,
    header: HeaderValue,
    /// When the token was loaded.
    loaded_at: Instant,
    /// The TLS connector that trusts only masters with the token's pin.
    masters: Connector,
    /// During a key rotation: the pin of the next cluster key, as announced by the masters.
    next_pin: Option<Pin>,
    /// True if a restart would lose the last key rotation.
    is_stale: bool,
}

impl ActiveToken {
    fn new(token: Token) -> Self {
        Self {
            header: header(&token),
            loaded_at: Instant::now(),
            masters: connector(token.pin),
            next_pin: None,
            is_stale: false,
            token,
        }
    }
}

impl std::fmt::Debug for Credential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credential")
            .field("pin", &self.active().token.pin)
            .finish_non_exhaustive()
    }
}

/// The text is not a valid credential for a user or a program.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidCredential(String);

impl Credential {
    /// Parses a token, or reads one from the file named after `@`. Surrounding whitespace is ignored.
    ///
    /// # Errors
    /// Fails if the token is malformed, if it is a join token, or if the file cannot be read.
    ///
    /// ```
    /// use proffer_sdk::Credential;
    ///
    /// let refused = Credential::read("pfr_principal_abc").unwrap_err().to_string();
    /// assert!(refused.contains("truncated"));
    /// ```
    pub fn read(text: &str) -> Result<Self, InvalidCredential> {
        let mut token =
            Token::from_setting(text).map_err(|error| InvalidCredential(proffer_errors::with_causes(&error)))?;
        if matches!(token.kind, Kind::Agent | Kind::Master) {
            let holders = token.kind.holders();
            return Err(InvalidCredential(format!(
                "this is a join token for {holders}; it cannot authenticate a user or a program"
            )));
        }

        let configured_pin = token.pin;
        let stored = StoredPins::read().and_then(|stored| stored.of_token(&token.id, configured_pin));
        let (pin, next_pin) = stored.unwrap_or((configured_pin, None));
        token.pin = pin;
        Ok(Self(Arc::new(Shared {
            active: Mutex::new(ActiveToken {
                next_pin,
                ..ActiveToken::new(token)
            }),
            configured_pin,
            file: text.trim().strip_prefix('@').map(PathBuf::from),
        })))
    }

    /// Returns the administrator's credential, if one of these masters runs on this host and its files are readable.
    pub(crate) fn local_administrator(addresses: &[String]) -> Option<Self> {
        let file = administrators::find(addresses)?;
        Self::read(&format!("@{}", file.display())).ok()
    }

    /// Returns the credential in `PROFFER_CREDENTIAL`, or `None` if the variable is unset. The result is cached,
    /// unless it is an error: the token file may appear later.
    ///
    /// # Errors
    /// See [`Credential::read`].
    pub fn from_environment() -> Result<Option<Self>, InvalidCredential> {
        static CACHED: OnceLock<Option<Credential>> = OnceLock::new();
        if let Some(cached) = CACHED.get() {
            return Ok(cached.clone());
        }
        let text = env::var(CREDENTIAL_VARIABLE)
            .ok()
            .filter(|text| !text.trim().is_empty());
        let credential = text.as_deref().map(Credential::read).transpose();
        let credential = credential.map_err(|error| InvalidCredential(format!("{CREDENTIAL_VARIABLE}: {error}")))?;
        Ok(CACHED.get_or_init(|| credential).clone())
    }

    /// Returns the secret token, for use with local programs that are reached without TLS.
    pub fn token(&self) -> String {
        let header = self.authorization();
        let token = header.to_str().unwrap_or_default().strip_prefix("Bearer ");
        token.unwrap_or_default().to_owned()
    }

    /// Returns the `Authorization` header value, for programs with their own HTTP client.
    pub fn authorization(&self) -> HeaderValue {
        let mut active = self.active();
        if self.0.file.is_some() && active.loaded_at.elapsed() >= RELOAD_INTERVAL {
            // Never send another cluster's token to this cluster.
            if let Some(token) = self.read_token_file().filter(|token| token.pin == active.token.pin) {
                (active.header, active.token) = (header(&token), token);
            }
            active.loaded_at = Instant::now();
        }
        active.header.clone()
    }

    /// Returns true if the token is read from a file, and so can be replaced.
    pub(crate) fn is_reloaded(&self) -> bool {
        self.0.file.is_some()
    }

    /// Returns true if the credential survives a key rotation. Task tokens are derived from the key and do not.
    pub(crate) fn survives_key_rotation(&self) -> bool {
        self.active().token.kind != Kind::Task
    }

    /// Records the next pin, as announced by masters that were verified with the current one.
    pub(crate) fn set_next_pin(&self, next: Pin) {
        let mut active = self.active();
        let next = Some(next).filter(|next| *next != active.token.pin);
        if active.next_pin != next {
            active.next_pin = next;
            // The program may be restarted before it sees the new key. A failure is reported once it has seen the key.
            let _ = self.store_pins(&active);
        }
    }

    /// Returns the token and the connector for the next cluster key. An administrator's token has to be reissued by its
    /// master.
    pub(crate) fn rotated_token(&self) -> Option<(Token, Connector)> {
        let active = self.active();
        let next = active.next_pin?;
        let mut repinned = active.token.clone();
        repinned.pin = next;
        let new = self.read_token_file().filter(|token| token.pin == next);
        let token = new.or((repinned.kind != Kind::Administrator).then_some(repinned))?;
        Some((token, connector(next)))
    }

    /// Switches to the next key after a master has presented it, stops trusting the old key, and updates the token
    /// file, or else the state directory.
    pub(crate) fn adopt_rotated_token(&self, token: Token) {
        let mut active = self.active();
        if active.token.pin == token.pin {
            return;
        }
        let is_stored = match (&self.0.file, self.read_token_file()) {
            (Some(_), Some(stored)) if stored.pin == token.pin => true,
            (Some(file), Some(stored)) if stored.id == token.id => rewrite(file, &token).is_ok(),
            _ => false,
        };
        *active = ActiveToken::new(token);
        if !is_stored && let Err(error) = self.store_pins(&active) {
            active.is_stale = true;
            return tracing::warn!(
                %error,
                "the cluster key was rotated, but the stored token could not be updated; renew the token with `proffer \
                 access renew` before restarting this program"
            );
        }
        tracing::info!("the cluster key was rotated");
    }

    /// Returns true if the configured token would not work after a restart.
    #[cfg(feature = "program")]
    pub(crate) fn is_stale(&self) -> bool {
        let active = self.active();
        active.is_stale
            && self
                .read_token_file()
                .is_none_or(|stored| stored.pin != active.token.pin)
    }

    fn store_pins(&self, active: &ActiveToken) -> io::Result<()> {
        let configured = self.read_token_file().map_or(self.0.configured_pin, |token| token.pin);
        let pins = StoredPins {
            token_id: active.token.id.clone(),
            configured: configured.to_string(),
            current: active.token.pin.to_string(),
            next: active.next_pin.map(|next| next.to_string()),
        };
        pins.write()
    }

    fn read_token_file(&self) -> Option<Token> {
        fs::read_to_string(self.0.file.as_ref()?).ok()?.parse().ok()
    }

    /// Ignores poisoning, because nothing panics under this lock.
    fn active(&self) -> MutexGuard<'_, ActiveToken> {
        self.0.active.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a connector that only trusts masters of this credential's cluster.
    pub(crate) fn to_masters(&self) -> Connector {
        self.active().masters.clone()
    }

    /// Fetches the cluster's CA certificate from the master at an address.
    pub(crate) async fn fetch_ca_certificate(&self, address: &str) -> Result<String, String> {
        let server = format!("the master at {address}");
        let uri: Uri = address.parse().map_err(|error| format!("{address}: {error}"))?;
        let opened = tokio::time::timeout(CONNECT_TIMEOUT, self.to_masters().open(&uri)).await;
        let stream = opened.map_err(|_| format!("connection to {server} timed out"))?;
        let stream = stream.map_err(|error| tls::reason(&server, &error))?;
        let active = stream.get_ref().1.peer_certificates().and_then(|chain| chain.last());
        active
            .map(certificate_pem)
            .ok_or_else(|| format!("{server} presented no certificate"))
    }

    /// Returns a connector that only trusts the agent with this certificate.
    pub(crate) fn to_agent(&self, certificate: &str) -> Connector {
        Connector::to_agent(self.active().token.pin, certificate)
    }
}

fn connector(pin: Pin) -> Connector {
    Connector::to_masters(client::settings(pin, None))
}

/// Writes in place, which preserves the file's owner, mode and links. The new token has the same length as the old one.
fn rewrite(file: &Path, token: &Token) -> io::Result<()> {
    let text = format!("{token}\n");
    let mut file = fs::OpenOptions::new().write(true).open(file)?;
    file.write_all(text.as_bytes())?;
    file.set_len(text.len() as u64)?;
    file.sync_all()
}

fn header(token: &Token) -> HeaderValue {
    let mut header = HeaderValue::try_from(format!("Bearer {token}")).expect("tokens are ASCII");
    header.set_sensitive(true);
    header
}
