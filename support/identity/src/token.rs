//! Single-line tokens: `pfr_<kind>_<pin>_<id>_<secret>`.
//!
//! The kind says who holds the token. The pin is the fingerprint of the cluster's CA key. The id is public, and the
//! secret proves possession.
//!
//! Every part except the kind is base32. The last seven characters are a CRC-32 of the rest, so a truncated or mistyped
//! token is detected locally. Secret scanners can match the prefix.

use std::path::PathBuf;
use std::str::FromStr;
use std::{fmt, fs, io};

use crate::{Pin, base32, provider, random, sha256};

const PREFIX: &str = "pfr";
const SECRET_BYTES: usize = 16;
const SECRET_LENGTH: usize = base32::length(SECRET_BYTES);
const CHECKSUM_LENGTH: usize = base32::length(4);
/// Longer than any valid token. Bounds the work spent on untrusted input.
const LENGTH_MAX: usize = 512;
/// The maximum length of a token id, in bytes.
pub const ID_MAX: usize = 255;

/// The kind of holder that a token is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Kind {
    /// Joining agents.
    Agent,
    /// Joining masters.
    Master,
    /// A principal: a user or a program whose name and permissions the masters store.
    Principal,
    /// Anyone who can read a master's work directory.
    Administrator,
    /// A task that calls the masters.
    Task,
    /// Metrics scrapers.
    Scraper,
}

impl Kind {
    const ALL: [Kind; 6] = [
        Kind::Agent,
        Kind::Master,
        Kind::Principal,
        Kind::Administrator,
        Kind::Task,
        Kind::Scraper,
    ];

    /// Returns the name used in the token's text.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Agent => "agent",
            Kind::Master => "master",
            Kind::Principal => "principal",
            Kind::Administrator => "admin",
            Kind::Task => "task",
            Kind::Scraper => "scraper",
        }
    }

    /// Returns the holders in the plural, for messages such as "this token is for agents".
    pub fn holders(self) -> &'static str {
        match self {
            Kind::Agent => "agents",
            Kind::Master => "masters",
            Kind::Principal => "people and programs",
            Kind::Administrator => "administrators on a master's machine",
            Kind::Task => "tasks",
            Kind::Scraper => "metrics scrapers",
        }
    }
}

/// A single-line credential. `Display` includes the secret, and `Debug` omits it.
#[derive(Clone)]
pub struct Token {
    /// The kind of holder.
    pub kind: Kind,
    /// The pin of the issuing cluster.
    pub pin: Pin,
    /// The public id.
    pub id: Vec<u8>,
    secret: Secret,
}

/// The secret part of a token.
#[derive(Clone)]
pub struct Secret([u8; SECRET_BYTES]);

/// The text is not a valid token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The text is empty.
    #[error("the token is empty")]
    Empty,
    /// The text lacks the token prefix.
    #[error("invalid token: it must begin with `pfr_`")]
    Other,
    /// The end of the token is missing.
    #[error("the token is truncated: copy all of it, from `pfr_` to the last character")]
    Truncated,
    /// The token is complete, but some characters are wrong.
    #[error("the token is damaged: its checksum does not match")]
    Damaged,
    /// A newer version issued the token.
    #[error("this version does not support tokens of the kind `{0}`")]
    Kind(String),
}

/// The failure to load a configured credential.
#[derive(Debug, thiserror::Error)]
pub enum CredentialError {
    /// The token file could not be read.
    #[error("failed to read {}", path.display())]
    File {
        /// The path of the file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The text is not a valid token.
    #[error(transparent)]
    Token(#[from] TokenError),
}

impl Token {
    /// Parses the value of `PROFFER_CREDENTIAL` or of a flag: a token, or `@` followed by the path of a token file.
    ///
    /// # Errors
    /// Fails if the file cannot be read or the token is invalid.
    pub fn from_setting(value: &str) -> Result<Self, CredentialError> {
        let Some(path) = value.trim().strip_prefix('@') else {
            return Ok(value.parse()?);
        };
        let text = fs::read_to_string(path).map_err(|source| CredentialError::File {
            path: path.into(),
            source,
        })?;
        Ok(text.parse()?)
    }

    /// Assembles a token from its parts.
    pub fn new(kind: Kind, pin: Pin, id: impl Into<Vec<u8>>, secret: Secret) -> Self {
        let id = id.into();
        debug_assert!(!id.is_empty() && id.len() <= ID_MAX, "an id has 1 to 255 bytes");
        Self { kind, pin, id, secret }
    }

    /// Returns the secret.
    pub fn secret(&self) -> &Secret {
        &self.secret
    }
}

impl Secret {
    /// Generates a random secret.
    pub fn random() -> Self {
        Self(random())
    }

    /// Uses the first half of a MAC as the secret. A holder of the key can verify it without storing anything.
    pub fn from_mac(mac: [u8; 32]) -> Self {
        let mut secret = [0; SECRET_BYTES];
        secret.copy_from_slice(&mac[..SECRET_BYTES]);
        Self(secret)
    }

    /// Returns the SHA-256 hash, which is safe to store.
    pub fn hash(&self) -> [u8; 32] {
        sha256(&self.0)
    }

    /// Compares two secrets in constant time.
    pub fn is(&self, other: &Secret) -> bool {
        provider::constant_time_eq(&self.0, &other.0)
    }

    /// Compares the secret's hash in constant time.
    pub fn has_hash(&self, hash: &[u8]) -> bool {
        provider::constant_time_eq(&self.hash(), hash)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Secret")
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, id) = (self.kind.name(), base32::encode(&self.id));
        write!(formatter, "{PREFIX}_{kind}_{}_{id}_...", self.pin)
    }
}

impl fmt::Display for Token {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, id) = (self.kind.name(), base32::encode(&self.id));
        let secret = base32::encode(&self.secret.0);
        let text = format!("{PREFIX}_{kind}_{}_{id}_{secret}", self.pin);
        write!(formatter, "{text}{}", checksum(&text))
    }
}

