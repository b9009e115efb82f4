//! Cluster identity: the cluster key, certificates and tokens.
//!
//! The masters share one secret, the key of the cluster's own certificate authority ([`Authority`]). Each master uses
//! it to sign machine certificates, and to verify tokens that are not stored in the masters' replicated state. All
//! other keys are derived from it. A [`Token`] contains a [`Pin`], the fingerprint of the CA's public key, so a client
//! can verify the cluster before it sends a secret.
//!
//! This crate opens no sockets. Only the module `provider` depends on the cryptography library.

#![warn(missing_docs)]

pub mod administrators;
mod authority;
mod base32;
mod certificate;
pub mod client;
mod deprecated;
#[cfg(test)]
#[path = "../../../tests/imports.rs"]
mod imports;
pub mod join;
mod join_token;
mod key_derivation;
#[doc(hidden)]
pub mod pem;
mod pin;
mod platform;
mod provider;
mod scheduler;
mod scoped_token;
pub mod server;
mod shared_key;
mod token;
pub mod trust;

pub use authority::{Authority, KeyError, NotAPublicKey, NotCertified, certificate_pem};
pub use certificate::{Credential, Machine, MachineKey, NotACredential};
#[allow(deprecated)]
pub use deprecated::{Inspector, Pass, PassRefusal, is_pass};
pub use join_token::{JoinRefusal, JoinToken};
pub use key_derivation::{Key, Purpose};
pub use pin::{NotAPin, Pin};
pub use provider::{provider, random, sha256};
pub use scheduler::{SCHEDULER_NAME, scheduler_name};
pub use scoped_token::{ScopedToken, ScopedTokenError, ScopedTokenVerifier, is_scoped_token};
pub use shared_key::SharedKey;
pub use token::{CredentialError, ID_MAX, Kind, Secret, Token, TokenError};

/// The name of the cluster key's file in a master's work directory.
pub const KEY_FILE: &str = "cluster.key";

/// The TLS server name that Proffer's own programs use for every master.
pub const MASTER_NAME: &str = "master.proffer.internal";
/// An ALPN marker with which a client asks for the leader only. Servers never select it.
pub const LEADER_ONLY: &[u8] = b"proffer-leader";

/// The TLS server name of every agent.
pub const AGENT_NAME: &str = "agent.proffer.internal";
