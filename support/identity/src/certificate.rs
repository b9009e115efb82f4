//! The identities of masters and agents, their certificates, and the agent's credential file.
//!
//! A machine's *credential* is its private key together with its certificate from the cluster's CA. A *pin* is the
//! fingerprint of the CA's public key.

use std::fmt;

use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData as _};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use webpki::EndEntityCert;

use crate::{Pin, base32, pem, random};

/// A machine's identity, stored as the URI name in its certificate.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Machine {
    /// A master.
    Master {
        /// The member id in the master group.
        member: u64,
    },
    /// An agent.
    Agent {
        /// The random id of the agent's credential. The masters' registry maps this id to an agent.
        credential: String,
    },
}

const MASTER_URI_PREFIX: &str = "proffer:master/";
const AGENT_URI_PREFIX: &str = "proffer:agent/";
/// The length of the random part of a credential id.
const ID_BYTES: usize = 16;

impl Machine {
    /// Creates an agent identity with a unique credential id. The id starts with the first eight characters of the pin,
    /// so it shows under which cluster key it was issued.
    pub fn new_agent(pin: Pin) -> Self {
        let id = [pin.first_bytes(), &random::<ID_BYTES>()].concat();
        Machine::Agent {
            credential: base32::encode(&id),
        }
    }

    /// Returns true if an agent's credential id was issued under the key with this pin.
    pub fn is_issued_under(credential: &str, pin: Pin) -> bool {
        credential.starts_with(&base32::encode(pin.first_bytes()))
    }

    pub(crate) fn uri(&self) -> String {
        match self {
            Machine::Master { member } => format!("{MASTER_URI_PREFIX}{member}"),
            Machine::Agent { credential } => format!("{AGENT_URI_PREFIX}{credential}"),
        }
    }

    fn from_uri(uri: &str) -> Option<Self> {
        if let Some(member) = uri.strip_prefix(MASTER_URI_PREFIX) {
            return member.parse().ok().map(|member| Machine::Master { member });
        }
        let credential = uri.strip_prefix(AGENT_URI_PREFIX)?.to_owned();
        base32::decode(&credential)?;
        Some(Machine::Agent { credential })
    }

    /// Returns the machine named in a certificate, without verifying the certificate.
    pub fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let certificate = EndEntityCert::try_from(certificate).ok()?;
        let mut machines = certificate.valid_uri_names().filter_map(Self::from_uri);
        // The cluster never issues a certificate with two machine names.
        machines.next().filter(|_| machines.next().is_none())
    }
}

/// A machine's private key, which never leaves the machine.
pub struct MachineKey(KeyPair);

impl MachineKey {
    /// Generates a new key.
    pub fn generate() -> Self {
        Self(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("P-256 key generation does not fail"))
    }

    /// Returns the public key.
    pub fn public(&self) -> &[u8] {
        self.0.der_bytes()
    }
}

impl fmt::Debug for MachineKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("MachineKey")
    }
}

/// A private key with its certificate and the CA certificate.
pub struct Credential {
    pub(crate) key: PrivateKeyDer<'static>,
    pub(crate) chain: Vec<CertificateDer<'static>>,
}

/// The text is not a valid machine credential.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid machine credential: expected a private key, its certificate and the cluster's CA certificate, as PEM")]
pub struct NotACredential;

impl Credential {
    /// Combines a key with its chain: the machine's certificate, then the CA's.
    pub fn new(key: MachineKey, chain: Vec<CertificateDer<'static>>) -> Self {
        let key = PrivatePkcs8KeyDer::from(key.0.serialize_der());
        Self { key: key.into(), chain }
    }

    /// Parses the output of [`Credential::to_pem`].
    ///
    /// # Errors
    /// Fails if a part is missing or invalid.
    pub fn from_pem(text: &str) -> Result<Self, NotACredential> {
        let key = PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|_| NotACredential)?;
        let chain = CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>();
        let credential = Self {
            key,
            chain: chain.map_err(|_| NotACredential)?,
        };
        match (credential.machine(), credential.pin()) {
            (Some(_), Some(_)) => Ok(credential),
            _ => Err(NotACredential),
        }
    }

    /// Encodes the credential as PEM, including the private key.
    pub fn to_pem(&self) -> String {
        let mut text = pem::encode("PRIVATE KEY", self.key.secret_der());
        for certificate in &self.chain {
            text.push_str(&pem::encode("CERTIFICATE", certificate));
        }
        text
    }

    /// Returns the machine named in the certificate.
    pub fn machine(&self) -> Option<Machine> {
        self.chain.first().and_then(Machine::of)
    }

    /// Returns the pin of the issuing cluster.
    pub fn pin(&self) -> Option<Pin> {
        self.chain.get(1).and_then(pin_of)
    }
}

impl fmt::Debug for Credential {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Credential").field(&self.machine()).finish()
    }
}

/// Returns the pin of a certificate's public key.
pub(crate) fn pin_of(certificate: &CertificateDer<'_>) -> Option<Pin> {
    let certificate = EndEntityCert::try_from(certificate).ok()?;
    Some(Pin::of(&certificate.subject_public_key_info()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Authority;

    #[test]
    fn a_credential_is_kept_as_text() {
        let authority = Authority::generate();
        let agent = Machine::new_agent(authority.pin());
        let Machine::Agent { credential } = &agent else {
            panic!("{agent:?}")
        };
        assert_eq!(credential[..8], authority.pin().to_string()[..8]);
        for machine in [Machine::Master { member: u64::MAX }, agent] {
            let credential = authority.issue_credential(&machine);
            let read = Credential::from_pem(&credential.to_pem()).unwrap();
            assert_eq!(read.machine(), Some(machine));
            assert_eq!(read.pin(), Some(authority.pin()));
            assert_eq!(read.key, credential.key);
        }
        for wrong in [String::new(), authority.to_pem(), authority.certificate_pem()] {
            assert_eq!(Credential::from_pem(&wrong).unwrap_err(), NotACredential);
        }
    }

    #[test]
    fn only_certificates_of_machines_name_one() {
        let authority = Authority::generate();
        assert_eq!(Machine::of(authority.certificate()), None);
        for uri in [
            "proffer:master/",
            "proffer:master/x",
            "proffer:agent/../1",
            "proffer:other/7",
            "https://master/7",
        ] {
            assert_eq!(Machine::from_uri(uri), None, "{uri}");
        }
    }
}
