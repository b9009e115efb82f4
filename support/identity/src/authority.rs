//! The cluster's certificate authority (CA), whose key is the file `cluster.key`.

use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SignatureAlgorithm, SigningKey as _, date_time_ymd,
};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};

use crate::certificate::{Credential, Machine, MachineKey, pin_of};
use crate::{AGENT_NAME, Key, MASTER_NAME, Pin, Purpose, SCHEDULER_NAME, pem, random, scheduler_name};

/// The bytes that precede the private scalar in a PKCS#8 P-256 key. They are the same for every encoder that includes
/// the public key, so the scalar can be found without a DER parser.
const PKCS8_PREFIX: [u8; 36] = [
    0x30, 0x81, 0x87, 0x02, 0x01, 0x00, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x08,
    0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07, 0x04, 0x6d, 0x30, 0x6b, 0x02, 0x01, 0x01, 0x04, 0x20,
];
/// The validity period of the certificates that are served to browsers. Apple clients reject those that are valid for
/// more than 825 days, or 398 days for public CAs.
const HOST_VALIDITY_DAYS: u64 = 397;
/// The validity period of a scheduler's certificate. It limits the time for which a removed principal keeps its name.
/// Schedulers of 0.1.3 renew it once an hour.
const SCHEDULER_VALIDITY: Duration = Duration::from_secs(2 * 3600);

/// The cluster's certificate authority.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: CertificateDer<'static>,
    pin: Pin,
    /// The private scalar of the CA key, from which all other keys are derived.
    root: [u8; 32],
}

impl std::fmt::Debug for Authority {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Authority({})", self.pin)
    }
}

/// The text is not a valid cluster key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid cluster key: expected a PEM-encoded P-256 key in PKCS#8; copy it from another master, or for a new cluster \
     create one with `proffer access key`"
)]
pub struct KeyError;

impl Authority {
    /// Generates a new key.
    pub fn generate() -> Self {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("P-256 key generation does not fail");
        Self::from_key(key).expect("a generated key has the standard PKCS#8 layout")
    }

    /// Loads the CA from its PEM-encoded key.
    ///
    /// # Errors
    /// Fails if the text is not a P-256 key in PKCS#8.
    pub fn from_pem(text: &str) -> Result<Self, KeyError> {
        let der = PrivatePkcs8KeyDer::from_pem_slice(text.as_bytes()).map_err(|_| KeyError)?;
        let key = KeyPair::from_pkcs8_der_and_sign_algo(&der, &PKCS_ECDSA_P256_SHA256);
        key.ok().and_then(Self::from_key).ok_or(KeyError)
    }

    fn from_key(key: KeyPair) -> Option<Self> {
        let root = *key.serialized_der().strip_prefix(&PKCS8_PREFIX)?.first_chunk::<32>()?;
        let pin = Pin::of(&key.subject_public_key_info());
        let mut params = subject(pin);
        (params.not_before, params.not_after) = (date_time_ymd(1970, 1, 1), date_time_ymd(9999, 12, 31));
        // Each master signs its own copy of the root certificate. The copies have different signatures, so their serial
        // numbers must differ too.
        params.serial_number = Some(random_serial());
        let certificate = params.self_signed(&key).ok()?.into();
        Some(Self {
            issuer: Issuer::new(params, key),
            certificate,
            pin,
            root,
        })
    }

    /// Returns the private key as PEM, which is the content of `cluster.key`.
    pub fn to_pem(&self) -> String {
        pem::encode("PRIVATE KEY", self.issuer.key().serialized_der())
    }

    /// Returns the pin, the fingerprint of the CA's public key, which identifies the cluster.
    pub fn pin(&self) -> Pin {
        self.pin
    }

