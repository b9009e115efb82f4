//! Deprecated aliases of released items. The modules that released them re-export them.

#![allow(missing_docs, reason = "the deprecation note names the replacement")]

use std::time::SystemTime;

use crate::{
    Authority, Credential, CredentialError, Key, Machine, Pin, ScopedToken, ScopedTokenVerifier, Secret, Token,
};

#[deprecated(note = "renamed to `ScopedToken`")]
pub type Pass = ScopedToken;
#[deprecated(note = "renamed to `ScopedTokenVerifier`")]
pub type Inspector = ScopedTokenVerifier;
#[deprecated(note = "renamed to `ScopedTokenError`")]
pub use crate::ScopedTokenError as PassRefusal;
#[deprecated(note = "renamed to `is_scoped_token`")]
pub use crate::is_scoped_token as is_pass;

impl Authority {
    #[deprecated(note = "renamed to `issue_credential`")]
    pub fn equip(&self, machine: &Machine) -> Credential {
        self.issue_credential(machine)
    }

    #[deprecated(note = "renamed to `issue_host_credential`")]
    pub fn equip_host(&self, names: &[String], now: SystemTime) -> Credential {
        self.issue_host_credential(names, now)
    }
}

impl Machine {
    #[deprecated(note = "renamed to `is_issued_under`")]
    pub fn is_of_key(credential: &str, pin: Pin) -> bool {
        Self::is_issued_under(credential, pin)
    }
}

impl Key {
    #[deprecated(note = "renamed to `verify`")]
    pub fn made(&self, message: &[u8], mac: &[u8]) -> bool {
        self.verify(message, mac)
    }
}

impl Token {
    #[deprecated(note = "renamed to `from_setting`")]
    pub fn of_setting(value: &str) -> Result<Self, CredentialError> {
        Self::from_setting(value)
    }
}

impl Secret {
    #[deprecated(note = "renamed to `from_mac`")]
    pub fn of_mac(mac: [u8; 32]) -> Self {
        Self::from_mac(mac)
    }
}
