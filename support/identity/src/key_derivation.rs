//! Keys that are derived from the key of the cluster.

use crate::provider;
use crate::token::Secret;

/// What a derived key is for. No two purposes have the same key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Purpose {
    /// The secrets of join tokens.
    JoinTokens,
    /// The secrets of administrators' tokens.
    Administrators,
    /// The secrets of tasks' tokens.
    Tasks,
    /// The cookies of people who have logged in.
    Sessions,
    /// What tasks are given as secrets.
    Secrets,
}

impl Purpose {
    /// Never changes: what was signed or encrypted would be lost.
    fn label(self) -> &'static [u8] {
        match self {
            Purpose::JoinTokens => b"join tokens",
            Purpose::Administrators => b"administrators",
            Purpose::Tasks => b"tasks",
            Purpose::Sessions => b"sessions",
            Purpose::Secrets => b"secrets of tasks",
        }
    }
}

/// A derived key.
#[derive(Clone)]
pub struct Key([u8; 32]);

impl Key {
    pub(crate) fn derive(root: &[u8; 32], purpose: Purpose) -> Self {
        Self(provider::derive(root, purpose.label()))
    }

    /// A key that is derived from any secret.
    pub(crate) fn of_secret(secret: &[u8], label: &[u8]) -> Self {
        Self(provider::derive(secret, label))
    }

    /// An HMAC: who has the key can make it again.
    pub fn mac(&self, message: &[u8]) -> [u8; 32] {
        provider::mac(&self.0, message)
    }

    /// The secret of a token that says this.
    pub fn secret(&self, message: &[u8]) -> Secret {
        Secret::of_mac(self.mac(message))
    }

    /// Encrypts something under a name, which is needed to read it again.
    pub fn seal(&self, name: &str, text: &[u8]) -> Vec<u8> {
        provider::seal(&self.0, name.as_bytes(), text)
    }

    /// What was encrypted under the name; none if another key or name was used, or a byte differs.
    pub fn open(&self, name: &str, sealed: &[u8]) -> Option<Vec<u8>> {
        provider::open(&self.0, name.as_bytes(), sealed)
    }

    /// Whether whoever made this HMAC had the key.
    pub fn made(&self, message: &[u8], mac: &[u8]) -> bool {
        provider::constant_time_eq(&self.mac(message), mac)
    }
}

impl std::fmt::Debug for Key {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Key")
    }
}

#[cfg(test)]
mod tests {
    use crate::{Authority, Purpose};

    #[test]
    fn what_is_sealed_is_read_with_the_same_key_and_name_only() {
        let authority = Authority::generate();
        let key = authority.derive(Purpose::Secrets);
        let sealed = key.seal("web/password", b"s3cret");
        assert!(!sealed.windows(6).any(|part| part == b"s3cret"));
        assert_ne!(sealed, key.seal("web/password", b"s3cret"));
        assert_eq!(key.open("web/password", &sealed).unwrap(), b"s3cret");
        assert_eq!(key.open("web/other", &sealed), None);
        assert_eq!(
            Authority::generate()
                .derive(Purpose::Secrets)
                .open("web/password", &sealed),
            None
        );
        for index in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[index] ^= 1;
            assert_eq!(key.open("web/password", &changed), None);
            assert_eq!(key.open("web/password", &sealed[..index]), None);
        }
    }
}
