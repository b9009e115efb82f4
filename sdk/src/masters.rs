//! Where the masters are, and how they are connected to.

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use proffer_http::tls::{self, Connector};
use proffer_identity::client::{is_other_cluster, speaks_no_tls};
use proffer_proto::metadata;
use tonic::transport::{Channel, Endpoint};

use crate::cluster_channel::{ClusterId, MasterChannel};
use crate::credential::{Credential, InvalidCredential};

/// The metadata key under which a follower names the leader.
pub const LEADER_METADATA: &str = metadata::LEADER;
/// The port of a master where an address does not name one.
pub const DEFAULT_PORT: u16 = 5050;

/// How long a connection may take where nobody says otherwise.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// A connection on which nothing came for so long is asked for a sign of life.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// How long the sign may take: a peer that is gone, or stands still, is left after six seconds.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(4);

/// The configured masters of one cluster, at least one, as `host:port`.
///
/// ```
/// use proffer_sdk::Masters;
///
/// let masters: Masters = "10.0.0.1:5050,10.0.0.2:5050, 10.0.0.3".parse().unwrap();
/// assert_eq!(masters.to_string(), "10.0.0.1:5050,10.0.0.2:5050,10.0.0.3:5050");
/// assert!("10.0.0.1:http".parse::<Masters>().is_err());
/// ```
#[derive(Debug, Clone)]
pub struct Masters {
    addresses: Vec<String>,
    /// Shared by the clones, so that whoever learns it first learns it for all.
    cluster: ClusterId,
    source: CredentialSource,
    /// Whether a master has been reached with a credential.
    was_trusted: Arc<AtomicBool>,
    /// The addresses at which a master with another key than the credential's has answered.
    foreign: Arc<Mutex<BTreeSet<String>>>,
}

/// What masters are shown.
#[derive(Debug, Clone)]
enum CredentialSource {
    /// What the variable `PROFFER_CREDENTIAL` says; where it says nothing, the credential of the administrator of this machine. What was
    /// found last is kept for all clones: the file is gone for a moment when its master is restored.
    Environment(Arc<Mutex<Option<Credential>>>),
    Explicit(Option<Credential>),
}

impl Default for CredentialSource {
    fn default() -> Self {
        Self::Environment(Arc::default())
    }
}

/// Lists of the same addresses are equal, whatever is known of the masters there.
impl PartialEq for Masters {
    fn eq(&self, other: &Self) -> bool {
        self.addresses == other.addresses
    }
}

impl Eq for Masters {}

impl Masters {
    /// The addresses, in the order in which they were given.
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// Shows the masters this credential, or none, whatever the variable `PROFFER_CREDENTIAL` says.
    #[must_use]
    pub fn with_credential(mut self, credential: Option<Credential>) -> Self {
        self.source = CredentialSource::Explicit(credential);
        self
    }

    /// What the masters are shown. Where nothing else is said, root on a master's machine is its administrator.
    ///
    /// # Errors
    /// The variable `PROFFER_CREDENTIAL` holds no credential.
    pub fn credential(&self) -> Result<Option<Credential>, InvalidCredential> {
        match &self.source {
            CredentialSource::Environment(last) => {
                if let Some(said) = Credential::of_environment()? {
                    return Ok(Some(said));
                }
                let mut last = last.lock().unwrap_or_else(PoisonError::into_inner);
                if let Some(found) = Credential::of_administrator(&self.addresses) {
                    *last = Some(found);
                }
                Ok(last.clone())
            }
            CredentialSource::Explicit(credential) => Ok(credential.clone()),
        }
    }

    /// Opens a connection to one of the masters, for calls of the API that this crate has no function for.
    ///
    /// ```no_run
    /// # async fn example() -> anyhow::Result<()> {
    /// use proffer_sdk::Masters;
    /// use proffer_sdk::proto::api::masters_client::MastersClient;
    /// use proffer_sdk::proto::masters::ListMasters;
    ///
    /// let masters: Masters = "127.0.0.1:5050".parse()?;
    /// let line = masters.connect("127.0.0.1:5050").await?;
    /// let list = MastersClient::new(line).list(ListMasters {}).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// It cannot be reached.
    pub async fn connect(&self, address: &str) -> Result<MasterChannel, Unreachable> {
        self.line(address, CONNECT_TIMEOUT)
            .await
            .map_err(|error| Unreachable(error.why))
    }

