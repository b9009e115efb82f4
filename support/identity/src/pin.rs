//! The pin: the fingerprint of the CA's public key, which identifies a cluster.

use std::fmt;
use std::str::FromStr;

use crate::{base32, sha256};

/// The first 128 bits of the SHA-256 hash of the CA's public key.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Pin([u8; 16]);

impl Pin {
    /// Computes the pin of a DER-encoded `SubjectPublicKeyInfo`.
    pub(crate) fn of(public_key: &[u8]) -> Self {
        let mut pin = [0; 16];
        pin.copy_from_slice(&sha256(public_key)[..16]);
        Self(pin)
    }

    /// Returns the first five bytes, which encode to the first eight characters of the pin's text.
    pub(crate) fn first_bytes(&self) -> &[u8] {
        &self.0[..5]
    }
}

impl fmt::Display for Pin {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&base32::encode(&self.0))
    }
}

impl fmt::Debug for Pin {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Pin({self})")
    }
}

/// The text is not a valid pin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid pin (cluster key fingerprint): expected 26 characters of a-z and 2-7")]
pub struct NotAPin;

impl FromStr for Pin {
    type Err = NotAPin;

    fn from_str(text: &str) -> Result<Self, NotAPin> {
        let bytes = base32::decode(text).and_then(|bytes| bytes.try_into().ok());
        bytes.map(Self).ok_or(NotAPin)
    }
}
