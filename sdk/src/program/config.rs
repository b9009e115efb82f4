//! The configuration of a scheduler program.

use std::net::SocketAddr;
use std::time::Duration;

use crate::framework::Framework;
use crate::leadership::reachable;
use crate::masters::Masters;

/// The clients that may send a token to the control port without TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[non_exhaustive]
pub enum AllowPlaintext {
    /// Clients on this host
    Loopback,
    /// All clients
    All,
}

/// A program's configuration. [`Args::config`](super::Args::config) builds it from the command line.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// The masters of the cluster.
    pub masters: Masters,
    /// The name of the framework.
    pub name: String,
    /// The framework's role.
    pub role: String,
    /// The Unix user that tasks run as. The default is this process's user.
    pub user: Option<String>,
    /// How long tasks keep running without a scheduler.
    pub failover_timeout: Duration,
    /// The address of the control port, where the scheduler serves its HTTP API.
    pub control: SocketAddr,
    /// The clients that may send a token without TLS. The default is those on this host. It is all clients if
    /// authentication is optional, if the port has no certificate, if the scheduler first ran in a version without TLS,
    /// or without [`takes_turns`](Self::takes_turns).
    pub allow_plaintext: Option<AllowPlaintext>,
    /// The program's namespace in the masters' key-value store.
    pub namespace: String,
    /// If true, leader election is enabled: the process waits on standby until it is elected. If false, the process is
    /// active at once.
    pub takes_turns: bool,
    /// If true, callers on other hosts may also use the paths that need no credential (see
    /// [`LeadershipTerm::open`](super::LeadershipTerm::open)). If false, only callers on this host may.
    pub opens_to_hosts: bool,
    /// If true, only processes of this Unix user may use the paths that need no credential. It is false unless the
    /// variable [`Config::OWN_USER_ONLY_VARIABLE`] is `true`.
    pub own_user_only: bool,
    /// True if the scheduler authorizes each request itself. See [`Framework::shared`].
    pub is_shared: bool,
}

impl Config {
    /// The environment variable with the default of [`own_user_only`](Self::own_user_only). A rootless `proffer dev`
    /// sets it for its schedulers.
    pub const OWN_USER_ONLY_VARIABLE: &str = "PROFFER_OWN_USER_ONLY";

    /// Creates the default configuration: the role `*`, a failover timeout of one week, and an ephemeral control port
    /// on the loopback interface.
    ///
    /// ```
    /// use proffer_sdk::program::Config;
    ///
    /// let config = Config::new("127.0.0.1:5050".parse().unwrap(), "nightly jobs");
    /// assert_eq!(config.namespace, "nightly-jobs");
    /// ```
    pub fn new(masters: Masters, name: impl Into<String>) -> Self {
        let name = name.into();
        Self {
            masters,
            namespace: namespace("", &name),
            name,
            role: "*".to_owned(),
            user: None,
            failover_timeout: Duration::from_secs(7 * 24 * 3600),
            control: SocketAddr::from(([127, 0, 0, 1], 0)),
            allow_plaintext: None,
            takes_turns: true,
            opens_to_hosts: false,
            own_user_only: std::env::var_os(Self::OWN_USER_ONLY_VARIABLE).is_some_and(|value| value == "true"),
            is_shared: false,
        }
    }

    pub(super) fn framework(&self, control: SocketAddr) -> Framework {
        let framework = Framework::new(&self.name)
            .role(&self.role)
            .failover_timeout(self.failover_timeout)
            .web_page(format!("http://{}", reachable(control)));
        let framework = if self.is_shared { framework.shared() } else { framework };
        match &self.user {
            Some(user) => framework.user(user),
            None => framework,
        }
    }
}

/// Builds a state namespace from a name, replacing invalid characters with `-`.
///
/// ```
/// use proffer_sdk::program::namespace;
///
/// assert_eq!(namespace("services/", "blue & green"), "services/blue---green");
/// ```
pub fn namespace(prefix: &str, name: &str) -> String {
    let sanitize = |c: char| {
        if c.is_ascii_alphanumeric() || "._-".contains(c) {
            c
        } else {
            '-'
        }
    };
    format!("{prefix}{}", name.chars().map(sanitize).collect::<String>())
}
