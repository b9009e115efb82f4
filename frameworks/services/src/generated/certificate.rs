//! The certificate authority (CA) behind a generated value of the kind `certificate`.
//!
//! Only the CA is stored. Each launch gets a new key and certificate, so the names follow an instance to another agent.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use proffer_identity::pem;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType, date_time_ymd,
};

/// The identity that an instance's certificate states.
#[derive(Debug)]
pub(crate) struct Subject<'a> {
    /// The common name.
    pub(crate) service: &'a str,
    /// Host names and IP addresses. The loopback ones are always added.
    pub(crate) names: Vec<String>,
}

/// An instance's certificate and private key, as PEM.
pub(super) struct Credential {
    pub(super) certificate: String,
    pub(super) key: String,
}

/// Creates a CA. Returns its certificate as PEM, and its key as PKCS#8 in Base64.
pub(super) fn create_authority() -> (String, String) {
    let key = generate_key();
    let certificate = authority_params(&key).self_signed(&key);
    let certificate = certificate.expect("the CA's parameters are valid");
    (
        pem::encode("CERTIFICATE", certificate.der()),
        STANDARD.encode(key.serialized_der()),
    )
}

/// Issues a certificate for servers and clients. Returns `None` if the stored key of the CA is damaged.
pub(super) fn issue(authority_key: &str, subject: &Subject<'_>) -> Option<Credential> {
    let authority_key = KeyPair::try_from(STANDARD.decode(authority_key).ok()?).ok()?;
    let issuer = Issuer::new(authority_params(&authority_key), authority_key);
    let mut params = params(subject.service);
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    // OpenSSL's strict mode, which Python uses, requires it.
    params.use_authority_key_identifier_extension = true;
    let loopback = [
        "localhost".to_owned(),
        Ipv4Addr::LOCALHOST.to_string(),
        Ipv6Addr::LOCALHOST.to_string(),
    ];
    let names: BTreeSet<&String> = subject.names.iter().chain(&loopback).collect();
    params.subject_alt_names = names.into_iter().filter_map(|name| alternative_name(name)).collect();
    let key = generate_key();
    Some(Credential {
        certificate: pem::encode("CERTIFICATE", params.signed_by(&key, &issuer).ok()?.der()),
        key: pem::encode("PRIVATE KEY", key.serialized_der()),
    })
}

fn generate_key() -> KeyPair {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("P-256 key generation does not fail")
}

/// The subject is derived from the key, and must never change: it is the issuer in all certificates of a stored CA.
fn authority_params(key: &KeyPair) -> CertificateParams {
    // A client that trusts several CAs looks them up by name, so each has its own.
    let fingerprint = proffer_units::hex(&key.public_key_raw()[1..9]);
    let mut params = params(&format!("Proffer service CA {fingerprint}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

/// Nothing renews the certificate of a running instance, so it is valid at any time that a clock may show.
fn params(common_name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    (params.not_before, params.not_after) = (date_time_ymd(1970, 1, 1), date_time_ymd(9999, 12, 31));
    params
}

fn alternative_name(name: &str) -> Option<SanType> {
    match name.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) => Some(SanType::IpAddress(address)),
        Err(_) if name.is_empty() => None,
        Err(_) => name.trim_end_matches('.').try_into().ok().map(SanType::DnsName),
    }
}
