//! Keys derived from the cluster key.

use crate::provider;
use crate::token::Secret;

/// The purpose of a derived key. Each purpose has its own key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Purpose {
    /// The secrets of join tokens.
    JoinTokens,
    /// The secrets of administrator tokens.
    Administrators,
    /// The secrets of task tokens.
    Tasks,
    /// Session cookies for the web UI.
    Sessions,
    /// The encryption of secrets for tasks.
    Secrets,
}

impl Purpose {
    /// These labels must never change, or existing signatures and ciphertexts become invalid.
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

    /// Derives a key from a random secret.
    pub fn from_secret(secret: &[u8], label: &[u8]) -> Self {
        Self(provider::derive(secret, label))
    }

    /// Derives the secret with which the scheduler of a namespace encrypts labels. The prefix separates it from all other
    /// uses of this key.
    pub fn for_labels(&self, namespace: &str) -> [u8; 32] {
        provider::derive(&self.0, format!("labels of {namespace}").as_bytes())
    }

    /// Computes an HMAC.
    pub fn mac(&self, message: &[u8]) -> [u8; 32] {
        provider::mac(&self.0, message)
    }

    /// Derives a token's secret from its contents.
    pub fn secret(&self, message: &[u8]) -> Secret {
        Secret::from_mac(self.mac(message))
    }

    /// Encrypts a value. The name is authenticated, and is required to decrypt it.
    pub fn seal(&self, name: &str, text: &[u8]) -> Vec<u8> {
        provider::seal(&self.0, name.as_bytes(), text)
    }

    /// Like [`Self::seal`], but equal values of one name have equal results. Whoever sees two results learns only whether
    /// the values are equal.
    pub fn seal_deterministically(&self, name: &str, text: &[u8]) -> Vec<u8> {
        provider::seal_deterministically(&self.0, name.as_bytes(), text)
    }

    /// Encrypts a value of the key `previous` with this one. Its first 12 bytes, the nonce, stay the same. Returns `None`
    /// if `previous` cannot [open](Self::open) it.
    pub fn reseal(&self, previous: &Key, name: &str, sealed: &[u8]) -> Option<Vec<u8>> {
        provider::reseal(&previous.0, &self.0, name.as_bytes(), sealed)
    }

    /// Decrypts a value. Returns `None` if the key or the name is wrong, or if the data was modified.
    pub fn open(&self, name: &str, sealed: &[u8]) -> Option<Vec<u8>> {
        provider::open(&self.0, name.as_bytes(), sealed)
    }

    /// Verifies an HMAC in constant time.
    pub fn verify(&self, message: &[u8], mac: &[u8]) -> bool {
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
    fn decryption_needs_the_same_key_and_name() {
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