    /// The certificate of the cluster's authority as PEM, for programs such as `curl` that ask for a file of trusted authorities. A master of the
    /// credential's cluster shows it; another one is not believed.
    ///
    /// # Errors
    /// There is no credential, or no master of its cluster answers.
    pub async fn authority_certificate(&self) -> Result<String, String> {
        let credential = self.credential().map_err(|error| error.to_string())?;
        let credential = credential.ok_or("a credential is required to verify the cluster's CA certificate")?;
        let mut problem = String::new();
        for address in &self.addresses {
            let opened = credential.authority_at(address).await;
            match opened {
                Ok(certificate) => return Ok(certificate),
                Err(error) => problem = error,
            }
        }
        Err(problem)
    }

    /// Opens a connection to one of the masters, or to one that another named; the error says which and why.
    pub(crate) async fn line(&self, address: &str, timeout: Duration) -> Result<MasterChannel, ConnectError> {
        let credential = self.credential().map_err(|error| ConnectError {
            is_foreign: false,
            has_other_key: false,
            why: error.to_string(),
        })?;
        let connector = credential.as_ref().map(Credential::to_masters);
        let error = match open(address, "master", timeout, connector).await {
            Ok(channel) => return Ok(self.line_of(channel, credential)),
            Err(error) if error.is_foreign => error,
            Err(error) => return Err(error),
        };
        if let Some(credential) = credential
            && let Some((token, connector)) = credential.rotated_token()
        {
            let channel = open(address, "master", timeout, Some(connector)).await?;
            credential.adopt_rotated_token(token);
            return Ok(self.line_of(channel, Some(credential)));
        }
        // A master that was there before left a token, and another server has its address. Once a token has led to a master, another
        // key there is one that is being replaced.
        let is_replaced = error.has_other_key && self.was_trusted.load(Ordering::Relaxed);
        if self.uses_discovered_credential() && !is_replaced {
            let channel = open(address, "master", timeout, None).await?;
            return Ok(MasterChannel::new(channel, self.cluster.clone(), None));
        }
        if error.has_other_key {
            let mut foreign = self.foreign.lock().unwrap_or_else(PoisonError::into_inner);
            foreign.insert(address.to_owned());
        }
        Err(error)
    }

    /// Returns whether the credential is of another cluster, or of an earlier key: no master has matched it, and at least half of them
    /// have shown another key.
    pub fn have_other_key(&self) -> bool {
        let foreign = self.foreign.lock().unwrap_or_else(PoisonError::into_inner);
        !self.was_trusted.load(Ordering::Relaxed) && foreign.len() * 2 >= self.addresses.len()
    }

    fn line_of(&self, channel: Channel, credential: Option<Credential>) -> MasterChannel {
        self.was_trusted.fetch_or(credential.is_some(), Ordering::Relaxed);
        let line = MasterChannel::new(channel, self.cluster.clone(), credential);
        // A token that was found is looked for again at each connection.
        if self.uses_discovered_credential() {
            line
        } else {
            line.with_key_watcher()
        }
    }

    /// Whether nobody has said what the masters are shown.
    fn uses_discovered_credential(&self) -> bool {
        matches!(self.source, CredentialSource::Environment(_)) && matches!(Credential::of_environment(), Ok(None))
    }
}

/// A master cannot be reached.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Unreachable(String);

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
#[error("{why}")]
pub(crate) struct ConnectError {
    /// Another server answers there than the credential is for.
    pub(crate) is_foreign: bool,
    /// It is foreign, and speaks TLS.
    pub(crate) has_other_key: bool,
    /// For people.
    pub(crate) why: String,
}

