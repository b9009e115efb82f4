//! An executor's connection settings and timeouts.

use std::path::PathBuf;
use std::time::Duration;

use proffer_proto::v1::{ExecutorId, FrameworkId};

/// Options for [`run`](super::run).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Options {
    /// The executor's id.
    pub executor_id: ExecutorId,
    /// The framework's id.
    pub framework_id: FrameworkId,
    /// The agent's address, as `host:port`.
    pub agent: String,
    /// The agent's Unix socket. If set, it is used instead of the address.
    pub socket: Option<PathBuf>,
    /// The executor's authentication token.
    pub token: String,
    /// How long to keep running while the agent is unreachable.
    pub recovery_timeout: Duration,
    /// The maximum delay between subscription attempts.
    pub subscription_backoff_max: Duration,
    /// The grace period for shutting down.
    pub shutdown_grace: Duration,
}

/// A missing or invalid environment variable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the environment variable {name} {problem}; it is set by the agent that starts an executor")]
pub struct BadEnvironment {
    name: &'static str,
    problem: String,
}

impl Options {
    /// Reads the options from the environment variables that the agent set.
    ///
    /// # Errors
    /// Fails if a variable is missing or invalid.
    pub fn from_environment() -> Result<Self, BadEnvironment> {
        Self::from_variables(|name| std::env::var(name).ok())
    }

    /// Like [`from_environment`](Self::from_environment), with a custom variable lookup.
    ///
    /// ```
    /// use proffer_sdk::executor::Options;
    ///
    /// let options = Options::from_variables(|name| match name {
    ///     "MESOS_FRAMEWORK_ID" => Some("f1".into()),
    ///     "MESOS_EXECUTOR_ID" => Some("e1".into()),
    ///     "MESOS_AGENT_ENDPOINT" => Some("127.0.0.1:5051".into()),
    ///     "MESOS_RECOVERY_TIMEOUT" => Some("15mins".into()),
    ///     _ => None,
    /// });
    /// assert_eq!(options.unwrap().recovery_timeout.as_secs(), 900);
    /// ```
    ///
    /// # Errors
    /// Fails if a variable is missing or invalid.
    pub fn from_variables(get: impl Fn(&'static str) -> Option<String>) -> Result<Self, BadEnvironment> {
        let required = |name| {
            get(name).filter(|value| !value.is_empty()).ok_or(BadEnvironment {
                name,
                problem: "is missing".into(),
            })
        };
        let duration = |name, default| match get(name) {
            None => Ok(default),
            Some(text) => proffer_parsers::duration(&text).map_err(|_| BadEnvironment {
                name,
                problem: format!("is {text:?}, but must be a duration such as 1500ms, 5secs or 15mins"),
            }),
        };
        Ok(Options {
            framework_id: required("MESOS_FRAMEWORK_ID")?.into(),
            executor_id: required("MESOS_EXECUTOR_ID")?.into(),
            agent: required("MESOS_AGENT_ENDPOINT")?,
            socket: get("MESOS_DOMAIN_SOCKET")
                .filter(|path| !path.is_empty())
                .map(PathBuf::from),
            token: get("MESOS_EXECUTOR_AUTHENTICATION_TOKEN").unwrap_or_default(),
            recovery_timeout: duration("MESOS_RECOVERY_TIMEOUT", Duration::from_secs(900))?,
            subscription_backoff_max: duration("MESOS_SUBSCRIPTION_BACKOFF_MAX", Duration::from_secs(2))?,
            shutdown_grace: duration("MESOS_EXECUTOR_SHUTDOWN_GRACE_PERIOD", Duration::from_secs(5))?,
        })
    }
}
