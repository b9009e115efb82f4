//! Refused connections: the attempts of a container that a private port did not allow, and the packets that its own
//! private ports have dropped.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

/// The refused connections of a container, or of all containers of its pod. At least one direction is set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusedConnections {
    pub role: String,
    pub outgoing: Option<Refusals>,
    pub incoming: Option<Refusals>,
}

/// The number of refusals in one direction, and the last of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refusals {
    pub count: u32,
    /// The private port.
    pub port: u16,
    /// The address of the other end.
    pub address: IpAddr,
}

impl RefusedConnections {
    /// Returns true if a count has doubled since `reported`, which bounds the number of reports.
    pub(crate) fn should_report(&self, reported: Option<&Self>) -> bool {
        let counts =
            |refused: &Self| [refused.outgoing, refused.incoming].map(|last| last.map_or(0, |last| last.count));
        let mut pairs = counts(self).into_iter().zip(reported.map_or([0; 2], counts));
        pairs.any(|(now, before)| now > 0 && now / 2 >= before)
    }
}

impl fmt::Display for RefusedConnections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(Refusals { count, port, address }) = self.outgoing {
            let (endpoint, role) = (SocketAddr::new(address, port), &self.role);
            write!(
                f,
                "tried to connect to the private port {endpoint}, which does not allow the role {role}"
            )?;
            if count > 1 {
                write!(f, " ({count} attempts)")?;
            }
        }
        if let Some(Refusals { count, port, address }) = self.incoming {
            let separator = if self.outgoing.is_some() { "; " } else { "" };
            write!(
                f,
                "{separator}refused a connection to its private port {port} from {address}, which is neither in \
                 `allow.networks` nor an agent that knows the port"
            )?;
            if count > 1 {
                write!(f, " ({count} packets)")?;
            }
        }
        Ok(())
    }
}