    /// Returns the root certificate.
    pub fn certificate(&self) -> &CertificateDer<'static> {
        &self.certificate
    }

    /// Returns the root certificate as PEM, for programs that need a CA file.
    pub fn certificate_pem(&self) -> String {
        certificate_pem(&self.certificate)
    }

    /// Creates a signing request for an external CA, such as a company's. Pass the resulting chain to
    /// [`Authority::certified`].
    pub fn request_pem(&self) -> String {
        let request = subject(self.pin).serialize_request(self.issuer.key());
        pem::encode(
            "CERTIFICATE REQUEST",
            request.expect("the certificate request serializes").der(),
        )
    }

    /// Parses a chain from this CA to an external one, starting with this CA's certificate. Browsers that trust the
    /// external CA then trust the cluster.
    ///
    /// # Errors
    /// Fails if the first certificate has a different key or subject than the request.
    pub fn certified(&self, chain: &str) -> Result<Vec<CertificateDer<'static>>, NotCertified> {
        let chain = CertificateDer::pem_slice_iter(chain.as_bytes()).collect::<Result<Vec<_>, _>>();
        let chain = chain.map_err(|_| NotCertified)?;
        let ca_certificate = chain
            .first()
            .filter(|ca_certificate| pin_of(ca_certificate) == Some(self.pin))
            .ok_or(NotCertified)?;
        let anchor = webpki::anchor_from_trusted_cert(ca_certificate).map_err(|_| NotCertified)?;
        let issuer = webpki::anchor_from_trusted_cert(&self.certificate).map_err(|_| NotCertified)?;
        match anchor.subject == issuer.subject {
            true => Ok(chain),
            false => Err(NotCertified),
        }
    }

    /// Derives a key for one purpose.
    pub fn derive(&self, purpose: Purpose) -> Key {
        Key::derive(&self.root, purpose)
    }

    /// Signs an arbitrary message.
    pub(crate) fn sign(&self, message: &[u8]) -> Vec<u8> {
        self.issuer
            .key()
            .sign(message)
            .expect("signing with a P-256 key does not fail")
    }

    /// Issues a machine certificate for a public key. It never expires, so neither long downtime nor a clock reset to
    /// 1970 invalidates it.
    ///
    /// # Errors
    /// Fails if the key is not in the format of [`MachineKey::public`].
    pub fn certify(&self, machine: &Machine, public_key: &[u8]) -> Result<CertificateDer<'static>, NotAPublicKey> {
        let name = match machine {
            Machine::Master { .. } => MASTER_NAME,
            Machine::Agent { .. } => AGENT_NAME,
        };
        let mut params = leaf_params(name);
        (params.not_before, params.not_after) = (date_time_ymd(1970, 1, 1), date_time_ymd(9999, 12, 31));
        params.subject_alt_names = vec![
            SanType::DnsName(name.try_into().expect("the DNS name is ASCII")),
            SanType::URI(machine.uri().try_into().expect("the machine URI is ASCII")),
        ];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth];
        let signed = params.signed_by(&PublicKey::new(public_key)?, &self.issuer);
        signed.map(Into::into).map_err(|_| NotAPublicKey)
    }

    /// Issues a certificate for a scheduler's control port. It has the [server name](scheduler_name) of `principal`,
    /// and [`SCHEDULER_NAME`] if the scheduler serves all roles.
    ///
    /// # Errors
    /// Fails if the key is not in the format of [`MachineKey::public`].
    pub fn certify_scheduler(
        &self,
        principal: Option<&str>,
        serves_all: bool,
        public_key: &[u8],
        now: SystemTime,
    ) -> Result<CertificateDer<'static>, NotAPublicKey> {
        let names = [
            principal.map(scheduler_name),
            serves_all.then(|| SCHEDULER_NAME.to_owned()),
        ];
        // Some clients take the common name for a server name, so it is not one.
        let mut params = leaf_params("Proffer scheduler");
        let now = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        params.not_before = date_time_ymd(1970, 1, 1);
        params.not_after = params.not_before + now + SCHEDULER_VALIDITY;
        params.subject_alt_names = names.iter().flatten().filter_map(|name| host_name(name)).collect();
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let signed = params.signed_by(&PublicKey::new(public_key)?, &self.issuer);
        signed.map(Into::into).map_err(|_| NotAPublicKey)
    }

    /// Generates a key and a certificate for a machine.
    pub fn issue_credential(&self, machine: &Machine) -> Credential {
        let key = MachineKey::generate();
        let certificate = self
            .certify(machine, key.public())
            .expect("a generated public key is valid");
        Credential::new(key, vec![certificate, self.certificate.clone()])
    }

    /// Generates a key and a server certificate for browsers and third-party clients, which verify host names and
    /// require a limited validity.
    pub fn issue_host_credential(&self, names: &[String], now: SystemTime) -> Credential {
        let key = MachineKey::generate();
        let mut params = leaf_params(names.first().map_or(MASTER_NAME, String::as_str));
        // Allow for clock skew.
        let now = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        params.not_before = date_time_ymd(1970, 1, 1) + now.saturating_sub(Duration::from_secs(3600));
        params.not_after = params.not_before + Duration::from_secs(HOST_VALIDITY_DAYS * 24 * 3600);
        params.subject_alt_names = names.iter().filter_map(|name| host_name(name)).collect();
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let certificate = PublicKey::new(key.public())
            .ok()
            .and_then(|public| params.signed_by(&public, &self.issuer).ok())
            .expect("all subject names are valid host names");
        Credential::new(key, vec![certificate.into(), self.certificate.clone()])
    }
}

