//! The ways in which a request to a registry fails.

use std::fmt;
use std::time::{Duration, SystemTime};

use http::{StatusCode, header};

use crate::transport::{self, Download};

/// Why a request to a registry failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Problem {
    /// The registry does not have it. The text is its error code.
    Missing(String),
    /// The registry refuses this login, or anonymous access.
    Denied(Option<String>),
    /// The registry, its token server or its blob store is overloaded, or limits the rate.
    Busy {
        server: String,
        status: StatusCode,
        retry_after: Option<Duration>,
    },
    /// A connection failed.
    Broken(String),
    /// The credential helper failed.
    Helper(String),
    /// An answer that a retry will not change. The text continues the registry's name.
    Refused(String),
    /// A failure of TLS, a proxy or a redirect that a retry will not change.
    Transport(String),
}

impl Problem {
    /// Fails if the status asks the client to come back later.
    pub(super) fn check_busy(answer: &Download) -> Result<(), Problem> {
        let status = answer.response.status();
        let is_busy = matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::REQUEST_TIMEOUT);
        if !is_busy && !status.is_server_error() {
            return Ok(());
        }
        let after = answer.response.headers().get(header::RETRY_AFTER);
        let after = after.and_then(|after| after.to_str().ok());
        Err(Problem::Busy {
            server: answer.origin.to_string(),
            status,
            retry_after: after.and_then(|after| match after.trim().parse() {
                Ok(seconds) => Some(Duration::from_secs(seconds)),
                Err(_) => {
                    let at = httpdate::parse_http_date(after).ok()?;
                    Some(at.duration_since(SystemTime::now()).unwrap_or_default())
                }
            }),
        })
    }

    /// Whether the registry itself has decided that we get no such image, as opposed to an outage.
    pub(crate) fn is_verdict(&self) -> bool {
        matches!(self, Problem::Missing(_) | Problem::Denied(_))
    }

    /// The message for users, about a request to `host`.
    pub(crate) fn describe(&self, host: &impl fmt::Display) -> String {
        match self {
            Problem::Missing(code) if code != "NAME_UNKNOWN" => format!("{host} has no such tag"),
            Problem::Denied(Some(login)) => format!("{host} has no such repository, or refuses it to {login}"),
            Problem::Missing(_) | Problem::Denied(None) => {
                format!("{host} has no such repository, or it needs a login")
            }
            Problem::Busy {
                server,
                status,
                retry_after,
            } => {
                let state = match *status {
                    StatusCode::TOO_MANY_REQUESTS => "allows no more pulls for now",
                    _ => "is overloaded",
                };
                let again = retry_after.map_or_else(String::new, |pause| format!(", again in {} s", pause.as_secs()));
                format!("{server} {state} ({}{again})", status.as_u16())
            }
            Problem::Broken(text) => format!("{host} cannot be reached: {text}"),
            Problem::Helper(text) => format!("no login for {host}: {text}"),
            Problem::Refused(text) => format!("{host} {text}"),
            Problem::Transport(text) => format!("{host}: {text}"),
        }
    }
}

impl From<transport::Error> for Problem {
    fn from(error: transport::Error) -> Self {
        match error {
            transport::Error::Transient(text) => Problem::Broken(text),
            error => Problem::Transport(error.to_string()),
        }
    }
}
