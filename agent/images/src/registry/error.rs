//! Registry errors and their messages.

use std::fmt;
use std::time::{Duration, SystemTime};

use http::{StatusCode, header};

use crate::transport::{self, Download};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RegistryError {
    /// The image does not exist. Contains the registry's error code.
    Missing(String),
    /// Access was denied to this login, or to an anonymous client.
    Denied(Option<String>),
    /// The registry, its token server or its blob store is overloaded or rate-limiting.
    Busy {
        server: String,
        status: StatusCode,
        retry_after: Option<Duration>,
    },
    /// A connection failed.
    Unreachable(String),
    /// The credential helper failed.
    Helper(String),
    /// A permanent error response. The text completes a sentence that begins with the registry's name.
    Rejected(String),
    /// A permanent failure of TLS, a proxy or a redirect.
    Transport(String),
}

impl RegistryError {
    /// Fails if the status asks the client to retry later.
    pub(super) fn check_busy(reply: &Download) -> Result<(), RegistryError> {
        let status = reply.response.status();
        let is_busy = matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::REQUEST_TIMEOUT);
        if !is_busy && !status.is_server_error() {
            return Ok(());
        }
        let after = reply.response.headers().get(header::RETRY_AFTER);
        let after = after.and_then(|after| after.to_str().ok());
        Err(RegistryError::Busy {
            server: reply.origin.to_string(),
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

    /// Returns true if the registry itself denied the image or does not have it, as opposed to an outage.
    pub(crate) fn is_authoritative(&self) -> bool {
        matches!(self, RegistryError::Missing(_) | RegistryError::Denied(_))
    }

    /// Formats the error for users.
    pub(crate) fn describe(&self, host: &impl fmt::Display) -> String {
        match self {
            RegistryError::Missing(code) if code != "NAME_UNKNOWN" => format!("{host} has no such tag"),
            RegistryError::Denied(Some(login)) => format!("{host} has no such repository, or denies access to {login}"),
            RegistryError::Missing(_) | RegistryError::Denied(None) => {
                format!("{host} has no such repository, or it needs a login")
            }
            RegistryError::Busy {
                server,
                status,
                retry_after,
            } => {
                let state = match *status {
                    StatusCode::TOO_MANY_REQUESTS => "is rate-limiting pulls",
                    _ => "is overloaded",
                };
                let again =
                    retry_after.map_or_else(String::new, |delay| format!(", retry after {} s", delay.as_secs()));
                format!("{server} {state} ({}{again})", status.as_u16())
            }
            RegistryError::Unreachable(text) => format!("{host} is unreachable: {text}"),
            RegistryError::Helper(text) => format!("failed to get credentials for {host}: {text}"),
            RegistryError::Rejected(text) => format!("{host} {text}"),
            RegistryError::Transport(text) => format!("{host}: {text}"),
        }
    }
}

impl From<transport::Error> for RegistryError {
    fn from(error: transport::Error) -> Self {
        match error {
            transport::Error::Transient(text) => RegistryError::Unreachable(text),
            error => RegistryError::Transport(error.to_string()),
        }
    }
}
