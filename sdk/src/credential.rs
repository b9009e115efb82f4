//! What a program shows masters to prove who it is: a token of one line.
//!
//! A program needs no code for it. [`Masters`](crate::Masters) take the token from the variable `PROFFER_CREDENTIAL`, which holds it, or `@`
//! and the file that does. Where the variable is not set, root on a master's machine is its administrator. The token names its cluster, and
//! is sent over TLS to masters of that cluster alone. Without a token masters are called without TLS, which an open cluster allows.

use std::env;
use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use http::{HeaderValue, Uri};
use proffer_http::tls::{self, Connector};
use proffer_identity::{Kind, Pin, Token, administrators, certificate_pem, client};

/// A token in a file may be replaced while a program runs: that of an administrator is, every day.
const RELOAD_INTERVAL: Duration = Duration::from_secs(600);

/// The variable that holds a credential, or `@` and the file that does.
pub const CREDENTIAL_VARIABLE: &str = "PROFFER_CREDENTIAL";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A credential of a person or a program. Its debug output has no secret in it.
#[derive(Clone)]
pub struct Credential(Arc<Shared>);

struct Shared {
    active: Mutex<ActiveToken>,
    /// The file that holds the token, if there is one.
    file: Option<PathBuf>,
}

/// What the masters are shown, and how they are known.
struct ActiveToken {
    token: Token,
    header: HeaderValue,
    /// When the token was read.
    read: Instant,
    masters: Connector,
    /// The pin of the key that the masters are about to take, as they have said.
    next: Option<Pin>,
}

