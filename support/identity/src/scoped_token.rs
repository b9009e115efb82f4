//! Scoped tokens, which grant a caller one permission (a "right") on one agent for a short time.
//!
//! A token is signed with the cluster key. An agent verifies it with the CA certificate, without contacting the
//! masters, and cannot issue tokens itself. The token names its agent, so a compromised agent cannot replay it
//! elsewhere.

use rustls::pki_types::CertificateDer;

use crate::certificate::Machine;
use crate::{Authority, Credential, base32, provider};

const PREFIX: &str = "pfr_pass_";
/// The bytes that are prepended to a token's contents before signing. No certificate starts with them, so a token's
/// signature can never pass as a certificate's.
const CONTEXT: &[u8] = b"proffer pass 1\0";
const CONTENT_BYTES_MAX: usize = 2048;
/// Bounds the work spent on untrusted input.
const LENGTH_MAX: usize = 4096;
/// The number of string fields.
const STRING_FIELDS: usize = 4;

/// The contents of a scoped token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScopedToken {
    /// The caller's name, for logs.
    pub caller: String,
    /// The id in the certificate of the agent that the token is for.
    pub agent: String,
    /// The granted permission, as the number of its protobuf `Right` value.
    pub right: u8,
    /// The framework that the token is limited to. Empty for the whole agent.
    pub framework: String,
    /// The executor that the token is limited to. Empty for the whole framework.
    pub executor: String,
    /// The expiry time in Unix milliseconds, on the masters' clock.
    pub ends_ms: i64,
}

/// The reason that a scoped token was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ScopedTokenError {
    /// This cluster did not sign the token.
    #[error("this credential is not accepted")]
    Unknown,
    /// The token is for another agent.
    #[error("this scoped token is for another agent")]
    OtherAgent,
    /// The token has expired.
    #[error("this scoped token has expired; request a new one from the masters")]
    Ended,
}

/// Returns true if the text has the prefix of a scoped token.
pub fn is_scoped_token(text: &str) -> bool {
    text.starts_with(PREFIX)
}

impl ScopedToken {
    /// Signs and encodes the token. Returns `None` if its fields are too long.
    pub fn sign(&self, authority: &Authority) -> Option<String> {
        let content = self.encode()?;
        let signature = authority.sign(&[CONTEXT, &content].concat());
        let (content, signature) = (base32::encode(&content), base32::encode(&signature));
        Some(format!("{PREFIX}{content}_{signature}"))
    }

    fn strings(&self) -> [&String; STRING_FIELDS] {
        [&self.caller, &self.agent, &self.framework, &self.executor]
    }

    /// Layout: the expiry, the right, and the length-prefixed strings.
    fn encode(&self) -> Option<Vec<u8>> {
        let mut content = self.ends_ms.to_be_bytes().to_vec();
        content.push(self.right);
        for text in self.strings() {
            let length = u16::try_from(text.len()).ok()?;
            content.extend_from_slice(&length.to_be_bytes());
            content.extend_from_slice(text.as_bytes());
        }
        (content.len() <= CONTENT_BYTES_MAX).then_some(content)
    }

    fn decode(content: &[u8]) -> Option<Self> {
        let (ends_ms, rest) = content.split_first_chunk::<8>()?;
        let (right, mut rest) = rest.split_first()?;
        let mut strings = [const { String::new() }; STRING_FIELDS];
        for text in &mut strings {
            let (length, after) = rest.split_first_chunk::<2>()?;
            let (bytes, after) = after.split_at_checked(usize::from(u16::from_be_bytes(*length)))?;
            *text = String::from_utf8(bytes.to_vec()).ok()?;
            rest = after;
        }
        let [caller, agent, framework, executor] = strings;
        rest.is_empty().then_some(Self {
            caller,
            agent,
            right: *right,
            framework,
            executor,
            ends_ms: i64::from_be_bytes(*ends_ms),
        })
    }
}

/// Verifies scoped tokens on an agent.
#[derive(Debug, Clone)]
pub struct ScopedTokenVerifier {
    authority: CertificateDer<'static>,
    agent: String,
}

