//! The list of masters, and connections to them.

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use http::HeaderValue;
use proffer_http::internal::learned_addresses::LearnedAddresses;
use proffer_http::tls::{self, Connector};
use proffer_identity::client::{is_other_cluster, speaks_no_tls};
use proffer_proto::internal::address::KNOWN_MASTERS_VARIABLE;
use proffer_proto::metadata;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use tonic::transport::{Channel, Endpoint};

use crate::cluster_channel::{ClusterId, MasterChannel};
use crate::credential::{Credential, InvalidCredential};
use crate::state_directory;

/// The gRPC metadata key in which a follower returns the leader's address.
pub const LEADER_METADATA: &str = metadata::LEADER;
/// The port used if an address has none.
pub const DEFAULT_PORT: u16 = 5050;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// The check for two clusters waits this long for the first master, and then only briefly for the others, so that a
/// dead machine hardly delays a command.
const CLUSTER_CHECK_TIMEOUT: Duration = Duration::from_secs(1);
const CLUSTER_CHECK_GRACE: Duration = Duration::from_millis(200);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// Together with `KEEP_ALIVE_INTERVAL`, this timeout detects a dead or frozen peer after six seconds.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(4);

/// A non-empty list of one cluster's master addresses, as `host:port`.
///
/// One reachable master is enough: the leader names the others, and reports each change. If the variable
/// `STATE_DIRECTORY` is set, they are stored there for the next start.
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
    learned: LearnedAddresses,
    /// The cluster's id, learned from the first leader that responds. Clones share it.
    cluster: ClusterId,
    source: CredentialSource,
    /// True once a master has presented the cluster key that the credential expects.
    was_trusted: Arc<AtomicBool>,
    /// The addresses whose master presented a key that does not match the credential.
    key_mismatches: Arc<Mutex<BTreeSet<String>>>,
}

// This type was released as unwind safe. A panic cannot leave the learned addresses half updated.
impl std::panic::UnwindSafe for Masters {}
impl std::panic::RefUnwindSafe for Masters {}

#[derive(Debug, Clone)]
enum CredentialSource {
    /// Use `PROFFER_CREDENTIAL`, or else the administrator's credential of a master on this host. The field caches the
    /// administrator's credential for all clones, because its file disappears briefly while the master is restored from
    /// a backup.
    Environment(Arc<Mutex<Option<Credential>>>),
    Explicit(Option<Credential>),
}

impl Default for CredentialSource {
    fn default() -> Self {
        Self::Environment(Arc::default())
    }
}

/// Compares only the addresses.
impl PartialEq for Masters {
    fn eq(&self, other: &Self) -> bool {
        self.addresses == other.addresses
    }
}

impl Eq for Masters {}

impl Masters {
    fn new(addresses: Vec<String>) -> Self {
        Masters {
            learned: LearnedAddresses::open(addresses.clone(), state_directory::masters_file()),
            addresses,
            cluster: ClusterId::default(),
            source: CredentialSource::default(),
            was_trusted: Arc::default(),
            key_mismatches: Arc::default(),
        }
    }

    /// Returns the configured addresses in their original order.
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// Returns the masters that the leader has named, and the configured ones. Pass these on to other programs.
    pub fn known_addresses(&self) -> Vec<String> {
        let mut known = self.learned.all();
        // A task's configuration may be older than all masters. If it means another cluster than that of the task's
        // agent, the credential's pin rejects the agent's masters.
        if !self.learned.has_learned()
            && let Ok(of_agent) = std::env::var(KNOWN_MASTERS_VARIABLE)
            && !self.uses_discovered_credential()
            && matches!(self.credential(), Ok(Some(_)))
        {
            let of_agent = of_agent.split(',').filter_map(|address| parse_address(address).ok());
            known.extend(of_agent.filter(|address| !self.addresses.contains(address)));
        }
        known
    }

