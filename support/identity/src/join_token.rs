//! Join tokens, with which a new agent or master joins the cluster.
//!
//! A token has a public id and a secret. The id encodes the expiry time and the use limit, and the secret is an HMAC of
//! the id. Any master can therefore verify a token without storing it. Anyone with the file `cluster.key` can issue
//! one, even before a master exists.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::{Authority, Kind, Purpose, Token, random};

const SERIAL_BYTES: usize = 8;

/// The contents of a join token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JoinToken {
    /// [`Kind::Agent`] or [`Kind::Master`].
    pub kind: Kind,
    /// A unique serial number.
    pub serial: [u8; SERIAL_BYTES],
    /// The expiry time, if any.
    pub ends: Option<SystemTime>,
    /// The maximum number of machines that may join, if limited.
    pub uses: Option<u16>,
}

/// The reason that a join token was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum JoinRefusal {
    /// The token is of the wrong kind.
    #[error("this token is for {}, not for {}", .is.holders(), .wanted.holders())]
    Kind {
        /// The token's kind.
        is: Kind,
        /// The required kind.
        wanted: Kind,
    },
    /// This cluster did not issue the token.
    #[error("this credential is not accepted")]
    Unknown,
    /// The token expired at this time.
    #[error("this join token has expired")]
    Ended(SystemTime),
}

impl JoinToken {
    /// Creates a token with a random serial number. The expiry time is truncated to whole seconds.
    pub fn new(kind: Kind, ends: Option<SystemTime>, uses: Option<u16>) -> Self {
        debug_assert!(
            matches!(kind, Kind::Agent | Kind::Master),
            "join tokens are for agents and masters"
        );
        let ends = ends.map(|ends| UNIX_EPOCH + Duration::from_secs(unix_seconds(ends)));
        Self {
            kind,
            serial: random(),
            ends,
            uses,
        }
    }

    /// Signs the token.
    pub fn sign(&self, authority: &Authority) -> Token {
        let id = self.id();
        let secret = authority.derive(Purpose::JoinTokens).secret(&message(self.kind, &id));
        Token::new(self.kind, authority.pin(), id, secret)
    }

    /// Verifies a token presented by a machine of the `wanted` kind, and returns its contents.
    ///
    /// # Errors
    /// Fails if the token is from another cluster, is of the wrong kind, or has expired.
    pub fn check(token: &Token, authority: &Authority, wanted: Kind, now: SystemTime) -> Result<Self, JoinRefusal> {
        let secret = authority
            .derive(Purpose::JoinTokens)
            .secret(&message(token.kind, &token.id));
        if token.pin != authority.pin() || !secret.is(token.secret()) {
            return Err(JoinRefusal::Unknown);
        }
        let contents = Self::from_id(token.kind, &token.id).ok_or(JoinRefusal::Unknown)?;
        if token.kind != wanted {
            let is = token.kind;
            return Err(JoinRefusal::Kind { is, wanted });
        }
        match contents.ends {
            Some(ends) if ends <= now => Err(JoinRefusal::Ended(ends)),
            _ => Ok(contents),
        }
    }

    /// Returns the expiry time that a join token states, without verifying the token.
    #[doc(hidden)]
    pub fn expiry_of(token: &Token) -> Option<SystemTime> {
        Self::from_id(token.kind, &token.id)?.ends
    }

    /// Layout: the serial number, the expiry in Unix seconds (5 bytes), and the use limit (2 bytes). Zero means no
    /// limit.
    fn id(&self) -> Vec<u8> {
        let mut id = self.serial.to_vec();
        id.extend_from_slice(&self.ends.map_or(0, unix_seconds).to_be_bytes()[3..]);
        id.extend_from_slice(&self.uses.unwrap_or(0).to_be_bytes());
        id
    }

    fn from_id(kind: Kind, id: &[u8]) -> Option<Self> {
        let id: &[u8; SERIAL_BYTES + 7] = id.try_into().ok()?;
        let (serial, rest) = id.split_first_chunk()?;
        let (ends, uses) = rest.split_first_chunk::<5>()?;
        let ends = ends.iter().fold(0, |sum, &byte| sum << 8 | u64::from(byte));
        let uses = u16::from_be_bytes(uses.try_into().ok()?);
        Some(Self {
            kind,
            serial: *serial,
            ends: (ends > 0).then(|| UNIX_EPOCH + Duration::from_secs(ends)),
            uses: (uses > 0).then_some(uses),
        })
    }
}

fn message(kind: Kind, id: &[u8]) -> Vec<u8> {
    [kind.name().as_bytes(), b" ", id].concat()
}

/// Clamps to five bytes, which last until the year 36812.
fn unix_seconds(time: SystemTime) -> u64 {
    let since_epoch = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    since_epoch.as_secs().clamp(1, (1 << 40) - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_master_can_check_what_another_issued() {
        let authority = Authority::generate();
        let other_master = Authority::from_pem(&authority.to_pem()).unwrap();
        let now = SystemTime::now();
        for (ends, uses) in [(None, None), (Some(now + Duration::from_secs(60)), Some(1))] {
            let issued = JoinToken::new(Kind::Agent, ends, uses);
            let token: Token = issued.sign(&authority).to_string().parse().unwrap();
            assert_eq!(JoinToken::check(&token, &other_master, Kind::Agent, now), Ok(issued));
            let stranger = JoinToken::check(&token, &Authority::generate(), Kind::Agent, now);
            assert_eq!(stranger, Err(JoinRefusal::Unknown));
            let refused = JoinToken::check(&token, &authority, Kind::Master, now).unwrap_err();
            assert_eq!(refused.to_string(), "this token is for agents, not for masters");
            let later = now + Duration::from_secs(61);
            let ended = JoinToken::check(&token, &authority, Kind::Agent, later);
            assert_eq!(ended.is_err(), ends.is_some());
        }
    }

    #[test]
    fn what_a_token_allows_cannot_be_changed() {
        let authority = Authority::generate();
        let now = SystemTime::now();
        let token = JoinToken::new(Kind::Agent, Some(now), Some(1)).sign(&authority);
        for place in 0..token.id.len() {
            let mut id = token.id.clone();
            id[place] ^= 1;
            for kind in [Kind::Agent, Kind::Master] {
                let forged = Token::new(kind, token.pin, id.clone(), token.secret().clone());
                let refused = JoinToken::check(&forged, &authority, kind, now);
                assert_eq!(refused, Err(JoinRefusal::Unknown));
            }
        }
        let master = Token::new(Kind::Master, token.pin, token.id.clone(), token.secret().clone());
        assert_eq!(
            JoinToken::check(&master, &authority, Kind::Master, now),
            Err(JoinRefusal::Unknown)
        );
    }
}
