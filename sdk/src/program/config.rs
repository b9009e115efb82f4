//! What a program needs to know before it is its turn.

use std::net::SocketAddr;
use std::time::Duration;

use crate::framework::Framework;
use crate::leadership::reachable;
use crate::masters::Masters;

/// How a program takes part in its cluster. [`Args::config`](super::Args::config) makes it of the command line.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// The masters of the cluster.
    pub masters: Masters,
    /// The name of the framework.
    pub name: String,
    /// Its role.
    pub role: String,
    /// The user as whom its tasks run; the user of this process where absent.
    pub user: Option<String>,
    /// How long its tasks outlive their scheduler.
    pub failover_timeout: Duration,
    /// Where the control port listens.
    pub control: SocketAddr,
    /// The namespace of the masters' state in which its facts are.
    pub namespace: String,
    /// Whether other processes of the name may be there, so that this one stands by until it is the active one.
    pub takes_turns: bool,
    /// Whether requests that need no credential on this host need none from other hosts, either: see [`LeadershipTerm::open`](super::LeadershipTerm::open).
    pub opens_to_hosts: bool,
    /// Whether the scheduler authorizes each request itself: see [`Framework::shared`].
    pub is_shared: bool,
}

impl Config {
    /// The defaults: the role `*`, a week without a scheduler, and a control port that the kernel chooses, on this host alone.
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
            takes_turns: true,
            opens_to_hosts: false,
            is_shared: false,
        }
    }

    /// What the framework says of itself.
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

/// The namespace of the masters' state for a name that may hold characters which namespaces do not.
///
/// ```
/// use proffer_sdk::program::namespace;
///
/// assert_eq!(namespace("services/", "blue & green"), "services/blue---green");
/// ```
pub fn namespace(prefix: &str, name: &str) -> String {
    let plain = |c: char| {
        if c.is_ascii_alphanumeric() || "._-".contains(c) {
            c
        } else {
            '-'
        }
    };
    format!("{prefix}{}", name.chars().map(plain).collect::<String>())
}