fn checksum(text: &str) -> String {
    base32::encode(&crc32fast::hash(text.as_bytes()).to_be_bytes())
}

impl FromStr for Token {
    type Err = TokenError;

    /// Parses a token. Ignores whitespace anywhere, since terminals and editors may insert it.
    fn from_str(text: &str) -> Result<Self, TokenError> {
        let text: String = text
            .chars()
            .filter(|character| !character.is_whitespace())
            .take(LENGTH_MAX)
            .collect();
        let mut parts = text.split('_');
        match parts.next() {
            Some("") | None => return Err(TokenError::Empty),
            Some(PREFIX) => {}
            Some(_) => return Err(TokenError::Other),
        }
        let (Some(kind), Some(pin), Some(id), Some(last)) = (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return Err(TokenError::Truncated);
        };
        if last.len() < SECRET_LENGTH + CHECKSUM_LENGTH {
            return Err(TokenError::Truncated);
        }
        if parts.next().is_some() || last.len() > SECRET_LENGTH + CHECKSUM_LENGTH || !text.is_ascii() {
            return Err(TokenError::Damaged);
        }
        let (payload, given_checksum) = text.split_at(text.len() - CHECKSUM_LENGTH);
        if checksum(payload) != given_checksum {
            return Err(TokenError::Damaged);
        }
        let kind = Kind::ALL.into_iter().find(|candidate| candidate.name() == kind);
        let kind = kind.ok_or_else(|| TokenError::Kind(text.split('_').nth(1).unwrap_or_default().to_owned()))?;
        let secret = base32::decode(&last[..SECRET_LENGTH]).and_then(|secret| secret.try_into().ok());
        let id = base32::decode(id).filter(|id| !id.is_empty());
        match (pin.parse(), id, secret) {
            (Ok(pin), Some(id), Some(secret)) => Ok(Self {
                kind,
                pin,
                id,
                secret: Secret(secret),
            }),
            _ => Err(TokenError::Damaged),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::{Index, select};

    use super::*;

    fn tokens() -> impl Strategy<Value = Token> {
        let id = proptest::collection::vec(any::<u8>(), 1..=24);
        (select(&Kind::ALL[..]), any::<[u8; 4]>(), id, any::<[u8; 16]>())
            .prop_map(|(kind, key, id, secret)| Token::new(kind, Pin::of(&key), id, Secret(secret)))
    }

    fn refusal(text: &str) -> TokenError {
        text.parse::<Token>().unwrap_err()
    }

    proptest! {
        #[test]
        fn a_token_is_read_as_it_was_written_whatever_white_space_is_in_it(
            token in tokens(),
            places in proptest::collection::vec((any::<Index>(), select(vec![" ", "\n", "\r\n", "\t"])), 0..4),
        ) {
            let written = token.to_string();
            let mut pasted = written.clone();
            for (place, space) in places {
                pasted.insert_str(place.index(pasted.len() + 1), space);
            }
            let read: Token = pasted.parse().unwrap();
            prop_assert_eq!(read.to_string(), written);
            prop_assert!(read.secret().is(token.secret()));
            prop_assert_eq!((read.kind, read.pin, read.id), (token.kind, token.pin, token.id));
        }

        #[test]
        fn a_truncated_token_is_called_so(token in tokens(), place: Index) {
            let text = token.to_string();
            let cut = 4 + place.index(text.len() - 4);
            prop_assert_eq!(refusal(&text[..cut]), TokenError::Truncated);
        }

        #[test]
        fn no_changed_character_goes_unnoticed(token in tokens(), place: Index, other in "[a-z2-7_]") {
            let mut text = token.to_string();
            let place = place.index(text.len());
            prop_assume!(text[place..=place] != other);
            text.replace_range(place..=place, &other);
            prop_assert!(text.parse::<Token>().is_err());
        }

        #[test]
        fn any_text_is_read_or_refused(text: String) {
            let _ = text.parse::<Token>();
            let _ = format!("pfr_agent_{text}").parse::<Token>();
        }
    }

    #[test]
    fn what_is_no_token_is_told_apart() {
        assert_eq!(refusal(" \n"), TokenError::Empty);
        assert_eq!(refusal("SWMTKN-1-abc"), TokenError::Other);
        let token = Token::new(Kind::Agent, Pin::of(b"key"), [1, 2], Secret::random());
        let text = token.to_string();
        assert_eq!(refusal(&format!("{text}a")), TokenError::Damaged);
        let newer = text[..text.len() - CHECKSUM_LENGTH].replace("_agent_", "_robot_");
        let newer = format!("{newer}{}", checksum(&newer));
        assert_eq!(refusal(&newer), TokenError::Kind("robot".to_owned()));
        assert!(!format!("{token:?}").contains(&base32::encode(&token.secret.0)));
    }
}