/// Returns the parameters of the CA certificate.
fn subject(pin: Pin) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    // The name must be unique per cluster, or clients that trust two clusters confuse them.
    let name = format!("Proffer cluster {}", &pin.to_string()[..8]);
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

/// The chain does not certify the cluster's CA.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid CA certificate chain: the first PEM certificate must have the key and subject of the cluster's CA; have \
     your own CA sign the output of `proffer access ca --request`, and append the issuer's chain"
)]
pub struct NotCertified;

/// Encodes a certificate as PEM.
pub fn certificate_pem(certificate: &CertificateDer<'_>) -> String {
    pem::encode("CERTIFICATE", certificate)
}

fn host_name(name: &str) -> Option<SanType> {
    match name.parse() {
        Ok(address) => Some(SanType::IpAddress(address)),
        Err(_) if name.is_ascii() && !name.is_empty() => name.try_into().ok().map(SanType::DnsName),
        Err(_) => None,
    }
}

fn leaf_params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.serial_number = Some(random_serial());
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.use_authority_key_identifier_extension = true;
    params
}

fn random_serial() -> rcgen::SerialNumber {
    let mut bytes = random::<16>();
    // Positive and of fixed length.
    bytes[0] = bytes[0] & 0x7f | 0x40;
    bytes.to_vec().into()
}

/// The bytes are not a valid public key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid public key: expected an uncompressed P-256 point of 65 bytes")]
pub struct NotAPublicKey;

struct PublicKey<'a>(&'a [u8]);

impl<'a> PublicKey<'a> {
    fn new(bytes: &'a [u8]) -> Result<Self, NotAPublicKey> {
        match bytes {
            // An uncompressed point. Whether it is on the curve is checked on use.
            [4, ..] if bytes.len() == 65 => Ok(Self(bytes)),
            _ => Err(NotAPublicKey),
        }
    }
}

impl PublicKeyData for PublicKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Written by `openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256`.
    const OPENSSL_KEY: &str = include_str!("../fixtures/cluster.key");

    #[test]
    fn the_same_key_is_the_same_cluster() {
        let first = Authority::generate();
        let again = Authority::from_pem(&first.to_pem()).unwrap();
        assert_eq!(first.pin(), again.pin());
        let message = b"message";
        let mac = first.derive(Purpose::JoinTokens).mac(message);
        assert!(again.derive(Purpose::JoinTokens).verify(message, &mac));
        assert!(!again.derive(Purpose::Sessions).verify(message, &mac));
        assert!(!Authority::generate().derive(Purpose::JoinTokens).verify(message, &mac));
        assert!(!format!("{first:?}").contains(&first.to_pem()[30..60]));
    }

    #[test]
    fn keys_of_other_programs_are_taken_and_other_files_are_not() {
        let authority = Authority::from_pem(OPENSSL_KEY).unwrap();
        // Derivations must never change.
        assert_eq!(authority.pin().to_string(), "ez7l6etqwcqzkqbdgx42j7vu2y");
        assert_eq!(authority.derive(Purpose::JoinTokens).mac(b"")[..4], [146, 197, 238, 36]);
        assert_eq!(authority.to_pem(), OPENSSL_KEY);
        for wrong in ["", "text", &authority.certificate_pem(), &OPENSSL_KEY[..100]] {
            assert_eq!(Authority::from_pem(wrong).unwrap_err(), KeyError);
        }
    }

    #[test]
    fn another_authority_certifies_this_one() {
        let ours = Authority::generate();
        let begins = "-----BEGIN CERTIFICATE REQUEST-----";
        assert!(ours.request_pem().starts_with(begins), "{}", ours.request_pem());
        let company = Authority::generate();
        let ca_certificate = PublicKey::new(ours.issuer.key().der_bytes()).unwrap();
        let certified = subject(ours.pin()).signed_by(&ca_certificate, &company.issuer).unwrap();
        let chain = certificate_pem(certified.der()) + &company.certificate_pem();
        assert_eq!(ours.certified(&chain).unwrap().len(), 2);
        let mut renamed = subject(ours.pin());
        renamed.distinguished_name.push(DnType::OrganizationName, "Example");
        let renamed = renamed.signed_by(&ca_certificate, &company.issuer).unwrap();
        for wrong in ["", &company.certificate_pem(), &certificate_pem(renamed.der())] {
            assert_eq!(ours.certified(wrong), Err(NotCertified));
        }
    }

    #[test]
    fn only_public_keys_are_certified() {
        let authority = Authority::generate();
        let machine = Machine::Master { member: 7 };
        for wrong in [&[][..], &[4; 64], &[2; 65]] {
            assert_eq!(authority.certify(&machine, wrong), Err(NotAPublicKey));
        }
    }
}