impl ScopedTokenVerifier {
    /// Creates a verifier from the agent's credential. Returns `None` if it is not an agent's.
    pub fn new(credential: &Credential) -> Option<Self> {
        let Some(Machine::Agent { credential: agent }) = credential.machine() else {
            return None;
        };
        let authority = credential.chain.get(1)?.clone();
        Some(Self { authority, agent })
    }

    /// Verifies a token at the given time, and returns its contents.
    ///
    /// # Errors
    /// Fails if the token is invalid, is for another agent, or has expired.
    pub fn check(&self, text: &str, now_ms: i64) -> Result<ScopedToken, ScopedTokenError> {
        let parts = text.strip_prefix(PREFIX).filter(|_| text.len() <= LENGTH_MAX);
        let parts = parts.and_then(|parts| parts.split_once('_'));
        let decoded =
            parts.and_then(|(content, signature)| Some((base32::decode(content)?, base32::decode(signature)?)));
        let (content, signature) = decoded.ok_or(ScopedTokenError::Unknown)?;
        if !provider::verify_signature(&self.authority, &[CONTEXT, &content].concat(), &signature) {
            return Err(ScopedTokenError::Unknown);
        }
        let token = ScopedToken::decode(&content).ok_or(ScopedTokenError::Unknown)?;
        match token {
            token if token.agent != self.agent => Err(ScopedTokenError::OtherAgent),
            token if token.ends_ms <= now_ms => Err(ScopedTokenError::Ended),
            token => Ok(token),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn agent(authority: &Authority) -> (String, ScopedTokenVerifier) {
        let machine = Machine::new_agent(authority.pin());
        let inspector = ScopedTokenVerifier::new(&authority.issue_credential(&machine)).unwrap();
        let Machine::Agent { credential } = machine else {
            unreachable!("it is an agent")
        };
        (credential, inspector)
    }

    fn pass(agent: &str) -> ScopedToken {
        ScopedToken {
            caller: "anna".to_owned(),
            agent: agent.to_owned(),
            right: 2,
            framework: "framework".to_owned(),
            executor: String::new(),
            ends_ms: 1000,
        }
    }

    #[test]
    fn a_pass_is_for_one_agent_of_one_cluster_and_a_short_time() {
        let (ours, theirs) = (Authority::generate(), Authority::generate());
        let ((id, inspector), (_, other)) = (agent(&ours), agent(&ours));
        let issued = pass(&id);
        let text = issued.sign(&ours).unwrap();
        assert!(is_scoped_token(&text));
        assert_eq!(inspector.check(&text, 999), Ok(issued.clone()));
        assert_eq!(inspector.check(&text, 1000), Err(ScopedTokenError::Ended));
        assert_eq!(other.check(&text, 999), Err(ScopedTokenError::OtherAgent));
        assert_eq!(
            inspector.check(&issued.sign(&theirs).unwrap(), 999),
            Err(ScopedTokenError::Unknown)
        );
        assert!(ScopedTokenVerifier::new(&ours.issue_credential(&Machine::Master { member: 1 })).is_none());
        let executor = "x".repeat(CONTENT_BYTES_MAX);
        assert_eq!(ScopedToken { executor, ..issued }.sign(&ours), None);
    }

    #[test]
    fn nothing_in_a_pass_can_be_changed() {
        let authority = Authority::generate();
        let (id, inspector) = agent(&authority);
        let text = pass(&id).sign(&authority).unwrap();
        for place in 0..text.len() {
            let mut changed = text.clone().into_bytes();
            changed[place] = if changed[place] == b'a' { b'b' } else { b'a' };
            let changed = String::from_utf8(changed).unwrap();
            assert_eq!(inspector.check(&changed, 0), Err(ScopedTokenError::Unknown), "{place}");
            assert_eq!(
                inspector.check(&text[..place], 0),
                Err(ScopedTokenError::Unknown),
                "{place}"
            );
        }
    }
}