impl ActiveToken {
    fn of(token: Token) -> Self {
        Self {
            header: header(&token),
            read: Instant::now(),
            masters: connector(token.pin),
            next: None,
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

/// A text is no credential of a person or a program.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidCredential(String);

impl Credential {
    /// Reads a token, or the file that is named after `@`. White space around a token does not matter.
    ///
    /// # Errors
    /// It is no token, or one for machines; or the file cannot be read.
    ///
    /// ```
    /// use proffer_sdk::Credential;
    ///
    /// let refused = Credential::read("pfr_principal_abc").unwrap_err().to_string();
    /// assert!(refused.contains("truncated"));
    /// ```
    pub fn read(text: &str) -> Result<Self, InvalidCredential> {
        let token = Token::of_setting(text).map_err(|error| InvalidCredential(proffer_errors::with_causes(&error)))?;
        if matches!(token.kind, Kind::Agent | Kind::Master) {
            let holders = token.kind.holders();
            return Err(InvalidCredential(format!(
                "this is a join token for {holders}; it cannot authenticate a user or a program"
            )));
        }
        Ok(Self(Arc::new(Shared {
            active: Mutex::new(ActiveToken::of(token)),
            file: text.trim().strip_prefix('@').map(PathBuf::from),
        })))
    }

    /// That of whoever administers one of these masters, where it is a master of this machine and this process may read its files.
    pub(crate) fn of_administrator(addresses: &[String]) -> Option<Self> {
        let file = administrators::find(addresses)?;
        Self::read(&format!("@{}", file.display())).ok()
    }

    /// What the variable `PROFFER_CREDENTIAL` says, read once; nothing where it is not set.
    ///
    /// # Errors
    /// As those of [`Credential::read`].
    pub fn of_environment() -> Result<Option<Self>, InvalidCredential> {
        static FOUND: OnceLock<Result<Option<Credential>, InvalidCredential>> = OnceLock::new();
        let found = FOUND.get_or_init(|| {
            let text = env::var(CREDENTIAL_VARIABLE).unwrap_or_default();
            if text.trim().is_empty() {
                return Ok(None);
            }
            let read = Credential::read(&text);
            read.map(Some)
                .map_err(|error| InvalidCredential(format!("{CREDENTIAL_VARIABLE}: {error}")))
        });
        found.clone()
    }

    /// The token itself, for programs on this host that are not called over TLS. It is a secret.
    pub fn token(&self) -> String {
        let header = self.authorization();
        let token = header.to_str().unwrap_or_default().strip_prefix("Bearer ");
        token.unwrap_or_default().to_owned()
    }

    /// The value of the header `Authorization`, for programs that speak HTTP themselves.
    pub fn authorization(&self) -> HeaderValue {
        let mut active = self.active();
        if self.0.file.is_some() && active.read.elapsed() > RELOAD_INTERVAL {
            // The token of another cluster would be sent to this one.
            if let Some(token) = self.in_file().filter(|token| token.pin == active.token.pin) {
                (active.header, active.token) = (header(&token), token);
            }
            active.read = Instant::now();
        }
        active.header.clone()
    }

    /// Whether it outlives the key of its cluster. That of a task is derived from the key, and ends with it.
    pub(crate) fn outlives_key(&self) -> bool {
        self.active().token.kind != Kind::Task
    }

    /// Masters that were known by the present pin say which one comes next.
    pub(crate) fn expect(&self, next: Pin) {
        let mut active = self.active();
        active.next = Some(next).filter(|next| *next != active.token.pin);
    }

    /// The token for the next key of the cluster, and what knows masters by it. That of an administrator is made anew by his master.
    pub(crate) fn rotated_token(&self) -> Option<(Token, Connector)> {
        let active = self.active();
        let next = active.next?;
        let mut same = active.token.clone();
        same.pin = next;
        let new = self.in_file().filter(|token| token.pin == next);
        let token = new.or((same.kind != Kind::Administrator).then_some(same))?;
        Some((token, connector(next)))
    }

    /// A master has shown the next key: the earlier one is not trusted any more. The token's file is told so.
    pub(crate) fn adopt_rotated_token(&self, token: Token) {
        let mut active = self.active();
        if active.token.pin == token.pin {
            return;
        }
        let is_kept = match (&self.0.file, self.in_file()) {
            (Some(_), Some(there)) if there.pin == token.pin => true,
            (Some(file), Some(there)) if there.id == token.id => rewrite(file, &token).is_ok(),
            _ => false,
        };
        match is_kept {
            true => tracing::info!("the cluster key was rotated"),
            false => tracing::warn!(
                "the cluster key was rotated, but the stored token could not be updated; run `proffer access \
                 renew` for it before restarting this program"
            ),
        }
        *active = ActiveToken::of(token);
    }

    fn in_file(&self) -> Option<Token> {
        fs::read_to_string(self.0.file.as_ref()?).ok()?.parse().ok()
    }

    /// Nothing panics while it holds this lock, so a poisoned one is as good as any.
    fn active(&self) -> MutexGuard<'_, ActiveToken> {
        self.0.active.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens connections to masters of the credential's cluster. Any other server learns nothing.
    pub(crate) fn to_masters(&self) -> Connector {
        self.active().masters.clone()
    }

    /// The certificate of the cluster's authority, as the master at an address shows it.
    pub(crate) async fn authority_at(&self, address: &str) -> Result<String, String> {
        let who = format!("the master at {address}");
        let uri: Uri = address.parse().map_err(|error| format!("{address}: {error}"))?;
        let opened = tokio::time::timeout(CONNECT_TIMEOUT, self.to_masters().open(&uri)).await;
        let stream = opened.map_err(|_| format!("connection to {who} timed out"))?;
        let stream = stream.map_err(|error| tls::reason(&who, &error))?;
        let active = stream.get_ref().1.peer_certificates().and_then(|chain| chain.last());
        active
            .map(certificate_pem)
            .ok_or_else(|| format!("{who} presented no certificate"))
    }

    /// Opens connections to the agent of the credential's cluster that has this certificate.
    pub(crate) fn to_agent(&self, certificate: &str) -> Connector {
        Connector::to_agent(self.active().token.pin, certificate)
    }
}

fn connector(pin: Pin) -> Connector {
    Connector::to_masters(client::settings(pin, None))
}

/// Writes into the file itself, which keeps its owner, its mode and its links. The token is as long as the one before.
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