    /// Checks that the configured masters belong to one cluster. Otherwise, calls would go to the cluster that responds
    /// first. Masters that are slow or reject the credential are ignored.
    ///
    /// # Errors
    /// Two masters belong to different clusters.
    pub async fn check_single_cluster(&self) -> Result<(), DifferentClusters> {
        if self.addresses.len() < 2 {
            return Ok(());
        }
        let Ok(credential) = self.credential() else {
            return Ok(());
        };
        let ask = |address: &String| cluster_at(address.clone(), credential.clone());
        let mut responses: JoinSet<_> = self.addresses.iter().map(ask).collect();

        let mut deadline = Instant::now() + CLUSTER_CHECK_TIMEOUT;
        let mut first = None;
        while let Ok(Some(response)) = timeout_at(deadline, responses.join_next()).await {
            let Ok(Some((address, id))) = response else { continue };
            match &first {
                None => {
                    deadline = Instant::now() + CLUSTER_CHECK_GRACE;
                    first = Some((address, id));
                }
                Some((other, other_id)) if *other_id != id => return Err(DifferentClusters(other.clone(), address)),
                Some(_) => {}
            }
        }
        Ok(())
    }

    /// Sets the credential, overriding `PROFFER_CREDENTIAL`. With `None`, no credential is sent.
    #[must_use]
    pub fn with_credential(mut self, credential: Option<Credential>) -> Self {
        self.source = CredentialSource::Explicit(credential);
        self
    }

    /// Returns the credential in use. If none is configured, root on a master's host gets the administrator's.
    ///
    /// # Errors
    /// Fails if `PROFFER_CREDENTIAL` is invalid.
    pub fn credential(&self) -> Result<Option<Credential>, InvalidCredential> {
        match &self.source {
            CredentialSource::Environment(last) => {
                if let Some(configured) = Credential::from_environment()? {
                    return Ok(Some(configured));
                }
                let mut last = last.lock().unwrap_or_else(PoisonError::into_inner);
                if let Some(found) = Credential::local_administrator(&self.addresses) {
                    *last = Some(found);
                }
                Ok(last.clone())
            }
            CredentialSource::Explicit(credential) => Ok(credential.clone()),
        }
    }

    /// Connects to one master, for API calls that this crate does not wrap.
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
    /// Fails if the master is unreachable.
    pub async fn connect(&self, address: &str) -> Result<MasterChannel, Unreachable> {
        self.open_channel(address, CONNECT_TIMEOUT)
            .await
            .map_err(|error| Unreachable(error.reason))
    }

    /// Fetches the cluster's CA certificate as PEM, for programs such as `curl` that need a CA file. The certificate is
    /// verified against the credential.
    ///
    /// # Errors
    /// Fails if there is no credential, or if no master of its cluster responds.
    pub async fn authority_certificate(&self) -> Result<String, String> {
        let credential = self.credential().map_err(|error| error.to_string())?;
        let credential = credential.ok_or("a credential is required to verify the cluster's CA certificate")?;
        let mut problem = String::new();
        for address in &self.known_addresses() {
            let opened = credential.fetch_ca_certificate(address).await;
            match opened {
                Ok(certificate) => return Ok(certificate),
                Err(error) => problem = error,
            }
        }
        Err(problem)
    }

    /// Connects to a configured master, or to a leader named by a redirect.
    pub(crate) async fn open_channel(&self, address: &str, timeout: Duration) -> Result<MasterChannel, ConnectError> {
        let credential = self
            .credential()
            .map_err(|error| ConnectError::new(error.to_string()))?;
        let connector = credential.as_ref().map(Credential::to_masters);
        let error = match open(address, "master", timeout, connector).await {
            Ok(channel) => return Ok(self.wrap_channel(address, channel, credential)),
            Err(error) if error.is_wrong_server => error,
            Err(error) => return Err(error),
        };
        if let Some(credential) = credential
            && let Some((token, connector)) = credential.rotated_token()
        {
            let channel = open(address, "master", timeout, Some(connector)).await?;
            credential.adopt_rotated_token(token);
            return Ok(self.wrap_channel(address, channel, Some(credential)));
        }
        // The token file may be left over from an earlier master at this address, so fall back to plaintext. If the
        // token has worked before, a different key means that a rotation is in progress.
        let is_rotating = error.has_other_key && self.was_trusted.load(Ordering::Relaxed);
        if self.uses_discovered_credential() && !is_rotating {
            let channel = open(address, "master", timeout, None).await?;
            return Ok(self.wrap_channel(address, channel, None));
        }
        if error.has_other_key && self.addresses.iter().any(|configured| configured == address) {
            let mut key_mismatches = self.key_mismatches.lock().unwrap_or_else(PoisonError::into_inner);
            key_mismatches.insert(address.to_owned());
        }
        Err(error)
    }