/// A list of masters that cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("master address `{address}` is not `host:port` with a port from 1 to 65535 ({reason})")]
pub struct InvalidMasters {
    address: String,
    reason: &'static str,
}

impl FromStr for Masters {
    type Err = InvalidMasters;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let addresses = text.split(',').map(parse_address).collect::<Result<Vec<_>, _>>()?;
        Ok(Masters {
            addresses,
            cluster: ClusterId::default(),
            source: CredentialSource::default(),
            was_trusted: Arc::default(),
            foreign: Arc::default(),
        })
    }
}

impl From<SocketAddr> for Masters {
    fn from(address: SocketAddr) -> Self {
        Masters {
            addresses: vec![address.to_string()],
            cluster: ClusterId::default(),
            source: CredentialSource::default(),
            was_trusted: Arc::default(),
            foreign: Arc::default(),
        }
    }
}

impl fmt::Display for Masters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.addresses.join(","))
    }
}

fn parse_address(text: &str) -> Result<String, InvalidMasters> {
    let address = text.trim();
    let invalid = |reason| InvalidMasters {
        address: address.to_owned(),
        reason,
    };
    let (host, port) = match address.rsplit_once(':') {
        // The colons of a bare IPv6 address belong to the host.
        Some((host, port)) if !host.contains(':') || host.ends_with(']') => {
            (host, port.parse().map_err(|_| invalid("the port is not a number"))?)
        }
        Some(_) => return Err(invalid("an IPv6 address needs brackets")),
        None => (address, DEFAULT_PORT),
    };
    if host.is_empty() {
        return Err(invalid("the host is empty"));
    }
    if port == 0 {
        return Err(invalid("the port is 0"));
    }
    if Endpoint::from_shared(format!("http://{host}:{port}")).is_err() {
        return Err(invalid("the host is not a name or an address"));
    }
    Ok(format!("{host}:{port}"))
}

/// The leader that a follower named in its refusal.
pub(crate) fn leader_of(status: &tonic::Status) -> Option<String> {
    let address = status.metadata().get(LEADER_METADATA)?.to_str().ok()?;
    parse_address(address).ok()
}

/// Opens a channel to a master or an agent, over TLS if there is a connector.
pub(crate) async fn open(
    address: &str,
    who: &str,
    timeout: Duration,
    connector: Option<Connector>,
) -> Result<Channel, ConnectError> {
    let failed = |error: tonic::transport::Error| ConnectError {
        is_foreign: speaks_no_tls(&error),
        has_other_key: false,
        why: format!("{address}: {}", cause_of(&error)),
    };
    let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(failed)?;
    let endpoint = endpoint
        .connect_timeout(timeout)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true);
    let connecting = async {
        let connected = proffer_http::channel::open(endpoint, connector).await;
        connected.map_err(|error| match is_other_cluster(&error) {
            true => ConnectError {
                is_foreign: true,
                has_other_key: true,
                why: tls::reason(&format!("the {who} at {address}"), &error),
            },
            false => failed(error),
        })
    };
    let late = || ConnectError {
        is_foreign: false,
        has_other_key: false,
        why: format!("{address}: connection timed out after {} ms", timeout.as_millis()),
    };
    let connected = tokio::time::timeout(timeout, connecting).await;
    connected.unwrap_or_else(|_| Err(late()))
}

/// The innermost cause: the outer ones say only that the transport failed.
pub(crate) fn cause_of(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), cause_of)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bad_list_of_masters_names_the_bad_address() {
        for (text, part) in [
            ("", "host is empty"),
            ("a:1,", "host is empty"),
            ("a:0", "port is 0"),
            ("a:70000", "not a number"),
            ("::1", "brackets"),
            ("a b:1", "not a name"),
        ] {
            let error = text.parse::<Masters>().unwrap_err().to_string();
            assert!(error.contains(part), "{text}: {error}");
        }
        assert_eq!("[::1]:7".parse::<Masters>().unwrap().addresses(), ["[::1]:7"]);
    }
}