    /// Returns true if the credential belongs to another cluster or to an earlier key: no master has matched it, and at
    /// least half have presented a different key.
    pub fn have_key_mismatch(&self) -> bool {
        let key_mismatches = self.key_mismatches.lock().unwrap_or_else(PoisonError::into_inner);
        !self.was_trusted.load(Ordering::Relaxed) && key_mismatches.len() * 2 >= self.addresses.len()
    }

    fn wrap_channel(&self, address: &str, channel: Channel, credential: Option<Credential>) -> MasterChannel {
        self.was_trusted.fetch_or(credential.is_some(), Ordering::Relaxed);
        let channel = MasterChannel::new(channel, self.cluster.clone(), credential);
        // A discovered token is reloaded for each connection, so it needs no watcher.
        channel.with_watchers(address, self.learned.clone(), !self.uses_discovered_credential())
    }

    /// Returns true if no credential was configured.
    fn uses_discovered_credential(&self) -> bool {
        matches!(self.source, CredentialSource::Environment(_)) && matches!(Credential::from_environment(), Ok(None))
    }
}

/// Returns the address with the id of its master's cluster.
async fn cluster_at(address: String, credential: Option<Credential>) -> Option<(String, HeaderValue)> {
    let connector = credential.as_ref().map(Credential::to_masters);
    let channel = open(&address, "master", CONNECT_TIMEOUT, connector).await.ok()?;
    let channel = MasterChannel::new(channel, ClusterId::default(), credential);
    Some((address, channel.ask_cluster_id().await?))
}

/// A list of masters names two clusters.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the masters at {0} and {1} belong to different clusters; compare `proffer masters ls -m '{0}'` with `proffer \
     masters ls -m '{1}'`, and list only the masters of one"
)]
pub struct DifferentClusters(String, String);

/// A master is unreachable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Unreachable(String);

#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub(crate) struct ConnectError {
    /// The server is not the one that the credential identifies.
    pub(crate) is_wrong_server: bool,
    /// The server uses TLS with a different key.
    pub(crate) has_other_key: bool,
    pub(crate) reason: String,
}

impl ConnectError {
    fn new(reason: String) -> Self {
        ConnectError {
            is_wrong_server: false,
            has_other_key: false,
            reason,
        }
    }
}

/// An invalid list of masters.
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
        Ok(Masters::new(addresses))
    }
}

impl From<SocketAddr> for Masters {
    fn from(address: SocketAddr) -> Self {
        Masters::new(vec![address.to_string()])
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
        // The colons in a bare IPv6 address are part of the host.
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

/// Returns the leader named in a follower's rejection.
pub(crate) fn leader_of(status: &tonic::Status) -> Option<String> {
    let address = status.metadata().get(LEADER_METADATA)?.to_str().ok()?;
    parse_address(address).ok()
}

/// Opens a channel to a master or an agent, over TLS if a connector is given.
pub(crate) async fn open(
    address: &str,
    server_kind: &str,
    timeout: Duration,
    connector: Option<Connector>,
) -> Result<Channel, ConnectError> {
    let failed = |error: tonic::transport::Error| ConnectError {
        is_wrong_server: speaks_no_tls(&error),
        has_other_key: false,
        reason: format!("{address}: {}", root_cause(&error)),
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
                is_wrong_server: true,
                has_other_key: true,
                reason: tls::reason(&format!("the {server_kind} at {address}"), &error),
            },
            false => failed(error),
        })
    };
    let timed_out = || {
        ConnectError::new(format!(
            "{address}: connection timed out after {} ms",
            timeout.as_millis()
        ))
    };
    let connected = tokio::time::timeout(timeout, connecting).await;
    connected.unwrap_or_else(|_| Err(timed_out()))
}

/// Returns the root cause. The outer errors only say "transport error".
pub(crate) fn root_cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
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
